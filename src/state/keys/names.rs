//! Reserved names, under which one table stores a second kind of object.

const RECYCLE_BIN_SUFFIX: &str = "/_bin";
/// Starts the name under which a provider's network rule is stored among those of the accounts.
const PROVIDER_RULE: &str = "provider:";

/// Returns the name of the hidden repository that serves as a repository's recycle bin. The name is
/// invalid for clients, and lies under every prefix that the repository does.
pub(crate) fn bin_of(name: &str) -> String {
    format!("{name}{RECYCLE_BIN_SUFFIX}")
}

/// Returns the repository that a recycle bin belongs to, or `None` if `name` is not a recycle bin.
pub(crate) fn repository_of_bin(name: &str) -> Option<&str> {
    name.strip_suffix(RECYCLE_BIN_SUFFIX)
}

pub(crate) fn provider_rule_name(provider: &str) -> String {
    format!("{PROVIDER_RULE}{provider}")
}

/// Returns the provider that the network rule `name` limits, or `None` for an account's rule.
pub(crate) fn provider_of_rule(name: &str) -> Option<&str> {
    name.strip_prefix(PROVIDER_RULE)
}
