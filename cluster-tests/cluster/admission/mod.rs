//! Pull admission: signatures, vulnerability scans and the policies that use them.

mod badges;
mod blocks;
mod freezes;
mod keyless;
mod pull_policies;
pub mod scan_queue;
mod scanning;
mod search;
mod signatures;
