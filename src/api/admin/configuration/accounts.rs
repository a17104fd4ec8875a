//! Groups, users and robot accounts as configuration objects.

use std::io;

use secrecy::{ExposeSecret, SecretString};

use crate::api::admin::configuration::kind::{Context, Error, Kind, Object, Placeholders, invalid};
use crate::api::admin::configuration::values::{
    format_grants, format_time, parse_grants, parse_networks, parse_time, sorted,
};
use crate::api::types::{GroupSpec, RobotSpec, UserSpec};
use crate::auth::{
    SECRET_PREFIX, check_supplied_secret, hash_password, new_secret, secret_hash, verify_password,
};
use crate::model::access::networks::Networks;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::configuration_step::Body as Step;
use crate::state::query::access::extent::Extent;
use crate::state::{View, keys};

const MIN_PASSWORD_CHARS: usize = 8;
const MAX_PASSWORD_BYTES: usize = 1024;

/// Checks that `text` is acceptable as a new password. The error does not quote it.
pub fn validate_password(text: &str) -> Result<(), String> {
    if text.starts_with(SECRET_PREFIX) {
        return Err(format!(
            "the password must not start with {SECRET_PREFIX}, which is reserved for generated secrets"
        ));
    }
    match text.chars().count() {
        0..MIN_PASSWORD_CHARS => Err(format!(
            "the password must have at least {MIN_PASSWORD_CHARS} characters"
        )),
        _ if text.len() > MAX_PASSWORD_BYTES => Err("the password is too long".to_owned()),
        _ => Ok(()),
    }
}

impl Kind for GroupSpec {
    const SECTION: &'static str = "groups";
    const AUDIT_ACTIONS: [&'static str; 3] = ["group-add", "group-update", "group-remove"];
    type Record = pb::GroupRecord;

    fn stored(view: &View) -> io::Result<Vec<(String, pb::GroupRecord)>> {
        let groups = view.groups()?.into_iter();
        Ok(groups
            .map(|group| (group.name.to_string(), group.record))
            .collect())
    }

    fn key(name: &str) -> Vec<u8> {
        keys::group(name).into()
    }

    fn describe(record: &pb::GroupRecord, _: &Placeholders) -> GroupSpec {
        GroupSpec {
            grants: format_grants(&record.grants),
        }
    }

    fn put(
        &self,
        object: &mut Object,
        old: Option<&pb::GroupRecord>,
    ) -> Result<(pb::GroupRecord, Vec<Step>), Error> {
        let record = pb::GroupRecord {
            grants: parse_grants(&self.grants)?,
            created_at_ms: old.map_or(object.context.now_ms, |old| old.created_at_ms),
        };
        if old.is_some_and(|old| {
            Extent::of_grants(&record.grants).widens(&Extent::of_grants(&old.grants))
        }) {
            let mut members = object.context.view.delegated_members(object.name)?;
            members.retain(|member| !object.users.contains(member));
            if !members.is_empty() {
                let message = format!(
                    "a prefix administrator added {} to this group; declare them in `users`, or first run `roadstead group grant --consent`",
                    members.join(", ")
                );
                return Err(invalid("grants", message));
            }
        }
        let step = Step::ReplaceGroup(pb::PutGroup {
            name: object.name.to_owned(),
            record: Some(record.clone()),
            authority: Some(object.context.authority.clone()),
        });
        Ok((record, vec![step]))
    }

    fn dependents(view: &View, name: &str) -> io::Result<Option<String>> {
        name_accounts(view, "these members lose its grants", |record| {
            record.groups.iter().any(|group| group == name)
        })
    }

    fn remove(context: &Context, name: String, _: &pb::GroupRecord) -> io::Result<Vec<Step>> {
        let authority = Some(context.authority.clone());
        Ok(vec![Step::RemoveGroup(pb::RemoveGroup { name, authority })])
    }
}

/// Lists the accounts that pass `test` after `intro`, if there are any.
fn name_accounts(
    view: &View,
    intro: &str,
    test: impl Fn(&pb::AccountRecord) -> bool,
) -> io::Result<Option<String>> {
    let accounts = view
        .accounts()?
        .into_iter()
        .filter(|account| test(&account.record));
    let names = Vec::from_iter(accounts.map(|account| account.name.to_string()));
    Ok((!names.is_empty()).then(|| format!("{intro}: {}", names.join(", "))))
}

/// An account, and the networks to which it is limited.
pub struct Stored {
    pub record: pb::AccountRecord,
    pub networks: Option<Networks>,
    /// The session length of a CI identity, or 0.
    pub session_seconds: u64,
}

impl Stored {
    fn extent(&self) -> Extent {
        Extent {
            session_seconds: self.session_seconds,
            ..Extent::of_account(&self.record, self.networks.clone())
        }
    }
}

pub(super) fn accounts_of(view: &View, kind: pb::AccountKind) -> io::Result<Vec<(String, Stored)>> {
    let mut rules = view.network_rules(keys::ACCOUNT_NETWORKS)?;
    let accounts = view
        .accounts()?
        .into_iter()
        .filter(|account| account.kind() == kind);
    let stored = accounts.map(|account| {
        let (record, networks) = (account.record, rules.remove(account.name.as_str()));
        let session_seconds = view.ci_session(account.name.as_str())?;
        Ok((
            account.name.to_string(),
            Stored {
                record,
                networks,
                session_seconds,
            },
        ))
    });
    stored.collect()
}

/// Parses `from`. An empty list is what a template makes of a missing variable.
pub(super) fn declared_networks(items: &[String]) -> Result<Option<Networks>, Error> {
    if items.is_empty() {
        return Err(invalid(
            "from",
            "the list is empty; for no limit, write `[any]`",
        ));
    }
    parse_networks(items).map_err(|error| invalid("from", error))
}

/// Adds the step that sets the account's networks. Unless they are `declared`, an account keeps
/// them, and a new robot account gets those of the caller.
pub(super) fn with_networks(
    object: &mut Object,
    declared: Option<&[String]>,
    old: Option<&Stored>,
    (record, mut steps): (pb::AccountRecord, Vec<Step>),
    session_seconds: u64,
) -> Result<(Stored, Vec<Step>), Error> {
    let networks = match (declared, old) {
        (Some(items), _) => declared_networks(items)?,
        (None, Some(old)) => old.networks.clone(),
        (None, None) => object
            .context
            .networks
            .clone()
            .filter(|_| record.kind() == pb::AccountKind::Token),
    };
    let stored = Stored {
        record,
        networks: networks.clone(),
        session_seconds,
    };
    if let Some(old) = old {
        let mut new = stored.extent();
        if old.record.identity.is_some() {
            new.expires_at_ms = old.record.expires_at_ms;
        }
        object.warnings.extend(new.warning(&old.extent()));
    }
    if networks.is_some() || old.is_some_and(|old| old.networks.is_some()) {
        steps.push(Step::SetNetworks(pb::SetNetworks {
            account: object.name.to_owned(),
            networks: networks.as_ref().map(Networks::rule),
            authority: Some(object.context.authority.clone()),
            ..Default::default()
        }));
    }
    Ok((stored, steps))
}

/// Returns the record that `update` leads to, and the step that creates or updates the account.
fn put_account(
    context: &Context,
    kind: pb::AccountKind,
    old: Option<&pb::AccountRecord>,
    update: pb::UpdateAccount,
) -> (pb::AccountRecord, Vec<Step>) {
    let record = pb::AccountRecord {
        kind: kind.into(),
        grants: update.grants.clone(),
        groups: update.groups.clone(),
        password: update.password.clone(),
        secrets: update.secret.iter().cloned().collect(),
        expires_at_ms: update.expires_at_ms,
        created_at_ms: context.now_ms,
        created_by: context.authority.actor.clone(),
        ..pb::AccountRecord::default()
    };
    let step = match old {
        Some(_) => Step::UpdateAccount(update),
        None => Step::PutAccount(pb::PutAccount {
            name: update.name,
            record: Some(record.clone()),
            authority: Some(context.authority.clone()),
            only_first: false,
        }),
    };
    (record, vec![step])
}

pub fn remove_account(context: &Context, name: String) -> Step {
    let authority = Some(context.authority.clone());
    Step::RemoveAccount(pb::RemoveAccount { name, authority })
}

impl Kind for UserSpec {
    const SECTION: &'static str = "users";
    const AUDIT_ACTIONS: [&'static str; 3] = ["user-add", "user-update", "account-remove"];
    type Record = Stored;

    fn stored(view: &View) -> io::Result<Vec<(String, Stored)>> {
        accounts_of(view, pb::AccountKind::User)
    }

    fn key(name: &str) -> Vec<u8> {
        keys::account(name).into()
    }

    fn dependents(view: &View, name: &str) -> io::Result<Option<String>> {
        name_accounts(view, "these access keys are deleted too", |record| {
            record.owner == name
        })
    }

    /// Only a sign-in can create a user without a password.
    fn is_dumped(Stored { record, .. }: &Stored) -> bool {
        !record.password.is_empty()
    }

    fn describe(
        Stored {
            record, networks, ..
        }: &Stored,
        placeholders: &Placeholders,
    ) -> UserSpec {
        UserSpec {
            password: placeholders.reference("PASSWORD", true),
            groups: sorted(record.groups.clone()),
            grants: format_grants(&record.grants),
            expires: format_time(record.expires_at_ms).filter(|_| record.identity.is_none()),
            from: networks.as_ref().map(Networks::items),
        }
    }

    fn put(
        &self,
        object: &mut Object,
        stored: Option<&Stored>,
    ) -> Result<(Stored, Vec<Step>), Error> {
        let old = stored.map(|stored| &stored.record);
        for group in &self.groups {
            object.check_group(group)?;
        }
        if self.expires.is_some() && old.is_some_and(|old| old.identity.is_some()) {
            let message = "the user's identity provider sets the expiry; remove this key";
            return Err(invalid("expires", message));
        }
        let mut update = pb::UpdateAccount {
            name: object.name.to_owned(),
            grants: parse_grants(&self.grants)?,
            groups: sorted(self.groups.clone()),
            expires_at_ms: parse_time("expires", self.expires.as_deref())?,
            ..pb::UpdateAccount::default()
        };
        let hash = old.map_or("", |old| old.password.as_str());
        let is_stored = !hash.is_empty();
        match object.supplied_secret("password", self.password.as_ref(), is_stored)? {
            None if old.is_none() => {
                return Err(invalid("password", "a new user requires a password"));
            }
            None => {}
            Some(password) => {
                let password = SecretString::from(password);
                if !verify_password(hash, &password) {
                    validate_password(password.expose_secret())
                        .map_err(|error| invalid("password", error))?;
                    update.password = hash_password(&password)?;
                    object.record_secret_change("password", is_stored, true);
                }
            }
        }
        let put = put_account(object.context, pb::AccountKind::User, old, update);
        with_networks(object, self.from.as_deref(), stored, put, 0)
    }

    fn remove(context: &Context, name: String, _: &Stored) -> io::Result<Vec<Step>> {
        Ok(vec![remove_account(context, name)])
    }
}

impl Kind for RobotSpec {
    const SECTION: &'static str = "robots";
    const AUDIT_ACTIONS: [&'static str; 3] = ["token-add", "token-update", "account-remove"];
    type Record = Stored;

    fn stored(view: &View) -> io::Result<Vec<(String, Stored)>> {
        let mut robots = accounts_of(view, pb::AccountKind::Token)?;
        for scanner in view.scanners()? {
            robots.retain(|(name, _)| *name != scanner.settings.account);
        }
        Ok(robots)
    }

    fn key(name: &str) -> Vec<u8> {
        keys::account(name).into()
    }

    fn describe(
        Stored {
            record, networks, ..
        }: &Stored,
        placeholders: &Placeholders,
    ) -> RobotSpec {
        RobotSpec {
            secret: placeholders.reference("SECRET", true),
            grants: format_grants(&record.grants),
            expires: format_time(record.expires_at_ms),
            from: networks.as_ref().map(Networks::items),
        }
    }

    fn put(
        &self,
        object: &mut Object,
        stored: Option<&Stored>,
    ) -> Result<(Stored, Vec<Step>), Error> {
        let old = stored.map(|stored| &stored.record);
        let hash = match object.supplied_secret("secret", self.secret.as_ref(), old.is_some())? {
            Some(secret) => {
                check_supplied_secret(&secret).map_err(|message| invalid("secret", message))?;
                Some(secret_hash(&secret))
            }
            None if old.is_none() => {
                object.warnings.push(format!(
                    "no secret is declared; get one with `roadstead robot rotate {}`",
                    object.name
                ));
                Some(secret_hash(new_secret().expose_secret()))
            }
            None => None,
        };
        // The last secret is the current one. Any others expire after a rotation.
        let current = old.and_then(|old| old.secrets.last());
        let hash = hash.filter(|hash| current.is_none_or(|current| current.hash != *hash));
        if hash.is_some() {
            object.record_secret_change("secret", old.is_some(), true);
        }
        let update = pb::UpdateAccount {
            name: object.name.to_owned(),
            grants: parse_grants(&self.grants)?,
            expires_at_ms: parse_time("expires", self.expires.as_deref())?,
            secret: hash.map(|hash| pb::SecretRecord {
                hash: hash.into(),
                created_at_ms: object.context.now_ms,
                expires_at_ms: 0,
            }),
            ..pb::UpdateAccount::default()
        };
        let keeps_secret = update.secret.is_none();
        let put = put_account(object.context, pb::AccountKind::Token, old, update);
        let (new, steps) = with_networks(object, self.from.as_deref(), stored, put, 0)?;
        let (view, now_ms) = (&object.context.view, object.context.now_ms);
        let change = |extent: &mut Extent| *extent = new.extent();
        if keeps_secret
            && view
                .consent_for_robot(object.name, change, now_ms)?
                .is_some()
        {
            let message = "a prefix administrator issued this account's secret, and would gain the new access too; supply a new `secret`, or choose another name";
            return Err(invalid("", message));
        }
        Ok((new, steps))
    }

    fn remove(context: &Context, name: String, _: &Stored) -> io::Result<Vec<Step>> {
        Ok(vec![remove_account(context, name)])
    }
}
