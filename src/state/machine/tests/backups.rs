//! Tests of the record of successful backups. A full backup includes the blobs, and a metadata
//! backup does not.

use crate::model::proto::state::v1 as pb;
use crate::state::machine::tests::replica::Replica;

pub fn record_backup(taken_at_ms: u64, with_blobs: bool) -> pb::command::Body {
    pb::command::Body::RecordBackup(pb::RecordBackup {
        taken_at_ms,
        with_blobs,
    })
}

#[test]
fn metadata_backup_keeps_time_of_last_full_backup() {
    let mut replica = Replica::new();
    for (at_ms, with_blobs, full_ms) in [(5, false, None), (6, true, Some(6)), (7, false, Some(6))]
    {
        replica.propose_ok(record_backup(at_ms, with_blobs));
        let last = replica.view().last_backups().unwrap();
        assert_eq!((last.full_ms, last.metadata_ms), (full_ms, Some(at_ms)));
    }
}
