//! A read of one node's audit log, which the node that serves the caller can also send to its peers.
//!
//! The query carries the caller's limits, so that each node applies them before its limit on the
//! number of entries, and no entry outside them leaves its node.

use std::collections::HashSet;
use std::io;
use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::audit::{Audit, Event, MAX_EVENTS};
use crate::auth::audit_scope::AuditScope;
use crate::net::peers::extension::JsonCall;
use crate::util::tasks::blocking;

const MAX_AGE_SECONDS: u64 = 100 * 366 * 24 * 3600;

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct AuditQuery {
    pub since_seconds: u64,
    /// A prefix administrator's scope and its members, or `None` for the whole log.
    pub scope: Option<(AuditScope, HashSet<String>)>,
}

impl JsonCall for AuditQuery {
    const PATH: &'static str = "/audit";
    type Response = Vec<Event>;
}

impl AuditQuery {
    pub async fn run(self, audit: Audit) -> io::Result<Vec<Event>> {
        let age = Duration::from_secs(self.since_seconds.min(MAX_AGE_SECONDS));
        let since = Timestamp::now() - age;
        blocking(move || {
            audit.read(since, MAX_EVENTS, |event| match &self.scope {
                None => Some(event),
                Some((scope, members)) => scope.select(event, members),
            })
        })
        .await
    }
}
