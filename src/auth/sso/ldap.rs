//! Queries an LDAP directory: finds a user, verifies the password and resolves nested groups.
//!
//! An empty password is never sent, because servers accept it as an anonymous bind (RFC 4513,
//! 5.1.2). User input is always escaped in filters. If a server fails at any step, the whole query
//! is repeated on the next server.
//!
//! A provider's group mappings turn LDAP groups into the registry's own groups. In a mapping,
//! `theirs` is the LDAP group, given by its DN or its `cn`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use ldap3::{
    Ldap, LdapConnAsync, LdapConnSettings, Scope, SearchEntry, SearchOptions, SearchResult,
    ldap_escape,
};
use rustls::ClientConfig;
use secrecy::{ExposeSecret, SecretString};

use crate::auth::rechecks::Rejection;
use crate::auth::sso::error::SignInError;
use crate::auth::sso::ldap_entry::{
    Entry, ID_ATTRIBUTES, NAME_ATTRIBUTES, USER_ATTRIBUTES, subject_filter,
};
use crate::auth::sso::user_profile::UserProfile;
use crate::model::access::{Provider, canonical_dn, fold_ldap_value};
use crate::model::proto::state::v1::{Identity, LdapRecord};
use crate::util::remote_text::redact;
use crate::util::tasks::Tasks;
use crate::util::tls_trust::{self, SystemRoots};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The time limit for a response to a search that combines many groups, which is more work.
const GROUP_SEARCH_TIMEOUT: Duration = Duration::from_secs(30);
/// The time limit for a whole query on one server. A query takes a few round trips for each level
/// of nested groups.
const QUERY_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_GROUPS: usize = 1000;
const MAX_NAMES_PER_FILTER: usize = 50;
/// How often one user's searches are split by name because the server has truncated their results.
const MAX_NAME_SPLITS: usize = 20;
const MAX_CONCURRENT_SEARCHES: usize = 10;

// Result codes from RFC 4511, appendix A.
const SUCCESS: u32 = 0;
const SIZE_LIMIT_EXCEEDED: u32 = 4;
const NO_SUCH_OBJECT: u32 = 32;
const INVALID_CREDENTIALS: u32 = 49;
/// The codes `busy`, `unavailable` and `other`.
const SERVER_FAILURES: [u32; 3] = [51, 52, 80];

fn tls_config(ca: &str) -> Result<Option<Arc<ClientConfig>>, String> {
    if ca.is_empty() {
        return Ok(None);
    }
    let config = tls_trust::client_config(ca, SystemRoots::Replaced);
    Ok(Some(Arc::new(
        config.map_err(|error| format!("{error:#}"))?,
    )))
}

/// Returns whether a bind succeeded, or `None` if the server failed. Servers reject disabled users
/// with various codes, such as 53 in eDirectory.
fn is_accepted(code: u32) -> Option<bool> {
    (!SERVER_FAILURES.contains(&code)).then_some(code == SUCCESS)
}

/// Returns a filter that matches if any of `filters` does.
fn any_of(filters: &[String]) -> String {
    let enclosed = filters.iter().map(|filter| match filter.starts_with('(') {
        true => filter.clone(),
        false => format!("({filter})"),
    });
    format!("(|{})", enclosed.collect::<String>())
}

/// Splits a filter whose result was truncated into two that together match the same groups: one for
/// half of the `names` in that result, and one for all other names. Paging would not help, because
/// OpenLDAP applies its size limit to the sum of the pages.
fn split_by_name(filter: &str, names: &BTreeSet<String>) -> Option<[String; 2]> {
    let half = names.iter().take(names.len() / 2);
    let half = Vec::from_iter(half.map(|name| format!("(cn={})", ldap_escape(name))));
    let named = (!half.is_empty()).then(|| any_of(&half))?;
    Some([
        format!("(&{filter}{named})"),
        format!("(&{filter}(!{named}))"),
    ])
}

/// The servers of an LDAP provider.
#[derive(Clone, Copy)]
pub struct Directory<'a> {
    provider: &'a Provider,
    settings: &'a LdapRecord,
    tasks: &'a Tasks,
}

impl<'a> Directory<'a> {
    /// Returns `None` for an OpenID Connect provider.
    pub fn for_provider(provider: &'a Provider, tasks: &'a Tasks) -> Option<Directory<'a>> {
        Some(Directory {
            provider,
            settings: provider.settings.ldap.as_ref()?,
            tasks,
        })
    }

    /// Returns the user, or `None` if the name or password is wrong or the user may not log in.
    pub async fn authenticate(
        self,
        name: &'a str,
        password: &'a SecretString,
    ) -> Result<Option<UserProfile>, SignInError> {
        if name.is_empty() || password.expose_secret().is_empty() {
            return Ok(None);
        }
        let result = self.query(|connection| connection.authenticate(name, password));
        result.await.map_err(|reason| self.unavailable(&reason))
    }

    /// Checks a user who logged in earlier, without a password. Returns the reason why that login
    /// is no longer valid, if there is one.
    pub async fn recheck(
        self,
        identity: &'a Identity,
        now_ms: u64,
    ) -> Result<Option<Rejection>, SignInError> {
        let result = self.query(|connection| connection.recheck(identity, now_ms));
        result.await.map_err(|reason| self.unavailable(&reason))
    }

    /// Checks that the directory responds and contains users. Returns the mapped group names that
    /// are ambiguous.
    pub async fn test(self) -> Result<Vec<String>, String> {
        self.query(Connection::test).await
    }

    fn unavailable(self, reason: &str) -> SignInError {
        let provider = self.provider;
        tracing::warn!(provider = %provider.name, reason, "failed to look up a user in the LDAP directory");
        SignInError::Unreachable(format!("{} is unavailable: {reason}", provider.title()))
    }

    /// Runs `query` on each server in turn, until one completes it.
    async fn query<T, F>(self, query: impl Fn(Connection<'a>) -> F) -> Result<T, String>
    where
        F: Future<Output = Result<T, String>>,
    {
        let mut failures = Vec::new();
        for url in &self.settings.urls {
            let attempt = async { query(self.open(url).await?).await };
            match tokio::time::timeout(QUERY_TIMEOUT, attempt).await {
                Ok(Ok(result)) => return Ok(result),
                Ok(Err(reason)) => failures.push(format!("{url}: {reason}")),
                Err(_) => failures.push(format!("{url}: the query timed out")),
            }
        }
        Err(failures.join("; "))
    }

    async fn connect(self, url: &str) -> Result<Ldap, String> {
        let mut settings = LdapConnSettings::new()
            .set_conn_timeout(CONNECT_TIMEOUT)
            .set_starttls(self.settings.start_tls);
        if let Some(config) = tls_config(&self.provider.settings.ca)? {
            settings = settings.set_config(config);
        }
        let connected = LdapConnAsync::with_settings(settings, url).await;
        let (driver, ldap) = connected.map_err(|error| error.to_string())?;
        // The task ends when `ldap` is dropped.
        self.tasks.spawn(async move {
            if let Err(error) = driver.drive().await {
                tracing::debug!(%error, "LDAP connection failed");
            }
        });
        Ok(ldap)
    }

    /// Connects to a server and binds as the search account.
    async fn open(self, url: &'a str) -> Result<Connection<'a>, String> {
        let mut ldap = self.connect(url).await?;
        let (dn, password) = (&self.settings.bind_dn, &self.settings.bind_password);
        if !dn.is_empty() {
            ldap.with_timeout(RESPONSE_TIMEOUT);
            let bound = ldap.simple_bind(dn, password).await;
            let bound = bound.and_then(ldap3::LdapResult::success);
            bound.map_err(|error| {
                format!(
                    "failed to bind as {dn}: {}",
                    redact(&error.to_string(), &[password])
                )
            })?;
        }
        Ok(Connection {
            directory: self,
            url,
            ldap,
        })
    }
}

/// A connection to one server, bound as the search account.
struct Connection<'a> {
    directory: Directory<'a>,
    url: &'a str,
    ldap: Ldap,
}

impl Connection<'_> {
    async fn authenticate(
        mut self,
        name: &str,
        password: &SecretString,
    ) -> Result<Option<UserProfile>, String> {
        let (provider, settings) = (self.directory.provider, self.directory.settings);
        let filter = settings.filter.replace("{}", &ldap_escape(name));
        let Some(user) = self.find_user(&settings.base, &filter).await? else {
            return Ok(None);
        };
        // A second connection keeps this one bound as the search account.
        let mut as_user = self.directory.connect(self.url).await?;
        as_user.with_timeout(RESPONSE_TIMEOUT);
        let bound = as_user
            .simple_bind(user.dn(), password.expose_secret())
            .await;
        let _ = as_user.unbind().await;
        let bound = bound.map_err(|error| error.to_string())?;
        if !is_accepted(bound.rc).ok_or_else(|| bound.to_string())? {
            if bound.rc != INVALID_CREDENTIALS {
                tracing::info!(provider = %provider.name, name, response = %bound, "the LDAP directory rejected a login");
            }
            return Ok(None);
        }
        if !user.has_attributes(&provider.settings.claims) {
            tracing::info!(provider = %provider.name, name, "rejected an LDAP user who lacks a required claim");
            return Ok(None);
        }
        let name = self.name_of(&user).unwrap_or(name);
        let groups = self.group_names(&user, name).await?;
        let _ = self.ldap.unbind().await;
        Ok(Some(UserProfile {
            subject: user.subject(),
            name: name.to_owned(),
            email: user.first("mail").to_owned(),
            groups,
        }))
    }

    /// Returns the reason why the earlier login of `identity` is no longer valid, if there is one.
    async fn recheck(
        mut self,
        identity: &Identity,
        now_ms: u64,
    ) -> Result<Option<Rejection>, String> {
        let (provider, settings) = (self.directory.provider, self.directory.settings);
        let (subject, any_user) = (&identity.subject, settings.filter.replace("{}", "*"));
        let (base, filter) = match canonical_dn(subject) {
            Some(_) => (subject, any_user),
            None => (
                &settings.base,
                format!("(&{any_user}{})", subject_filter(subject)),
            ),
        };
        let user = self.find_user(base, &filter).await?.filter(|user| {
            user.subject() == *subject
                && !user.is_disabled(now_ms)
                && user.has_attributes(&provider.settings.claims)
        });
        let Some(user) = user else {
            return Ok(Some(Rejection::Removed));
        };
        let name = self.name_of(&user).unwrap_or(user.dn());
        let groups = self.group_names(&user, name).await?;
        let _ = self.ldap.unbind().await;
        let current: BTreeSet<&str> = provider.groups_of(&groups).collect();
        let mut recorded = provider.groups_of(&identity.groups);
        if recorded.any(|group| !current.contains(group)) {
            return Ok(Some(Rejection::LostGroup));
        }
        // Checked last, because this change alone does not affect access keys.
        let has_new_password = user.is_password_changed_after(identity.at_ms);
        Ok(has_new_password.then_some(Rejection::NewPassword))
    }

    /// Checks that at least one user exists, and returns the ambiguous names in the group mappings.
    async fn test(self) -> Result<Vec<String>, String> {
        let (provider, settings) = (self.directory.provider, self.directory.settings);
        let (base, filter) = (&settings.base, settings.filter.replace("{}", "*"));
        // The attribute `1.1` requests no attributes (RFC 4511, 4.5.1.8).
        let users = self.search(base, &filter, &["1.1"], 1, RESPONSE_TIMEOUT);
        let (users, _) = users.await?;
        if users.is_empty() {
            return Err(format!("no user under {base} matches {filter}"));
        }
        let mut names = Vec::new();
        for mapping in &provider.settings.groups {
            if canonical_dn(&mapping.theirs).is_none() {
                names.push(fold_ldap_value(&mapping.theirs));
            }
        }
        let ambiguous = self.ambiguous_names(&names, &[]).await?;
        Ok(ambiguous.into_iter().collect())
    }

    /// Returns up to `limit` entries, and whether the result is complete.
    async fn search(
        &self,
        base: &str,
        filter: &str,
        attributes: &[&str],
        limit: usize,
        timeout: Duration,
    ) -> Result<(Vec<Entry>, bool), String> {
        let options = SearchOptions::new().sizelimit(i32::try_from(limit).unwrap_or(i32::MAX));
        // The clone shares the connection.
        let mut ldap = self.ldap.clone();
        ldap.with_search_options(options).with_timeout(timeout);
        let failed =
            |error: ldap3::LdapError| format!("failed to search {base} for {filter:.200}: {error}");
        let found = ldap.search(base, Scope::Subtree, filter, attributes).await;
        let SearchResult(entries, result) = found.map_err(failed)?;
        // A configured search base must exist. Any other base is a user's DN, which is missing if
        // the user was deleted.
        let settings = self.directory.settings;
        let is_configured = base == settings.base || base == settings.group_base;
        let is_complete = match result.rc {
            SUCCESS => true,
            NO_SUCH_OBJECT if !is_configured => true,
            SIZE_LIMIT_EXCEEDED => false,
            _ => return Err(failed(result.into())),
        };
        let entries = entries.into_iter().filter(|entry| !entry.is_ref());
        let entries = entries.map(SearchEntry::construct).map(Entry).collect();
        Ok((entries, is_complete))
    }

    /// Searches the groups concurrently, once for each batch of alternative filters. Returns the
    /// results of [`Self::search`] in the order of the batches.
    async fn search_groups(
        &self,
        batches: &[Vec<String>],
        attributes: &[&str],
    ) -> Result<Vec<(Vec<Entry>, bool)>, String> {
        let base = &self.directory.settings.group_base;
        let filters = Vec::from_iter(batches.iter().map(|batch| any_of(batch)));
        let searches = stream::iter(filters).map(|filter: String| async move {
            self.search(base, &filter, attributes, MAX_GROUPS, GROUP_SEARCH_TIMEOUT)
                .await
        });
        searches
            .buffered(MAX_CONCURRENT_SEARCHES)
            .try_collect()
            .await
    }

    /// Returns `None` unless exactly one entry matches.
    async fn find_user(&self, base: &str, filter: &str) -> Result<Option<Entry>, String> {
        let settings = &self.directory.provider.settings;
        let mut attributes = [&ID_ATTRIBUTES[..], &NAME_ATTRIBUTES, &USER_ATTRIBUTES].concat();
        attributes.push(&settings.name_claim);
        attributes.extend(settings.claims.keys().map(String::as_str));
        let users = self.search(base, filter, &attributes, 2, RESPONSE_TIMEOUT);
        let (mut users, is_complete) = users.await?;
        Ok(users.pop().filter(|_| is_complete && users.is_empty()))
    }

    fn name_of<'e>(&self, user: &'e Entry) -> Option<&'e str> {
        let configured = self.directory.provider.settings.name_claim.as_str();
        let attributes = [configured].into_iter().chain(NAME_ATTRIBUTES);
        let mut names = attributes.map(|attribute| user.first(attribute));
        names.find(|name| !name.is_empty())
    }

    /// Returns the user's direct, primary and nested groups, level by level. A search that the server
    /// truncates is repeated in parts. If groups may still be missing, a warning is logged.
    async fn groups(&self, user: &Entry, name: &str) -> Result<Vec<Entry>, String> {
        let settings = self.directory.settings;
        if settings.group_base.is_empty() {
            return Ok(Vec::new());
        }
        let member_filter = |dn: &str, name: &str| {
            let parts = settings.group_filter.split("{}");
            let parts = parts.map(|part| part.replace("{name}", &ldap_escape(name)));
            parts.collect::<Vec<_>>().join(&ldap_escape(dn))
        };
        let first_level = user.primary_group_filter().into_iter();
        let first_level = first_level.chain([member_filter(user.dn(), name)]);
        let mut batches = Vec::from_iter(first_level.map(|filter| vec![filter]));
        let (mut seen, mut groups) = (BTreeSet::new(), Vec::new());
        let (mut splits, mut is_truncated) = (0, false);
        while !batches.is_empty() && groups.len() < MAX_GROUPS {
            let results = self.search_groups(&batches, &["cn"]).await?;
            let (mut next, mut next_level) = (Vec::new(), Vec::new());
            for (batch, (found, is_complete)) in batches.iter().zip(results) {
                // The server's own size limit may be lower than `MAX_GROUPS`.
                if !is_complete && batch.len() > 1 {
                    next.extend(batch.chunks(batch.len().div_ceil(2)).map(<[_]>::to_vec));
                } else if !is_complete {
                    let names = found.iter().map(|group| fold_ldap_value(group.first("cn")));
                    let names = BTreeSet::from_iter(names.filter(|cn| !cn.is_empty()));
                    splits += 1;
                    match split_by_name(&any_of(batch), &names) {
                        Some(parts) if splits <= MAX_NAME_SPLITS => {
                            next.extend(parts.map(|filter| vec![filter]));
                        }
                        _ => is_truncated = true,
                    }
                }
                for group in found {
                    if seen.len() < MAX_GROUPS && seen.insert(group.dn().to_lowercase()) {
                        next_level.push(member_filter(group.dn(), group.dn()));
                        groups.push(group);
                    }
                }
            }
            next.extend(next_level.chunks(MAX_NAMES_PER_FILTER).map(<[_]>::to_vec));
            batches = next;
        }
        let provider = &self.directory.provider.name;
        if !batches.is_empty() {
            tracing::warn!(%provider, name, limit = MAX_GROUPS, "an LDAP user has reached the limit on groups, and further groups grant nothing; narrow `--group-base`");
        } else if is_truncated {
            tracing::warn!(%provider, name, "failed to read all groups of an LDAP user, and the missing ones grant nothing; raise the size limit of the search account in the directory");
        }
        Ok(groups)
    }

    /// Returns the canonical names by which the user's groups can be mapped: each DN, and each `cn`
    /// that no other group has.
    async fn group_names(&self, user: &Entry, name: &str) -> Result<Vec<String>, String> {
        let groups = self.groups(user, name).await?;
        let (mut names, mut short_names) = (Vec::new(), Vec::new());
        for group in &groups {
            names.extend(canonical_dn(group.dn()));
            let cn = fold_ldap_value(group.first("cn"));
            // A `cn` that starts with a slash or looks like a DN could match another group's
            // mapping.
            if !cn.is_empty() && !cn.starts_with('/') && canonical_dn(&cn).is_none() {
                short_names.push(cn);
            }
        }
        let provider = self.directory.provider;
        for cn in self.ambiguous_names(&short_names, &groups).await? {
            short_names.retain(|other| *other != cn);
            if provider.groups_of(std::slice::from_ref(&cn)).count() > 0 {
                tracing::warn!(provider = %provider.name, group = cn, "ignored a group mapping because several LDAP groups have this name; map the group by its DN");
            }
        }
        names.extend(short_names);
        Ok(BTreeSet::from_iter(names).into_iter().collect())
    }

    /// Returns the normalized `names` that belong to more than one group. The user's own groups
    /// count regardless of their object class.
    async fn ambiguous_names(
        &self,
        names: &[String],
        user_groups: &[Entry],
    ) -> Result<BTreeSet<String>, String> {
        let filter = |name: &String| format!("(cn={})", ldap_escape(name));
        let chunks = names.chunks(MAX_NAMES_PER_FILTER);
        let batches = chunks
            .clone()
            .map(|chunk| chunk.iter().map(filter).collect());
        let batches: Vec<Vec<String>> = batches.collect();
        let results = self.search_groups(&batches, &["cn", "objectClass"]).await?;
        let (mut ambiguous, mut found) = (BTreeSet::new(), Vec::new());
        for (chunk, (entries, is_complete)) in chunks.zip(results) {
            if !is_complete {
                ambiguous.extend(chunk.iter().cloned());
            }
            found.extend(entries.into_iter().filter(Entry::is_group));
        }
        let mut dns: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
        for group in found.iter().chain(user_groups) {
            for cn in group.values("cn") {
                dns.entry(fold_ldap_value(cn))
                    .or_default()
                    .insert(group.dn());
            }
        }
        let is_shared = |name: &&String| dns.get(*name).is_some_and(|dns| dns.len() > 1);
        ambiguous.extend(names.iter().filter(is_shared).cloned());
        Ok(ambiguous)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_search_is_split_into_complementary_filters() {
        let split = |names: &[&str]| {
            let names = BTreeSet::from_iter(names.iter().map(|name| (*name).to_owned()));
            split_by_name("(member=x)", &names)
        };
        assert_eq!(
            split(&["a*", "b", "c", "d"]).unwrap(),
            [
                r"(&(member=x)(|(cn=a\2a)(cn=b)))",
                r"(&(member=x)(!(|(cn=a\2a)(cn=b))))"
            ]
        );
        assert_eq!(split(&["a"]), None);
    }

    #[test]
    fn a_disabled_user_is_a_rejection_and_not_an_outage() {
        for (code, expected) in [
            (SUCCESS, Some(true)),
            (INVALID_CREDENTIALS, Some(false)),
            (53, Some(false)),
            (19, Some(false)),
            (52, None),
        ] {
            assert_eq!(is_accepted(code), expected, "{code}");
        }
    }
}
