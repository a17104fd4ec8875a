//! Lists the credentials, grants, exceptions and CA certificates that are in use and expire soon.
//! The nodes' own certificates are reported in their statuses instead.
//!
//! How early an expiry is announced depends on the length of its lifetime. The replicated state has
//! no start time for a grant, an exception or an extended account, so each node stores when it
//! first saw the expiry date, and uses that as the start.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use crate::auth::issued_token::unverified_claims;
use crate::health::collect::lifetimes::{Changes, Stored};
use crate::health::collect::sources::Sources;
use crate::model::access::has_expired;
use crate::model::expiry::{Expiry, ExpiryKind, Lifetime};
use crate::model::proto::state::v1::{AccountKind, GrantRecord};
use crate::net::certs::chain::bundle_lifetime;
use crate::state::query::View;
use crate::state::query::access::extent::Extent;
use crate::state::query::accounts::Account;

/// An account is in use if it has logged in within this time, which is enough for a monthly job.
const IN_USE_DAYS: u64 = 35;
/// The longest time for which an account, grant or exception stays listed after it has expired.
const EXPIRED_DAYS: u64 = 7;
/// Limits `local`, which is sent to other nodes in a gRPC header of limited size.
const MAX_LOCAL: usize = 5;
/// The stored `expires_at_ms` of an account or grant that does not expire.
const NEVER: u64 = 0;

pub(super) struct Expiries<'a> {
    sources: &'a Sources,
    view: View,
    now_ms: u64,
    day_ms: u64,
    /// The stored lifetimes from an earlier scan, by subject.
    known: Stored,
    /// The lifetimes that this scan has found, which replace `known` when they are saved.
    seen: BTreeMap<String, Lifetime>,
    /// The expiries that follow from the replicated state.
    pub shared: Vec<Expiry>,
    /// The expiries that only this node knows.
    pub local: Vec<Expiry>,
}

/// An account or group that has grants.
struct Holder<'a> {
    description: String,
    grants: &'a [GrantRecord],
    expires_at_ms: u64,
    is_in_use: bool,
    /// Whether no robot account or CI identity that is in use depends on the grants.
    is_personal: bool,
}

impl Expiries<'_> {
    /// Finds the expiries that are due. Stores nothing.
    pub fn scan(sources: &Sources) -> io::Result<Expiries<'_>> {
        let mut found = Expiries {
            sources,
            view: sources.metadata.view(),
            now_ms: sources.metadata.wall_ms(),
            day_ms: sources.metadata.tuning().day_ms,
            known: Stored::read(&sources.metadata.local())?,
            seen: BTreeMap::new(),
            shared: Vec::new(),
            local: Vec::new(),
        };
        found.scan_issuers();
        found.scan_access()?;
        found.scan_settings()?;
        found.local.sort_by_key(|it| it.is_personal);
        found.local.truncate(MAX_LOCAL);
        Ok(found)
    }

    /// Returns the writes that store the lifetimes of this scan.
    pub fn unsaved_lifetimes(&self) -> io::Result<Changes> {
        self.known.changes_to(&self.seen)
    }

    /// Records the lifetime of an account, grant or exception, and lists its expiry if that is due.
    /// `created_at_ms` is the start of the lifetime if the subject is new to this node.
    ///
    /// A lifetime of a day or less is meant to be temporary, and is never listed. An expiry that
    /// has passed is listed only for a while, because the administrator may have intended it.
    fn add(&mut self, expiry: Expiry, created_at_ms: u64, is_in_use: bool) {
        let lifetime = match self.known.get(&expiry.subject) {
            Some(known) if known.end_ms == expiry.expires_at_ms => *known,
            // The date has changed, which starts a new lifetime.
            Some(_) => Lifetime::new(self.now_ms, expiry.expires_at_ms),
            None => Lifetime::new(created_at_ms, expiry.expires_at_ms),
        };
        self.seen.insert(expiry.subject.clone(), lifetime);
        let is_past = self.now_ms.saturating_sub(lifetime.end_ms)
            > lifetime.notice_ms().min(EXPIRED_DAYS * self.day_ms);
        if is_in_use
            && !is_past
            && lifetime.length_ms() > self.day_ms
            && lifetime.is_due(self.now_ms)
        {
            self.shared.push(expiry);
        }
    }

    /// Returns the expiry of a known `lifetime`, if it is time to announce it.
    fn due(
        &self,
        kind: ExpiryKind,
        subject: String,
        lifetime: Option<Lifetime>,
        remedy: &str,
    ) -> Option<Expiry> {
        let lifetime = lifetime.filter(|it| it.is_due(self.now_ms))?;
        Some(Expiry::new(kind, subject, lifetime.end_ms, remedy))
    }

    /// Adds the CAs in this node's certificate chains that expire before the node's certificate.
    fn scan_issuers(&mut self) {
        let (sources, region) = (self.sources, self.sources.peers.identity().region());
        for (kind, chain) in [
            (
                "registry",
                sources.registry.as_ref().and_then(|it| it.tls()?.chain()),
            ),
            ("peer", sources.peers.tls().and_then(|it| it.chain())),
        ] {
            let subject = format!("a CA in the {kind} certificate chain of region {region}");
            let lifetime = chain.and_then(|it| it.earlier_issuer());
            let remedy = "renew it, or remove it from the file if no client needs it";
            self.local
                .extend(self.due(ExpiryKind::Authority, subject, lifetime, remedy));
        }
    }

    /// Adds the accounts and groups that are in use, and their grants.
    fn scan_access(&mut self) -> io::Result<()> {
        let (accounts, mut users, mut groups) =
            (self.view.accounts()?, BTreeSet::new(), BTreeSet::new());
        let since_ms = self.now_ms.saturating_sub(IN_USE_DAYS * self.day_ms);
        for account in &accounts {
            if self.sources.login.used_at_ms(&account.name)? > Some(since_ms) {
                // Using an access key also counts as using the account of its owner.
                users.extend([account.name.as_str(), &account.record.owner]);
            }
        }
        let mut machine_groups = BTreeSet::new();
        let keys_in_use = accounts
            .iter()
            .filter(|it| users.contains(it.name.as_str()));
        let key_owners = BTreeSet::from_iter(keys_in_use.map(|it| it.record.owner.as_str()));
        for account in &accounts {
            let (name, record) = (account.name.as_str(), &account.record);
            let is_in_use = users.contains(name);
            if is_in_use {
                let joined = self.view.groups_of(account)?;
                machine_groups.extend(joined.iter().filter(|_| account.is_machine()).cloned());
                groups.extend(joined);
            }
            // An expired SSO user only has to sign in again. Their access keys stop working until
            // then, so the user is listed only if one of those keys is in use.
            self.add_account(
                account,
                is_in_use && (record.identity.is_none() || key_owners.contains(name)),
            );
            self.add_grants(&Holder {
                description: format!("account {name}"),
                grants: &record.grants,
                expires_at_ms: record.expires_at_ms,
                is_in_use,
                is_personal: !account.is_machine(),
            });
        }
        for group in self.view.groups()? {
            self.add_grants(&Holder {
                description: format!("group {}", group.name),
                grants: &group.record.grants,
                expires_at_ms: NEVER,
                is_in_use: groups.contains(group.name.as_str()),
                is_personal: !machine_groups.contains(group.name.as_str()),
            });
        }
        Ok(())
    }

    /// Adds the account's expiry, and each rotated secret that clients still use.
    fn add_account(&mut self, account: &Account, is_in_use: bool) {
        let (name, record) = (&account.name, &account.record);
        // After a rotation, the old secret stays valid for an overlap. It counts as in use if this
        // node has accepted it within the last half of the overlap's length.
        for (old, new) in record.secrets.iter().zip(record.secrets.iter().skip(1)) {
            let overlap = Lifetime::new(new.created_at_ms, old.expires_at_ms);
            let since_ms = self.now_ms.saturating_sub(overlap.length_ms() / 2);
            if self.now_ms < overlap.end_ms
                && self.sources.login.secret_used_at_ms(&old.hash) > Some(since_ms)
            {
                let (subject, remedy) = (
                    format!("the old secret of {name}"),
                    "it was used recently, so give its clients the new one",
                );
                let due = self.due(ExpiryKind::Secret, subject, Some(overlap), remedy);
                self.local
                    .extend(due.map(|it| it.personal_if(!account.is_machine())));
            }
        }
        if record.expires_at_ms == NEVER {
            return;
        }
        let remedy = match account.kind() {
            AccountKind::Token => format!("run `roadstead robot extend {name} --expires 90d`"),
            AccountKind::Key => {
                format!("run `roadstead access-key rotate {name} --keep-old 24h --expires 90d`")
            }
            _ if record.identity.is_some() => {
                "the user must sign in again to keep their access keys working".to_owned()
            }
            _ => "change its `expires` with `roadstead apply`".to_owned(),
        };
        let start_ms = record
            .identity
            .as_ref()
            .map(|it| it.at_ms)
            .or(record.secrets.last().map(|it| it.created_at_ms));
        let expiry = Expiry::new(
            ExpiryKind::Account,
            format!("account {name}"),
            record.expires_at_ms,
            &remedy,
        );
        let expiry = expiry.personal_if(!account.is_machine());
        self.add(expiry, start_ms.unwrap_or(record.created_at_ms), is_in_use);
    }

    /// Adds the grants whose expiry takes a permission away from `holder`. A grant is not listed if
    /// the holder expires no later than the grant, or if longer-lasting grants give the same
    /// permissions.
    fn add_grants(&mut self, holder: &Holder<'_>) {
        let grants = holder.grants;
        for record in grants.iter().filter(|it| it.expires_at_ms != NEVER) {
            // If extending the grant by 1 ms would widen the holder's access, no other grant covers
            // it after its expiry.
            let later = GrantRecord {
                expires_at_ms: record.expires_at_ms.saturating_add(1),
                ..record.clone()
            };
            let is_needed = !has_expired(holder.expires_at_ms, record.expires_at_ms)
                && Extent::of_grants(&[later]).widens(&Extent::of_grants(grants));
            let subject = format!("the grant for {} of {}", record.pattern, holder.description);
            let expiry = Expiry::new(
                ExpiryKind::Grant,
                subject,
                record.expires_at_ms,
                "grant it again, or remove it",
            );
            let expiry = expiry.personal_if(holder.is_personal);
            self.add(expiry, self.now_ms, holder.is_in_use && is_needed);
        }
    }

    /// Adds the vulnerability exceptions, the signers' authorities, and the CAs and passwords of
    /// other servers.
    fn scan_settings(&mut self) -> io::Result<()> {
        let view = self.view.clone();
        for (prefix, settings) in view.policies()? {
            for (id, end_ms) in settings.excepted.iter().flat_map(|it| it.entries()) {
                let subject = format!("the exception for {id} in {prefix}");
                let remedy = "fix the affected images, or change the `excepted` policy";
                self.add(
                    Expiry::new(ExpiryKind::Exception, subject, end_ms, remedy),
                    self.now_ms,
                    true,
                );
            }
        }
        for signer in view.signers()? {
            let lifetime = signer
                .newest_authority()
                .and_then(|(start, end)| Some(Lifetime::new(start, end?)));
            let subject = format!("the newest authority of signer {}", signer.name);
            self.shared.extend(self.due(
                ExpiryKind::Authority,
                subject,
                lifetime,
                "update its trusted root",
            ));
        }
        for it in view.upstreams()? {
            self.add_remote("upstream", &it.name, &it.settings.ca, &it.settings.password);
        }
        for (name, rule) in view.replication_rules()? {
            let settings = rule.settings.filter(|it| !it.paused).unwrap_or_default();
            self.add_remote("replication rule", &name, &settings.ca, &settings.password);
        }
        for it in view.webhooks()? {
            self.add_remote("webhook", &it.name, &it.settings.ca, "");
        }
        for it in view.scanners()? {
            self.add_remote("scanner", &it.name, &it.settings.ca, "");
        }
        for it in view.providers()? {
            self.add_remote("provider", it.name.as_str(), &it.settings.ca, "");
        }
        Ok(())
    }

    /// Adds the CA of another server, and its password if that is a JWT.
    fn add_remote(&mut self, kind: &str, name: &str, ca: &str, password: &str) {
        let claims = unverified_claims(password).unwrap_or_default();
        let ms = |claim: &str| claims[claim].as_u64()?.checked_mul(1000);
        let token = ms("iat")
            .zip(ms("exp"))
            .map(|(start, end)| Lifetime::new(start, end));
        for (expiry, noun, lifetime) in [
            (ExpiryKind::Authority, "CA certificate", bundle_lifetime(ca)),
            (ExpiryKind::Secret, "password", token),
        ] {
            self.shared.extend(self.due(
                expiry,
                format!("the {noun} of {kind} {name}"),
                lifetime,
                "replace it",
            ));
        }
    }
}
