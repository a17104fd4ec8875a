//! Makes a consistent state of what remains of a damaged snapshot and log.
//!
//! These functions are not log commands. They work on a copy, from which a new lineage starts.
//!
//! Most records about images are derived from others. After a loss, they are therefore built again
//! from the manifests and from any record that places one in a repository. Holder records are not
//! kept, because the node's inventory restores them.

use std::collections::BTreeSet;
use std::io;

use crate::db::decode::invalid;
use crate::db::kv::tree::Tree;
use crate::model::oci::{Descriptor, Digest, Manifest, RepositoryName};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::topology::NodeId;
use crate::state::keys::{self, Codec, Key, Stored, TableKey};
use crate::state::machine::context::{Apply, catch_refusal};
use crate::state::machine::images::links::{RepositoryManifest, blobs, digests, set_demand, sizes};
use crate::state::machine::transaction::Pending;
use crate::state::machine::version::COMMAND_VERSION;

/// The private repository for manifests whose own repository is unknown.
pub(crate) const LOST_AND_FOUND: &str = "lost-and-found";

/// The node whose store is salvaged. Its values replace lost records.
pub(crate) struct Survivor {
    pub member: pb::Node,
    /// `None` if the node's identity is lost.
    pub cluster: Option<pb::CreateCluster>,
}

/// Runs `change` as one transaction on `tree`.
pub(crate) fn change<T>(
    tree: &Tree,
    change: impl FnOnce(&mut Apply) -> io::Result<T>,
) -> io::Result<T> {
    let before = Pending::new(tree);
    let mut apply = Apply::new(&before, 0);
    apply.version = COMMAND_VERSION;
    let result = change(&mut apply)?;
    tree.apply(apply.tx.finish()?)?;
    Ok(result)
}

/// Calls `visit` with each pair of `tree` under `prefix`.
fn each<C: Codec>(
    tree: &Tree,
    prefix: impl TableKey<Codec = C>,
    mut visit: impl FnMut(&Key<C>, Stored<C>) -> io::Result<()>,
) -> io::Result<()> {
    for pair in tree.scan(prefix.as_ref()) {
        let (key, value) = pair?;
        visit(&Key::new(key.to_vec()), Stored::new(value))?;
    }
    Ok(())
}

/// Splits `KIND REPOSITORY 0 REST`.
fn split_repository(key: &[u8]) -> io::Result<(&str, &[u8])> {
    let name = keys::take_repository(key).ok_or_else(|| invalid("invalid repository key"))?;
    Ok((name, key.get(name.len() + 2..).unwrap_or_default()))
}

fn split_digest(bytes: &[u8]) -> io::Result<(Digest, &[u8])> {
    keys::take_digest(bytes).ok_or_else(|| invalid("invalid digest in a key"))
}

/// Fills the empty tree `to` from `found`, a state that lacks some pairs. Returns a description of
/// each image and tag that is known to be lost.
pub(crate) fn rebuild(
    found: &Tree,
    to: &Tree,
    survivor: &Survivor,
) -> io::Result<BTreeSet<String>> {
    each(found, keys::untyped(b""), |key, value| match key.first() {
        Some(kind) if keys::REBUILT_TABLES.contains(kind) => Ok(()),
        _ => change(to, |apply| {
            apply.tx.put_stored(key.clone(), value);
            Ok(())
        }),
    })?;
    change(to, |apply| apply.ensure_cluster(survivor))?;
    let mut lost = BTreeSet::new();
    each(found, keys::REPOSITORY_MANIFESTS, |key, _| {
        let (name, rest) = split_repository(key)?;
        let (digest, _) = split_digest(rest)?;
        if !change(to, |apply| apply.relink(found, name, &digest))? {
            lost.insert(format!("manifest {name}@{digest}"));
        }
        Ok(())
    })?;
    let mut retag = |name: &str, tag: &[u8], record: pb::TagRecord| {
        let tag = std::str::from_utf8(tag).map_err(invalid)?;
        if !change(to, |apply| apply.retag(found, name, tag, &record))? {
            lost.insert(format!("tag {name}:{tag}"));
        }
        Ok(())
    };
    each(found, keys::TAGS, |key, value| {
        let (name, tag) = split_repository(key)?;
        retag(name, tag, value.decode()?)
    })?;
    each(found, keys::MANIFEST_TAGS, |key, _| {
        let (name, rest) = split_repository(key)?;
        let (digest, tag) = split_digest(rest)?;
        // Retention keeps a tag of unknown age.
        retag(
            name,
            tag,
            pb::TagRecord {
                digest: digest.to_string(),
                tagged_at_ms: Some(0),
                ..Default::default()
            },
        )
    })?;
    each(found, keys::PENDING_TAGS, |key, value| {
        let push = value.decode()?;
        change(to, |apply| {
            let tag = apply.tx.get(keys::tag(&push.repository, &push.tag))?;
            if tag.is_none_or(|tag| tag.digest != push.digest) {
                apply.tx.delete(key);
            }
            Ok(())
        })
    })?;
    each(found, keys::MANIFEST_BYTES, |key, _| {
        let (digest, _) = split_digest(&key[1..])?;
        change(to, |apply| apply.keep_orphan(found, &digest))
    })?;
    each(found, keys::REPOSITORIES, |key, value| {
        change(to, |apply| {
            if let Some(pb::RepositoryRecord { manifests, .. }) = apply.tx.get(key)? {
                let record = pb::RepositoryRecord {
                    manifests,
                    ..value.decode()?
                };
                apply.tx.put(key, &record);
            }
            Ok(())
        })
    })?;
    // Either of the two kinds of records restores a block.
    for table in [
        keys::untyped(keys::BLOCKS),
        keys::untyped(keys::BLOCKED_PARTS),
    ] {
        each(found, table, |key, _| {
            let (first, rest) = split_digest(&key[1..])?;
            let digest = keys::take_digest(rest).map_or(first.clone(), |(block, _)| block);
            change(to, |apply| apply.restore_block(&digest, &first))
        })?;
    }
    Ok(lost)
}

/// Supplies the records that `command` depends on and that a lost entry would have written: the
/// cluster, and the membership and current start of each node that it names.
pub(crate) fn prepare(tree: &Tree, command: &pb::Command, survivor: &Survivor) -> io::Result<()> {
    let (Some(request), Some(body)) = (command.request, &command.body) else {
        return Ok(());
    };
    change(tree, |apply| {
        if !matches!(body, Body::Boot(_) | Body::CreateCluster(_)) {
            apply.ensure_cluster(survivor)?;
        }
        apply.ensure_boot(NodeId(request.node), request.boot, survivor)?;
        if let Body::PutManifest(put) = body {
            for receipt in &put.receipts {
                apply.ensure_boot(NodeId(receipt.node), receipt.boot, survivor)?;
            }
        }
        Ok(())
    })
}

/// Completes the state, which ends at the entry `last`.
pub(crate) fn finish(tree: &Tree, last: pb::LogId, survivor: &Survivor) -> io::Result<()> {
    change(tree, |apply| {
        let applied = apply.tx.get(keys::APPLIED)?.unwrap_or_default();
        apply.tx.put(
            keys::APPLIED,
            &pb::Applied {
                last: Some(last),
                ..applied
            },
        );
        apply.ensure_cluster(survivor)
    })
}

/// Makes every prefix private that allows anonymous pulls, because a lost policy may have hidden a
/// part of it. Returns those prefixes.
pub(crate) fn make_private(tree: &Tree) -> io::Result<Vec<String>> {
    change(tree, |apply| {
        let mut prefixes = Vec::new();
        for (key, value) in apply.tx.scan(keys::POLICIES)? {
            let mut policy = value.decode()?;
            let rule = keys::anonymous_networks(&String::from_utf8_lossy(&key[1..]));
            let had_rule = apply.tx.has(&rule)?;
            apply.tx.delete(rule);
            if policy.public.replace(false) == Some(true) || had_rule {
                prefixes.push(String::from_utf8_lossy(&key[1..]).into_owned());
                apply.tx.put(key, &policy);
            }
        }
        Ok(prefixes)
    })
}

/// Derives a manifest's record from its bytes.
fn parse_manifest(bytes: &[u8]) -> Option<pb::ManifestRecord> {
    let manifest = Manifest::parse(None, bytes).ok()?;
    let blob = |blob: &Descriptor| pb::BlobRef {
        digest: blob.digest.to_string(),
        size: blob.size,
    };
    let annotations = Some(&manifest.annotations).filter(|annotations| !annotations.is_empty());
    Some(pb::ManifestRecord {
        size: bytes.len() as u64,
        blobs: manifest.blobs.iter().map(blob).collect(),
        children: manifest
            .children
            .iter()
            .map(|child| child.digest.to_string())
            .collect(),
        subject: manifest
            .subject
            .map_or(String::new(), |subject| subject.digest.to_string()),
        annotations_json: annotations
            .map(serde_json::to_string)
            .transpose()
            .ok()?
            .unwrap_or_default(),
        artifact_type: manifest.artifact_type.unwrap_or_default(),
        media_type: manifest.media_type,
        ..Default::default()
    })
}

impl Apply<'_> {
    fn ensure_cluster(&mut self, survivor: &Survivor) -> io::Result<()> {
        if self.tx.has(keys::CLUSTER)? {
            return Ok(());
        }
        let create = survivor.cluster.as_ref();
        let create = create
            .ok_or_else(|| invalid("both the node's identity and the cluster record are lost"))?;
        catch_refusal(self.create_cluster(create)).map(drop)
    }

    fn ensure_boot(&mut self, node: NodeId, boot: u64, survivor: &Survivor) -> io::Result<()> {
        if self.tx.has(keys::removed(node))? {
            return Ok(());
        }
        let mut record = self.tx.get(keys::node(node))?.unwrap_or_default();
        record.node.get_or_insert_with(|| survivor.member.clone());
        record.boot = record.boot.max(boot);
        self.tx.put(keys::node(node), &record);
        self.start_requests(node, boot).map(drop)
    }

    /// Adds a manifest to a repository or a recycle bin. Returns false if the manifest is lost.
    fn relink(&mut self, found: &Tree, repository: &str, digest: &Digest) -> io::Result<bool> {
        let key = keys::repository_manifest(repository, digest);
        if self.tx.has(&key)? {
            return Ok(true);
        }
        if !self.tx.has(keys::manifest(digest))? {
            let Some(bytes) = keys::read(found, keys::manifest_bytes(digest))? else {
                return Ok(false);
            };
            let Some(manifest) =
                keys::read(found, keys::manifest(digest))?.or_else(|| parse_manifest(&bytes))
            else {
                return Ok(false);
            };
            let manifest = pb::ManifestRecord {
                repositories: 0,
                absent: Vec::new(),
                ..manifest
            };
            self.tx.put(keys::manifest(digest), &manifest);
            self.tx.put(keys::manifest_bytes(digest), &bytes);
        }
        let manifest = self.manifest_record(digest)?;
        let mut linked = keys::read(found, &key)?.unwrap_or_default();
        let mut absent = digests(&linked.absent);
        for blob in blobs(&manifest) {
            if keys::read(found, keys::missing_in(repository, &blob, digest))?.is_some() {
                absent.insert(blob);
            }
        }
        let owner = keys::repository_of_bin(repository);
        let name: RepositoryName = owner.unwrap_or(repository).parse().map_err(invalid)?;
        set_demand(&mut linked, &self.policy(&(&name).into())?.demand());
        let place = RepositoryManifest { repository, digest };
        let links = self.link_manifest(&place, linked, &absent)?;
        for (blob, size) in sizes(&manifest)
            .iter()
            .filter(|(blob, _)| links.is_linked(blob))
        {
            self.change_placement(blob, |apply| {
                apply.add_reference(blob, *size, digest, false)?;
                apply.count_demand(blob, &links)
            })?;
        }
        if let Some(owner) = owner {
            let key = keys::binned(owner, digest);
            let unknown = pb::BinnedRecord {
                at_ms: self.log_time_ms()?,
                ..Default::default()
            };
            self.tx
                .put(&key, &keys::read(found, &key)?.unwrap_or(unknown));
        } else {
            self.add_parent_records(&place, &digests(&manifest.children));
            if let Ok(subject) = manifest.subject.parse() {
                self.tx.mark(keys::referrer(repository, &subject, digest));
            }
        }
        Ok(true)
    }

    /// Makes the block of `digest` cover `part`, and recreates the records that it has lost.
    fn restore_block(&mut self, digest: &Digest, part: &Digest) -> io::Result<()> {
        let mut block = self.block(digest)?.unwrap_or_default();
        block.parts.push(part.to_string());
        self.tx.put(keys::block(digest), &block);
        self.store_block(digest, block)
    }

    /// Creates a tag unless it exists. Returns false if its manifest is lost.
    fn retag(
        &mut self,
        found: &Tree,
        repository: &str,
        tag: &str,
        record: &pb::TagRecord,
    ) -> io::Result<bool> {
        if self.tag_record(repository, tag)?.is_some() {
            return Ok(true);
        }
        let digest: Digest = record.digest.parse().map_err(invalid)?;
        if !self.relink(found, repository, &digest)? {
            return Ok(false);
        }
        self.tx.put(keys::tag(repository, tag), record);
        self.tx.mark(keys::tag_of(repository, &digest, tag));
        self.count_tag(repository, tag, true).map(|()| true)
    }

    /// Adds a manifest that is in no repository to [`LOST_AND_FOUND`].
    fn keep_orphan(&mut self, found: &Tree, digest: &Digest) -> io::Result<()> {
        if self.tx.has(keys::manifest(digest))? {
            return Ok(());
        }
        let policy = pb::PolicyRecord {
            public: Some(false),
            untagged_days: Some(0),
            ..Default::default()
        };
        self.tx.put(keys::policy(LOST_AND_FOUND), &policy);
        self.relink(found, LOST_AND_FOUND, digest).map(drop)
    }
}
