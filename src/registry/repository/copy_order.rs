//! Groups the manifest pushes of an image copy into stages. The pushes of one stage are independent,
//! so they run concurrently and share their round trips between regions.
//!
//! Invariants: an index follows its children, an attachment follows its subject, and the push that
//! sets the destination tag is alone in the last stage.

use std::collections::BTreeMap;

use crate::model::oci::{Digest, Tag};
use crate::registry::types::Precondition;
use crate::state::query::images::copies::CopyPart;

/// One manifest push of a copy.
pub(super) struct Push {
    pub digest: Digest,
    pub tag: Option<Tag>,
    pub precondition: Precondition,
    /// An index that lacks platforms counts as complete only if it is recorded as imported.
    pub is_import: bool,
    prerequisites: Vec<Digest>,
}

impl Push {
    pub fn new(part: &CopyPart, tag: Option<&Tag>) -> Push {
        Push {
            digest: part.digest.clone(),
            tag: tag.cloned(),
            precondition: Precondition::default(),
            is_import: part.lacks_children,
            prerequisites: part.prerequisites.clone(),
        }
    }
}

/// Returns the stages of `pushes`, which must be in the order of their parts. `tagging` is the push
/// that sets the destination tag.
pub(super) fn into_stages(mut pushes: Vec<Push>, tagging: Option<Push>) -> Vec<Vec<Push>> {
    // Unless an attachment needs the image first, one push both stores and tags it.
    if let Some(Push { digest: image, .. }) = &tagging
        && !pushes.iter().any(|push| push.prerequisites.contains(image))
    {
        pushes.retain(|push| push.digest != *image || push.tag.is_some());
    }
    let mut stages: Vec<Vec<Push>> = Vec::new();
    let mut stage_of: BTreeMap<Digest, usize> = BTreeMap::new();
    for push in pushes {
        let prerequisites = push.prerequisites.iter();
        let latest = prerequisites
            .filter_map(|digest| stage_of.get(digest))
            .max();
        let stage = latest.map_or(0, |stage| stage + 1);
        stage_of.insert(push.digest.clone(), stage);
        match stages.get_mut(stage) {
            Some(members) => members.push(push),
            None => stages.push(vec![push]),
        }
    }
    stages.extend(tagging.map(|push| vec![push]));
    stages
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::oci::signature_tag;
    use crate::model::proto::state::v1 as pb;
    use crate::state::machine::tests::replica::{Replica, digest, index, name, push, put};

    const IMAGE: u8 = 110;

    fn attach(replica: &mut Replica, manifest: u8, subject: u8) {
        replica.propose_ok(put(pb::PutManifest {
            subject: digest(subject).to_string(),
            ..push("a", manifest, &[], &[3])
        }));
    }

    /// Stores `IMAGE` with the platforms 101 and 102, and their build attestations 103 and 104.
    fn two_platforms() -> Replica {
        let mut replica = Replica::new();
        replica.propose_ok(put(push("a", 101, &[], &[1])));
        replica.propose_ok(put(push("a", 102, &[], &[2])));
        attach(&mut replica, 103, 101);
        attach(&mut replica, 104, 102);
        replica.propose_ok(put(index("a", IMAGE, &["v1"], &[101, 102, 103, 104])));
        replica
    }

    /// Describes the stages of a copy of `image` from `a` to `b`. A star marks a push with a tag.
    fn stages(replica: &Replica, image: u8, tag: Option<&str>) -> Vec<String> {
        let (view, image) = (replica.view(), digest(image));
        let parts = view.plan_copy(&name("a"), &image, &name("b"));
        let parts = parts.unwrap().unwrap();
        let missing = parts.iter().filter(|part| !part.is_stored);
        let pushes = Vec::from_iter(missing.map(|part| Push::new(part, part.tags.first())));
        let root = parts.iter().find(|part| part.digest == image).unwrap();
        let tagging = tag.map(|tag| Push::new(root, Some(&tag.parse::<Tag>().unwrap())));
        let describe = |push: &Push| {
            let number = (0..u8::MAX).find(|n| digest(*n) == push.digest).unwrap();
            format!("{number}{}", if push.tag.is_some() { "*" } else { "" })
        };
        let stages = into_stages(pushes, tagging).into_iter();
        Vec::from_iter(stages.map(|stage| Vec::from_iter(stage.iter().map(describe)).join(" ")))
    }

    #[test]
    fn platforms_and_build_attestations_share_a_stage() {
        let replica = two_platforms();
        let tagged = stages(&replica, IMAGE, Some("v1"));
        assert_eq!(tagged, ["101 102 103 104", "110*"]);
        assert_eq!(stages(&replica, IMAGE, None), ["101 102 103 104", "110"]);
    }

    #[test]
    fn the_tag_follows_the_signature_of_the_image() {
        let mut replica = two_platforms();
        let signature = signature_tag(&digest(IMAGE));
        replica.propose_ok(put(push("a", 120, &[&signature], &[4])));
        let expected = ["101 102 103 104", "110", "120*", "110*"];
        assert_eq!(stages(&replica, IMAGE, Some("v1")), expected);
    }

    #[test]
    fn attachments_of_a_platform_precede_the_only_push_of_the_index() {
        let mut replica = two_platforms();
        attach(&mut replica, 120, 101);
        attach(&mut replica, 121, 120);
        let expected = ["101 102 103 104", "120", "121", "110*"];
        assert_eq!(stages(&replica, IMAGE, Some("v1")), expected);
    }

    #[test]
    fn a_nested_index_follows_only_the_children_that_are_missing() {
        let mut replica = Replica::new();
        replica.propose_ok(put(push("a", 101, &[], &[1])));
        replica.propose_ok(put(push("a", 102, &[], &[2])));
        replica.propose_ok(put(index("a", 105, &[], &[101])));
        replica.propose_ok(put(index("a", IMAGE, &["v1"], &[105, 102])));
        let all_missing = stages(&replica, IMAGE, Some("v1"));
        assert_eq!(all_missing, ["101 102", "105", "110*"]);
        replica.propose_ok(put(push("b", 101, &[], &[1])));
        assert_eq!(stages(&replica, IMAGE, Some("v1")), ["105 102", "110*"]);
    }
}
