//! Records the *failure domain* of each region: the bucket or storage account on which its replicas
//! depend.
//!
//! The record is kept by region name, so that it outlives a failover and covers an awaited region.
//! Otherwise, replacing a region would seem to add a store, and pushes would wait for it.

use std::io;

use crate::model::policy::SharedStores;
use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};

impl Apply<'_> {
    fn failure_domains(&self) -> io::Result<pb::FailureDomainsRecord> {
        Ok(self.tx.get(keys::FAILURE_DOMAINS)?.unwrap_or_default())
    }

    pub(crate) fn shared_stores(&self) -> io::Result<SharedStores> {
        Ok(SharedStores::new(self.failure_domains()?.by_region))
    }

    /// Sets or clears the failure domain of the proposer's region, and forgets those of removed
    /// regions. Has no effect unless the proposer stores its region's blobs.
    pub(crate) fn record_failure_domain(&mut self, command: &pb::RecordFailureDomain) -> Decision {
        let nodes = [self.nodes()?, self.awaited_nodes()?].concat();
        let mut active = nodes.iter().filter(|node| node.keeps_blobs());
        let Some(proposer) = active.find(|node| node.id == self.proposer) else {
            return Ok(DONE);
        };
        let mut record = self.failure_domains()?;
        let domains = &mut record.by_region;
        domains.insert(proposer.region.to_string(), command.domain.clone());
        domains.retain(|region, domain| {
            !domain.is_empty() && nodes.iter().any(|node| node.region.as_str() == region)
        });
        self.tx.put(keys::FAILURE_DOMAINS, &record);
        Ok(DONE)
    }
}
