//! `roadstead apply` and `roadstead dump`: the cluster's configuration as a YAML file.

mod command;
mod coverage;
mod file;
#[cfg(test)]
mod tests;
mod yaml;

pub use command::{Args, apply, dump};
