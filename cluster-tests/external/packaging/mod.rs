//! The Helm chart, the container image and the release script.

mod chart;
mod image;
mod release;
