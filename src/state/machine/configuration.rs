//! Applies `ApplyConfiguration`, which changes any number of configuration objects atomically.
//!
//! Invariants:
//! - An object is *managed* only from the step that created it until it is deleted, by any command.
//!   Only a managed object can be pruned.
//! - The command never lowers the cluster's `AdminLevel`.

use std::io;

use crate::model::policy::{Prefix, Settings};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::proto::state::v1::configuration_step::Body as Step;
use crate::state::keys;
use crate::state::machine::access::accounts::{namespace_refusal, parse_grants};
use crate::state::machine::access::groups::MAX_GROUPS_PER_USER;
use crate::state::machine::context::{Apply, DONE, Decision, catch_refusal};
use crate::state::machine::refusal::{self, Refusal};
use crate::state::machine::version;

/// A refusal, with the position of the step that caused it, if a single step did.
pub type StepRefusal = (Option<usize>, Refusal);

/// Returns the key of the object that `step` changes, if that object can be managed.
fn object_key(step: &Step) -> Option<Vec<u8>> {
    Some(match step {
        Step::PutAccount(put) => keys::account(&put.name).into(),
        Step::UpdateAccount(update) => keys::account(&update.name).into(),
        Step::RemoveAccount(remove) => keys::account(&remove.name).into(),
        Step::SetNetworks(set) if set.prefix.is_empty() => keys::account(&set.account).into(),
        Step::SetNetworks(set) => keys::policy(&set.prefix).into(),
        Step::ReplaceGroup(put) => keys::group(&put.name).into(),
        Step::RemoveGroup(remove) => keys::group(&remove.name).into(),
        Step::ReplacePolicy(set) => keys::policy(&set.prefix).into(),
        Step::PutUpstream(put) => keys::upstream(&put.name).into(),
        Step::RemoveUpstream(remove) => keys::upstream(&remove.name).into(),
        Step::PutWebhook(put) => keys::webhook(&put.name).into(),
        Step::RemoveWebhook(remove) => keys::webhook(&remove.name).into(),
        Step::PutScanner(put) => keys::scanner(&put.name).into(),
        Step::RemoveScanner(remove) => keys::scanner(&remove.name).into(),
        Step::PutProvider(put) => keys::provider(&put.name).into(),
        Step::RemoveProvider(remove) => keys::provider(&remove.name).into(),
        Step::PutReplicationRule(put) => keys::replication_rule(&put.name).into(),
        Step::RemoveReplicationRule(remove) => keys::replication_rule(&remove.name).into(),
        Step::SetSigner(set) => keys::signer(&set.name).into(),
        // A block is never managed, so pruning cannot lift it.
        Step::SetBlock(_)
        | Step::SetFrozen(_)
        | Step::SetCiSession(_)
        | Step::SetAcrLogin(_)
        | Step::SetRunningCache(_)
        | Step::SetTokenHosts(_) => return None,
    })
}

/// Returns the command that does what `step` does, without making its object managed.
pub(crate) fn command_of(step: Step) -> Option<Body> {
    Some(match step {
        Step::PutAccount(put) => Body::PutAccount(put),
        Step::RemoveAccount(remove) => Body::RemoveAccount(remove),
        Step::PutUpstream(put) => Body::PutUpstream(put),
        Step::RemoveUpstream(remove) => Body::RemoveUpstream(remove),
        Step::PutWebhook(put) => Body::PutWebhook(put),
        Step::PutScanner(put) => Body::PutScanner(put),
        Step::RemoveScanner(remove) => Body::RemoveScanner(remove),
        Step::PutProvider(put) => Body::PutProvider(put),
        Step::PutReplicationRule(put) => Body::PutReplicationRule(put),
        Step::SetRunningCache(set) => Body::SetRunningCache(set),
        Step::SetTokenHosts(set) => Body::SetTokenHosts(set),
        Step::SetAcrLogin(set) => Body::SetAcrLogin(set),
        Step::SetFrozen(set) => Body::SetFrozen(set),
        Step::SetBlock(set) => Body::SetBlock(set),
        Step::SetSigner(set) => Body::SetSigner(set),
        Step::SetCiSession(set) => Body::SetCiSession(set),
        _ => return None,
    })
}

impl Apply<'_> {
    pub fn apply_configuration(&mut self, command: &pb::ApplyConfiguration) -> Decision {
        self.atomically(|apply| {
            let refusal = apply.run_configuration_steps(command)?;
            refusal.map_or(Ok(DONE), |(_, refusal)| Err(refusal.into()))
        })
    }

    /// Runs the steps in order until one is refused. The caller must then discard the writes.
    pub fn run_configuration_steps(
        &mut self,
        command: &pb::ApplyConfiguration,
    ) -> io::Result<Option<StepRefusal>> {
        let level_before = self.admin_level(command.now_ms)?;
        let signers = self.signers()?;
        let checks_end = self.supports(version::VERSION_WITH_END_STATE_CHECK)?;
        let previous = checks_end.then(|| self.all_requirements()).transpose()?;
        let mut changed = Vec::new();
        for (position, step) in command.steps.iter().enumerate() {
            let Some(body) = &step.body else {
                return Ok(Some((Some(position), refusal::empty_step())));
            };
            changed.push(object_key(body));
            let decision = self.configuration_step(body, step.prune, !checks_end);
            if let Err(refusal) = catch_refusal(decision)? {
                return Ok(Some((Some(position), refusal)));
            }
        }
        if let Some(previous) = previous
            && let Some((prefix, refusal)) =
                self.newly_unsatisfiable(&previous, self.all_requirements()?)?
        {
            let key = Some(keys::policy(&prefix).into());
            return Ok(Some((changed.iter().position(|it| *it == key), refusal)));
        }
        if self.admin_level(command.now_ms)? < level_before {
            return Ok(Some((None, refusal::last_administrator())));
        }
        Ok(catch_refusal(self.check_signatures_enforced(&signers))?
            .err()
            .map(|refusal| (None, refusal)))
    }

    /// Ends the management of the object that `body` deleted, if it deleted one.
    pub fn release_deleted_object(&mut self, body: &Body) -> io::Result<()> {
        let key: Vec<u8> = match body {
            Body::RemoveAccount(remove) => keys::account(&remove.name).into(),
            Body::RemoveGroup(remove) => keys::group(&remove.name).into(),
            Body::UnsetPolicy(unset) => keys::policy(&unset.prefix).into(),
            Body::ChangeDelegatedPolicy(change) => keys::policy(&change.prefix).into(),
            Body::SetNetworks(set) => keys::policy(&set.prefix).into(),
            Body::RemoveUpstream(remove) => keys::upstream(&remove.name).into(),
            Body::RemoveWebhook(remove) => keys::webhook(&remove.name).into(),
            Body::RemoveScanner(remove) => keys::scanner(&remove.name).into(),
            Body::RemoveProvider(remove) => keys::provider(&remove.name).into(),
            Body::RemoveReplicationRule(remove) => keys::replication_rule(&remove.name).into(),
            _ => return Ok(()),
        };
        if !self.tx.has(&key)? {
            self.tx.delete(keys::managed(&key));
        }
        Ok(())
    }

    /// Runs a step, and records whether its object is managed.
    fn configuration_step(&mut self, step: &Step, prune: bool, checks_ack: bool) -> Decision {
        let Some(key) = object_key(step) else {
            return self.run_step(step, checks_ack);
        };
        if prune && !self.tx.has(keys::managed(&key))? {
            return Err(refusal::not_managed().into());
        }
        let existed = self.tx.has(&key)?;
        let decision = self.run_step(step, checks_ack)?;
        if !self.tx.has(&key)? {
            self.tx.delete(keys::managed(&key));
        } else if !existed {
            self.tx.mark(keys::managed(&key));
        }
        Ok(decision)
    }

    fn run_step(&mut self, step: &Step, checks_ack: bool) -> Decision {
        match step {
            Step::PutAccount(put) => self.put_account(put),
            Step::UpdateAccount(update) => self.update_account(update),
            Step::RemoveAccount(remove) => self.remove_account(remove),
            Step::SetNetworks(set) => self.set_networks(set),
            Step::ReplaceGroup(put) => {
                // Memberships are stored with the accounts, so they remain.
                self.tx.delete(keys::group(&put.name));
                self.put_group(put)
            }
            Step::RemoveGroup(remove) => self.remove_group(remove),
            Step::ReplacePolicy(set) => self.replace_all_policy_keys(set, checks_ack),
            Step::PutUpstream(put) => self.put_upstream(put),
            Step::RemoveUpstream(remove) => self.remove_upstream(remove),
            Step::PutWebhook(put) => self.put_webhook(put),
            Step::RemoveWebhook(remove) => self.remove_webhook(remove),
            Step::PutScanner(put) => self.put_scanner(put),
            Step::RemoveScanner(remove) => self.remove_scanner(remove),
            Step::PutProvider(put) => self.put_provider(put),
            Step::RemoveProvider(remove) => self.remove_provider(remove),
            Step::PutReplicationRule(put) => self.put_replication_rule(put),
            Step::RemoveReplicationRule(remove) => self.remove_replication_rule(remove),
            Step::SetRunningCache(set) => self.set_running_cache(set),
            Step::SetTokenHosts(set) => self.set_token_hosts(set),
            Step::SetAcrLogin(set) => self.set_acr_login(set),
            Step::SetFrozen(set) => self.set_frozen(set),
            Step::SetBlock(set) => self.set_block(set),
            Step::SetSigner(set) => self.set_signer(set),
            Step::SetCiSession(set) => self.set_ci_session(set),
        }
    }

    fn replace_all_policy_keys(&mut self, set: &pb::SetPolicy, checks_ack: bool) -> Decision {
        let settings = Settings::try_from(&set.set.clone().unwrap_or_default());
        let (Ok(prefix), Ok(settings)) = (set.prefix.parse::<Prefix>(), settings) else {
            return Err(refusal::bad_policy().into());
        };
        let before = self.settings_of(prefix.as_str())?.unwrap_or_default();
        let regions = settings.regions.as_ref();
        let new_regions = regions.filter(|_| settings.regions != before.regions);
        self.replace_policy_with(&prefix, new_regions, &settings, checks_ack)
    }

    fn update_account(&mut self, update: &pb::UpdateAccount) -> Decision {
        let fits = |record: &pb::AccountRecord| match record.kind() {
            pb::AccountKind::User => update.secret.is_none(),
            pb::AccountKind::Token => update.password.is_empty() && update.groups.is_empty(),
            _ => false,
        };
        let Some(mut record) = self.account(&update.name)?.filter(fits) else {
            return Err(refusal::unknown("account", &update.name).into());
        };
        parse_grants(&update.grants)?;
        if let Some(refusal) = namespace_refusal(&update.grants) {
            return Err(refusal.into());
        }
        if update.groups.len() > MAX_GROUPS_PER_USER {
            return Err(refusal::too_many_memberships(MAX_GROUPS_PER_USER).into());
        }
        for group in &update.groups {
            if !self.tx.has(keys::group(group))? {
                return Err(refusal::unknown("group", group).into());
            }
        }
        if let Some(secret) = &update.secret {
            for old in &record.secrets {
                self.revoke_secret(record.kind(), &old.hash)?;
            }
            let key = keys::secret(&secret.hash);
            if secret.hash.len() != 32 || self.tx.has(&key)? {
                return Err(refusal::secret_of_other_account().into());
            }
            self.refuse_revoked(&secret.hash)?;
            self.tx.put(key, &update.name);
            record.secrets = vec![secret.clone()];
            self.record_issuer(&update.name, "", None)?;
        }
        if !update.password.is_empty() {
            record.password.clone_from(&update.password);
        }
        record.grants.clone_from(&update.grants);
        record.groups.clone_from(&update.groups);
        // Sign-ins set the expiry of a linked user.
        if record.identity.is_none() {
            record.expires_at_ms = update.expires_at_ms;
        }
        self.store_account(&update.name, &record);
        Ok(DONE)
    }
}
