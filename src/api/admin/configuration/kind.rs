//! The interface between the planner and each kind of configuration object.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use axum::http::request::Parts;
use serde::Serialize;

use crate::api::admin::call::{Api, ApiError, Caller};
use crate::api::types::{FieldChange, SecretRef};
use crate::model::access::networks::Networks;
use crate::model::oci::{Algorithm, Digest};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::configuration_step::Body as Step;
use crate::model::topology::AdminSocket;
use crate::registry::Registry;
use crate::state::View;

/// Stands for the old value of a secret in a plan.
pub const STORED_SECRET: &str = "(secret)";

/// The settings of one kind of object, as the file declares them.
pub trait Kind: Serialize + Sized {
    const SECTION: &'static str;
    /// The audit actions for a creation, an update and a deletion.
    const AUDIT_ACTIONS: [&'static str; 3];
    type Record: Send + 'static;

    /// Returns the existing objects that a file may declare.
    fn stored(view: &View) -> io::Result<Vec<(String, Self::Record)>>;

    /// Returns the object's key in the replicated state.
    fn key(name: &str) -> Vec<u8>;

    /// Returns whether a dump includes the object.
    fn is_dumped(_record: &Self::Record) -> bool {
        true
    }

    /// Returns whether the settings declare that the object must not exist. `put` then deletes it.
    fn is_removal(&self) -> bool {
        false
    }

    /// Converts a record to settings in a canonical form. Records with equal descriptions and
    /// secrets count as equal.
    fn describe(record: &Self::Record, placeholders: &Placeholders) -> Self;

    /// Validates the settings. Returns their record, and the steps that store it.
    fn put(
        &self,
        object: &mut Object,
        old: Option<&Self::Record>,
    ) -> Result<(Self::Record, Vec<Step>), Error>;

    /// Describes what else the deletion of the object affects, if anything.
    fn dependents(_view: &View, _name: &str) -> io::Result<Option<String>> {
        Ok(None)
    }

    /// Returns the steps that delete the object. The first one deletes the object itself.
    fn remove(context: &Context, name: String, record: &Self::Record) -> io::Result<Vec<Step>>;
}

pub enum Error {
    /// `field` is a dotted path, and is empty if the problem concerns the whole object.
    Invalid {
        field: String,
        message: String,
    },
    /// The settings would be valid in another state of the cluster.
    Conflict {
        field: String,
        message: String,
    },
    Io(io::Error),
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Error {
        Error::Io(error)
    }
}

pub fn invalid(field: &str, message: impl ToString) -> Error {
    Error::Invalid {
        field: field.to_owned(),
        message: message.to_string(),
    }
}

pub fn conflict(field: &str, message: String) -> Error {
    let field = field.to_owned();
    Error::Conflict { field, message }
}

impl Error {
    pub fn into_response(self, hint: &str) -> ApiError {
        match self {
            Error::Io(error) => error.into(),
            Error::Conflict { message, .. } => ApiError::conflict(message, hint),
            Error::Invalid { field, message } if field.is_empty() => {
                ApiError::invalid(message, hint)
            }
            Error::Invalid { field, message } => {
                ApiError::invalid(format!("{field}: {message}"), hint)
            }
        }
    }
}

/// The inputs that all objects of one request share.
pub struct Context {
    pub view: View,
    pub registry: Option<Registry>,
    pub authority: pb::Authority,
    /// The networks to which the caller is limited, if any.
    pub networks: Option<Networks>,
    pub now_ms: u64,
    /// The URL at which the client reached this registry.
    pub origin: String,
    /// Whether the registry requires authentication.
    pub has_accounts: bool,
    pub secrets: BTreeMap<String, String>,
    pub prune: bool,
}

/// Returns the URL at which the client reached this registry. The host of a request on the admin socket
/// is a placeholder, so this returns the node's first published URL for it.
pub fn registry_url(api: &Api, request: &Parts) -> Option<String> {
    if request.extensions.get::<AdminSocket>().is_none() {
        return api.login.request_origin(request).origin;
    }
    match &api.registry {
        Some(registry) => registry.urls().into_iter().next(),
        None => api.login.proxies().external_urls.first().cloned(),
    }
}

impl Context {
    pub fn new(
        api: &Api,
        caller: &Caller,
        origin: String,
        secrets: BTreeMap<String, String>,
        prune: bool,
    ) -> Context {
        Context {
            view: api.metadata.view(),
            registry: api.registry.clone(),
            authority: caller.authority(),
            networks: caller.networks.clone(),
            now_ms: caller.now_ms(),
            origin,
            has_accounts: api.login.has_accounts(),
            secrets,
            prune,
        }
    }
}

/// Fails unless the cluster version is at least `feature`.
pub fn require_version(view: &View, feature: u32) -> Result<(), Error> {
    if view.supports(feature)? {
        return Ok(());
    }
    Err(conflict(
        "",
        format!(
            "this requires cluster version {feature}; upgrade every node, then run `roadstead upgrade finalize`"
        ),
    ))
}

/// Returns whether the request prunes the object `name` unless it is declared.
pub fn is_prunable<K: Kind>(context: &Context, name: &str) -> io::Result<bool> {
    Ok(context.prune && context.view.is_managed(&K::key(name))?)
}

/// A declared object that is being planned.
pub struct Object<'a> {
    pub context: &'a Context,
    pub name: &'a str,
    /// The groups that exist once the configuration is applied.
    pub groups: &'a BTreeSet<String>,
    /// The declared users, whose memberships the configuration decides.
    pub users: &'a BTreeSet<String>,
    /// The declared prefixes whose retention is then delegated.
    pub delegated: &'a BTreeSet<String>,
    pub changed_secrets: Vec<FieldChange>,
    pub warnings: Vec<String>,
}

impl Object<'_> {
    pub fn check_group(&self, group: &str) -> Result<(), Error> {
        if self.groups.contains(group) {
            return Ok(());
        }
        let message = format!(
            "group {group:?} does not exist or is pruned; create it with `roadstead group add`, or declare it in `groups`"
        );
        Err(invalid("groups", message))
    }

    /// Returns the value of a secret: empty to remove it, or `None` to keep the stored one.
    pub fn supplied_secret(
        &self,
        field: &str,
        reference: Option<&SecretRef>,
        is_stored: bool,
    ) -> Result<Option<String>, Error> {
        let Some(reference) = reference else {
            return Ok(None);
        };
        let Some(source) = reference.source() else {
            return Ok(Some(String::new()));
        };
        match self.context.secrets.get(&source) {
            Some(value) if !value.is_empty() => Ok(Some(value.clone())),
            _ if reference.optional && is_stored => Ok(None),
            _ => {
                let message = format!(
                    "{} is missing or empty; supply the secret",
                    reference.label()
                );
                Err(invalid(field, message))
            }
        }
    }

    pub fn record_secret_change(&mut self, field: &str, was_set: bool, is_set: bool) {
        self.changed_secrets.push(FieldChange {
            field: field.to_owned(),
            before: was_set.then(|| STORED_SECRET.to_owned()),
            after: is_set.then(|| "(new secret)".to_owned()),
        });
    }

    /// Returns the new value of a secret that the registry sends to a server. If the server has
    /// changed (`is_moved`), keeping the `stored` value would disclose it.
    pub fn secret(
        &mut self,
        field: &str,
        reference: Option<&SecretRef>,
        stored: &str,
        is_moved: bool,
    ) -> Result<String, Error> {
        match self.supplied_secret(field, reference, !stored.is_empty())? {
            None if is_moved && !stored.is_empty() => Err(invalid(
                field,
                "the scheme, host, port or user has changed, and a stored secret is never sent to \
                 another server; supply it again, or remove it with an empty value \
                 (for `apply`: {remove: true})",
            )),
            None => Ok(stored.to_owned()),
            Some(value) => {
                if value != stored {
                    self.record_secret_change(field, !stored.is_empty(), !value.is_empty());
                }
                Ok(value)
            }
        }
    }
}

/// Creates the references that stand for an object's stored secrets.
pub enum Placeholders {
    /// References to the variables with this prefix.
    Variables(String),
    /// No references, so that the stored secrets are kept.
    Omitted,
    /// The same, and values that may contain a secret are shortened.
    Redacted,
}

impl Placeholders {
    pub fn of(section: &str, name: &str) -> Placeholders {
        let mut variable = format!("ROADSTEAD_{section}_{name}")
            .replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        // Otherwise `a.b`, `a-b` and `A-B` would share a variable, and so a password.
        let is_unambiguous = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        if !name.chars().all(is_unambiguous) {
            let digest = Digest::of(Algorithm::Sha256, name.as_bytes());
            variable += &format!("_{}", hex::encode(&digest.bytes()[..4]));
        }
        Placeholders::Variables(variable.to_ascii_uppercase())
    }

    /// Returns a reference to the variable with this `suffix`, if a secret is stored.
    pub fn reference(&self, suffix: &str, is_stored: bool) -> Option<SecretRef> {
        let (Placeholders::Variables(prefix), true) = (self, is_stored) else {
            return None;
        };
        Some(SecretRef {
            env: Some(format!("{prefix}_{suffix}")),
            optional: true,
            ..SecretRef::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_names_get_different_variables() {
        let variable = |name: &str| {
            let reference = Placeholders::of("users", name).reference("PASSWORD", true);
            reference.unwrap().env.unwrap()
        };
        assert_eq!(variable("a-b"), "ROADSTEAD_USERS_A_B_PASSWORD");
        let variables = BTreeSet::from(["a-b", "a.b", "a_b", "A-b", "a@b"].map(variable));
        assert_eq!(variables.len(), 5);
    }
}
