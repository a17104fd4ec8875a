//! Validates the settings of identity providers (OpenID Connect and LDAP), and maps a provider's
//! groups to registry groups.
//!
//! In a stored group mapping, `theirs` is the provider's group and `ours` is the registry group.

use std::collections::BTreeSet;
use std::fmt;

use crate::model::access::ldap_name::{canonical_dn, fold_ldap_value};
use crate::model::access::name::{GroupName, ProviderName};
use crate::model::proto::state::v1::{LdapRecord, MappedGroup, ProviderRecord};
use crate::model::secret::is_encrypted;

const MAX_GROUP_MAPPINGS: usize = 500;
const MAX_CLAIMS: usize = 50;
const MAX_FIELD_BYTES: usize = 512;
const HOUR_MS: u64 = 3600 * 1000;
const YEAR_MS: u64 = 366 * 24 * HOUR_MS;
/// Hosts that may be reached without TLS, for local testing.
const LOOPBACK_HOSTS: [&str; 3] = ["127.0.0.1", "localhost", "[::1]"];

/// The reason why a provider's settings are invalid.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("{0}")]
pub struct ProviderInvalid(String);

/// An identity provider with validated settings.
#[derive(Clone)]
pub struct Provider {
    pub name: ProviderName,
    pub settings: ProviderRecord,
}

/// Omits the secrets.
impl fmt::Debug for Provider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "provider {} ({})", self.name, self.settings.issuer)
    }
}

fn is_short_line(text: &str) -> bool {
    text.len() <= MAX_FIELD_BYTES && !text.chars().any(char::is_control)
}

fn is_valid_secret(text: &str) -> bool {
    is_encrypted(text) || is_short_line(text)
}

/// Returns whether `url` has this scheme, a loopback host and an explicit port.
fn is_loopback_url(url: &str, scheme: &str) -> bool {
    let mut hosts = LOOPBACK_HOSTS.iter();
    hosts.any(|host| url.starts_with(&format!("{scheme}://{host}:")))
}

/// Returns whether `url` is an HTTPS URL without credentials. Loopback hosts may also use HTTP.
pub fn is_secure_url(url: &str) -> bool {
    let (_, rest) = url.split_once("://").unwrap_or_default();
    let host = rest.split(['/', '?', '#']).next().unwrap_or_default();
    let has_safe_chars = is_short_line(url) && !url.contains([' ', '"', '<', '>', '\\']);
    let has_allowed_scheme = url.starts_with("https://") || is_loopback_url(url, "http");
    has_safe_chars && has_allowed_scheme && !host.is_empty() && !host.contains('@')
}

/// Validates LDAP settings. TLS is required except on loopback, because logins send passwords.
fn check_ldap(ldap: &LdapRecord) -> Result<(), String> {
    let is_safe = |url: &String| {
        let has_tls = url.starts_with("ldaps://") || url.starts_with("ldap://") && ldap.start_tls;
        (has_tls || is_loopback_url(url, "ldap")) && is_short_line(url)
    };
    if let Some(url) = ldap.urls.iter().find(|url| !is_safe(url)) {
        return Err(format!(
            "{url:?} is not an LDAP URL with TLS; use ldaps://HOST, or ldap://HOST with STARTTLS"
        ));
    }
    if ldap.urls.is_empty() {
        return Err("an LDAP server URL is required".to_owned());
    }
    if !is_valid_secret(&ldap.bind_password) {
        return Err(format!(
            "the bind password must be a single line of at most {MAX_FIELD_BYTES} bytes"
        ));
    }
    let texts = [
        &ldap.bind_dn,
        &ldap.base,
        &ldap.filter,
        &ldap.group_base,
        &ldap.group_filter,
    ];
    if let Some(text) = texts.into_iter().find(|text| !is_short_line(text)) {
        return Err(format!(
            "{text:?} must be a single line of at most {MAX_FIELD_BYTES} bytes"
        ));
    }
    let is_filter = |text: &String| {
        let count = |c: char| text.matches(c).count();
        text.starts_with('(')
            && text.ends_with(')')
            && text.contains("{}")
            && count('(') == count(')')
    };
    let filters = [&ldap.filter, &ldap.group_filter];
    match filters.into_iter().find(|filter| !is_filter(filter)) {
        Some(filter) => Err(format!(
            "{filter:?} is not a valid LDAP filter; use a form such as (uid={{}}), where {{}} stands for the name"
        )),
        None if ldap.base.is_empty() => Err("a base DN for user searches is required".to_owned()),
        None => Ok(()),
    }
}

/// Removes the slash that Keycloak puts before a group's name.
fn without_slash(group: &str) -> &str {
    group.strip_prefix('/').unwrap_or(group)
}

impl Provider {
    /// Validates the name and settings of a provider.
    pub(crate) fn from_record(
        name: &str,
        settings: ProviderRecord,
    ) -> Result<Provider, ProviderInvalid> {
        let invalid = |reason: String| Err(ProviderInvalid(reason));
        let name: ProviderName = match name.parse() {
            Ok(name) => name,
            Err(error) => return invalid(error.to_string()),
        };
        let record = &settings;
        if let Some(ldap) = &record.ldap {
            check_ldap(ldap).map_err(ProviderInvalid)?;
        } else if !is_secure_url(&record.issuer) || record.issuer.contains(['?', '#']) {
            return invalid(format!(
                "{:?} is not a valid issuer URL; use the issuer that the provider reports, such as \
                 https://login.example.com/realms/acme",
                record.issuer
            ));
        }
        if !record.groups_url.is_empty() && !is_secure_url(&record.groups_url) {
            return invalid(format!("{:?} is not an https URL", record.groups_url));
        }
        if record.client_id.is_empty() && record.ldap.is_none() {
            return invalid("a client ID from the identity provider is required".to_owned());
        }
        if record.cli_client_id.is_empty() && !record.cli_client_secret.is_empty() {
            return invalid("a CLI client secret requires a CLI client ID".to_owned());
        }
        if !is_valid_secret(&record.client_secret) || !is_valid_secret(&record.cli_client_secret) {
            return invalid(format!(
                "the client secret must be a single line of at most {MAX_FIELD_BYTES} bytes"
            ));
        }
        let texts = [
            &record.client_id,
            &record.name_claim,
            &record.groups_claim,
            &record.groups_separator,
            &record.title,
            &record.cli_client_id,
        ];
        let claims = record.claims.iter().flat_map(|(name, value)| [name, value]);
        let groups = record.groups.iter().map(|group| &group.theirs);
        let invalid_text = texts
            .into_iter()
            .chain(claims)
            .chain(groups)
            .find(|text| !is_short_line(text));
        if let Some(text) = invalid_text {
            let excerpt: String = text.chars().take(40).collect();
            return invalid(format!(
                "{excerpt:?}… must be a single line of at most {MAX_FIELD_BYTES} bytes"
            ));
        }
        if record.name_claim.is_empty() || record.groups_claim.is_empty() {
            return invalid("the name claim and the groups claim must not be empty".to_owned());
        }
        let is_scope = |text: &String| {
            let is_allowed = |b: u8| b.is_ascii_graphic() && b != b'"' && b != b'\\';
            !text.is_empty() && is_short_line(text) && text.bytes().all(is_allowed)
        };
        if let Some(scope) = record.scopes.iter().find(|scope| !is_scope(scope)) {
            return invalid(format!("{scope:?} is not a valid scope"));
        }
        if record.groups.len() > MAX_GROUP_MAPPINGS
            || record.claims.len() > MAX_CLAIMS
            || record.scopes.len() > MAX_CLAIMS
        {
            return invalid(format!(
                "a provider can have at most {MAX_GROUP_MAPPINGS} group mappings, {MAX_CLAIMS} claims \
                 and {MAX_CLAIMS} scopes"
            ));
        }
        for group in &record.groups {
            if group.theirs.is_empty() {
                return invalid(
                    "each group mapping needs the name of the provider's group".to_owned(),
                );
            }
            if let Err(error) = group.ours.parse::<GroupName>() {
                return invalid(error.to_string());
            }
        }
        // `stay_ms` is how long an account stays valid after a sign-in.
        if !(HOUR_MS..=YEAR_MS).contains(&record.stay_ms) {
            return invalid(
                "the sign-in lifetime must be between one hour and one year".to_owned(),
            );
        }
        Ok(Provider { name, settings })
    }

    /// Returns the title that users see, which defaults to the provider's name.
    pub fn title(&self) -> &str {
        match self.settings.title.as_str() {
            "" => self.name.as_str(),
            title => title,
        }
    }

    /// Returns the registry groups of a user who is a member of `provider_groups`.
    pub(crate) fn groups_of<'a>(
        &'a self,
        provider_groups: &'a [String],
    ) -> impl Iterator<Item = &'a str> {
        self.mappings_of(provider_groups)
            .map(|mapping| mapping.ours.as_str())
    }

    /// Returns the mappings that match any of `provider_groups`. LDAP logins report
    /// canonical group names, so an LDAP mapping is also compared in its canonical form.
    pub(crate) fn mappings_of<'a>(
        &'a self,
        provider_groups: &'a [String],
    ) -> impl Iterator<Item = &'a MappedGroup> {
        let names = provider_groups.iter().map(|group| without_slash(group));
        let provider_groups: BTreeSet<&str> = names.collect();
        let canonical = |name: &str| canonical_dn(name).unwrap_or_else(|| fold_ldap_value(name));
        self.settings.groups.iter().filter(move |mapping| {
            let name = without_slash(&mapping.theirs);
            provider_groups.contains(name)
                || self.settings.ldap.is_some()
                    && provider_groups.contains(canonical(name).as_str())
        })
    }

    /// Returns whether a mapping contains `group` literally. The replicated state depends on the
    /// result, so this comparison must not change.
    pub(crate) fn maps_literally(&self, group: &str) -> bool {
        let mut mappings = self.settings.groups.iter();
        mappings.any(|mapping| without_slash(&mapping.theirs) == without_slash(group))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings() -> ProviderRecord {
        ProviderRecord {
            issuer: "https://login.example.com/realms/acme".to_owned(),
            client_id: "registry".to_owned(),
            name_claim: "preferred_username".to_owned(),
            groups_claim: "groups".to_owned(),
            stay_ms: 30 * 24 * HOUR_MS,
            ..ProviderRecord::default()
        }
    }

    fn group(provider_group: &str, registry_group: &str) -> MappedGroup {
        let (provider_group, registry_group) =
            (provider_group.to_owned(), registry_group.to_owned());
        MappedGroup {
            theirs: provider_group,
            ours: registry_group,
        }
    }

    #[test]
    fn rejects_invalid_settings() {
        assert!(Provider::from_record("corp", settings()).is_ok());
        let assert_rejects = |expected: &str, change: &dyn Fn(&mut ProviderRecord)| {
            let mut record = settings();
            change(&mut record);
            let error = Provider::from_record("corp", record).unwrap_err();
            assert!(error.0.contains(expected), "{error}");
        };
        for issuer in [
            "login.example.com",
            "http://login.example.com",
            "http://127.0.0.1.example.com:1",
            "https://a@b",
        ] {
            assert_rejects("issuer", &|record| record.issuer = issuer.to_owned());
        }
        assert_rejects("client ID", &|record| record.client_id.clear());
        assert_rejects("line", &|record| record.title = "a\nb".to_owned());
        assert_rejects("scope", &|record| record.scopes = vec!["a b".to_owned()]);
        assert_rejects("one hour", &|record| record.stay_ms = 1);
        assert_rejects("group", &|record| record.groups = vec![group("x", "a b")]);
        assert!(Provider::from_record("a/b", settings()).is_err());
    }

    #[test]
    fn only_mapped_groups_count() {
        let mut settings = settings();
        settings.groups = vec![
            group("4f3c", "devs"),
            group("IT", "admins"),
            group("IT", "devs"),
        ];
        let provider = Provider::from_record("corp", settings).unwrap();
        let groups_of = |provider_groups: &[&str]| {
            let provider_groups: Vec<String> = provider_groups
                .iter()
                .map(|name| (*name).to_owned())
                .collect();
            let groups = provider.groups_of(&provider_groups);
            groups.map(str::to_owned).collect::<Vec<_>>()
        };
        assert_eq!(groups_of(&["4f3c"]), ["devs"]);
        assert_eq!(groups_of(&["/4f3c"]), ["devs"]);
        assert_eq!(groups_of(&["IT", "other"]), ["admins", "devs"]);
        assert!(
            groups_of(&["devs", "admins"]).is_empty(),
            "registry group names must not match as provider groups"
        );
    }

    fn ldap_settings() -> ProviderRecord {
        let ldap = LdapRecord {
            urls: vec!["ldaps://ldap.example.com".to_owned()],
            base: "dc=example".to_owned(),
            filter: "(uid={})".to_owned(),
            group_filter: "(member={})".to_owned(),
            ..LdapRecord::default()
        };
        ProviderRecord {
            ldap: Some(ldap),
            ..settings()
        }
    }

    #[test]
    fn only_ldap_mappings_ignore_case_and_spacing() {
        let provider_groups = ["cn=ops,ou=it,dc=example", "admins"].map(str::to_owned);
        for (mut settings, expected) in [(ldap_settings(), 2), (settings(), 0)] {
            for provider_groups in ["CN=Ops, OU=it, DC=example", "Admins", "cn=ops,dc=example"] {
                settings.groups.push(group(provider_groups, "ops"));
            }
            let provider = Provider::from_record("corp", settings).unwrap();
            assert_eq!(provider.groups_of(&provider_groups).count(), expected);
            assert!(
                !provider_groups
                    .iter()
                    .any(|group| provider.maps_literally(group))
            );
        }
    }

    #[test]
    fn validation_errors_do_not_contain_secrets() {
        for secret in ["hunter2\n".to_owned(), "hunter2".repeat(100)] {
            let mut records = [settings(), settings(), settings(), ldap_settings()];
            records[0].client_secret.clone_from(&secret);
            records[1].cli_client_secret.clone_from(&secret);
            records[2].cli_client_secret.clone_from(&secret);
            records[2].cli_client_id = "cli".to_owned();
            records[3].ldap.as_mut().unwrap().bind_password = secret;
            for record in records {
                let error = Provider::from_record("corp", record).unwrap_err();
                assert!(!error.to_string().contains("hunter2"), "{error}");
            }
        }
    }
}
