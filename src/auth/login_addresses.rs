//! Stores the addresses from which robot accounts and CI identities have logged in on this node.
//!
//! Without them, a restart would end the alert for clients whose logins still fail.

use std::io;
use std::net::IpAddr;
use std::sync::atomic::Ordering;

use crate::auth::login_history::Success;
use crate::auth::state::Login;
use crate::db::decode::decode_json;
use crate::util::disk_io::may_block;
use crate::util::loops::Loop;

const ADDRESSES_KEY: &[u8] = b"login-addresses";
/// Only the most recent entries are stored, which bounds each write to about 200 kB.
const MAX_STORED: usize = 2000;

/// The key of each entry, its account and the time of its last success, oldest first.
type Stored = Vec<((u64, IpAddr), String, u64)>;

impl Login {
    /// Loads the stored addresses, and then stores new ones once a minute.
    pub(super) fn start_storing_addresses(&self) {
        let (metadata, history) = (&self.inner.metadata, &self.inner.recent_logins);
        let stored = metadata.local().get(ADDRESSES_KEY).ok().flatten();
        let stored: Option<Stored> = stored.and_then(|json| decode_json(&json).ok());
        for (key, account, at_ms) in stored.unwrap_or_default() {
            let Ok(account) = account.parse() else {
                continue;
            };
            let success = Success {
                account,
                is_machine: true,
                at_ms,
            };
            history.by_address.insert(key, success);
        }
        let (login, interval) = (self.clone(), metadata.tuning().status_minute);
        Loop::restarting(&self.inner.tasks, "login-addresses")
            .every_sync(interval, move || Ok(login.store_addresses()?));
    }

    fn store_addresses(&self) -> io::Result<()> {
        let history = &self.inner.recent_logins;
        if !history.is_unsaved.swap(false, Ordering::Relaxed) {
            return Ok(());
        }
        let entries = history.by_address.iter();
        let mut entries: Stored = entries
            .map(|(key, it)| (key, it.account.to_string(), it.at_ms))
            .collect();
        entries.sort_by_key(|(.., at_ms)| *at_ms);
        let json = serde_json::to_vec(&entries[entries.len().saturating_sub(MAX_STORED)..])?;
        may_block(|| self.inner.metadata.local().put(ADDRESSES_KEY, json))
            .inspect_err(|_| history.is_unsaved.store(true, Ordering::Relaxed))
    }
}
