//! Compares a configuration with the replicated state, and describes that state as a configuration.
//!
//! A plan is checked by running its steps in the state machine without storing the result, so it
//! obeys the same rules as the individual commands.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use prost::Message;
use serde::Serialize;
use serde_json::{Map, Value};

use crate::api::admin::configuration::carried_over::carry_over;
use crate::api::admin::configuration::kind::require_version;
use crate::api::admin::configuration::kind::{
    Context, Error, Kind, Object, Placeholders, is_prunable,
};
use crate::api::admin::configuration::policies::delegated_prefixes;
use crate::api::types::{
    Configuration, ConfigurationAction, ConfigurationChange, ConfigurationPlan,
    ConfigurationProblem, FieldChange, GroupSpec,
};
use crate::model::oci::{Algorithm, Digest};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::configuration_step::Body as Step;
use crate::state::View;
use crate::state::machine::version::of_steps;

/// The changes are one log entry, which must not delay other writes for long.
const MAX_COMMAND_BYTES: usize = 2 << 20;

/// A plan, with the command that carries it out.
pub struct Planned {
    pub plan: ConfigurationPlan,
    pub command: pb::ApplyConfiguration,
    /// The audit action of each change in the plan.
    pub audit_actions: Vec<&'static str>,
    /// The state after the command, unless the plan has problems.
    pub after: Option<View>,
}

fn dump_section<K: Kind>(view: &View) -> io::Result<BTreeMap<String, K>> {
    let mut section = BTreeMap::new();
    for (name, record) in K::stored(view)? {
        if K::is_dumped(&record) {
            let spec = K::describe(&record, &Placeholders::of(K::SECTION, &name));
            section.insert(name, spec);
        }
    }
    Ok(section)
}

/// Returns the current configuration, with placeholders for its secrets.
pub fn dump(view: &View) -> io::Result<Configuration> {
    let mut configuration = Configuration {
        groups: dump_section(view)?,
        users: dump_section(view)?,
        robots: dump_section(view)?,
        ci: dump_section(view)?,
        policies: dump_section(view)?,
        upstreams: dump_section(view)?,
        webhooks: dump_section(view)?,
        scanners: dump_section(view)?,
        providers: dump_section(view)?,
        replication: dump_section(view)?,
        signers: dump_section(view)?,
        blocks: dump_section(view)?,
    };
    // A mapping to a deleted group has no effect, and would make the dump invalid.
    let groups = &configuration.groups;
    for provider in configuration.providers.values_mut() {
        provider.groups.retain(|_, local_groups| {
            local_groups.retain(|group| groups.contains_key(group));
            !local_groups.is_empty()
        });
    }
    Ok(configuration)
}

fn fields_of(spec: Option<impl Serialize>) -> io::Result<Map<String, Value>> {
    Ok(match serde_json::to_value(spec)? {
        Value::Object(fields) => fields,
        _ => Map::new(),
    })
}

/// Lists the fields that differ between two records, except for secrets.
fn diff<K: Kind>(old: Option<&K::Record>, new: Option<&K::Record>) -> io::Result<Vec<FieldChange>> {
    let old = fields_of(old.map(|record| K::describe(record, &Placeholders::Redacted)))?;
    let new = fields_of(new.map(|record| K::describe(record, &Placeholders::Redacted)))?;
    let names: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    let changes = names.into_iter().map(|name| FieldChange {
        field: name.clone(),
        before: old.get(name).map(Value::to_string),
        after: new.get(name).map(Value::to_string),
    });
    Ok(changes
        .filter(|change| change.before != change.after)
        .collect())
}

/// The change of one object, and how to make it.
struct Entry {
    change: ConfigurationChange,
    audit_action: &'static str,
    steps: Vec<Step>,
}

impl Entry {
    fn new<K: Kind>(
        action: ConfigurationAction,
        name: &str,
        fields: Vec<FieldChange>,
        steps: Vec<Step>,
    ) -> Entry {
        let [create, update, delete] = K::AUDIT_ACTIONS;
        Entry {
            change: ConfigurationChange {
                action,
                section: K::SECTION.to_owned(),
                name: name.to_owned(),
                fields,
                warnings: Vec::new(),
                deletions: Vec::new(),
            },
            audit_action: match action {
                ConfigurationAction::Create => create,
                ConfigurationAction::Update => update,
                ConfigurationAction::Delete => delete,
            },
            steps,
        }
    }
}

struct Planner<'a> {
    context: &'a Context,
    /// The groups that exist once the configuration is applied.
    groups: BTreeSet<String>,
    users: BTreeSet<String>,
    /// The declared prefixes whose retention is then delegated.
    delegated: BTreeSet<String>,
    deletions: Vec<Entry>,
    puts: Vec<Entry>,
    problems: Vec<ConfigurationProblem>,
}

impl Planner<'_> {
    fn section<K: Kind>(&mut self, declared: &BTreeMap<String, K>) -> io::Result<()> {
        let stored: BTreeMap<String, K::Record> =
            K::stored(&self.context.view)?.into_iter().collect();
        // In reverse order, so that a policy is deleted before those that it inherits from.
        for (name, record) in stored.iter().rev() {
            if !declared.contains_key(name) && is_prunable::<K>(self.context, name)? {
                let fields = diff::<K>(Some(record), None)?;
                let steps = K::remove(self.context, name.clone(), record)?;
                let mut entry = Entry::new::<K>(ConfigurationAction::Delete, name, fields, steps);
                entry
                    .change
                    .warnings
                    .extend(K::dependents(&self.context.view, name)?);
                self.deletions.push(entry);
            }
        }
        for (name, spec) in declared {
            match self.object(name, spec, stored.get(name)) {
                Ok(entry) => self.puts.extend(entry),
                Err(Error::Io(error)) => return Err(error),
                Err(Error::Invalid { field, message } | Error::Conflict { field, message }) => {
                    let mut path = vec![K::SECTION.to_owned(), name.clone()];
                    path.extend(field.split_terminator('.').map(str::to_owned));
                    self.problems.push(ConfigurationProblem { path, message });
                }
            }
        }
        Ok(())
    }

    /// Plans one declared object. Returns `None` if it is up to date.
    fn object<K: Kind>(
        &self,
        name: &str,
        spec: &K,
        old: Option<&K::Record>,
    ) -> Result<Option<Entry>, Error> {
        let mut object = Object {
            context: self.context,
            name,
            groups: &self.groups,
            users: &self.users,
            delegated: &self.delegated,
            changed_secrets: Vec::new(),
            warnings: Vec::new(),
        };
        let (new, steps) = spec.put(&mut object, old)?;
        let mut fields = diff::<K>(old, (!spec.is_removal()).then_some(&new))?;
        fields.extend(object.changed_secrets);
        let action = match old {
            None if spec.is_removal() => return Ok(None),
            Some(_) if spec.is_removal() => ConfigurationAction::Delete,
            None => ConfigurationAction::Create,
            Some(_) if fields.is_empty() => return Ok(None),
            Some(_) => ConfigurationAction::Update,
        };
        // Otherwise a dry run would accept what the cluster then refuses.
        require_version(&object.context.view, of_steps(&steps))?;
        let mut entry = Entry::new::<K>(action, name, fields, steps);
        entry.change.warnings = object.warnings;
        Ok(Some(entry))
    }

    /// Orders and checks the steps. Deletions come first, because they free names and prefixes.
    fn finish(self) -> io::Result<Planned> {
        let mut plan = ConfigurationPlan {
            problems: self.problems,
            ..ConfigurationPlan::default()
        };
        let (mut steps, mut step_paths, mut audit_actions) = (Vec::new(), Vec::new(), Vec::new());
        for entry in self.deletions.into_iter().chain(self.puts) {
            let change = entry.change;
            for (position, step) in entry.steps.into_iter().enumerate() {
                steps.push(pb::ConfigurationStep {
                    prune: position == 0 && change.action == ConfigurationAction::Delete,
                    body: Some(step),
                });
                step_paths.push(vec![change.section.clone(), change.name.clone()]);
            }
            audit_actions.push(entry.audit_action);
            plan.changes.push(change);
        }
        let now_ms = self.context.now_ms;
        let command = pb::ApplyConfiguration { steps, now_ms };
        if command.encoded_len() > MAX_COMMAND_BYTES {
            let message =
                "the changes exceed 2 MiB; apply parts of the file without `--prune` first"
                    .to_owned();
            plan.problems.push(ConfigurationProblem {
                path: Vec::new(),
                message,
            });
        }
        let mut after = None;
        if plan.problems.is_empty() {
            match self.context.view.after_configuration(&command)? {
                Ok(view) => after = Some(view),
                Err((position, pb::Refused { message, .. })) => {
                    let path =
                        position.map_or_else(Vec::new, |position| step_paths.swap_remove(position));
                    plan.problems.push(ConfigurationProblem { path, message });
                }
            }
        }
        plan.id = Digest::of(Algorithm::Sha256, &serde_json::to_vec(&plan.changes)?).to_string();
        Ok(Planned {
            plan,
            command,
            audit_actions,
            after,
        })
    }
}

/// Plans the changes that make the state match `configuration`. Hashes passwords, so it blocks.
pub fn plan(context: &Context, mut configuration: Configuration) -> io::Result<Planned> {
    carry_over(context, &mut configuration)?;
    let mut groups: BTreeSet<String> = configuration.groups.keys().cloned().collect();
    for (name, _) in GroupSpec::stored(&context.view)? {
        if !is_prunable::<GroupSpec>(context, &name)? {
            groups.insert(name);
        }
    }
    let mut planner = Planner {
        context,
        groups,
        users: configuration.users.keys().cloned().collect(),
        delegated: delegated_prefixes(context, &configuration.policies)?,
        deletions: Vec::new(),
        puts: Vec::new(),
        problems: Vec::new(),
    };
    // Groups come first, because users and identity providers refer to them.
    planner.section(&configuration.groups)?;
    planner.section(&configuration.users)?;
    planner.section(&configuration.robots)?;
    planner.section(&configuration.ci)?;
    planner.section(&configuration.policies)?;
    planner.section(&configuration.upstreams)?;
    planner.section(&configuration.webhooks)?;
    planner.section(&configuration.scanners)?;
    planner.section(&configuration.providers)?;
    planner.section(&configuration.replication)?;
    planner.section(&configuration.signers)?;
    planner.section(&configuration.blocks)?;
    planner.finish()
}
