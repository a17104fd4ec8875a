//! Image lifecycle: policies, deletion, retention, the recycle bin and garbage collection.

mod copy;
mod deletion;
mod gc;
mod in_use;
pub mod policies;
mod recycle_bin;
mod retention;
mod steady_traffic;
