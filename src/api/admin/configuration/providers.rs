//! Identity providers as configuration objects.

use std::collections::BTreeMap;
use std::io;

use crate::api::admin::configuration::accounts::declared_networks;
use crate::api::admin::configuration::kind::{Context, Error, Kind, Object, Placeholders, invalid};
use crate::api::admin::configuration::values::{
    format_duration, or_default, parse_ca, parse_duration,
};
use crate::api::types::{LdapSpec, ProviderSpec};
use crate::model::access::Provider;
use crate::model::access::networks::Networks;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::configuration_step::Body as Step;
use crate::state::query::access::extent::Extent;
use crate::state::{View, keys};

/// Default time that an account stays valid after a sign-in. Long enough to cover a vacation.
const DEFAULT_VALIDITY_SECONDS: u64 = 30 * 24 * 3600;
/// Default LDAP user filter. Matches both OpenLDAP and Active Directory schemas.
const DEFAULT_USER_FILTER: &str = "(|(uid={})(sAMAccountName={}))";
const DEFAULT_GROUP_FILTER: &str = "(|(member={})(uniqueMember={})(memberUid={name}))";
const LDAP_NAME_CLAIM: &str = "uid";

/// Returns the settings that a new provider starts from.
fn default_settings() -> pb::ProviderRecord {
    pb::ProviderRecord {
        name_claim: "preferred_username".to_owned(),
        groups_claim: "groups".to_owned(),
        scopes: ["profile", "email"].map(str::to_owned).into(),
        stay_ms: DEFAULT_VALIDITY_SECONDS * 1000,
        ..pb::ProviderRecord::default()
    }
}

/// Derives an issuer for an LDAP directory, because linked accounts are recorded by issuer.
fn ldap_issuer(name: &str) -> String {
    format!("ldap:{name}")
}

fn ldap_record(
    spec: &LdapSpec,
    object: &mut Object,
    old: &pb::LdapRecord,
) -> Result<pb::LdapRecord, Error> {
    let is_moved = spec.urls.iter().any(|url| !old.urls.contains(url));
    // Removing the DN also removes its password.
    let stored = if spec.bind_dn.is_empty() {
        ""
    } else {
        old.bind_password.as_str()
    };
    let password = spec.bind_password.as_ref();
    Ok(pb::LdapRecord {
        urls: spec.urls.clone(),
        start_tls: spec.start_tls,
        bind_dn: spec.bind_dn.clone(),
        bind_password: object.secret("ldap.bind_password", password, stored, is_moved)?,
        base: spec.base.clone(),
        filter: or_default(spec.filter.as_ref(), DEFAULT_USER_FILTER),
        group_base: or_default(spec.group_base.as_ref(), &spec.base),
        group_filter: or_default(spec.group_filter.as_ref(), DEFAULT_GROUP_FILTER),
    })
}

/// A provider, and the networks to which its users are limited.
type Stored = (pb::ProviderRecord, Option<Networks>);

impl Kind for ProviderSpec {
    const SECTION: &'static str = "providers";
    const AUDIT_ACTIONS: [&'static str; 3] = ["provider-set", "provider-set", "provider-remove"];
    type Record = Stored;

    fn stored(view: &View) -> io::Result<Vec<(String, Stored)>> {
        let providers = view.providers()?.into_iter();
        providers
            .map(|Provider { name, settings }| {
                Ok((
                    name.to_string(),
                    (settings, view.provider_networks(name.as_str())?),
                ))
            })
            .collect()
    }

    fn key(name: &str) -> Vec<u8> {
        keys::provider(name).into()
    }

    fn describe((record, networks): &Stored, placeholders: &Placeholders) -> ProviderSpec {
        let record = record.clone();
        let mut groups: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for mapping in record.groups {
            groups.entry(mapping.theirs).or_default().push(mapping.ours);
        }
        ProviderSpec {
            from: networks.as_ref().map(Networks::items),
            title: record.title,
            // The issuer of an LDAP directory is derived from the provider's name.
            issuer: match record.ldap {
                Some(_) => String::new(),
                None => record.issuer,
            },
            client_id: record.client_id,
            client_secret: placeholders
                .reference("CLIENT_SECRET", !record.client_secret.is_empty()),
            cli_client_id: record.cli_client_id,
            cli_client_secret: placeholders
                .reference("CLI_SECRET", !record.cli_client_secret.is_empty()),
            scopes: Some(record.scopes),
            name_claim: Some(record.name_claim),
            groups_claim: Some(record.groups_claim),
            groups_separator: record.groups_separator,
            groups,
            groups_url: record.groups_url,
            claims: record.claims,
            stay: format_duration(record.stay_ms),
            ca: record.ca,
            ldap: record.ldap.map(|ldap| LdapSpec {
                urls: ldap.urls,
                start_tls: ldap.start_tls,
                bind_dn: ldap.bind_dn,
                bind_password: placeholders
                    .reference("BIND_PASSWORD", !ldap.bind_password.is_empty()),
                base: ldap.base,
                filter: Some(ldap.filter),
                group_base: Some(ldap.group_base),
                group_filter: Some(ldap.group_filter),
            }),
        }
    }

    fn put(&self, object: &mut Object, old: Option<&Stored>) -> Result<(Stored, Vec<Step>), Error> {
        let ((old, old_networks), mut defaults) =
            (old.cloned().unwrap_or_default(), default_settings());
        let (mut issuer, mut ldap) = (self.issuer.clone(), None);
        if let Some(spec) = &self.ldap {
            let old_ldap = old.ldap.clone().unwrap_or_default();
            ldap = Some(ldap_record(spec, object, &old_ldap)?);
            defaults.name_claim = LDAP_NAME_CLAIM.to_owned();
            if !issuer.is_empty() {
                return Err(invalid("issuer", "set either `issuer` or `ldap`, not both"));
            }
            issuer = match old.ldap {
                Some(_) => old.issuer.clone(),
                None => ldap_issuer(object.name),
            };
        }
        let mut groups = Vec::new();
        for (provider_group, local_groups) in &self.groups {
            for local_group in local_groups {
                object.check_group(local_group)?;
                groups.push(pb::MappedGroup {
                    theirs: provider_group.clone(),
                    ours: local_group.clone(),
                });
            }
        }
        let is_moved = issuer != old.issuer;
        if is_moved && !old.issuer.is_empty() {
            let warning = "changing the issuer expires the accounts of the provider's users";
            object.warnings.push(warning.to_owned());
        }
        let record = pb::ProviderRecord {
            issuer,
            client_id: self.client_id.clone(),
            client_secret: object.secret(
                "client_secret",
                self.client_secret.as_ref(),
                &old.client_secret,
                is_moved,
            )?,
            cli_client_id: self.cli_client_id.clone(),
            cli_client_secret: object.secret(
                "cli_client_secret",
                self.cli_client_secret.as_ref(),
                &old.cli_client_secret,
                is_moved || self.cli_client_id != old.cli_client_id,
            )?,
            scopes: self.scopes.clone().unwrap_or(defaults.scopes),
            name_claim: self.name_claim.clone().unwrap_or(defaults.name_claim),
            groups_claim: self.groups_claim.clone().unwrap_or(defaults.groups_claim),
            groups_separator: self.groups_separator.clone(),
            groups,
            claims: self.claims.clone(),
            stay_ms: match self.stay.as_deref() {
                None => defaults.stay_ms,
                stay => parse_duration("stay", stay)?,
            },
            ca: parse_ca(&self.ca, &old.ca)?,
            title: self.title.clone(),
            groups_url: self.groups_url.clone(),
            ldap,
        };
        let new = Provider::from_record(object.name, record).map_err(|error| invalid("", error))?;
        let step = Step::PutProvider(pb::PutProvider {
            name: object.name.to_owned(),
            provider: Some(new.settings.clone()),
            now_ms: object.context.now_ms,
        });
        let networks = self
            .from
            .as_deref()
            .map_or(Ok(old_networks.clone()), declared_networks)?;
        let mut steps = vec![step];
        if networks != old_networks {
            object.warnings.extend(
                Extent::of_networks(networks.clone()).warning(&Extent::of_networks(old_networks)),
            );
            steps.push(Step::SetNetworks(pb::SetNetworks {
                account: keys::provider_rule_name(object.name),
                networks: networks.as_ref().map(Networks::rule),
                authority: Some(object.context.authority.clone()),
                ..Default::default()
            }));
        }
        Ok(((new.settings, networks), steps))
    }

    fn remove(context: &Context, name: String, _: &Stored) -> io::Result<Vec<Step>> {
        let now_ms = context.now_ms;
        Ok(vec![Step::RemoveProvider(pb::RemoveProvider {
            name,
            now_ms,
        })])
    }
}
