//! Dates at which clients stop working, and the rule for when to announce them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model::units::approximate_duration;

const MAX_NOTICE_MS: u64 = 30 * 24 * 3600 * 1000;

/// A period of validity, in Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lifetime {
    pub start_ms: u64,
    pub end_ms: u64,
}

impl Lifetime {
    pub fn new(start_ms: u64, end_ms: u64) -> Lifetime {
        Lifetime { start_ms, end_ms }
    }

    pub fn length_ms(self) -> u64 {
        self.end_ms.saturating_sub(self.start_ms)
    }

    /// Returns how long before its end the lifetime is announced. Automatic renewal usually happens
    /// when a third remains, so a sixth announces only a renewal that is overdue.
    pub fn notice_ms(self) -> u64 {
        MAX_NOTICE_MS.min(self.length_ms() / 6)
    }

    /// Returns whether the end is near enough to be announced, or has passed.
    pub fn is_due(self, now_ms: u64) -> bool {
        self.end_ms.saturating_sub(now_ms) <= self.notice_ms()
    }

    /// Returns why `now_ms` is outside the period, as the predicate of a sentence.
    pub fn violation(self, now_ms: u64) -> Option<&'static str> {
        if self.end_ms <= now_ms {
            Some("has expired")
        } else {
            (now_ms < self.start_ms).then_some("is not valid yet")
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ExpiryKind {
    Account,
    Secret,
    Grant,
    Certificate,
    Authority,
    Exception,
}

impl ExpiryKind {
    /// Every kind, with its label in metrics.
    pub const ALL: [(ExpiryKind, &str); 6] = [
        (Self::Account, "account"),
        (Self::Secret, "secret"),
        (Self::Grant, "grant"),
        (Self::Certificate, "certificate"),
        (Self::Authority, "authority"),
        (Self::Exception, "exception"),
    ];
}

/// Something in use that expires soon, or has expired.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Expiry {
    pub kind: ExpiryKind,
    pub subject: String,
    pub expires_at_ms: u64,
    /// The step that prevents or ends the failure.
    pub remedy: String,
    /// Whether it is a user's account, access key or grant, which raises no alert.
    #[serde(default)]
    pub is_personal: bool,
}

impl Expiry {
    pub fn new(kind: ExpiryKind, subject: String, expires_at_ms: u64, remedy: &str) -> Expiry {
        Expiry {
            kind,
            subject,
            expires_at_ms,
            remedy: remedy.to_owned(),
            is_personal: false,
        }
    }

    pub fn personal_if(self, is_personal: bool) -> Expiry {
        Expiry {
            is_personal,
            ..self
        }
    }

    pub fn describe(&self, now_ms: u64) -> String {
        let state = match self.expires_at_ms.saturating_sub(now_ms) {
            0 => "has expired".to_owned(),
            ms => format!("expires in {}", approximate_duration(ms.div_ceil(1000))),
        };
        format!("{} {state}; {}", self.subject, self.remedy)
    }
}
