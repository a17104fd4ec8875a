//! Records each join in the audit log of every member, however the new node was authorized.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use crate::audit::{Audit, Event, Outcome};
use crate::consensus::Metadata;
use crate::model::topology::NodeId;
use crate::util::loops::Loop;
use crate::util::tasks::Tasks;

/// Limits how often the members are read while the log is busy.
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Starts auditing the joins that are applied from now on. A node that is about to join audits
/// only itself and later members.
pub(crate) fn start(
    metadata: &Metadata,
    is_joining: bool,
    audit: &Audit,
    tasks: &Tasks,
) -> io::Result<()> {
    let (metadata, audit) = (metadata.clone(), audit.clone());
    let local = metadata.identity().node();
    let applied = metadata.applied();
    let nodes = metadata.view().nodes()?;
    let mut known: BTreeSet<NodeId> = nodes.iter().map(|node| node.id).collect();
    known.extend((!is_joining).then_some(local));
    // A restart would audit the joins since the node's start a second time.
    let join_audit = Loop::stopping(tasks, "join-audit");
    let state = (metadata, audit, applied, known);
    join_audit.run(
        state,
        move |(metadata, audit, mut applied, mut known)| async move {
            while applied.changed().await.is_ok() {
                // After a failed read, the next log entry causes another one.
                let nodes = metadata.view().nodes().unwrap_or_default();
                let was_member = known.contains(&local);
                for node in nodes {
                    if known.insert(node.id) && (was_member || node.id == local) {
                        let detail =
                            format!("node {} at {} as a {}", node.id, node.peer, node.role);
                        let event =
                            Event::new("roadstead", "node-join", &node.region, Outcome::Done);
                        audit.write(event.with_detail(detail));
                    }
                }
                tokio::time::sleep(MIN_CHECK_INTERVAL).await;
            }
        },
    );
    Ok(())
}
