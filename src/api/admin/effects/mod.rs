//! Computes what a change of the configuration does to images, by comparing the states before and
//! after it. The policy, upstream and scanner routes and `apply` all report these effects.

pub(crate) mod blocks;
mod deletions;
mod exposure;
mod idle_rules;
mod networks;
mod policy_values;
mod protections;
mod report;
mod tolerance;
mod transition;

pub use transition::Transition;
