//! Repository policies: the keys, their values and their inheritance by prefix. It performs no I/O,
//! and the APIs, the state machine and the CLI all share its parsers.
//!
//! Values of these types are always valid. For each key, the longest prefix that sets it wins, then
//! the registry-wide policy (`*`), then the cluster's default.

pub mod admission;
#[cfg(test)]
mod admission_tests;
mod candidate;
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
mod signers;
mod trust;
mod version;
pub mod vulnerabilities;

pub use admission::Admission;
pub use candidate::{Candidate, PULL_RESOLUTION_MS, PullCoverage, RankClass};
pub use delegate::Delegate;
pub use effective::{Defaults, Effective, Resolved, resolve};
pub use glob::{TagPattern, matches as matches_glob};
pub use help::KeyHelp;
pub use immutable::Immutable;
pub use keep::{Keep, RetentionDecision, TagFacts};
pub use key::{Invalid, Key};
pub use prefix::{ALL, Prefix, PrefixInvalid, ancestors};
pub(crate) use prefix::{TEST_REPOSITORY, is_under};
pub use quota::quota_exceeded_message;
pub use regions::Regions;
pub use replicas::{CopyRules, Demand, ReplicaRequirements, count as count_replicas};
pub use scanners::Scanners;
pub use settings::Settings;
pub use signers::{Signers, Unsigned};
pub(crate) use trust::{KeylessSigner, SignerRules, Trust};
pub use version::Version;
pub(crate) use vulnerabilities::MAX_EXCEPTIONS;
pub use vulnerabilities::{Blocking, Excepted, Findings, Severity, blocking};
