//! The next step for a node that was removed or excluded. Only the running node knows its case, so it
//! saves the text for later starts.

use std::path::Path;

use crate::consensus::Metadata;
use crate::model::topology::Role;
use crate::net::certs::write_private;
use crate::util::disk_io::may_block;

const FILE: &str = "meta/remedy";

pub(super) fn save(metadata: &Metadata, data_dir: &Path) {
    let identity = metadata.identity();
    let region = identity.region();
    let lineage = identity
        .cluster()
        .map(|own| own.lineage)
        .unwrap_or_default();
    let own = metadata.view().node(identity.node()).ok().flatten();
    let role = own.map_or(identity.role(), |own| own.target_role());
    let reset = "move `meta` and `peer` out of the data directory (on Kubernetes, delete the Pod's PersistentVolumeClaims)";
    let text = if metadata.peers().is_excluded() {
        format!(
            "a recovery has replaced this node's lineage {lineage:.8}; if this node is a survivor in that plan, run `roadstead recover apply` here, and delete nothing; otherwise, the recovery may lack its last pushes, so save them with `roadstead recover export`, then {reset}, and start it as a new node"
        )
    } else if role == Role::Standby {
        format!(
            "this standby was removed; to add it again, {reset}, and start it; without cluster.regions, it needs a token from `roadstead region add-node {region}`"
        )
    } else {
        format!(
            "an administrator removed this node; to add it again, {reset}, run `roadstead region add {region} --role {role}` in another region, and start it"
        )
    };
    if let Err(error) = may_block(|| write_private(&data_dir.join(FILE), text.as_bytes())) {
        tracing::warn!(%error, "failed to save the reason for this node's removal");
    }
}

pub(super) fn load(data_dir: &Path) -> Option<String> {
    std::fs::read_to_string(data_dir.join(FILE)).ok()
}
