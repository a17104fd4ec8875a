//! Builds and parses the keys of the replicated state. The first byte of a key is its kind.
//!
//! ```text
//! Key                          Value
//! A                            Applied: the last applied entry and the membership
//! H                            the hash of all pairs except A and H
//! c                            ClusterRecord
//! C                            CaRecord: the CA that signs node certificates
//! J ID                         JoinTokenRecord
//! 2 REGION                     empty: certificates from the operator's CA cannot add the region
//! t                            TimeRecord: log time
//! r REPOSITORY                 RepositoryRecord
//! l REPOSITORY 0 DIGEST        RepositoryManifestRecord: the repository has the manifest
//! g REPOSITORY 0 TAG           TagRecord
//! y REPOSITORY 0 TAG 0 INDEX   TagRecord: one entry of the tag's history
//! v REPOSITORY 0 DIGEST TAG    empty: the tag points to the manifest
//! f REPOSITORY 0 DIGEST DIGEST empty: a subject, then one of its referrers
//! k DIGEST REPOSITORY          link: how many manifests of the repository link the blob
//! u REPOSITORY 0 DIGEST        the log index of the last DeleteBlob
//! m DIGEST                     ManifestRecord
//! b DIGEST                     the manifest's bytes
//! d DIGEST                     BlobRecord
//! n DIGEST DIGEST              empty: a blob, then a manifest that references it
//! h DIGEST STORE               HolderRecord
//! i STORE DIGEST               1 for a replica, 0 for a cached copy: `h` indexed by store
//! w STORE* WANTED?             PlacementRecord: totals of the blobs with these counted holders.
//!                              WANTED is one byte, omitted if no prefix sets `copies`
//! W COUNT STORE* DEMANDS       PlacementRecord of blobs that a prefix restricts to regions.
//!                              COUNT is two bytes. DEMANDS is WANTED, then for each restriction
//!                              a byte for its copies, the comma-separated regions, and 0
//! e REPOSITORY 0 DIGEST DIGEST empty: a manifest, then an index that lists it
//! z REPOSITORY 0 DIGEST DIGEST empty: an absent blob, then a manifest that lists it
//! N REPOSITORY 0 DIGEST        empty: the push is still under-replicated
//! s PREFIX                     PolicyRecord
//! j PREFIX                     CopiesWalkRecord: the cursor of a replication recount
//! o NODE                       NodeRecord
//! 4 STORE                      BucketRecord of the region that uses this store
//! 0x88                         the replication rules that a restore or recovery paused, as JSON
//! 0x89                         FailureDomainsRecord: the store on which each region depends
//! 0x8a REGION                  (empty) a restore or recovery left this region's nodes behind
//! x NODE                       the log index at which the node was permanently removed
//! q NODE                       RequestsRecord
//! p NODE SEQ                   the Outcome of a request
//! a ACCOUNT                    AccountRecord
//! _                            an upper bound of the number of accounts, as JSON
//! S HASH                       the name of the account whose secret has this SHA-256
//! G GROUP                      GroupRecord
//! K KID                        SigningKeyRecord
//! U ACCOUNT                    UsedRecord: the account's last use
//! D INDEX                      DrillRecord: a drill report
//! O NAME                       UpstreamRecord: an upstream registry
//! B REPOSITORY 0 DIGEST        BinnedRecord: a manifest in the recycle bin, REPOSITORY/_bin
//! L REPOSITORY 0 DIGEST        HoldRecord: a legal hold
//! Q PREFIX                     UsageRecord: the storage used under the prefix
//! Y                            UsageWalkRecord: the cursor of the usage backfill
//! T NAME                       TransferRecord: the progress of an import or export
//! 6 NAME                       ReplicationRuleRecord: a scheduled import or export, and its run
//! P NAME                       ProviderRecord: an identity provider
//! I ISSUER 0 SUBJECT           the name of the account with this external identity
//! V NAME                       WebhookRecord
//! E NUMBER                     EventRecord: a webhook event
//! M                            EventsRecord: the range of stored event numbers
//! 8 NAME 0 NUMBER              RejectedEventRecord: an event that the receiver rejected
//! 9 REPOSITORY 0 TAG           EventRecord: a push that is waiting for its `pullable` event
//! R NAME                       ScannerRecord: a vulnerability scanner
//! F DIGEST                     VerdictRecord: an image's signers and scan results
//! 7 DIGEST                     the summary of those scan results, in the format of `model::exposure`
//! 0 DIGEST                     NoteInspection: what the manifest's blobs contain
//! X REPOSITORY 0 PEER 0 TAG    a log index (8 bytes) and the digest last synced with PEER
//! Z                            the last key that the provenance migration has processed
//! 5 KEY                        empty: ApplyConfiguration created the object at KEY
//! ! NAME                       InUseRecord: the report of the images that a cluster uses
//! @ NAME 0 REPOSITORY 0 REF    empty while the report lists the image, then the log time at which
//!                              its grace period ends
//! # REPOSITORY 0 REF           the names of the reports that list the image, separated by commas
//! % NAME                       PathRecord, as JSON: the probes of the cluster that sends the report
//! ? STORE                      empty: the store has the blobs of another cluster
//! ^ HASH                       the log index at which a robot account lost the secret
//! > REGION                     RegionSettings, as JSON, with which the region joins next
//! )                            empty: an earlier release may have stored responses with secrets
//! & provider:NAME              the networks from which the users of the provider may log in
//! < ISSUER 0 ACCOUNT           empty: the CI identity trusts the issuer
//! ( NAME                       SignerRules as JSON, and a line for each trusted root
//! * DIGEST                     BlockRecord, as JSON: no client may read the manifest
//! / DIGEST DIGEST              empty: a manifest, then a block that covers it
//! -                            the log index at which a block was last lifted
//! + ACCOUNT                    empty: the CI identity is combined with other matching identities
//! = ISSUER                     the JSON Web Key Set that was last fetched from a CI token issuer
//! & ACCOUNT                    the networks from which the account may be used, as text
//! ~ PREFIX                     the policy `anonymous-from`, as text. `s PREFIX` exists too
//! : PREFIX                     RetentionRun, as JSON: the last completed run of the prefix's rule
//! ` PREFIX                     empty: nobody has confirmed the prefix's rule since it was set
//! . UPSTREAM                   the hosts of the approved token servers, as JSON
//! 0x82 HASH                    SightingsRecord: when `min-age` first saw the images of a reference
//! $                            EncryptionRecord: the key that encrypts the secrets
//! 1                            PullCoverageRecord: the period for which all pulls are recorded
//! ```
//!
//! A DIGEST is an algorithm byte followed by the raw hash, so it needs no terminator. A STORE is
//! the ID of the first node that used a disk or bucket. Numbers are big-endian, and names contain
//! no zero byte. A function with a plural name, such as [`tags`], returns a key prefix.
//!
//! Terms: a *holder* is a node that stores a blob, and is *counted* if its copy is a replica and
//! not a cached copy. A *link* permits one repository to read one blob. *Log time* is a clock that
//! only the leader's log entries advance. A *walk* is a pass over many keys that runs in batches
//! and stores its cursor. *Binned* means in the recycle bin.

mod objects;

pub use objects::*;

pub(crate) use crate::db::kv::STATE_TREE_PREFIX;
use crate::model::oci::{Algorithm, Digest, ImageName, Reference};
use crate::model::policy::ReplicaRequirements;
use crate::model::topology::NodeId;

pub const APPLIED: &[u8] = b"A";
pub const HASH: &[u8] = b"H";
pub const CLUSTER: &[u8] = b"c";
pub const CA: &[u8] = b"C";
pub(crate) const ENCRYPTION: &[u8] = b"$";
pub(crate) const ACCOUNT_COUNT: &[u8] = b"_";
pub const TIME: &[u8] = b"t";
pub const DRILLS: &[u8] = b"D";
pub const REPOSITORIES: &[u8] = b"r";
pub(crate) const BLOBS: &[u8] = b"d";
pub(crate) const PLACEMENTS: &[u8] = b"w";
pub(crate) const PLACEMENTS_WITHIN: &[u8] = b"W";
pub(crate) const UNDER_REPLICATED: &[u8] = b"N";
pub const NODES: &[u8] = b"o";
pub(crate) const REMOVED_NODES: &[u8] = b"x";
pub(crate) const BUCKETS: &[u8] = b"4";
pub(crate) const POLICIES: &[u8] = b"s";
pub(crate) const COPIES_WALKS: &[u8] = b"j";
pub(crate) const MISSING: &[u8] = b"z";
pub(crate) const BINNED: &[u8] = b"B";
pub(crate) const HOLDS: &[u8] = b"L";
pub(crate) const USAGE: &[u8] = b"Q";
pub(crate) const USAGE_WALK: &[u8] = b"Y";
pub(crate) const PULL_COVERAGE: &[u8] = b"1";
pub(crate) const LINKS: &[u8] = b"k";
pub const TAGS: &[u8] = b"g";
pub(crate) const TAG_HISTORIES: &[u8] = b"y";
pub(crate) const REPOSITORY_MANIFESTS: &[u8] = b"l";
pub(crate) const MANIFEST_TAGS: &[u8] = b"v";
pub(crate) const HELD: &[u8] = b"i";
pub(crate) const PARENT_INDEXES: &[u8] = b"e";
pub(crate) const MANIFEST_BYTES: &[u8] = b"b";
pub(crate) const SCAN_RESULTS: &[u8] = b"F";
pub(crate) const SCAN_SUMMARIES: &[u8] = b"7";
pub(crate) const PROVENANCE_MIGRATION: &[u8] = b"Z";

/// The key kinds that stay small however many images are stored, and that pushes read: members,
/// requests, policies, accounts, permissions and singleton records.
pub(crate) const SMALL_KINDS: &[u8] = b"AHctoxqpsjwWaSGKCJOYPIVMR1$&~(/-,._'";

fn push_digest(key: &mut Vec<u8>, digest: &Digest) {
    key.push(match digest.algorithm() {
        Algorithm::Sha256 => 1,
        Algorithm::Sha512 => 2,
    });
    key.extend(digest.raw_bytes());
}

fn algorithm_of(byte: u8) -> Option<Algorithm> {
    match byte {
        1 => Some(Algorithm::Sha256),
        2 => Some(Algorithm::Sha512),
        _ => None,
    }
}

/// Reports a stored key that a `take_…` function could not parse as corruption.
pub(crate) fn valid<T>(parsed: Option<T>) -> std::io::Result<T> {
    parsed.ok_or_else(|| crate::db::decode::invalid("malformed key in the state"))
}

/// Parses a digest from the start of `bytes`, and returns it with the remaining bytes.
pub fn take_digest(bytes: &[u8]) -> Option<(Digest, &[u8])> {
    let (kind, rest) = bytes.split_first()?;
    let algorithm = algorithm_of(*kind)?;
    let (raw, rest) = rest.split_at_checked(algorithm.hex_len() / 2)?;
    Some((Digest::from_bytes(algorithm, raw)?, rest))
}

/// Parses a node ID from the start of `bytes`, and returns it with the remaining bytes.
pub fn take_node(bytes: &[u8]) -> Option<(NodeId, &[u8])> {
    let (raw, rest) = bytes.split_first_chunk::<8>()?;
    Some((NodeId(u64::from_be_bytes(*raw)), rest))
}

fn with_digest(kind: u8, digest: &Digest) -> Vec<u8> {
    let mut key = Vec::with_capacity(80);
    key.push(kind);
    push_digest(&mut key, digest);
    key
}

fn with_node(kind: u8, node: NodeId) -> Vec<u8> {
    [&[kind][..], &node.0.to_be_bytes()].concat()
}

/// Returns `kind NAME 0`, the prefix of a repository's keys of one kind.
pub(crate) fn in_repository(kind: u8, name: &str) -> Vec<u8> {
    let mut key = Vec::with_capacity(name.len() + 80);
    key.push(kind);
    key.extend_from_slice(name.as_bytes());
    key.push(0);
    key
}

fn in_repository_digest(kind: u8, name: &str, digest: &Digest) -> Vec<u8> {
    let mut key = in_repository(kind, name);
    push_digest(&mut key, digest);
    key
}

pub fn repository(name: &str) -> Vec<u8> {
    with_name(REPOSITORIES, name.as_bytes())
}

/// Returns the prefix of a repository's manifests.
pub(crate) fn manifests_of(name: &str) -> Vec<u8> {
    in_repository(b'l', name)
}

pub fn repository_manifest(name: &str, digest: &Digest) -> Vec<u8> {
    in_repository_digest(b'l', name, digest)
}

pub fn drill(index: u64) -> Vec<u8> {
    [DRILLS, &index.to_be_bytes()].concat()
}

pub fn tags(name: &str) -> Vec<u8> {
    in_repository(b'g', name)
}

pub fn tag(name: &str, tag: &str) -> Vec<u8> {
    [&tags(name)[..], tag.as_bytes()].concat()
}

/// Returns the prefix of the histories of all tags in a repository.
pub(crate) fn tag_histories(name: &str) -> Vec<u8> {
    in_repository(b'y', name)
}

/// Returns the prefix of one tag's history entries.
pub(crate) fn tag_history(name: &str, tag: &str) -> Vec<u8> {
    let mut key = tag_histories(name);
    key.extend_from_slice(tag.as_bytes());
    key.push(0);
    key
}

pub(crate) fn tag_history_at(name: &str, tag: &str, index: u64) -> Vec<u8> {
    let mut key = tag_history(name, tag);
    key.extend_from_slice(&index.to_be_bytes());
    key
}

/// Returns the key of the digest on which this registry and the registry `peer` last agreed for a
/// tag. With an empty tag, returns the prefix of all such keys for the peer.
pub(crate) fn synced_tag(name: &str, peer: &str, tag: &str) -> Vec<u8> {
    let prefix = in_repository(b'X', name);
    [&prefix, peer.as_bytes(), &[0], tag.as_bytes()].concat()
}

/// Returns the repository of a key that was built with [`in_repository`].
pub(crate) fn take_repository(key: &[u8]) -> Option<&str> {
    std::str::from_utf8(key.get(1..)?.split(|byte| *byte == 0).next()?).ok()
}

/// Returns the prefix of the tags that point to a manifest.
pub(crate) fn tags_of(name: &str, digest: &Digest) -> Vec<u8> {
    in_repository_digest(b'v', name, digest)
}

pub fn tag_of(name: &str, digest: &Digest, tag: &str) -> Vec<u8> {
    let mut key = tags_of(name, digest);
    key.extend_from_slice(tag.as_bytes());
    key
}

pub fn referrers(name: &str, subject: &Digest) -> Vec<u8> {
    in_repository_digest(b'f', name, subject)
}

pub fn referrer(name: &str, subject: &Digest, manifest: &Digest) -> Vec<u8> {
    let mut key = referrers(name, subject);
    push_digest(&mut key, manifest);
    key
}

/// Returns the prefix of a blob's links in all repositories.
pub fn links(blob: &Digest) -> Vec<u8> {
    with_digest(b'k', blob)
}

pub fn link(name: &str, blob: &Digest) -> Vec<u8> {
    let mut key = links(blob);
    key.extend_from_slice(name.as_bytes());
    key
}

/// Returns the key that stores the log index of the last `DeleteBlob` for this blob.
pub fn unlinked(name: &str, blob: &Digest) -> Vec<u8> {
    in_repository_digest(b'u', name, blob)
}

/// Returns the prefix of the repository's manifests that list the blob without linking it.
pub fn missing(name: &str, blob: &Digest) -> Vec<u8> {
    in_repository_digest(b'z', name, blob)
}

pub fn missing_in(name: &str, blob: &Digest, manifest: &Digest) -> Vec<u8> {
    let mut key = missing(name, blob);
    push_digest(&mut key, manifest);
    key
}

/// Returns the prefix of the repository's indexes that list the manifest.
pub(crate) fn indexes(name: &str, manifest: &Digest) -> Vec<u8> {
    in_repository_digest(b'e', name, manifest)
}

pub fn index(name: &str, manifest: &Digest, index: &Digest) -> Vec<u8> {
    let mut key = indexes(name, manifest);
    push_digest(&mut key, index);
    key
}

/// Returns the key of a policy. `prefix` is in the form that users type.
pub fn policy(prefix: &str) -> Vec<u8> {
    with_name(POLICIES, prefix.as_bytes())
}

pub fn manifest(digest: &Digest) -> Vec<u8> {
    with_digest(b'm', digest)
}

/// Returns the key of an image's signers and scan results.
pub(crate) fn scan_results(digest: &Digest) -> Vec<u8> {
    with_digest(b'F', digest)
}

pub(crate) fn scan_summary(digest: &Digest) -> Vec<u8> {
    with_digest(b'7', digest)
}

pub(crate) fn inspection(digest: &Digest) -> Vec<u8> {
    with_digest(b'0', digest)
}

pub(crate) const BLOCKS: &[u8] = b"*";
pub(crate) const LAST_UNBLOCK: &[u8] = b"-";
pub(crate) const BLOCKED_PARTS: &[u8] = b"/";

pub(crate) fn block(digest: &Digest) -> Vec<u8> {
    with_digest(BLOCKS[0], digest)
}

/// Returns the prefix of the blocks that cover a manifest.
pub(crate) fn blocks_covering(part: &Digest) -> Vec<u8> {
    with_digest(BLOCKED_PARTS[0], part)
}

pub(crate) fn blocked_part(part: &Digest, block: &Digest) -> Vec<u8> {
    [blocks_covering(part), encoded_digest(block)].concat()
}

pub fn manifest_bytes(digest: &Digest) -> Vec<u8> {
    with_digest(b'b', digest)
}

pub fn blob(digest: &Digest) -> Vec<u8> {
    with_digest(b'd', digest)
}

/// Returns the prefix of the manifests that reference the blob.
pub(crate) fn manifests_with(blob: &Digest) -> Vec<u8> {
    with_digest(b'n', blob)
}

/// Returns the key that records a manifest's reference to a blob.
pub(crate) fn blob_reference(blob: &Digest, manifest: &Digest) -> Vec<u8> {
    let mut key = manifests_with(blob);
    push_digest(&mut key, manifest);
    key
}

pub fn holders(blob: &Digest) -> Vec<u8> {
    with_digest(b'h', blob)
}

pub fn holder(blob: &Digest, node: NodeId) -> Vec<u8> {
    [&holders(blob)[..], &node.0.to_be_bytes()].concat()
}

/// Returns the prefix of the blobs that are recorded under a store ID.
pub fn held_by(node: NodeId) -> Vec<u8> {
    with_node(b'i', node)
}

pub fn held(node: NodeId, blob: &Digest) -> Vec<u8> {
    let mut key = held_by(node);
    push_digest(&mut key, blob);
    key
}

/// Returns the key of the replication recount for a policy prefix.
pub fn copies_walk(prefix: &str) -> Vec<u8> {
    with_name(COPIES_WALKS, prefix.as_bytes())
}

/// Returns the name of the hidden repository that serves as a repository's recycle bin. The name is
/// invalid for clients, and lies under every prefix that the repository does.
pub(crate) fn bin_of(name: &str) -> String {
    format!("{name}{RECYCLE_BIN_SUFFIX}")
}

const RECYCLE_BIN_SUFFIX: &str = "/_bin";

/// Returns the repository that a recycle bin belongs to, or `None` if `name` is not a recycle bin.
pub(crate) fn repository_of_bin(name: &str) -> Option<&str> {
    name.strip_suffix(RECYCLE_BIN_SUFFIX)
}

/// Returns the prefix of a repository's recycle bin records.
pub(crate) fn binned_of(name: &str) -> Vec<u8> {
    in_repository(b'B', name)
}

pub fn binned(name: &str, digest: &Digest) -> Vec<u8> {
    in_repository_digest(b'B', name, digest)
}

/// Returns the prefix of a repository's legal holds.
pub fn holds(name: &str) -> Vec<u8> {
    in_repository(b'L', name)
}

pub fn hold(name: &str, digest: &Digest) -> Vec<u8> {
    in_repository_digest(b'L', name, digest)
}

pub(crate) const IN_USE_REPORTS: &[u8] = b"!";
pub(crate) const IN_USE_IMAGES: &[u8] = b"#";

pub(crate) fn in_use_report(name: &str) -> Vec<u8> {
    with_name(IN_USE_REPORTS, name.as_bytes())
}

/// With an empty `id`, returns the prefix of the report's running images.
pub(crate) fn running_image(report: &str, id: &str) -> Vec<u8> {
    [b"}", report.as_bytes(), &[0], id.as_bytes()].concat()
}

pub(crate) fn running_cache(upstream: &str) -> Vec<u8> {
    with_name(b"|", upstream.as_bytes())
}

pub(crate) fn token_hosts(upstream: &str) -> Vec<u8> {
    with_name(b".", upstream.as_bytes())
}

pub(crate) fn acr_login(upstream: &str) -> Vec<u8> {
    with_name(b"'", upstream.as_bytes())
}

pub(crate) fn frozen(prefix: &str) -> Vec<u8> {
    with_name(b",", prefix.as_bytes())
}

pub(crate) fn consumer_paths(name: &str) -> Vec<u8> {
    with_name(b"%", name.as_bytes())
}

/// Returns the prefix of the images that a report lists. An [`image_path`] follows it.
pub(crate) fn reported_by(name: &str) -> Vec<u8> {
    in_repository(b'@', name)
}

/// Returns the prefix of a repository's images that any report lists.
pub(crate) fn in_use_of(name: &str) -> Vec<u8> {
    in_repository(IN_USE_IMAGES[0], name)
}

pub(crate) fn in_use(name: &str, reference: &Reference) -> Vec<u8> {
    of_path(IN_USE_IMAGES, &image_path(name, reference))
}

/// Returns `REPOSITORY 0 TAG` or `REPOSITORY 0 DIGEST`. No tag starts with an algorithm byte.
pub(crate) fn image_path(name: &str, reference: &Reference) -> Vec<u8> {
    match reference {
        Reference::Tag(tag) => path(name, tag.as_str().as_bytes()),
        Reference::Digest(digest) => path(name, &encoded_digest(digest)),
    }
}

/// Parses an [`image_path`].
pub(crate) fn take_image(path: &[u8]) -> Option<ImageName> {
    let end = path.iter().position(|byte| *byte == 0)?;
    let reference = match take_digest(&path[end + 1..]) {
        Some((digest, _)) => Reference::Digest(digest),
        None => Reference::Tag(std::str::from_utf8(&path[end + 1..]).ok()?.parse().ok()?),
    };
    Some(ImageName {
        repository: std::str::from_utf8(&path[..end]).ok()?.parse().ok()?,
        reference,
    })
}

pub fn usage(prefix: &str) -> Vec<u8> {
    with_name(USAGE, prefix.as_bytes())
}

/// Returns two key prefixes in key order: the manifests of the repository `prefix` itself, and
/// those of the repositories below it.
pub(crate) fn manifests_under(prefix: &str) -> [Vec<u8>; 2] {
    [0, b'/'].map(|end| {
        let mut key = vec![b'l'];
        key.extend_from_slice(prefix.as_bytes());
        key.push(end);
        key
    })
}

/// Parses a key that starts with `kind REPOSITORY 0 DIGEST`.
pub fn take_repository_manifest(key: &[u8]) -> Option<(&str, Digest)> {
    let (_, rest) = key.split_first()?;
    let end = rest.iter().position(|byte| *byte == 0)?;
    let (digest, _) = take_digest(&rest[end + 1..])?;
    Some((std::str::from_utf8(&rest[..end]).ok()?, digest))
}

/// Returns a digest as it appears in keys.
pub(crate) fn encoded_digest(digest: &Digest) -> Vec<u8> {
    let mut encoded = Vec::new();
    push_digest(&mut encoded, digest);
    encoded
}

/// Returns `NAME 0 REST`: a *path*, which is a key without its kind.
pub(crate) fn path(name: &str, rest: &[u8]) -> Vec<u8> {
    [name.as_bytes(), &[0], rest].concat()
}

/// Returns the key of `kind` with the given path.
pub(crate) fn of_path(kind: &[u8], path: &[u8]) -> Vec<u8> {
    [kind, path].concat()
}

/// Splits a path `REPOSITORY 0 DIGEST REST` into its three parts, without decoding the digest.
pub(crate) fn split_path(path: &[u8]) -> Option<(&str, &[u8], &[u8])> {
    let end = path.iter().position(|byte| *byte == 0)?;
    let rest = &path[end + 1..];
    let algorithm = algorithm_of(*rest.first()?)?;
    let (digest, rest) = rest.split_at_checked(1 + algorithm.hex_len() / 2)?;
    Some((std::str::from_utf8(&path[..end]).ok()?, digest, rest))
}

/// Returns the key of a placement record. `nodes` must be sorted.
pub fn placement(nodes: &[NodeId], requirements: &ReplicaRequirements) -> Vec<u8> {
    let mut key = if requirements.has_regions() {
        PLACEMENTS_WITHIN.to_vec()
    } else {
        PLACEMENTS.to_vec()
    };
    if requirements.has_regions() {
        let count = u16::try_from(nodes.len()).unwrap_or(u16::MAX);
        key.extend_from_slice(&count.to_be_bytes());
    }
    for node in nodes {
        key.extend_from_slice(&node.0.to_be_bytes());
    }
    match (requirements.has_regions(), requirements.to_byte()) {
        (true, _) => key.extend(requirements.to_bytes()),
        (false, 0) => {}
        (false, byte) => key.push(byte),
    }
    key
}

/// Parses a placement key of either kind (`w` or `W`).
pub(crate) fn take_placement(key: &[u8]) -> Option<(Vec<NodeId>, ReplicaRequirements)> {
    let mut nodes = Vec::new();
    if let Some(mut rest) = key.strip_prefix(PLACEMENTS) {
        while let Some((node, tail)) = take_node(rest) {
            nodes.push(node);
            rest = tail;
        }
        let requirements = ReplicaRequirements::from_byte(rest.first().copied().unwrap_or(0));
        return Some((nodes, requirements));
    }
    let (count, mut rest) = key.strip_prefix(PLACEMENTS_WITHIN)?.split_first_chunk()?;
    for _ in 0..u16::from_be_bytes(*count) {
        let (node, tail) = take_node(rest)?;
        nodes.push(node);
        rest = tail;
    }
    Some((nodes, ReplicaRequirements::from_bytes(rest)?))
}

/// Returns the key that marks a push as under-replicated.
pub fn under_replicated(name: &str, manifest: &Digest) -> Vec<u8> {
    in_repository_digest(b'N', name, manifest)
}

pub fn node(node: NodeId) -> Vec<u8> {
    with_node(b'o', node)
}

pub(crate) fn bucket(store: NodeId) -> Vec<u8> {
    with_node(BUCKETS[0], store)
}

pub(crate) fn foreign_store(store: NodeId) -> Vec<u8> {
    with_node(b'?', store)
}

pub fn removed(node: NodeId) -> Vec<u8> {
    with_node(b'x', node)
}

pub fn requests(node: NodeId) -> Vec<u8> {
    with_node(b'q', node)
}

pub fn outcomes(node: NodeId) -> Vec<u8> {
    with_node(b'p', node)
}

pub fn outcome(node: NodeId, seq: u64) -> Vec<u8> {
    let mut key = outcomes(node);
    key.extend_from_slice(&seq.to_be_bytes());
    key
}

/// Returns the key of `image` in the report `name`.
pub(crate) fn report_entry(name: &str, image: &ImageName) -> Vec<u8> {
    of_path(
        &reported_by(name),
        &image_path(image.repository.as_str(), &image.reference),
    )
}
