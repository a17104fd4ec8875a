//! Records the addresses of the members in the `local` tree. The membership is otherwise part of the
//! snapshot, so a node that has lost its snapshot needs this record to find its peers.

use std::io;

use prost::Message;

use crate::consensus::membership::identity;
use crate::db::decode::decode;
use crate::db::kv::store::Kv;
use crate::model::proto::state::v1 as pb;
use crate::util::disk_io::may_block;

pub(crate) const KEY: &[u8] = b"members";

/// Durably records `members`, unless they are empty or unchanged.
pub(crate) async fn save(kv: &Kv, members: pb::Membership) -> io::Result<()> {
    if members.nodes.is_empty() || load(kv)? == members {
        return Ok(());
    }
    may_block(|| kv.tree(identity::TREE)?.put(KEY, members.encode_to_vec()))?;
    kv.sync().await
}

/// Returns the recorded members. There are none until this release has run on the store.
pub(crate) fn load(kv: &Kv) -> io::Result<pb::Membership> {
    decode(
        "members",
        &kv.tree(identity::TREE)?.get(KEY)?.unwrap_or_default(),
    )
}
