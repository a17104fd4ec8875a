//! A read of one node's audit log, which the node that serves the caller can also send to its peers.
//!
//! The query carries the caller's limits, so that each node applies them before its limit on the
//! number of entries, and no entry outside them leaves its node.

use std::collections::HashSet;
use std::io;
use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::audit::{Audit, Event, MAX_EVENTS, Outcome};
use crate::auth::audit_scope::AuditScope;
use crate::model::access::PatternInvalid;
use crate::model::proto::peer::v1 as pb;
use crate::model::topology::NodeId;
use crate::model::wire::{Wire, same_fields};
use crate::net::peers::messages::same_variants;
use crate::net::peers::{PeerError, Peers, previous_release};
use crate::util::tasks::blocking;

const MAX_AGE_SECONDS: u64 = 100 * 366 * 24 * 3600;

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct AuditQuery {
    pub since_seconds: u64,
    /// A prefix administrator's scope and its members, or `None` for the whole log.
    pub scope: Option<(AuditScope, HashSet<String>)>,
}

impl From<&AuditQuery> for pb::AuditLogRequest {
    fn from(query: &AuditQuery) -> Self {
        pb::AuditLogRequest {
            since_seconds: query.since_seconds,
            scope: query
                .scope
                .as_ref()
                .map(|(scope, members)| scope.to_message(members)),
        }
    }
}

impl TryFrom<pb::AuditLogRequest> for AuditQuery {
    type Error = PatternInvalid;

    fn try_from(request: pb::AuditLogRequest) -> Result<Self, PatternInvalid> {
        Ok(AuditQuery {
            since_seconds: request.since_seconds,
            scope: request.scope.map(AuditScope::from_message).transpose()?,
        })
    }
}

same_variants!(Outcome, pb::AuditOutcome: Done, Denied, Failed; else Failed);
same_fields!(Event, pb::AuditEvent: at, region, who, from, action, target, outcome, detail, index, request, subject);

impl AuditQuery {
    /// Reads the log of another node.
    pub async fn run_on(
        &self,
        peers: &Peers,
        node: NodeId,
        timeout: Duration,
    ) -> Result<Vec<Event>, PeerError> {
        if previous_release::may_run(peers) {
            return previous_release::AUDIT
                .send(peers, node, self, timeout)
                .await;
        }
        let events = peers.audit_log(node, self.into(), timeout).await?;
        Ok(Wire::from_wire(events))
    }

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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn query_survives_both_encodings() {
        let scope = json!([{"administers": ["team/*"], "delegations": {"team": true, "team/x": false}}, ["ci"]]);
        // An empty scope must not become the whole log.
        let empty = json!([{"administers": [], "delegations": {}}, []]);
        for scope in [scope, empty, json!(null)] {
            let released = json!({"since_seconds": 60, "scope": scope});
            let query: AuditQuery = serde_json::from_value(released.clone()).unwrap();
            let bytes = prost::Message::encode_to_vec(&pb::AuditLogRequest::from(&query));
            let request: pb::AuditLogRequest = prost::Message::decode(bytes.as_slice()).unwrap();
            assert_eq!(json!(AuditQuery::try_from(request).unwrap()), released);
        }
    }

    #[test]
    fn rejects_an_invalid_scope() {
        let scope = pb::AuditScope {
            administers: vec!["NOT A NAME".to_owned()],
            ..pb::AuditScope::default()
        };
        let request = pb::AuditLogRequest {
            since_seconds: 60,
            scope: Some(scope),
        };
        assert!(AuditQuery::try_from(request).is_err());
    }

    #[test]
    fn event_survives_both_encodings() {
        let released = json!({
            "at": "2027-01-01T00:00:00Z", "region": "r1", "who": "ci", "from": "::1", "action": "push",
            "target": "a/b:1", "outcome": "denied", "detail": "d", "index": 0, "request": "r", "subject": "",
        });
        let event: Event = serde_json::from_value(released.clone()).unwrap();
        let message: pb::AuditEvent = event.to_wire();
        assert_eq!(json!(Event::from_wire(message)), released);
    }
}
