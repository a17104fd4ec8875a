//! Advice that both a condition and the errors of the requests that it stops give.

/// The next step without a quorum.
pub(crate) const RESTORE_QUORUM: &str = "bring the other voters back online or, if they are \
    permanently lost, see `roadstead recover --help`";
