//! Descriptions of the released policy keys, which the CLI help, the console and the docs share.
//! `state/policy_keys.rs` has the further keys.

use crate::model::policy::key::Key;

/// The user documentation of one policy key.
#[derive(Clone, Copy, Debug)]
pub struct KeyHelp {
    pub values: &'static str,
    /// The value that applies if no prefix sets the key, in a cluster with default settings.
    pub default: &'static str,
    pub description: &'static str,
}

impl Key {
    /// Returns the key's accepted values, default and purpose.
    pub fn help(self) -> KeyHelp {
        let (values, default, description) = match self {
            Key::Ack => (
                "1 to 7",
                "2",
                "Number of regions that must store every blob before a push is acknowledged",
            ),
            Key::Copies => (
                "all, or 1 to 7",
                "all",
                "Number of regions that eventually store each blob. With all, every allowed region does",
            ),
            Key::Sparse => (
                "refuse or allow",
                "refuse",
                "Whether a pushed image may reference missing layers. Such a push still gets 503 while a region that may have a layer is unreachable",
            ),
            Key::Immutable => (
                "true, false, or patterns such as v*,release-*",
                "false",
                "Tags that cannot be moved or deleted once they exist",
            ),
            Key::Visibility => (
                "private or public",
                "private",
                "Whether anonymous users can pull",
            ),
            Key::Regions => (
                "region names separated by commas, or * for all",
                "*",
                "Regions that may store blobs (data residency). Only these regions count toward ack",
            ),
            Key::OnUnmet => (
                "hold or accept",
                "hold",
                "Whether a push waits (hold) or succeeds with a warning (accept) if ack cannot be met",
            ),
            Key::TagReads => (
                "local or linearizable",
                "local",
                "Whether tag reads use local state or are always confirmed with the leader",
            ),
            Key::Untagged => (
                "keep, or days such as 30d",
                "keep",
                "Time after which untagged images are deleted",
            ),
            Key::MinAge => (
                "none, or a period such as 12h or 3d",
                "none",
                "Minimum age of an upstream image before the pull-through cache admits it",
            ),
            Key::SignedBy => (
                "anyone, or cosign public keys (@FILE on the command line)",
                "anyone",
                "Trusted signers, used by the pull-through cache and for signature checks on pulls",
            ),
            Key::Keep => (
                "all, or rules such as v*,*:newest=10,*:highest=5,*:pushed=30d,*:pulled=90d",
                "all",
                "Tag retention rules. Tags that no rule keeps are deleted",
            ),
            Key::Bin => (
                "none, or days such as 30d",
                "7d",
                "How long deleted images stay in the recycle bin",
            ),
            Key::Quota => (
                "none, or a size such as 500GB",
                "none",
                "Storage limit for the prefix",
            ),
            Key::QuotaTags => (
                "none, or a number",
                "none",
                "Maximum number of tags under the prefix",
            ),
            Key::Scanners => (
                "none, or account names such as trivy,exporter",
                "none",
                "Accounts exempt from pull policies, if a registry administrator created them. Retention ignores their pulls",
            ),
            Key::Findings => (
                "off (any in JSON and dumps), a severity such as high, or warn:SEVERITY",
                "off",
                "Lowest vulnerability severity that blocks a pull. With warn:, the pull only gets a warning",
            ),
            Key::Excepted => (
                "none, or entries such as CVE-2026-1234:2027-01-31",
                "none",
                "Vulnerabilities that the findings policy ignores until the given date",
            ),
            Key::Unsigned => (
                "allow, warn or refuse",
                "allow",
                "Action when a pulled image has no signature from a signed-by key or a signer. Without either, refuse denies every pull, and warn has no effect",
            ),
            Key::Delegate => (
                "none, retention, audit or retention,audit",
                "none",
                "Tasks delegated to prefix administrators: changing the keep and untagged policies (retention), reading their audit entries (audit)",
            ),
        };
        KeyHelp {
            values,
            default,
            description,
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::model::policy::{ALL_COPIES, Defaults, Effective, Settings};

    #[test]
    fn documented_defaults_match_actual_defaults() {
        for (key, value, _) in Effective::from(Defaults {
            ack: 2,
            copies: ALL_COPIES,
        })
        .entries()
        {
            let mut settings = Settings::default();
            settings.set(key, key.help().default).unwrap();
            assert_eq!(settings.get(key), Some(value), "{key}");
        }
    }
}
