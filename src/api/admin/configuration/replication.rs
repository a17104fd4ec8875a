//! Replication rules as configuration objects.

use std::io;

use crate::api::admin::configuration::kind::{Context, Error, Kind, Object, Placeholders, invalid};
use crate::api::admin::configuration::values::{
    format_duration, format_size, parse_ca, parse_duration, parse_size,
};
use crate::api::types::{ReplicationDirection, ReplicationSpec};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::configuration_step::Body as Step;
use crate::model::sync::check_rule_name;
use crate::state::{View, keys};
use crate::transfer::parse_exclusions;
use crate::transfer::{StoredRule, parse_remote};

/// Returns the remote registry of a rule, with its path.
pub fn remote(settings: &pb::ReplicationSettings) -> String {
    let slash = if settings.path.is_empty() { "" } else { "/" };
    format!("{}{slash}{}", settings.address, settings.path)
}

fn check_region(view: &View, region: &str) -> Result<(), Error> {
    let mut nodes = view.nodes()?.into_iter();
    if region.is_empty() || nodes.any(|node| node.keeps_blobs() && node.region.as_str() == region) {
        return Ok(());
    }
    let message = format!("{region:?} is not a data region; see `roadstead region list`");
    Err(invalid("region", message))
}

impl Kind for ReplicationSpec {
    const SECTION: &'static str = "replication";
    const AUDIT_ACTIONS: [&'static str; 3] =
        ["replication-set", "replication-set", "replication-remove"];
    type Record = pb::ReplicationSettings;

    fn stored(view: &View) -> io::Result<Vec<(String, pb::ReplicationSettings)>> {
        let rules = view.replication_rules()?.into_iter();
        Ok(rules
            .map(|(name, rule)| (name, rule.settings.unwrap_or_default()))
            .collect())
    }

    fn key(name: &str) -> Vec<u8> {
        keys::replication_rule(name).into()
    }

    fn describe(record: &pb::ReplicationSettings, placeholders: &Placeholders) -> ReplicationSpec {
        let record = record.clone();
        ReplicationSpec {
            direction: Some(if record.is_export {
                ReplicationDirection::Export
            } else {
                ReplicationDirection::Import
            }),
            remote: remote(&record),
            prefix: record.prefix,
            only: record.only,
            except: record.except,
            labels: record.labels,
            platforms: record.platforms,
            repositories: record.repositories,
            flatten: record.flatten,
            bandwidth: format_size(record.bytes_per_second),
            overwrite: record.overwrite,
            only_new: record.only_new,
            every: format_duration(record.every_seconds.saturating_mul(1000)),
            cron: record.cron,
            region: record.region,
            paused: record.paused.then_some(true),
            user: record.user,
            password: placeholders.reference("PASSWORD", !record.password.is_empty()),
            ca: record.ca,
        }
    }

    fn put(
        &self,
        object: &mut Object,
        old: Option<&pb::ReplicationSettings>,
    ) -> Result<(pb::ReplicationSettings, Vec<Step>), Error> {
        let old = old.cloned().unwrap_or_default();
        check_rule_name(object.name).map_err(|error| invalid("", error))?;
        let Some(direction) = self.direction else {
            return Err(invalid(
                "direction",
                "set the direction to import or export",
            ));
        };
        if self.every.is_some() && !self.cron.is_empty() {
            return Err(invalid("cron", "set either `every` or `cron`, not both"));
        }
        // A rule whose region was removed can still be changed.
        if self.region != old.region {
            check_region(&object.context.view, &self.region)?;
        }
        for text in self.except.iter().filter(|text| !old.except.contains(text)) {
            parse_exclusions(text).map_err(|error| invalid("except", error))?;
        }
        let (address, path) =
            parse_remote(&self.remote).map_err(|error| invalid("remote", error))?;
        let is_moved = address != old.address || self.user != old.user;
        // Removing the user also removes the password.
        let stored = if self.user.is_empty() {
            ""
        } else {
            old.password.as_str()
        };
        // An unattended `apply` must not undo the pause of a restore, or resume a rule that overwrites.
        let paused_by_restore = object.context.view.rules_paused_by_restore()?;
        let is_export = direction == ReplicationDirection::Export;
        let stays_paused = old.paused && is_export && self.overwrite
            || paused_by_restore.iter().any(|name| name == object.name);
        let settings = pb::ReplicationSettings {
            is_export,
            address,
            path,
            prefix: self.prefix.trim_matches('/').to_owned(),
            only: self.only.clone(),
            except: self.except.clone(),
            labels: self.labels.clone(),
            platforms: self.platforms.clone(),
            repositories: self.repositories.clone(),
            flatten: self.flatten,
            bytes_per_second: parse_size("bandwidth", self.bandwidth.as_deref())?,
            overwrite: self.overwrite,
            only_new: self.only_new,
            every_seconds: parse_duration("every", self.every.as_deref())?.div_ceil(1000),
            cron: self.cron.clone(),
            region: self.region.clone(),
            paused: self.paused.unwrap_or(stays_paused),
            user: self.user.clone(),
            password: object.secret("password", self.password.as_ref(), stored, is_moved)?,
            ca: parse_ca(&self.ca, &old.ca)?,
        };
        let validation = StoredRule::new(&settings).map(drop);
        validation.map_err(|error| invalid("", error))?;
        let step = Step::PutReplicationRule(pb::PutReplicationRule {
            name: object.name.to_owned(),
            settings: Some(settings.clone()),
            at_ms: object.context.now_ms,
        });
        Ok((settings, vec![step]))
    }

    fn remove(_: &Context, name: String, _: &pb::ReplicationSettings) -> io::Result<Vec<Step>> {
        let remove = pb::RemoveReplicationRule { name };
        Ok(vec![Step::RemoveReplicationRule(remove)])
    }
}
