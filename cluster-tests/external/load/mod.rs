//! Concurrent and sustained client load.

mod concurrent_pushes;
mod soak;
