//! The endpoints for `apply`, policies, signers and secrets.
