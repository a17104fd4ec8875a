//! The checks by which a node judges a rollout, and their results.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut};

use serde::{Deserialize, Serialize};

/// An aspect of a region's health.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Check {
    Quorum,
    Links,
    Blobs,
    Volumes,
    /// The route of the region's own URL.
    Url,
    /// The certificate of that URL.
    Certificate,
    /// The route of another external URL, at the region's own Gateway.
    OtherUrl(String),
    /// The certificate of that URL.
    OtherCertificate(String),
    /// A new connection from the first region to the second.
    Connection(String, String),
}

impl Check {
    /// Returns whether a failure affects more than the connections between regions.
    pub fn concerns_clients(&self) -> bool {
        !matches!(self, Check::Quorum | Check::Links | Check::Connection(..))
    }

    /// Returns whether a route, Service or network policy can fail the check while the Pods run on.
    pub fn depends_on_network_resources(&self) -> bool {
        !matches!(
            self,
            Check::Quorum | Check::Links | Check::Blobs | Check::Volumes
        )
    }

    /// Returns whether the check is one of several for different URLs or regions.
    fn has_subject(&self) -> bool {
        matches!(
            self,
            Check::OtherUrl(_) | Check::OtherCertificate(_) | Check::Connection(..)
        )
    }
}

/// The result of a check, from best to worst. Each text is the reason.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    Passed,
    NotTested(String),
    /// It fails, as it also does while a node starts or a load balancer registers it.
    Pending(String),
    Failed(String),
}

impl Outcome {
    /// Returns the reason if the check fails.
    pub fn problem(&self) -> Option<&str> {
        match self {
            Outcome::Passed | Outcome::NotTested(_) => None,
            Outcome::Pending(reason) | Outcome::Failed(reason) => Some(reason),
        }
    }
}

pub type Results = BTreeMap<Check, Outcome>;

/// A set of checks that can be stored.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "StoredChecks", into = "StoredChecks")]
pub struct CheckSet(BTreeSet<Check>);

/// Release 0.6.0 discards the whole baseline if `passing` has a check that it does not know.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct StoredChecks {
    passing: BTreeSet<Check>,
    passing_by_subject: BTreeSet<Check>,
}

impl From<StoredChecks> for CheckSet {
    fn from(stored: StoredChecks) -> CheckSet {
        CheckSet(&stored.passing | &stored.passing_by_subject)
    }
}

impl From<CheckSet> for StoredChecks {
    fn from(set: CheckSet) -> StoredChecks {
        let (passing_by_subject, passing) = set.0.into_iter().partition(Check::has_subject);
        StoredChecks {
            passing,
            passing_by_subject,
        }
    }
}

impl Deref for CheckSet {
    type Target = BTreeSet<Check>;

    fn deref(&self) -> &BTreeSet<Check> {
        &self.0
    }
}

impl DerefMut for CheckSet {
    fn deref_mut(&mut self) -> &mut BTreeSet<Check> {
        &mut self.0
    }
}
