//! Repository policies: the keys, their values and their inheritance by prefix. It performs no I/O,
//! and the APIs, the state machine and the CLI all share its parsers.
//!
//! Values of these types are always valid. For each key, the longest prefix that sets it wins, then
//! the registry-wide policy (`*`), then the cluster's default.

pub(crate) mod admission;
#[cfg(test)]
mod admission_tests;
mod candidate;
mod copies;
mod delegate;
mod durations;
mod effective;
mod glob;
mod help;
mod immutable;
mod keep;
#[cfg(test)]
mod keep_tests;
mod key;
mod prefix;
mod quota;
mod ranking;
mod regions;
mod replicas;
mod scanners;
mod settings;
mod shared_stores;
mod signers;
mod trust;
mod version;
pub(crate) mod vulnerabilities;

pub(crate) use admission::Admission;
pub(crate) use candidate::{Candidate, PULL_RESOLUTION_MS, PullCoverage, RankClass};
pub(crate) use copies::{
    ALL_COPIES, COPIES_AFTER_REMOVAL, DURABLE_COPIES, format_copies, required_copies,
};
pub(crate) use delegate::Delegate;
pub use effective::{Defaults, resolve};
pub(crate) use effective::{Effective, Resolved};
pub use glob::TagPattern;
pub(crate) use glob::matches as matches_glob;
pub(crate) use help::KeyHelp;
pub use immutable::Immutable;
#[cfg(test)]
pub(crate) use keep::TagFacts;
pub(crate) use keep::{Keep, RetentionDecision};
pub(crate) use key::Invalid;
pub use key::Key;
pub use prefix::Prefix;
pub(crate) use prefix::{ALL, ancestors};
pub(crate) use prefix::{TEST_REPOSITORY, is_under};
pub(crate) use quota::quota_exceeded_message;
pub(crate) use regions::Regions;
pub(crate) use replicas::{CopyRules, count as count_replicas};
pub use replicas::{Demand, ReplicaRequirements};
pub use settings::Settings;
pub(crate) use shared_stores::{ReplicaTarget, SharedStores};
pub(crate) use signers::{Signers, Unsigned};
pub(crate) use trust::{KeylessSigner, SignerRules, Trust};
pub(crate) use version::Version;
pub(crate) use vulnerabilities::MAX_EXCEPTIONS;
#[cfg(test)]
pub(crate) use vulnerabilities::{Excepted, blocking};
pub(crate) use vulnerabilities::{Findings, Severity};
