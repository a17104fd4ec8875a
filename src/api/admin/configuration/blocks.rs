//! Blocked digests as configuration objects.

use std::io;

use crate::api::admin::configuration::kind::{
    Context, Error, Kind, Object, Placeholders, conflict, invalid,
};
use crate::api::types::BlockSpec;
use crate::model::oci::Digest;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::configuration_step::Body as Step;
use crate::model::wire::Wire;
use crate::state::json_records::BlockRecord;
use crate::state::{View, keys};

const MAX_REASON_BYTES: usize = 500;

impl Kind for BlockSpec {
    const SECTION: &'static str = "blocks";
    const AUDIT_ACTIONS: [&'static str; 3] = ["image-block", "image-block", "image-unblock"];
    type Record = BlockRecord;

    fn stored(view: &View) -> io::Result<Vec<(String, BlockRecord)>> {
        view.blocks()
    }

    fn key(name: &str) -> Vec<u8> {
        name.parse()
            .map(|digest| keys::block(&digest).into())
            .unwrap_or_default()
    }

    fn is_removal(&self) -> bool {
        self.lifted
    }

    fn describe(record: &BlockRecord, _: &Placeholders) -> BlockSpec {
        BlockSpec {
            reason: record.reason.clone(),
            lifted: false,
        }
    }

    fn put(
        &self,
        object: &mut Object,
        old: Option<&BlockRecord>,
    ) -> Result<(BlockRecord, Vec<Step>), Error> {
        let digest: Digest = object.name.parse().map_err(|error| invalid("", error))?;
        let reason = self.reason.trim();
        if reason.is_empty() || reason.len() > MAX_REASON_BYTES || reason.contains(char::is_control)
        {
            return Err(invalid(
                "reason",
                format!("write one line of 1 to {MAX_REASON_BYTES} bytes"),
            ));
        }
        let view = &object.context.view;
        if old.is_none()
            && !self.lifted
            && view.manifest_record(&digest)?.is_none()
            && view.blob_size(&digest)?.is_some()
            && view.manifests_with_config(&digest)?.is_empty()
        {
            return Err(invalid(
                "",
                format!(
                    "this is a layer, so a block would stop nothing; find its images with `roadstead image find --layer {digest}`"
                ),
            ));
        }
        // A forgotten entry in a file must not lift the block of a later incident.
        if let Some(old) = old.filter(|old| self.lifted && old.reason != reason) {
            return Err(conflict(
                "reason",
                format!(
                    "the block has the reason {:?}; repeat it to lift the block, or remove this entry",
                    old.reason
                ),
            ));
        }
        let record = BlockRecord {
            reason: reason.to_owned(),
            by: old
                .map_or(&object.context.authority.actor, |old| &old.by)
                .clone(),
            at_ms: old.map_or(object.context.now_ms, |old| old.at_ms),
            parts: Vec::new(),
        };
        let block = (!self.lifted).then(|| record.clone().to_wire());
        Ok((
            record,
            vec![Step::SetBlock(pb::SetBlock {
                digest: digest.to_string(),
                block,
            })],
        ))
    }

    fn remove(_: &Context, digest: String, _: &BlockRecord) -> io::Result<Vec<Step>> {
        Ok(vec![Step::SetBlock(pb::SetBlock {
            digest,
            block: None,
        })])
    }
}
