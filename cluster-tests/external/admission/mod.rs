//! Pull admission with real clients, signers and scanners.

mod blocked_images;
mod compromised;
mod pull_policies;
mod trivy;
