//! The keys of cluster-wide objects: accounts, credentials, external systems and webhook events.

pub const ACCOUNTS: &[u8] = b"a";
pub const SECRETS: &[u8] = b"S";
pub(crate) const GROUPS: &[u8] = b"G";
pub(crate) const SIGNING_KEYS: &[u8] = b"K";
pub(crate) const USED: &[u8] = b"U";
pub(crate) const JOIN_TOKENS: &[u8] = b"J";
pub(crate) const PROVIDERS: &[u8] = b"P";
pub(crate) const UPSTREAMS: &[u8] = b"O";
pub(crate) const TRANSFERS: &[u8] = b"T";
pub(crate) const REPLICATION_RULES: &[u8] = b"6";
pub(crate) const WEBHOOKS: &[u8] = b"V";
pub(crate) const SCANNERS: &[u8] = b"R";
pub(crate) const SIGNERS: &[u8] = b"(";
pub(crate) const EVENTS: &[u8] = b"E";
pub(crate) const EVENT_RANGE: &[u8] = b"M";
pub(crate) const REJECTED_EVENTS: &[u8] = b"8";
pub(crate) const UNREDACTED: &[u8] = b")";
pub(crate) const PENDING_TAGS: &[u8] = b"9";

pub(super) fn with_name(kind: &[u8], name: &[u8]) -> Vec<u8> {
    [kind, name].concat()
}

pub(crate) const SIGHTINGS: &[u8] = &[0x82];

/// Returns the key of the sightings under a tag or digest. The hash spreads the keys evenly, so that
/// the neighbors of a key are a fair sample to check for expiry.
pub(crate) fn sightings(repository: &str, reference: &str) -> Vec<u8> {
    let name = format!("{repository} {reference}");
    let hash = <sha2::Sha256 as sha2::Digest>::digest(name);
    with_name(SIGHTINGS, &hash)
}

pub(crate) const MANAGED: &[u8] = b"5";

/// Returns the key that marks the object at `key` as created by `roadstead apply`.
pub(crate) fn managed(key: &[u8]) -> Vec<u8> {
    with_name(MANAGED, key)
}

/// Returns the key that says who issued the membership of `account` in `group`, or its secret if
/// `group` is empty.
pub(crate) fn issuer(account: &str, group: &str) -> Vec<u8> {
    [b"3", account.as_bytes(), &[0], group.as_bytes()].concat()
}

pub(crate) fn ci_session(account: &str) -> Vec<u8> {
    with_name(b";", account.as_bytes())
}

pub(crate) fn combining_identity(account: &str) -> Vec<u8> {
    with_name(b"+", account.as_bytes())
}

pub(crate) const ACCOUNT_NETWORKS: &[u8] = b"&";
pub(crate) const ANONYMOUS_NETWORKS: &[u8] = b"~";

pub(crate) fn account_networks(account: &str) -> Vec<u8> {
    with_name(ACCOUNT_NETWORKS, account.as_bytes())
}

pub(crate) fn anonymous_networks(prefix: &str) -> Vec<u8> {
    with_name(ANONYMOUS_NETWORKS, prefix.as_bytes())
}

pub(crate) fn issuer_keys(issuer: &str) -> Vec<u8> {
    with_name(b"=", issuer.as_bytes())
}

pub fn account(name: &str) -> Vec<u8> {
    with_name(ACCOUNTS, name.as_bytes())
}

pub fn secret(hash: &[u8]) -> Vec<u8> {
    with_name(SECRETS, hash)
}

pub(crate) fn revoked_secret(hash: &[u8]) -> Vec<u8> {
    with_name(b"^", hash)
}

pub fn group(name: &str) -> Vec<u8> {
    with_name(GROUPS, name.as_bytes())
}

pub fn signing_key(kid: &str) -> Vec<u8> {
    with_name(SIGNING_KEYS, kid.as_bytes())
}

pub fn used(account: &str) -> Vec<u8> {
    with_name(USED, account.as_bytes())
}

pub fn join_token(id: &str) -> Vec<u8> {
    with_name(JOIN_TOKENS, id.as_bytes())
}

pub(crate) fn blocked_region(region: &str) -> Vec<u8> {
    with_name(b"2", region.as_bytes())
}

pub(crate) fn left_behind(region: &str) -> Vec<u8> {
    with_name(b"\x8a", region.as_bytes())
}

pub(crate) const RESTORE: &[u8] = b"]";
pub(crate) const SUSPECT_COMMANDS: &[u8] = b"{";
pub(crate) const AWAITED_REGIONS: &[u8] = b"[";
pub(crate) const RULES_PAUSED_BY_RESTORE: &[u8] = b"\x88";
pub(crate) const FAILURE_DOMAINS: &[u8] = b"\x89";

pub(crate) fn expected_region(region: &str) -> Vec<u8> {
    with_name(b">", region.as_bytes())
}

pub fn provider(name: &str) -> Vec<u8> {
    with_name(PROVIDERS, name.as_bytes())
}

/// Returns the key of an external identity. Neither argument may contain a zero byte.
pub fn identity(issuer: &str, subject: &str) -> Vec<u8> {
    [b"I", issuer.as_bytes(), &[0], subject.as_bytes()].concat()
}

pub fn upstream(name: &str) -> Vec<u8> {
    with_name(UPSTREAMS, name.as_bytes())
}

pub fn transfer(name: &str) -> Vec<u8> {
    with_name(TRANSFERS, name.as_bytes())
}

pub(crate) fn replication_rule(name: &str) -> Vec<u8> {
    with_name(REPLICATION_RULES, name.as_bytes())
}

pub fn webhook(name: &str) -> Vec<u8> {
    with_name(WEBHOOKS, name.as_bytes())
}

pub fn scanner(name: &str) -> Vec<u8> {
    with_name(SCANNERS, name.as_bytes())
}

pub(crate) fn signer(name: &str) -> Vec<u8> {
    with_name(SIGNERS, name.as_bytes())
}

pub fn event(number: u64) -> Vec<u8> {
    with_name(EVENTS, &number.to_be_bytes())
}

/// Returns the number in a key that was built with [`event`].
pub(crate) fn take_event(key: &[u8]) -> Option<u64> {
    let number = key.strip_prefix(EVENTS)?.try_into().ok()?;
    Some(u64::from_be_bytes(number))
}

/// Returns the prefix of a webhook's rejected events.
pub(crate) fn rejected_events(webhook: &str) -> Vec<u8> {
    [REJECTED_EVENTS, webhook.as_bytes(), &[0]].concat()
}

pub(crate) fn rejected_event(webhook: &str, number: u64) -> Vec<u8> {
    with_name(&rejected_events(webhook), &number.to_be_bytes())
}

pub(crate) fn pending_tag(repository: &str, tag: &str) -> Vec<u8> {
    [PENDING_TAGS, repository.as_bytes(), &[0], tag.as_bytes()].concat()
}

pub(crate) const RETENTION_RUNS: &[u8] = b":";

pub(crate) fn retention_run(prefix: &str) -> Vec<u8> {
    [RETENTION_RUNS, prefix.as_bytes()].concat()
}

pub(crate) fn unconfirmed_rule(prefix: &str) -> Vec<u8> {
    [b"`", prefix.as_bytes()].concat()
}

/// Starts the name under which a provider's network rule is stored among those of the accounts.
const PROVIDER_RULE: &str = "provider:";

pub(crate) fn provider_rule_name(provider: &str) -> String {
    format!("{PROVIDER_RULE}{provider}")
}

/// Returns the provider that the network rule `name` limits, or `None` for an account's rule.
pub(crate) fn provider_of_rule(name: &str) -> Option<&str> {
    name.strip_prefix(PROVIDER_RULE)
}

/// With an empty `account`, returns the prefix of all CI identities of the issuer.
pub(crate) fn ci_identity(issuer: &str, account: &str) -> Vec<u8> {
    [b"<", issuer.as_bytes(), &[0], account.as_bytes()].concat()
}
