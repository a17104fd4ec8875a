//! Checks and retires the arbiter of the lineage that a recovery ends.
//!
//! With an arbiter, a region that is declared lost may only be partitioned, and accept writes alone.
//! A recovery therefore continues only after the arbiter is retired, or if the operator waives that.

use std::sync::Arc;

use crate::consensus::arbiter::retire::{RetireError, WATCH_TIME, holder, retire};
use crate::model::topology::NodeId;
use crate::node::arbiter::open;
use crate::node::backup::error::Error;
use crate::node::backup::recover::files::refused;
use crate::node::backup::recover::plan::Plan;
use crate::node::config::Config;
use crate::util::conditional_store::ConditionalStore;

/// How a recovery reaches the arbiter. Unused if the recovered state has none.
#[derive(Default)]
pub(crate) struct ArbiterOptions {
    /// The configuration of the node, which names the store.
    pub config: Option<Box<Config>>,
    /// Whether to continue if the arbiter cannot be used. A region that is seen to write still
    /// stops the recovery.
    pub is_optional: bool,
}

impl ArbiterOptions {
    /// Reads the arbiter, and returns what the operator must know before confirming `plan`.
    pub(super) async fn warning(&self, plan: &Plan) -> Result<Option<String>, Error> {
        let Some(id) = plan.arbiter else {
            return Ok(None);
        };
        let found = async { holder(&*self.store()?, id).await };
        match found.await {
            Ok(node) => Ok(node.and_then(|node| describe_holder(plan, &node.to_string()))),
            Err(error) => {
                self.tolerate(&error)?;
                Ok(Some(format!(
                    "failed to check the arbiter ({error}), so a lost region may have accepted \
                     writes alone, and may still accept them"
                )))
            }
        }
    }

    /// Retires the arbiter, so that no node of the old lineage can write alone. `survivor` is stopped.
    pub(super) async fn retire(&self, plan: &Plan, survivor: NodeId) -> Result<(), Error> {
        let Some(id) = plan.arbiter else {
            return Ok(());
        };
        let retired = async { retire(&*self.store()?, id, survivor).await };
        retired.await.or_else(|error| self.tolerate(&error))
    }

    fn store(&self) -> Result<Arc<dyn ConditionalStore>, RetireError> {
        let unusable = |reason: &str| RetireError::Unusable(reason.to_owned());
        let config = self.config.as_deref();
        let config = config.ok_or_else(|| unusable("`--config` was not passed"))?;
        let store = open(config).map_err(|error| {
            let cause = std::error::Error::source(&error).map(|cause| format!(": {cause}"));
            unusable(&format!("{error}{}", cause.unwrap_or_default()))
        })?;
        store.ok_or_else(|| unusable("the configuration has no arbiter.store"))
    }

    /// Returns the refusal for `error`, unless the recovery may continue.
    fn tolerate(&self, error: &RetireError) -> Result<(), Error> {
        match error {
            RetireError::InUse => Err(refused(
                "another region is still writing to the arbiter, so it is running and accepts writes",
                "nothing was changed; repair the network and start this node, which then rejoins; to \
                 abandon the other region and its writes instead, stop its nodes first",
            )),
            RetireError::Unusable(_) if self.is_optional => Ok(()),
            RetireError::Unusable(reason) => Err(refused(
                format!("the cluster has an arbiter, and the recovery cannot use it: {reason}"),
                "pass the node's configuration with `--config FILE`, and provide its credentials for \
                 the store; if the arbiter is lost too, make sure that the lost regions are stopped, \
                 and pass `--without-arbiter`",
            )),
        }
    }
}

/// Describes what it means for `plan` that `node` holds the arbiter.
fn describe_holder(plan: &Plan, node: &str) -> Option<String> {
    let mut survivors = std::iter::once(&plan.first).chain(&plan.others);
    if let Some(survivor) = survivors.find(|survivor| survivor.node == node) {
        return Some(format!(
            "{} holds the arbiter, so it can accept writes without a recovery, unless its log has \
             halted or its disk was rolled back; start it, and run `roadstead region replace` for \
             the lost region",
            survivor.region
        ));
    }
    let member = plan.lost.iter().find(|member| member.node == node)?;
    Some(format!(
        "{} held the arbiter, so it may have acknowledged writes that this recovery loses; the \
         recovery first watches the arbiter for {} seconds, and stops if that region still writes",
        member.region,
        WATCH_TIME.as_secs()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unusable_arbiter_can_be_waived() {
        let required = ArbiterOptions::default();
        let optional = ArbiterOptions {
            config: None,
            is_optional: true,
        };
        let unusable = required.store().err().unwrap();
        let refusal = required.tolerate(&unusable).unwrap_err();
        assert!(refusal.next_step().contains("--without-arbiter"));
        assert!(optional.tolerate(&unusable).is_ok());
        assert!(optional.tolerate(&RetireError::InUse).is_err());
    }
}
