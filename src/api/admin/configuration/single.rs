//! Changes one object for a PUT or DELETE route, with the defaults, checks and effects of `apply`.
//!
//! The steps are committed as ordinary commands, which every cluster version has, and which do not
//! make the object prunable.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use axum::Json;
use axum::http::request::Parts;

use crate::api::admin::call::{Api, ApiError, ApiResult, Caller};
use crate::api::admin::configuration::kind::{
    Context, Error, Kind, Object, Placeholders, registry_url,
};
use crate::api::admin::effects::Transition;
use crate::api::types::{GroupSpec, Update, WithEffects};
use crate::model::proto::state::v1::configuration_step::Body as Step;
use crate::state::machine::configuration::command_of;

/// The change of one object. A route edits `spec`, which starts as the stored settings.
pub struct Edit<K: Kind> {
    pub spec: K,
    pub old: Option<K::Record>,
    /// The groups that the settings may refer to.
    pub groups: BTreeSet<String>,
    context: Context,
    name: String,
}

/// The log index and the effects of a change.
type Committed = (u64, Vec<String>);

/// A valid change that has not been committed.
pub struct Checked<K: Kind> {
    pub record: K::Record,
    name: String,
    steps: Vec<Step>,
    warnings: Vec<String>,
}

impl<K: Kind + Default + Send + 'static> Edit<K> {
    /// `request` determines the default address of this registry, for the kinds that store one.
    pub fn open(
        api: &Api,
        caller: &Caller,
        name: &str,
        request: Option<&Parts>,
    ) -> Result<Edit<K>, ApiError> {
        let origin = request.and_then(|parts| registry_url(api, parts));
        let context = Context::new(
            api,
            caller,
            origin.unwrap_or_default(),
            BTreeMap::new(),
            false,
        );
        let mut stored = K::stored(&context.view)?.into_iter();
        let old = stored
            .find(|(other, _)| other == name)
            .map(|(_, record)| record);
        Ok(Edit::new(context, name, old)?)
    }

    fn new(context: Context, name: &str, old: Option<K::Record>) -> io::Result<Edit<K>> {
        let groups = GroupSpec::stored(&context.view)?.into_iter();
        Ok(Edit {
            spec: old
                .as_ref()
                .map_or_else(K::default, |old| K::describe(old, &Placeholders::Omitted)),
            old,
            groups: groups.map(|(name, _)| name).collect(),
            context,
            name: name.to_owned(),
        })
    }

    /// Changes the settings that `request` has.
    pub(crate) fn update(&mut self, request: impl Update<Spec = K>) {
        request.apply_to(&mut self.spec, &mut self.context.secrets);
    }

    fn validate(self) -> Result<Checked<K>, Error> {
        let none = BTreeSet::new();
        let mut object = Object {
            context: &self.context,
            name: &self.name,
            groups: &self.groups,
            users: &none,
            delegated: &none,
            changed_secrets: Vec::new(),
            warnings: Vec::new(),
        };
        let (record, steps) = self.spec.put(&mut object, self.old.as_ref())?;
        Ok(Checked {
            record,
            name: self.name.clone(),
            steps,
            warnings: object.warnings,
        })
    }

    /// Validates the edited settings. `hint` is the next step if they are invalid.
    pub async fn check(self, api: &Api, hint: &str) -> Result<Checked<K>, ApiError> {
        let checked = api.walk(move |_| Ok(self.validate()));
        checked.await?.map_err(|error| error.into_response(hint))
    }

    /// Returns the steps that delete the object, which must exist.
    fn removal(self) -> io::Result<Vec<Step>> {
        let old = self.old.ok_or(io::Error::from(io::ErrorKind::NotFound))?;
        K::remove(&self.context, self.name, &old)
    }

    /// Returns the effects that [`Edit::remove`] would have.
    pub async fn preview_removal(
        self,
        api: &Api,
        caller: &Caller,
    ) -> Result<Vec<String>, ApiError> {
        let steps = self.removal()?;
        effects_of(api, caller, &steps).await
    }

    /// Deletes the object, which must exist.
    pub async fn remove(self, api: &Api, caller: &Caller) -> Result<Committed, ApiError> {
        let name = self.name.clone();
        let steps = self.removal()?;
        commit(api, caller, [K::AUDIT_ACTIONS[2], &name, ""], steps).await
    }
}

impl<K: Kind> Checked<K> {
    /// Commits the change, and returns its effects. `detail` goes into the audit log.
    pub async fn commit(
        self,
        api: &Api,
        caller: &Caller,
        detail: &str,
    ) -> Result<Vec<String>, ApiError> {
        let audit = [K::AUDIT_ACTIONS[1], &self.name, detail];
        let (_, effects) = commit(api, caller, audit, self.steps).await?;
        Ok([self.warnings, effects].concat())
    }
}

/// Builds the response to a change.
pub fn respond<T>(value: T, effects: Vec<String>) -> ApiResult<WithEffects<T>> {
    Ok(Json(WithEffects { value, effects }))
}

/// Returns the effects of `steps`, or none if they are refused, which their commands report.
async fn effects_of(api: &Api, caller: &Caller, steps: &[Step]) -> Result<Vec<String>, ApiError> {
    let Ok(change) = Transition::of_steps(api, caller, steps).await? else {
        return Ok(Vec::new());
    };
    let effects = change.effects(api, caller).await?.into_values();
    Ok(effects.flat_map(|effects| effects.warnings).collect())
}

async fn commit(
    api: &Api,
    caller: &Caller,
    [action, name, detail]: [&str; 3],
    steps: Vec<Step>,
) -> Result<Committed, ApiError> {
    let warnings = effects_of(api, caller, &steps).await?;
    let mut index = 0;
    for step in steps {
        // Only a scanner has steps for an account.
        let (action, target, detail) = match &step {
            Step::PutAccount(put) => ("token-add", put.name.clone(), "for a scanner"),
            Step::RemoveAccount(remove) => ("account-remove", remove.name.clone(), ""),
            _ => (action, name.to_owned(), detail),
        };
        let command =
            command_of(step).ok_or_else(|| io::Error::other("the step has no command"))?;
        index = caller.commit(action, target, detail, command).await?;
    }
    Ok((index, warnings))
}

#[cfg(test)]
impl<K: Kind + Default + Send + 'static> Edit<K> {
    /// Returns the record that `change` makes of `old` in an empty cluster, unless it is refused.
    pub fn simulate(
        old: Option<K::Record>,
        change: impl FnOnce(&mut Edit<K>) -> Result<(), ApiError>,
    ) -> Option<K::Record> {
        let context = Context {
            view: crate::state::machine::tests::replica::Replica::new().view(),
            registry: None,
            authority: Default::default(),
            networks: None,
            now_ms: 0,
            origin: String::new(),
            has_accounts: false,
            secrets: BTreeMap::new(),
            prune: false,
        };
        let mut edit = Edit::new(context, "test", old).unwrap();
        change(&mut edit).ok()?;
        Some(edit.validate().ok()?.record)
    }
}
