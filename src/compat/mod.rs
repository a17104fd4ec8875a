//! Keeps the public Rust paths of earlier releases working.
//!
//! Everything here is hidden from the documentation. The rest of the crate only re-exports
//! `modules` and `aliases`; it never uses an old name.
//! `.ci/api` fails if a released path disappears or changes. Re-exports list their names,
//! because a glob would publish every future item under an old path too.

// Re-exporting a deprecated item counts as using it.
#[allow(deprecated)]
pub(crate) mod aliases;
mod api_types;
mod hasher;
#[allow(deprecated)]
pub(crate) mod modules;
mod moved_methods;
mod removed;
mod renamed_methods;
#[cfg(test)]
mod tests;
