//! Commands that inspect and delete registry content: `roadstead image`, `repo` and `risk`.

pub mod blocks;
mod copy;
pub mod delete;
pub mod find;
pub mod image;
mod pulls;
mod replicas;
pub mod repo;
pub mod risk;
mod scan_results;
pub mod tags;
