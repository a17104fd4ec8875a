//! A tree whose content is mostly in an immutable sorted file, the *base*. The storage engine holds
//! only the newer writes that do not fit in memory.
//!
//! A read consults these layers in order:
//!
//! | Layer | Content |
//! |---|---|
//! | Write-behind buffer | The writes since the last freeze, up to its capacity |
//! | Active change layer | The rest of those writes, with tombstones |
//! | Frozen change layers | Older writes, until they are merged into a new base |
//! | Base | Everything else |
//!
//! A *sidecar* file stores the block index, so that it can be loaded without reading the base, and
//! parity that repairs the base.

mod base;
pub(crate) mod block;
mod cache;
mod filter;
pub(crate) mod layers;
mod parity;
pub(crate) mod seal;
pub(crate) mod sidecar;
pub(crate) mod tree;

#[cfg(test)]
mod tests;
