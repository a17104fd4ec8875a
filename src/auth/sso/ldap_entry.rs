//! Interprets the attributes of LDAP entries from OpenLDAP, Active Directory, 389 Directory Server,
//! FreeIPA and eDirectory.

use std::collections::BTreeMap;

use ldap3::{SearchEntry, ldap_escape};

use crate::auth::claims::matches;
use crate::model::timestamp;

/// Attributes that identify a user across renames.
pub const ID_ATTRIBUTES: [&str; 4] = ["entryUUID", "objectGUID", "nsUniqueId", "ipaUniqueID"];
/// The default attributes for the account name.
pub const NAME_ATTRIBUTES: [&str; 2] = ["uid", "sAMAccountName"];
/// The other attributes to request for a user.
pub const USER_ATTRIBUTES: [&str; 11] = [
    "mail",
    "objectSid",
    "primaryGroupID",
    "userAccountControl",
    "accountExpires",
    "nsAccountLock",
    "loginDisabled",
    "pwdAccountLockedTime",
    "pwdLastSet",
    "pwdChangedTime",
    "krbLastPwdChange",
];

/// The ACCOUNTDISABLE flag in Active Directory's `userAccountControl`.
const ACCOUNT_DISABLED: u64 = 2;
/// OpenLDAP's marker for a lock set by an administrator. Other values are lockouts after wrong
/// passwords, which anyone can cause.
const PERMANENT_LOCK: &str = "000001010000Z";
/// Milliseconds from 1601, the start of Windows file times, to 1970.
const WINDOWS_EPOCH_OFFSET_MS: u64 = 11_644_473_600_000;

/// A user or group in the directory. Attribute names are compared ignoring case.
pub struct Entry(pub SearchEntry);

/// Escapes binary data for a search filter (RFC 4515).
fn escape_bytes(bytes: &[u8]) -> String {
    let escaped: Vec<String> = bytes.iter().map(|byte| format!("\\{byte:02x}")).collect();
    escaped.concat()
}

/// Returns a filter that finds an entry by its [`Entry::subject`]. Does not work if the subject is
/// a DN.
pub fn subject_filter(subject: &str) -> String {
    let text = ldap_escape(subject);
    let mut terms = ID_ATTRIBUTES
        .map(|name| format!("({name}={text})"))
        .concat();
    if let Ok(bytes) = hex::decode(subject) {
        terms += &format!("(objectGUID={})", escape_bytes(&bytes));
    }
    format!("(|{terms})")
}

impl Entry {
    pub fn dn(&self) -> &str {
        &self.0.dn
    }

    pub fn values(&self, attribute: &str) -> &[String] {
        let mut attributes = self.0.attrs.iter();
        let found = attributes.find(|(name, _)| name.eq_ignore_ascii_case(attribute));
        found.map_or(&[], |(_, values)| values)
    }

    /// Returns the first value of `attribute`, or an empty string.
    pub fn first(&self, attribute: &str) -> &str {
        self.values(attribute).first().map_or("", String::as_str)
    }

    /// Returns the first value of `attribute` if it is not valid UTF-8.
    fn binary(&self, attribute: &str) -> Option<&[u8]> {
        let mut attributes = self.0.bin_attrs.iter();
        let (_, values) = attributes.find(|(name, _)| name.eq_ignore_ascii_case(attribute))?;
        values.first().map(Vec::as_slice)
    }

    /// Returns the user's permanent ID, or the DN if the directory provides none.
    pub fn subject(&self) -> String {
        let ids = ID_ATTRIBUTES.map(|name| match self.binary(name) {
            Some(bytes) => hex::encode(bytes),
            None => self.first(name).to_owned(),
        });
        let id = ids.into_iter().find(|id| !id.is_empty());
        id.unwrap_or_else(|| self.dn().to_lowercase())
    }

    /// Returns whether each required attribute has a matching value, ignoring case.
    pub fn has_attributes(&self, required: &BTreeMap<String, String>) -> bool {
        required.iter().all(|(name, pattern)| {
            let mut values = self.values(name).iter();
            values.any(|value| matches(&pattern.to_lowercase(), &value.to_lowercase()))
        })
    }

    pub fn is_group(&self) -> bool {
        let mut classes = self.values("objectClass").iter();
        classes.any(|class| class.to_ascii_lowercase().contains("group"))
    }

    /// Returns a filter for the user's Active Directory primary group, which does not list the user
    /// as a member. The group's SID is the user's SID with `primaryGroupID` as the last component.
    pub fn primary_group_filter(&self) -> Option<String> {
        let rid: u32 = self.first("primaryGroupID").parse().ok()?;
        let sid = self.binary("objectSid");
        let sid = sid.unwrap_or(self.first("objectSid").as_bytes());
        let (domain, _) = sid.split_last_chunk::<4>()?;
        let (domain, rid) = (escape_bytes(domain), escape_bytes(&rid.to_le_bytes()));
        Some(format!("(objectSid={domain}{rid})"))
    }

    /// Reads a Windows file time as milliseconds since 1970. Zero means that it is not set.
    fn windows_time_ms(&self, attribute: &str) -> Option<u64> {
        let ticks: u64 = self.first(attribute).parse().ok()?;
        (ticks / 10_000).checked_sub(WINDOWS_EPOCH_OFFSET_MS)
    }

    pub fn is_disabled(&self, now_ms: u64) -> bool {
        let flags: u64 = self.first("userAccountControl").parse().unwrap_or(0);
        let is_true = |attribute: &str| self.first(attribute).eq_ignore_ascii_case("true");
        let expires_ms = self.windows_time_ms("accountExpires");
        flags & ACCOUNT_DISABLED != 0
            || expires_ms.is_some_and(|expires_ms| expires_ms <= now_ms)
            || is_true("nsAccountLock")
            || is_true("loginDisabled")
            || self.first("pwdAccountLockedTime") == PERMANENT_LOCK
    }

    /// Returns whether the directory reports a password change after `at_ms`.
    pub fn is_password_changed_after(&self, at_ms: u64) -> bool {
        let Some(at) = timestamp::to_utc(at_ms) else {
            return false;
        };
        // Servers write these timestamps in UTC, so their digits sort by time.
        let at = at.strftime("%Y%m%d%H%M%S").to_string();
        let is_later = |attribute: &str| self.first(attribute).get(..at.len()) > Some(at.as_str());
        self.windows_time_ms("pwdLastSet") > Some(at_ms)
            || is_later("pwdChangedTime")
            || is_later("krbLastPwdChange")
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    /// 2024-01-01 00:00:00 UTC, which is 133485408000000000 as a Windows file time.
    const NOW_MS: u64 = 1_704_067_200_000;

    fn entry(attribute: &str, value: &str) -> Entry {
        Entry(SearchEntry {
            dn: "cn=Ann,dc=acme".to_owned(),
            attrs: HashMap::from([(attribute.to_owned(), vec![value.to_owned()])]),
            bin_attrs: HashMap::new(),
        })
    }

    #[test]
    fn disabled_users_are_recognized() {
        for (attribute, value, expected) in [
            ("userAccountControl", "514", true),
            ("userAccountControl", "512", false),
            ("accountExpires", "133485407990000000", true),
            ("accountExpires", "0", false),
            ("accountExpires", "9223372036854775807", false),
            ("nsaccountlock", "TRUE", true),
            ("nsAccountLock", "false", false),
            ("pwdAccountLockedTime", PERMANENT_LOCK, true),
            ("pwdAccountLockedTime", "20231231235900Z", false),
        ] {
            let is_disabled = entry(attribute, value).is_disabled(NOW_MS);
            assert_eq!(is_disabled, expected, "{attribute}: {value}");
        }
    }

    #[test]
    fn password_changes_are_recognized() {
        for (attribute, value, expected) in [
            ("pwdLastSet", "133485408010000000", true),
            ("pwdLastSet", "133485407990000000", false),
            ("pwdLastSet", "0", false),
            ("pwdChangedTime", "20240101000001Z", true),
            ("pwdChangedTime", "20240101000000Z", false),
            ("krbLastPwdChange", "20250101000000Z", true),
            ("mail", "ann@acme.example", false),
        ] {
            let is_changed = entry(attribute, value).is_password_changed_after(NOW_MS);
            assert_eq!(is_changed, expected, "{attribute}: {value}");
        }
    }

    #[test]
    fn binary_ids_are_escaped_in_filters() {
        let mut user = entry("primaryGroupID", "513");
        assert_eq!(user.primary_group_filter(), None);
        assert_eq!(user.subject(), "cn=ann,dc=acme");
        user.0.bin_attrs = HashMap::from([
            ("objectSid".to_owned(), vec![vec![1, 0xff, 0x50, 4, 0, 0]]),
            ("objectGUID".to_owned(), vec![vec![0xff, 0x2a]]),
        ]);
        let filter = user.primary_group_filter().unwrap();
        assert_eq!(filter, r"(objectSid=\01\ff\01\02\00\00)");
        assert!(subject_filter(&user.subject()).contains(r"(objectGUID=\ff\2a)"));
    }
}
