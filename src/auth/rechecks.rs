//! Caches the result of each LDAP user's latest directory check on this node.
//!
//! Refresh tokens, sessions and access keys outlive a login, so a node periodically asks the
//! directory whether their user is still allowed. Such a query is a recheck.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use crate::model::access::AccountName;
use crate::util::locks::Locked;

/// The cache size. It equals the account limit, so the cache overflows only if it holds deleted
/// accounts.
const MAX_ENTRIES: usize = 20_000;

/// A change in the directory since a user's last login.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Rejection {
    Removed,
    LostGroup,
    NewPassword,
}

impl Rejection {
    /// Returns why a refresh token or session is rejected.
    pub fn of_login(self) -> &'static str {
        match self {
            Rejection::Removed => "the user is disabled or no longer allowed in the LDAP directory",
            Rejection::LostGroup => "the user's LDAP groups have changed",
            Rejection::NewPassword => "the user's LDAP password has changed",
        }
    }

    /// Returns why an access key is rejected. A key does not depend on its owner's password.
    pub fn of_key(self) -> Option<&'static str> {
        (self != Rejection::NewPassword).then(|| self.of_login())
    }
}

/// The result of a user's latest directory check, and when the next one is due.
#[derive(Default)]
pub struct Recheck {
    /// The time of the password login that this result applies to.
    pub login_at_ms: u64,
    pub next_check_ms: u64,
    /// The reason why the user's tokens are rejected, or `None` if they are accepted.
    pub rejection: Option<Rejection>,
}

/// Locked during a check, so that concurrent requests wait for one result.
type Slot = Arc<tokio::sync::Mutex<Recheck>>;

/// The latest check of each account.
#[derive(Default)]
pub struct Rechecks(Mutex<HashMap<AccountName, Slot>>);

impl Rechecks {
    /// Returns the lock that holds the account's latest result, creating it if necessary.
    pub fn slot(&self, account: &AccountName) -> Slot {
        let mut slots = self.0.locked();
        if slots.len() > MAX_ENTRIES {
            slots.clear();
        }
        slots.entry(account.clone()).or_default().clone()
    }
}
