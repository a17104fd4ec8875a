//! Collects all effects of a change, by the object that causes them.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use crate::api::admin::call::{Api, ApiError, Caller};
use crate::api::admin::effects::transition::Transition;
use crate::api::admin::effects::{
    deletions, exposure, networks, policy_values, protections, tolerance,
};
use crate::api::types::DeletionPreview;
use crate::model::policy::Prefix;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::configuration_step::Body as Step;

/// A changed object: its section in a configuration file, and its name.
pub type Cause = (&'static str, String);

/// The effects of the change of one object.
#[derive(Default)]
pub struct Effects {
    pub warnings: Vec<String>,
    /// Present if the change concerns a retention rule that deletes images.
    pub deletions: Option<DeletionPreview>,
}

impl Transition {
    /// Runs `steps` on an overlay of the state. The inner error is their refusal.
    pub async fn of_steps(
        api: &Api,
        caller: &Caller,
        steps: &[Step],
    ) -> Result<Result<Transition, pb::Refused>, ApiError> {
        let steps = steps.iter().map(|step| pb::ConfigurationStep {
            prune: false,
            body: Some(step.clone()),
        });
        let command = pb::ApplyConfiguration {
            steps: steps.collect(),
            now_ms: caller.now_ms(),
        };
        let walk = api.walk(move |view| match view.after_configuration(&command)? {
            Ok(after) => Transition::new(view.clone(), after).map(Ok),
            Err((_, refused)) => Ok(Err(refused)),
        });
        walk.await
    }

    /// Returns the effects of each changed object that has any.
    pub async fn effects(
        self,
        api: &Api,
        caller: &Caller,
    ) -> Result<BTreeMap<Cause, Effects>, ApiError> {
        let (change, mut all) = (Arc::new(self), BTreeMap::<Cause, Effects>::new());
        let (now_ms, mut pulls) = (caller.now_ms(), exposure::PullCheck::new(api, caller));
        // With a deadline of its own, so that it takes no time from the search for blocked pulls.
        let mut allowed_pulls = exposure::PullCheck::new(api, caller);
        let has_arbiter = api.metadata.status().has_arbiter;
        for (name, keys) in &change.edits {
            let prefix: Prefix = name.parse().map_err(io::Error::other)?;
            let (shared, edit) = (change.clone(), (prefix.clone(), keys.clone()));
            let walk = api.walk(move |_| {
                let (prefix, keys) = &edit;
                let mut warnings = policy_values::warnings(&shared.after, prefix, keys, now_ms)?;
                warnings.extend(tolerance::warning(&shared, prefix, keys, has_arbiter)?);
                warnings.extend(protections::warnings(&shared, prefix, now_ms)?);
                Ok((warnings, shared.repositories(prefix, exposure::PULL_KEYS)?))
            });
            let (mut warnings, gated) = walk.await?;
            warnings.extend(pulls.newly_blocked(&change, &gated).await?);
            let may_allow_pulls = protections::may_allow_pulls(
                &change.before.policy(&prefix)?,
                &change.after.policy(&prefix)?,
            );
            if may_allow_pulls {
                warnings.extend(allowed_pulls.newly_allowed(&change, &gated).await?);
            }
            let deletions = deletions::preview(api, &change, &prefix, keys, &mut warnings).await?;
            all.insert(
                ("policies", name.clone()),
                Effects {
                    warnings,
                    deletions,
                },
            );
        }
        let shared = change.clone();
        for (cause, covered) in api.walk(move |_| exposure::rechecked(&shared)).await? {
            let warnings = pulls.newly_blocked(&change, &covered).await?;
            all.entry(cause).or_default().warnings = warnings;
        }
        let unchanged = change.before.signers()?;
        for signer in change
            .after
            .signers()?
            .iter()
            .filter(|it| !unchanged.contains(it))
        {
            all.entry(("signers", signer.name.clone()))
                .or_default()
                .warnings
                .extend(policy_values::signer_warnings(&change.after, signer)?);
        }
        let (shared, caller) = (change.clone(), caller.clone());
        for (section, name, warning) in api
            .walk(move |_| networks::warnings(&shared, &caller))
            .await?
        {
            all.entry((section, name))
                .or_default()
                .warnings
                .push(warning);
        }
        for old in change.before.upstreams()? {
            let new = change.after.upstream(&old.name)?;
            let mut warnings = deletions::evictions(&old, new.as_ref());
            if let Some(new) = &new
                && change.before.has_credentials_for(&old)?
                && !change.after.has_credentials_for(new)?
            {
                warnings.push(
                    "the credentials are removed, so the upstream's private images can no longer be \
                     fetched"
                        .to_owned(),
                );
            }
            all.entry(("upstreams", old.name))
                .or_default()
                .warnings
                .extend(warnings);
        }
        Ok(all)
    }
}
