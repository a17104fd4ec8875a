//! Upstreams, webhooks and scanners as configuration objects.

use std::io;

use crate::api::admin::configuration::accounts::remove_account;
use crate::api::admin::configuration::kind::conflict;
use crate::api::admin::configuration::kind::{Context, Error, Kind, Object, Placeholders, invalid};
use crate::api::admin::configuration::scanner_account::{self, Provisioning};
use crate::api::admin::configuration::values::{
    format_duration, format_size, or_default, parse_ca, parse_duration, parse_size,
};
use crate::api::types::{
    FieldChange, ScannerSpec, UpstreamPin, UpstreamSpec, WebhookSpec, may_contain_token,
};
use crate::model::origin::{is_same_origin, origin};
use crate::model::policy::{ALL, Prefix};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::configuration_step::Body as Step;
use crate::model::running::RunningCache;
use crate::model::scanner::Scanner;
use crate::model::upstream::{Upstream, check_platforms, parse_address};
use crate::model::upstream::{check_acr_login, check_token_hosts};
use crate::model::webhook::default_events;
use crate::model::webhook::{Format, Webhook};
use crate::model::wire::Wire;
use crate::state::{View, keys};

/// Returns the base URL and the host name of a registry.
fn address(field: &str, text: &str) -> Result<(String, String), Error> {
    parse_address(text).map_err(|error| invalid(field, error))
}

/// Runs the checks of an upstream that the state machine does not make.
fn check_upstream(
    context: &Context,
    new: &Upstream,
    old: &pb::UpstreamRecord,
) -> Result<(), Error> {
    if let Some(registry) = &context.registry
        && new.settings.ca != old.ca
    {
        let usable = registry.upstream_cache().check_settings(new);
        usable.map_err(|error| invalid("ca", error))?;
    }
    if !new.settings.open
        && (old.open || old.prefix != new.prefix)
        && let Some(repository) = context.view.pushed_under(&new.prefix)?
    {
        let message = format!(
            "{repository} contains pushed images, so it cannot become part of a pull-through \
             cache; choose another prefix"
        );
        return Err(conflict("prefix", message));
    }
    Ok(())
}

/// An upstream's record, with the settings that are stored beside it.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct StoredUpstream {
    pub record: pb::UpstreamRecord,
    pub running: RunningCache,
    pub token_hosts: Vec<String>,
    pub acr: bool,
}

impl StoredUpstream {
    fn has_credentials(&self) -> bool {
        self.acr || self.record.ecr.is_some() || !self.record.user.is_empty()
    }

    /// Returns the `needs_login` to declare, or `None` if the default gives the stored value.
    fn declared_login(&self) -> Option<bool> {
        match self.record.needs_login {
            true => (!self.record.login_is_default).then_some(true),
            false => self.has_credentials().then_some(false),
        }
    }
}

/// Returns `needs_login` and `login_is_default` for the record of `spec`. Credentials imply a login,
/// because anonymous clients could otherwise fetch private images with them.
fn login_requirement(
    spec: &UpstreamSpec,
    object: &mut Object,
    old: Option<&StoredUpstream>,
) -> io::Result<(bool, bool)> {
    let has_credentials = spec.ecr || spec.acr || !spec.user.is_empty();
    let had_login = old.map(|old| old.record.needs_login);
    // The nodes' mirror would otherwise lend the credentials to the author of any Pod.
    if spec.cache_running && has_credentials {
        if spec.needs_login != Some(true) {
            object.warnings.push(
                "the upstream has credentials and caches running images, so cache misses require \
                 a login"
                    .to_owned(),
            );
        }
        return Ok((true, false));
    }
    if spec.needs_login.is_some() || !has_credentials {
        return Ok((spec.needs_login == Some(true), false));
    }
    let is_finalized = object.context.view.has_safe_defaults()?;
    // A file that was written for 0.8.0 must not undo what the upgrade leaves as it is.
    if let Some(old) = old.filter(|old| old.has_credentials() && !old.record.needs_login)
        && old.record.allow == spec.allow
        && !(is_finalized && spec.allow.is_empty())
    {
        return Ok((false, false));
    }
    // Without `login_is_default`, a registry without accounts could never fetch.
    let needs_login = is_finalized || object.context.has_accounts;
    if object.context.has_accounts && had_login == Some(false) {
        object.warnings.push(
            "the upstream has credentials, so cache misses now require a login; to let anonymous \
             clients fetch with them, pass `--needs-login false` or set `needs_login: false`"
                .to_owned(),
        );
    }
    Ok((needs_login, is_finalized))
}

impl Kind for UpstreamSpec {
    const SECTION: &'static str = "upstreams";
    const AUDIT_ACTIONS: [&'static str; 3] = ["upstream-set", "upstream-set", "upstream-remove"];
    type Record = StoredUpstream;

    fn stored(view: &View) -> io::Result<Vec<(String, Self::Record)>> {
        let read = |Upstream { name, settings, .. }| {
            let stored = StoredUpstream {
                record: settings,
                running: view.running_cache(&name)?,
                token_hosts: view.token_hosts(&name)?,
                acr: view.uses_acr_login(&name)?,
            };
            Ok((name, stored))
        };
        view.upstreams()?.into_iter().map(read).collect()
    }

    fn key(name: &str) -> Vec<u8> {
        keys::upstream(name).into()
    }

    fn describe(stored: &Self::Record, placeholders: &Placeholders) -> UpstreamSpec {
        let StoredUpstream {
            record,
            running,
            token_hosts,
            acr,
        } = stored.clone();
        let is_default_address =
            parse_address(&record.host).is_ok_and(|(address, _)| address == record.address);
        let pin = |pin: pb::Pin| UpstreamPin {
            image: pin.image,
            platforms: pin.platforms,
        };
        let ecr = record.ecr.clone().unwrap_or_default();
        UpstreamSpec {
            registry: record.host,
            address: (!is_default_address).then_some(record.address),
            prefix: Some(record.prefix),
            mirrors: record.mirrors,
            user: record.user,
            password: placeholders.reference("PASSWORD", !record.password.is_empty()),
            token_hosts,
            allow: record.allow,
            tag_age: format_duration(record.tag_age_ms),
            needs_login: stored.declared_login(),
            cache_running: running.cache_running,
            platforms: running.platforms,
            open: record.open,
            keep: format_duration(record.keep_ms),
            max_size: format_size(record.most_bytes),
            ca: record.ca,
            pins: record.pins.into_iter().map(pin).collect(),
            ecr: record.ecr.is_some(),
            ecr_region: ecr.region,
            ecr_endpoint: ecr.endpoint,
            acr,
        }
    }

    fn put(
        &self,
        object: &mut Object,
        old: Option<&Self::Record>,
    ) -> Result<(Self::Record, Vec<Step>), Error> {
        let (needs_login, login_is_default) = login_requirement(self, object, old)?;
        let before = old.cloned().unwrap_or_default();
        let old = &before.record;
        check_token_hosts(&self.token_hosts).map_err(|error| invalid("token_hosts", error))?;
        check_platforms(&self.platforms).map_err(|error| invalid("platforms", error))?;
        let (mut url, host) = address("registry", &self.registry)?;
        if let Some(custom) = &self.address {
            url = address("address", custom)?.0;
        }
        let ecr = pb::EcrAuth {
            region: self.ecr_region.clone(),
            endpoint: match self.ecr_endpoint.as_str() {
                "" => String::new(),
                endpoint => address("ecr_endpoint", endpoint)?.0,
            },
        };
        if !self.ecr && ecr != pb::EcrAuth::default() {
            return Err(invalid(
                "",
                "an ECR region or endpoint requires ECR authentication; set `ecr` to true",
            ));
        }
        let ecr = self.ecr.then_some(ecr);
        let is_moved = url != old.address || self.user != old.user || ecr != old.ecr;
        // Removing the user also removes the password.
        let stored = if self.user.is_empty() {
            ""
        } else {
            old.password.as_str()
        };
        let pin = |pin: &UpstreamPin| pb::Pin {
            image: pin.image.clone(),
            platforms: pin.platforms.clone(),
        };
        let record = pb::UpstreamRecord {
            prefix: or_default(self.prefix.as_ref(), object.name),
            address: url,
            host,
            mirrors: self.mirrors.clone(),
            user: self.user.clone(),
            password: object.secret("password", self.password.as_ref(), stored, is_moved)?,
            allow: self.allow.clone(),
            tag_age_ms: parse_duration("tag_age", self.tag_age.as_deref())?,
            needs_login,
            login_is_default,
            ca: parse_ca(&self.ca, &old.ca)?,
            allowances: Vec::new(),
            keep_ms: parse_duration("keep", self.keep.as_deref())?,
            most_bytes: parse_size("max_size", self.max_size.as_deref())?,
            pins: self.pins.iter().map(pin).collect(),
            open: self.open,
            ecr,
        };
        if self.acr {
            check_acr_login(&record).map_err(|error| invalid("acr", error))?;
            if !self.token_hosts.is_empty() {
                let reason =
                    "the ACR login goes only to the registry itself; remove the token hosts";
                return Err(invalid("token_hosts", reason));
            }
        }
        let new = Upstream::from_record(object.name, record).map_err(|error| invalid("", error))?;
        check_upstream(object.context, &new, old)?;
        let step = Step::PutUpstream(pb::PutUpstream {
            name: new.name,
            upstream: Some(new.settings.clone()),
        });
        let running = RunningCache {
            cache_running: self.cache_running,
            platforms: self.platforms.clone(),
        };
        let mut steps = vec![step];
        if self.acr != before.acr {
            // The steps may be committed one by one. The identity must not be in use with the
            // settings of an upstream that has none, such as those without `needs_login`.
            let (name, is_enabled) = (object.name.to_owned(), self.acr);
            steps.insert(
                usize::from(is_enabled),
                Step::SetAcrLogin(pb::SetAcrLogin { name, is_enabled }),
            );
        }
        if running != before.running {
            steps.push(Step::SetRunningCache(pb::SetRunningCache {
                name: object.name.to_owned(),
                settings: running.clone().to_wire(),
            }));
        }
        let hosts = self.token_hosts.clone();
        if hosts != before.token_hosts {
            let (name, hosts) = (object.name.to_owned(), hosts.clone());
            steps.push(Step::SetTokenHosts(pb::SetTokenHosts { name, hosts }));
        }
        let stored = StoredUpstream {
            record: new.settings,
            running,
            token_hosts: hosts,
            acr: self.acr,
        };
        Ok((stored, steps))
    }

    fn remove(_: &Context, name: String, _: &Self::Record) -> io::Result<Vec<Step>> {
        Ok(vec![Step::RemoveUpstream(pb::RemoveUpstream { name })])
    }
}

/// Returns the URL that `spec` declares. `stored` is empty for a new webhook.
fn webhook_url(spec: &WebhookSpec, object: &mut Object, stored: &str) -> Result<String, Error> {
    if spec.url.is_empty() == spec.secret_url.is_none() {
        return Err(invalid("url", "set either `url` or `secret_url`"));
    }
    let url = match &spec.secret_url {
        None => spec.url.clone(),
        Some(reference) => object
            .supplied_secret("secret_url", Some(reference), !stored.is_empty())?
            .unwrap_or_else(|| stored.to_owned()),
    };
    // The descriptions of the two records differ only if their origins do.
    if url != stored && is_same_origin(stored, &url) {
        object.changed_secrets.push(FieldChange {
            field: "url".to_owned(),
            before: None,
            after: Some("(new path or query)".to_owned()),
        });
    }
    Ok(url)
}

impl Kind for WebhookSpec {
    const SECTION: &'static str = "webhooks";
    const AUDIT_ACTIONS: [&'static str; 3] = ["webhook-set", "webhook-set", "webhook-remove"];
    type Record = pb::WebhookRecord;

    fn stored(view: &View) -> io::Result<Vec<(String, pb::WebhookRecord)>> {
        let webhooks = view.webhooks()?.into_iter();
        Ok(webhooks
            .map(|webhook| (webhook.name, webhook.settings))
            .collect())
    }

    fn key(name: &str) -> Vec<u8> {
        keys::webhook(name).into()
    }

    fn describe(record: &pb::WebhookRecord, placeholders: &Placeholders) -> WebhookSpec {
        let record = record.clone();
        let (url, secret_url) = match placeholders.reference("URL", true) {
            // A plan ends up in CI logs, so it shows only the origin.
            None if matches!(placeholders, Placeholders::Redacted) => {
                (origin(&record.url).unwrap_or_default() + "/...", None)
            }
            Some(reference) if may_contain_token(&record.url) => (String::new(), Some(reference)),
            _ => (record.url, None),
        };
        WebhookSpec {
            url,
            secret_url,
            prefix: Some(record.prefix),
            events: record.events,
            format: Some(record.format),
            registry: Some(record.registry),
            secret: placeholders.reference("SECRET", !record.secret.is_empty()),
            authorization: placeholders
                .reference("AUTHORIZATION", !record.authorization.is_empty()),
            ca: record.ca,
        }
    }

    fn put(
        &self,
        object: &mut Object,
        old: Option<&pb::WebhookRecord>,
    ) -> Result<(pb::WebhookRecord, Vec<Step>), Error> {
        let format = or_default(self.format.as_ref(), Format::Harbor.as_str());
        let events = match self.events.is_empty() {
            true => default_events(&format, old),
            false => self.events.clone(),
        };
        let is_new = old.is_none();
        let old = old.cloned().unwrap_or_else(|| pb::WebhookRecord {
            registry: object.context.origin.clone(),
            ..pb::WebhookRecord::default()
        });
        let url = webhook_url(self, object, &old.url)?;
        let is_moved = !is_same_origin(&old.url, &url);
        let header = self.authorization.as_ref();
        let record = pb::WebhookRecord {
            url,
            prefix: Prefix::normalize(or_default(self.prefix.as_ref(), ALL)),
            events,
            format,
            registry: or_default(self.registry.as_ref(), &old.registry),
            secret: object.secret("secret", self.secret.as_ref(), &old.secret, is_moved)?,
            authorization: object.secret("authorization", header, &old.authorization, is_moved)?,
            ca: parse_ca(&self.ca, &old.ca)?,
            ..pb::WebhookRecord::default()
        };
        let new = Webhook::from_record(object.name, record).map_err(|error| invalid("", error))?;
        if is_new && new.settings.registry.is_empty() {
            return Err(invalid(
                "registry",
                "this node has no address for the payloads; set the registry URL that clients use",
            ));
        }
        let step = Step::PutWebhook(pb::PutWebhook {
            name: new.name,
            webhook: Some(new.settings.clone()),
        });
        Ok((new.settings, vec![step]))
    }

    fn remove(_: &Context, name: String, _: &pb::WebhookRecord) -> io::Result<Vec<Step>> {
        Ok(vec![Step::RemoveWebhook(pb::RemoveWebhook { name })])
    }
}

impl Kind for ScannerSpec {
    const SECTION: &'static str = "scanners";
    const AUDIT_ACTIONS: [&'static str; 3] = ["scanner-set", "scanner-set", "scanner-remove"];
    type Record = Scanner;

    fn stored(view: &View) -> io::Result<Vec<(String, Scanner)>> {
        let scanners = view.scanners()?.into_iter();
        Ok(scanners
            .map(|scanner| (scanner.name.clone(), scanner))
            .collect())
    }

    fn key(name: &str) -> Vec<u8> {
        keys::scanner(name).into()
    }

    fn describe(scanner: &Scanner, placeholders: &Placeholders) -> ScannerSpec {
        let record = scanner.settings.clone();
        ScannerSpec {
            url: record.url,
            prefix: Some(record.prefix),
            registry: record.registry_fixed.then_some(record.registry),
            authorization: placeholders
                .reference("AUTHORIZATION", !record.authorization.is_empty()),
            ca: record.ca,
        }
    }

    fn put(
        &self,
        object: &mut Object,
        old: Option<&Scanner>,
    ) -> Result<(Scanner, Vec<Step>), Error> {
        let context = object.context;
        let old = old.map(|old| old.settings.clone()).unwrap_or_default();
        let declared = self
            .registry
            .as_ref()
            .filter(|registry| !registry.is_empty());
        let is_reset = old.registry.is_empty() || old.registry_fixed || self.registry.is_some();
        let default_registry = if is_reset {
            &context.origin
        } else {
            &old.registry
        };
        let is_moved = !is_same_origin(&old.url, &self.url);
        let header = self.authorization.as_ref();
        let record = pb::ScannerRecord {
            url: self.url.clone(),
            authorization: object.secret("authorization", header, &old.authorization, is_moved)?,
            ca: parse_ca(&self.ca, &old.ca)?,
            prefix: Prefix::normalize(or_default(self.prefix.as_ref(), ALL)),
            registry: or_default(declared, default_registry),
            // The flag forbids falling back to other regions.
            registry_fixed: declared.is_some(),
            ..old
        };
        let mut new =
            Scanner::from_record(object.name, record).map_err(|error| invalid("", error))?;
        let mut steps = Vec::new();
        if context.has_accounts {
            let authority = context.authority.clone();
            match scanner_account::prepare(&context.view, &mut new, authority, context.now_ms)? {
                Provisioning::Unchanged => {}
                Provisioning::InvalidName(reason) => return Err(invalid("", reason)),
                Provisioning::NameTaken(reason) => return Err(conflict("", reason)),
                Provisioning::Create { replaces, put } => {
                    steps.extend(replaces.then(|| remove_account(context, put.name.clone())));
                    steps.push(Step::PutAccount(*put));
                }
            }
        }
        steps.push(Step::PutScanner(pb::PutScanner {
            name: new.name.clone(),
            scanner: Some(new.settings.clone()),
        }));
        Ok((new, steps))
    }

    fn remove(context: &Context, name: String, scanner: &Scanner) -> io::Result<Vec<Step>> {
        let mut steps = vec![Step::RemoveScanner(pb::RemoveScanner { name })];
        if scanner_account::exists(&context.view, scanner, context.now_ms)? {
            steps.push(remove_account(context, scanner.settings.account.clone()));
        }
        Ok(steps)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn webhook_tokens_are_not_described() {
        for (path, is_dumped) in [
            ("/", true),
            ("/hook/9f8e7d6c5b4a", false),
            ("/services/T0/B0/0123456789abcdefghijklmn", false),
            ("/build?token=1", false),
        ] {
            let record = pb::WebhookRecord {
                url: format!("https://a-long-host-name.example.com{path}"),
                ..pb::WebhookRecord::default()
            };
            let dumped = WebhookSpec::describe(&record, &Placeholders::of("webhooks", "ci"));
            assert_eq!(dumped.url.contains(path), is_dumped, "{path}");
            assert_eq!(dumped.secret_url.is_none(), is_dumped, "{path}");
            let planned = WebhookSpec::describe(&record, &Placeholders::Redacted);
            assert_eq!(planned.url, "https://a-long-host-name.example.com/...");
        }
    }
}
