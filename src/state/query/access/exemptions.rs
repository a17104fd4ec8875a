//! Decides which accounts can be exempt from the pull policies, which block unsigned or vulnerable
//! images. A scanner must be able to pull such images, so the `scanners` policy lists exempt
//! accounts by name.
//!
//! Users choose the names of their access keys, robot accounts and SSO identities, so a name grants
//! an exemption only if a registry administrator issued the account.

use std::io;

use crate::model::access::{AccountName, Pattern, Rights};
use crate::model::proto::state::v1::AccountKind;
use crate::state::query::access::accounts::Account;
use crate::state::query::view::View;

impl View {
    /// Returns whether `account` is one that the `scanners` policy can exempt.
    pub(crate) fn is_admin_issued(&self, account: &Account, now_ms: u64) -> io::Result<bool> {
        let (record, creator) = (&account.record, account.record.created_by.as_str());
        Ok(match (account.kind(), record.admin_issued) {
            (AccountKind::Key | AccountKind::Unspecified, _) => false,
            (_, Some(is_admin_issued)) => is_admin_issued,
            // Users are created by an administrator or by a sign-in, which records the provider.
            (AccountKind::User, None) => {
                self.provider(creator)?.is_none()
                    && match &record.identity {
                        Some(identity) if identity.provider == creator => false,
                        Some(_) => self.is_registry_admin(creator, now_ms)?,
                        None => true,
                    }
            }
            (AccountKind::Token, None) => self.is_registry_admin(creator, now_ms)?,
            // Only a registry administrator can create a CI account.
            (AccountKind::Ci, None) => true,
        })
    }

    /// Returns whether `actor`, a name as the audit log records it, has `*:admin`.
    pub(crate) fn is_registry_admin(&self, actor: &str, now_ms: u64) -> io::Result<bool> {
        let Ok(name) = actor.parse::<AccountName>() else {
            // These reserved names stand for the admin socket and a node without authentication.
            return Ok(matches!(actor, "local" | "anonymous"));
        };
        let Some(account) = self.account(&name)? else {
            return Ok(false);
        };
        let patterns = self.granted(&account)?.patterns(Rights::ADMIN, now_ms);
        Ok(patterns.contains(&Pattern::All))
    }

    /// Returns whether a registered scanner pulls with the account `name`.
    pub(crate) fn is_scanner_account(&self, name: &str) -> io::Result<bool> {
        let mut scanners = self.scanners()?.into_iter();
        Ok(!name.is_empty() && scanners.any(|scanner| scanner.settings.account == name))
    }

    /// Returns whether the `scanners` policy of any prefix exempts `account`.
    pub(crate) fn is_exempt_anywhere(&self, account: &Account, now_ms: u64) -> io::Result<bool> {
        let mut lists = self
            .policies()?
            .into_iter()
            .flat_map(|(_, set)| set.scanners);
        Ok(lists.any(|list| list.has(account.name.as_str()))
            && self.is_admin_issued(account, now_ms)?)
    }
}
