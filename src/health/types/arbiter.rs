//! API types for the arbiter, the object in a bucket that lets one of two voters take over.

use std::collections::BTreeSet;
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model::conditions::abridged;

/// The arbiter, which lets one of two voters continue without the other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ArbiterReport {
    /// The bucket and prefix. Null without `*:admin`, or if no responding node has the setting.
    pub location: Option<String>,
    pub state: ArbiterState,
    /// The only region that may accept writes alone; null if no region is known to hold the arbiter.
    pub holder: Option<String>,
    /// The region that cannot take over, because `holder` holds the arbiter. Absent without a holder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub other_region: Option<String>,
    /// Why the arbiter is unusable. Only callers with `*:admin` get the errors of the store.
    pub problem: Option<String>,
    /// The prefixes whose pushes would stop after a failover. Absent if there are none, or unless the state is `ready`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub blocked_pushes: BTreeSet<String>,
}

/// `ready`: either voter could take over. `held`: only the holder could. `unusable`: see `problem`. `pending`: the voters
/// have not both confirmed it yet, or a standby is replacing one. `unused`: the cluster does not have exactly two voters, or neither has the setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ArbiterState {
    Ready,
    Held,
    Unusable,
    Pending,
    Unused,
}

impl ArbiterState {
    pub const ALL: [ArbiterState; 5] = [
        ArbiterState::Ready,
        ArbiterState::Held,
        ArbiterState::Unusable,
        ArbiterState::Pending,
        ArbiterState::Unused,
    ];

    pub fn as_str(self) -> &'static str {
        match self {
            ArbiterState::Ready => "ready",
            ArbiterState::Held => "held",
            ArbiterState::Unusable => "unusable",
            ArbiterState::Pending => "pending",
            ArbiterState::Unused => "unused",
        }
    }
}

/// Formats the state, and what the loss of a region would do to pushes.
impl fmt::Display for ArbiterReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.state.as_str())?;
        match (&self.holder, self.state) {
            (Some(holder), ArbiterState::Held) => write!(f, " by {holder}")?,
            (Some(holder), _) => write!(f, ", held by {holder} when it was last read")?,
            (None, _) => {}
        }
        if let Some(location) = &self.location {
            write!(f, " ({location})")?;
        }
        let blocked = Vec::from_iter(self.blocked_pushes.iter().map(String::as_str));
        match (self.state, abridged(&blocked)) {
            (ArbiterState::Ready, None) => f.write_str("; pushes continue if either region fails"),
            (ArbiterState::Ready, Some(prefixes)) => write!(
                f,
                "; either region can take over, but pushes to {prefixes} would stop; to accept \
                 them with one replica, set the policy `on-unmet=accept`"
            ),
            (ArbiterState::Held, _) => {
                let other = self.other_region.as_deref().unwrap_or("the other region");
                write!(f, "; {other} cannot take over")
            }
            (ArbiterState::Unusable, _) => f.write_str("; pushes can stop if a region fails"),
            (ArbiterState::Pending, _) => {
                f.write_str("; until it is ready, pushes can stop if a region fails")
            }
            (ArbiterState::Unused, _) => {
                f.write_str("; it needs exactly two voters that have the setting")
            }
        }
    }
}
