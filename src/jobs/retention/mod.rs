//! Retention jobs: expire tags, untagged manifests, cached upstream images and recycle bin entries
//! according to repository policies.

pub mod cached_images;
pub mod days;
pub(crate) mod delay;
#[cfg(test)]
mod lifecycle_tests;
pub mod plan;
#[cfg(test)]
mod plan_tests;
mod protection_delay;
pub mod recycle_bin;
pub(crate) mod references;
#[cfg(test)]
mod safety_tests;
pub mod tags;
pub(crate) mod traffic;
pub mod untagged;
pub(crate) mod untagged_period;
#[cfg(test)]
mod untagged_tests;
