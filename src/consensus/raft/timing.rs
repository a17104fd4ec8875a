//! Raft timing profiles, and the choice of a profile for a given round-trip time.
//!
//! Each profile allows for several round trips at the longest round-trip time that it supports. The
//! maximum election timeout is also openraft's leader lease, so it sets the silence that causes an
//! election. `campaign.rs` starts the first attempt, and the election timeout spaces further ones.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// The heartbeat interval and election timeout range of a profile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    pub heartbeat: Duration,
    pub election_min: Duration,
    pub election_max: Duration,
}

impl Timing {
    /// Returns the timing for a test's `election_min`, with as many heartbeats as the profiles have.
    pub(crate) fn for_election_timeout(election_min: Duration) -> Timing {
        Timing {
            heartbeat: election_min / 5,
            election_min,
            election_max: election_min + Duration::from_millis(500),
        }
    }
}

/// How far apart the voters are: the same on every node, compared at join.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Profile {
    /// One machine, one data center or nearby data centers: round-trip times up to 50 ms.
    Local,
    /// Round-trip times up to 100 ms.
    Continental,
    /// Round-trip times up to 200 ms.
    Global,
}

const PROFILES: [Profile; 3] = [Profile::Local, Profile::Continental, Profile::Global];

impl Profile {
    pub fn timing(self) -> Timing {
        let ms = Duration::from_millis;
        let (heartbeat, election_min, election_max) = match self {
            Profile::Local => (ms(200), ms(1000), ms(2000)),
            Profile::Continental => (ms(200), ms(1000), ms(1500)),
            Profile::Global => (ms(400), ms(2000), ms(2300)),
        };
        Timing {
            heartbeat,
            election_min,
            election_max,
        }
    }

    /// Returns the longest round-trip time between voters that this profile supports.
    pub(crate) fn max_round_trip(self) -> Duration {
        Duration::from_millis(match self {
            Profile::Local => 50,
            Profile::Continental => 100,
            Profile::Global => 200,
        })
    }

    /// Returns the fastest profile that supports `round_trip`, or `None` if none does.
    pub(crate) fn for_round_trip(round_trip: Duration) -> Option<Profile> {
        PROFILES
            .into_iter()
            .find(|profile| round_trip <= profile.max_round_trip())
    }

    /// Returns advice for the operator if `round_trip` is too long for this profile.
    pub fn advice(self, round_trip: Duration) -> Option<String> {
        if round_trip <= self.max_round_trip() {
            return None;
        }
        let (supported, longest) = (
            self.max_round_trip().as_millis(),
            Profile::Global.max_round_trip().as_millis(),
        );
        let remedy = match Profile::for_round_trip(round_trip) {
            Some(profile) => format!("set raft.profile to {profile} on every node"),
            None => format!(
                "no profile supports more than {longest} ms; move a voter closer, or make it \
                 a learner"
            ),
        };
        Some(format!(
            "raft.profile {self} supports round-trip times up to {supported} ms; {remedy}"
        ))
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Profile::Local => "local",
            Profile::Continental => "continental",
            Profile::Global => "global",
        }
    }
}

impl fmt::Display for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Profile {
    type Err = String;

    fn from_str(text: &str) -> Result<Profile, String> {
        let profile = PROFILES
            .into_iter()
            .find(|profile| profile.as_str() == text);
        profile.ok_or_else(|| format!("must be local, continental or global, not {text:?}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::lease::inherited::VOTE_HOLD;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn timeouts_fit_supported_round_trip() {
        for profile in PROFILES {
            let (timing, round_trip) = (profile.timing(), profile.max_round_trip());
            assert!(timing.heartbeat >= round_trip * 2, "{profile}");
            assert!(timing.election_min >= round_trip * 10, "{profile}");
            // openraft's own timer, which adds a timeout to the lease, must not end within the hold.
            let campaigns_at = timing.election_max + timing.election_min;
            assert!(campaigns_at >= VOTE_HOLD + timing.heartbeat, "{profile}");
        }
    }

    #[test]
    fn advice_names_fitting_profile() {
        assert_eq!(Profile::for_round_trip(ms(1)), Some(Profile::Local));
        assert_eq!(Profile::for_round_trip(ms(80)), Some(Profile::Continental));
        assert_eq!(Profile::for_round_trip(ms(150)), Some(Profile::Global));
        assert_eq!(Profile::for_round_trip(ms(201)), None);
        assert_eq!(Profile::Continental.advice(ms(100)), None);
        let advice = Profile::Local.advice(ms(150)).unwrap();
        assert!(
            advice.contains("local supports round-trip times up to 50 ms"),
            "{advice}"
        );
        assert!(advice.contains("raft.profile to global"), "{advice}");
        let advice = Profile::Global.advice(ms(250)).unwrap();
        assert!(
            advice.contains("no profile supports more than 200 ms"),
            "{advice}"
        );
    }
}
