//! The program that writes the credential provider and containerd's `hosts.toml` to a node.
//!
//! `installation` writes the files once, `program` keeps them current, and `node_token` renews the
//! token in them.

mod installation;
mod node_token;
mod program;

pub use installation::Installation;
pub use program::{install, uninstall};
