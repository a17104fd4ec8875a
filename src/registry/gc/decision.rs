//! The pure function that decides whether a blob file is garbage.
//!
//! Invariant (G4): a file is deleted only if no manifest references it, no transfer uses it, no
//! receipt pins it, no repository links it, and the grace period has passed since both its arrival
//! and the removal of its last reference. An unknown arrival time keeps the file.
//! `Periods` lists the two exceptions.
//!
//! A local link lets a repository use a blob that none of its manifests references yet.

use crate::model::fault::Fault;

/// The reason to keep a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// A manifest references the blob.
    Named,
    /// The blob is being fetched or sent.
    InUse,
    /// A repository has a local link, so a push may still reference the blob.
    Linked,
    /// The file arrived, or lost its last reference, within the grace period.
    Grace,
    /// This node issued a receipt that is still valid, or may have before it restarted.
    Receipt,
}

impl Reason {
    /// Returns the name that the admin API uses.
    pub fn as_str(self) -> &'static str {
        match self {
            Reason::Named => "named",
            Reason::InUse => "in-use",
            Reason::Linked => "linked",
            Reason::Grace => "grace",
            Reason::Receipt => "receipt",
        }
    }
}

/// The facts about one file. All times are log time.
#[derive(Clone, Copy, Debug)]
pub struct FileFacts {
    pub now_ms: u64,
    pub grace_ms: u64,
    /// Whether a manifest references the blob.
    pub is_named: bool,
    /// Whether the blob is being fetched or sent.
    pub is_in_use: bool,
    /// When the last reference was removed, or 0 if there was none or its record has expired.
    pub zero_since_ms: u64,
    /// When the file arrived on this node, if known.
    pub stored_ms: Option<u64>,
    /// When the last receipt for the file expires.
    pub pinned_until_ms: u64,
    /// When the last local link expires, or 0 if there is none.
    pub linked_until_ms: u64,
}

/// The files to which the grace and link periods apply. All other reasons always apply, and so do the
/// links of repositories with `sparse=allow`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Periods {
    Always,
    /// Reclaims an abandoned push.
    IfOnceReferenced,
    /// `gc run --now`.
    Never,
}

impl FileFacts {
    /// Returns the facts as they are once the grace period has ended.
    pub(crate) fn without_grace(self) -> FileFacts {
        FileFacts {
            grace_ms: 0,
            zero_since_ms: 0,
            stored_ms: Some(0),
            ..self
        }
    }
}

/// Returns the longest-lasting reason to keep a file and the log time until which it applies, or
/// `None` if the file may be deleted.
pub fn reason_to_keep(facts: &FileFacts) -> Option<(Reason, u64)> {
    if facts.is_named {
        return Some((Reason::Named, u64::MAX));
    }
    if facts.is_in_use {
        return Some((Reason::InUse, facts.now_ms));
    }
    let stored_ms = facts.stored_ms.unwrap_or(facts.now_ms);
    let since = facts.zero_since_ms.max(stored_ms);
    let reasons = [
        (Reason::Linked, facts.linked_until_ms),
        (Reason::Grace, since.saturating_add(facts.grace_ms)),
        (Reason::Receipt, facts.pinned_until_ms),
    ];
    let active = reasons
        .into_iter()
        .filter(|(_, until)| *until >= facts.now_ms)
        .filter(|(reason, _)| {
            *reason != Reason::Receipt || !Fault::CollectsPinnedBlobs.is_injected()
        });
    active.max_by_key(|(_, until)| *until)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GARBAGE: FileFacts = FileFacts {
        now_ms: 1000,
        grace_ms: 100,
        is_named: false,
        is_in_use: false,
        zero_since_ms: 0,
        stored_ms: Some(10),
        pinned_until_ms: 0,
        linked_until_ms: 0,
    };

    #[test]
    fn deletes_only_files_without_reason_to_keep() {
        let decide = |change: fn(&mut FileFacts)| {
            let mut facts = GARBAGE;
            change(&mut facts);
            reason_to_keep(&facts)
        };
        let (grace, receipt) = (Reason::Grace, Reason::Receipt);
        assert_eq!(reason_to_keep(&GARBAGE), None);
        let referenced = decide(|c| c.is_named = true);
        assert_eq!(referenced, Some((Reason::Named, u64::MAX)));
        assert_eq!(decide(|c| c.is_in_use = true), Some((Reason::InUse, 1000)));
        // A log entry may still use a receipt at the instant that it expires.
        assert_eq!(decide(|c| c.pinned_until_ms = 1000), Some((receipt, 1000)));
        assert_eq!(decide(|c| c.pinned_until_ms = 999), None);
        assert_eq!(decide(|c| c.zero_since_ms = 900), Some((grace, 1000)));
        assert_eq!(decide(|c| c.zero_since_ms = 899), None);
        let stored_again = decide(|c| (c.zero_since_ms, c.stored_ms) = (10, Some(950)));
        assert_eq!(stored_again, Some((grace, 1050)));
        assert_eq!(decide(|c| c.stored_ms = None), Some((grace, 1100)));
        let linked = decide(|c| c.linked_until_ms = 5000);
        assert_eq!(linked, Some((Reason::Linked, 5000)));
        assert_eq!(decide(|c| c.linked_until_ms = 999), None);
        let longest = decide(|c| {
            (c.zero_since_ms, c.linked_until_ms, c.pinned_until_ms) = (990, 1050, 2000);
        });
        assert_eq!(longest, Some((receipt, 2000)));
        let overflow = decide(|c| c.stored_ms = Some(u64::MAX));
        assert_eq!(overflow, Some((grace, u64::MAX)));
    }

    #[test]
    fn keeps_file_until_last_reason_expires() {
        for now_ms in 0..1200 {
            let facts = FileFacts {
                now_ms,
                zero_since_ms: 500,
                stored_ms: Some(400),
                pinned_until_ms: 550,
                linked_until_ms: 590,
                ..GARBAGE
            };
            assert_eq!(reason_to_keep(&facts).is_none(), now_ms > 600, "{now_ms}");
        }
    }
}
