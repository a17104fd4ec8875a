//! Translates the retention policies of Harbor, ECR, GitLab and zot into `keep` and `untagged`
//! policies, and Harbor's projects and accounts into a migration plan.
//!
//! Invariant: a translated policy never deletes a tag that the original keeps. A rule without an
//! exact equivalent keeps every tag that it might select, and the difference is reported.
//!
//! `keep` is Roadstead's retention policy: a list of rules such as `v*,*:newest=10`, which deletes
//! each tag that no rule keeps. `untagged` sets the age at which untagged images expire.

mod document;
mod ecr;
mod gitlab;
mod harbor;
pub mod harbor_plan;
pub mod patterns;
mod rule;
mod scope;
mod tags;
#[cfg(test)]
mod tests;
mod translated;
mod zot;

pub use document::rules;
pub use translated::render;
