//! `roadstead login`, `logout` and `whoami`: manage the credentials that the CLI shares with Docker
//! and Podman.

mod command;
mod credentials;
mod device_flow;
mod remember;

pub use command::{Args, HostArg, grants, login, logout, whoami};
