//! The `roadstead` command line. Commands print tables by default, or JSON with `-o json`, in which
//! case an error is a single JSON document on stderr.
//!
//! | Exit code | Meaning |
//! |---|---|
//! | 0 | Success |
//! | 1 | The command failed |
//! | 2 | The arguments are invalid, or the request was rejected |
//! | 3 | No server responded |
//! | 4 | A drill could not confirm that its fault was removed |

mod accounts;
mod apply;
mod audit;
mod backup;
mod certs;
mod command;
mod completions;
mod config;
mod connection;
mod connection_check;
mod dev;
#[cfg(test)]
mod docs_tests;
mod drill;
mod entry;
mod gc;
mod harbor;
mod help;
mod images;
mod input;
mod jobs;
mod kubernetes;
mod lifecycle;
mod login;
mod maintenance;
mod manual;
mod names;
mod output;
mod passes;
mod paths;
mod policy;
mod region;
mod restart;
mod scanner;
mod scrub;
mod secrets;
mod selftest;
mod serve;
mod signer;
mod status;
mod stopped_loops;
mod test_policy;
mod transfer;
mod upgrade;
mod upstream;
mod verbs;
mod verify;
mod webhook;

pub use entry::main;
