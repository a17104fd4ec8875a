//! Reads repositories, tags and manifests.
//!
//! A blob is *absent* from a repository if a manifest lists it but the repository has no *link* to
//! it, which is the permission to read it. This happens with sparse pushes and cached images.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::io;

use bytes::Bytes;

use crate::db::decode::invalid;
use crate::db::kv::paging::paged;
use crate::model::oci::{Digest, RepositoryName, Tag};
use crate::model::policy::Prefix;
use crate::model::proto::state::v1 as pb;
use crate::state::keys::{self, PartOf, Proto, Row};
use crate::state::query::view::View;

/// A manifest as it is served to clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredManifest {
    pub digest: Digest,
    pub media_type: String,
    pub bytes: Bytes,
}

/// The keys are ordered by digest, so the first ones are a random sample.
const MAX_RECENCY_SAMPLE: usize = 10_000;

/// A partial `ManifestRecord`, so that a pull does not have to decode the blob list.
#[derive(prost::Message)]
struct MediaType {
    #[prost(string, tag = "1")]
    media_type: String,
}

impl PartOf<pb::ManifestRecord> for MediaType {}

/// Returns the `mediaType` of a manifest that begins as usual, which saves reading its record. A
/// push is rejected if its `Content-Type` differs from this field.
fn leading_media_type(manifest: &[u8]) -> Option<&str> {
    fn skip<'a>(json: &'a [u8], tokens: &[&str]) -> Option<&'a [u8]> {
        tokens.iter().try_fold(json, |rest, token| {
            rest.trim_ascii_start().strip_prefix(token.as_bytes())
        })
    }
    let rest = skip(manifest, &["{"])?;
    let rest = skip(rest, &["\"schemaVersion\"", ":", "2", ","]).unwrap_or(rest);
    let rest = skip(rest, &["\"mediaType\"", ":", "\""])?;
    let value = rest.split(|byte| *byte == b'"').next()?;
    std::str::from_utf8(value)
        .ok()
        .filter(|value| !value.is_empty() && !value.contains('\\'))
}

impl View {
    /// Returns a page of repository names after `after`, in byte order.
    pub fn repositories(&self, after: Option<&str>, limit: usize) -> io::Result<Vec<String>> {
        self.names(keys::REPOSITORIES, after, limit)
    }

    /// Returns all manifests of the repository, ordered by digest.
    pub(crate) fn held_manifests(
        &self,
        repository: &RepositoryName,
    ) -> io::Result<Vec<(Digest, pb::RepositoryManifestRecord)>> {
        self.first_manifests(repository, usize::MAX)
    }

    /// Returns up to `limit` recently pushed manifests, newest first. In a large repository, they are the
    /// newest among `latest` and a sample, which is smaller if `latest` has an earlier push.
    pub(crate) fn recent_manifests(
        &self,
        repository: &RepositoryName,
        latest: BTreeSet<Digest>,
        limit: usize,
    ) -> io::Result<Vec<Digest>> {
        let sample = if latest.len() > 1 {
            limit
        } else {
            MAX_RECENCY_SAMPLE
        };
        let mut manifests = self.first_manifests(repository, sample)?;
        manifests.retain(|(digest, _)| !latest.contains(digest));
        for digest in latest {
            manifests.extend(
                self.held_manifest(repository, &digest)?
                    .map(|record| (digest, record)),
            );
        }
        manifests.sort_by_key(|(_, record)| Reverse(record.pushed_at_ms));
        let newest = manifests.into_iter().take(limit);
        Ok(newest.map(|(digest, _)| digest).collect())
    }

    fn first_manifests(
        &self,
        repository: &RepositoryName,
        limit: usize,
    ) -> io::Result<Vec<(Digest, pb::RepositoryManifestRecord)>> {
        let prefix = keys::manifests_of(repository.as_str());
        let found = self.page(&prefix, None, limit)?;
        let decode_entry = |(key, value): &Row<Proto<pb::RepositoryManifestRecord>>| {
            let digest = keys::take_digest(&key[prefix.len()..]);
            let (digest, _) = digest.ok_or_else(|| invalid("invalid repository manifest key"))?;
            Ok((digest, value.decode()?))
        };
        found.iter().map(decode_entry).collect()
    }

    /// Returns the repositories that a policy prefix covers, ordered by name.
    pub(crate) fn repositories_under(&self, prefix: &Prefix) -> io::Result<Vec<RepositoryName>> {
        let names = match prefix {
            Prefix::All => self.repositories(None, usize::MAX)?,
            Prefix::Under(name) => {
                let key_prefix = keys::repository(&format!("{name}/"));
                let nested = self.names(&key_prefix, None, usize::MAX)?.into_iter();
                let exact = self.has_repository(name)?.then(|| name.to_string());
                let nested = nested.map(|rest| format!("{name}/{rest}"));
                exact.into_iter().chain(nested).collect()
            }
        };
        names
            .iter()
            .map(|name| name.parse().map_err(invalid))
            .collect()
    }

    pub fn has_repository(&self, repository: &RepositoryName) -> io::Result<bool> {
        let key = keys::repository(repository.as_str());
        self.has(&key)
    }

    /// Returns a page of tag names after `after`, in byte order.
    pub fn tags(
        &self,
        repository: &RepositoryName,
        after: Option<&str>,
        limit: usize,
    ) -> io::Result<Vec<String>> {
        self.names(keys::tags(repository.as_str()), after, limit)
    }

    /// Returns the first `limit` tags that point to the manifest.
    pub(crate) fn manifest_tags(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        limit: usize,
    ) -> io::Result<Vec<Tag>> {
        self.dry_run(|apply| apply.tags_of(repository.as_str(), digest, limit))
    }

    /// Returns the digest that a tag points to.
    pub fn tag(&self, repository: &RepositoryName, tag: &Tag) -> io::Result<Option<Digest>> {
        let record = self.tag_record(repository, tag)?;
        record
            .map(|record| record.digest.parse().map_err(invalid))
            .transpose()
    }

    pub fn has_manifest(&self, repository: &RepositoryName, digest: &Digest) -> io::Result<bool> {
        let key = keys::repository_manifest(repository.as_str(), digest);
        self.has(&key)
    }

    /// Returns a manifest if the repository has it.
    pub fn manifest(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> io::Result<Option<StoredManifest>> {
        if !self.has_manifest(repository, digest)? {
            return Ok(None);
        }
        self.manifest_content(digest)
    }

    /// Returns a manifest of any repository.
    fn manifest_content(&self, digest: &Digest) -> io::Result<Option<StoredManifest>> {
        let Some(bytes) = self.get(keys::manifest_bytes(digest))? else {
            return Ok(None);
        };
        let media_type = match leading_media_type(&bytes) {
            Some(media_type) => Some(media_type.to_owned()),
            None => self.media_type(digest)?,
        };
        Ok(media_type.map(|media_type| StoredManifest {
            digest: digest.clone(),
            media_type,
            bytes,
        }))
    }

    /// Returns the media type of a manifest of any repository, without reading its content.
    pub(crate) fn media_type(&self, digest: &Digest) -> io::Result<Option<String>> {
        let record = self.get_part::<_, MediaType>(keys::manifest(digest))?;
        Ok(record.map(|record| record.media_type))
    }

    pub fn manifest_by_tag(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
    ) -> io::Result<Option<StoredManifest>> {
        loop {
            let Some(digest) = self.tag(repository, tag)? else {
                return Ok(None);
            };
            // A tag points to a manifest in its own repository (I5).
            if let Some(manifest) = self.manifest_content(&digest)? {
                return Ok(Some(manifest));
            }
            // The manifest was deleted between the two reads, so the tag must have changed too.
            if self.tag(repository, tag)?.as_ref() == Some(&digest) {
                return Err(invalid(format!(
                    "tag {repository}:{tag} points to a missing manifest"
                )));
            }
        }
    }

    pub fn manifest_record(&self, digest: &Digest) -> io::Result<Option<pb::ManifestRecord>> {
        self.get(keys::manifest(digest))
    }

    /// Returns a page of the repository's manifests that list the blob without linking it.
    pub fn manifests_missing_blob(
        &self,
        repository: &RepositoryName,
        blob: &Digest,
        after: Option<&Digest>,
        limit: usize,
    ) -> io::Result<Vec<Digest>> {
        let prefix = keys::missing(repository.as_str(), blob);
        let after = after.map(|after| keys::missing_in(repository.as_str(), blob, after));
        self.digest_page(&prefix, after.as_deref(), limit)
    }

    /// Returns whether any repository has a manifest with an absent blob.
    pub fn has_absent_blobs(&self) -> io::Result<bool> {
        self.has_any(keys::MISSING)
    }

    /// Returns a page of tags after `after` with their records, in byte order.
    pub(crate) fn tag_records(
        &self,
        repository: &RepositoryName,
        after: Option<&str>,
        limit: usize,
    ) -> io::Result<Vec<(String, pb::TagRecord)>> {
        let prefix = keys::tags(repository.as_str());
        let after = after.map(|tag| keys::tag(repository.as_str(), tag));
        let page = self.page(&prefix, after.as_deref(), limit)?;
        let decode_tag = |(key, value): Row<Proto<pb::TagRecord>>| {
            let tag = String::from_utf8_lossy(&key[prefix.len()..]).into_owned();
            Ok((tag, value.decode()?))
        };
        page.into_iter().map(decode_tag).collect()
    }

    /// Iterates over the tags of a repository and their records.
    pub(crate) fn all_tags(
        &self,
        repository: &RepositoryName,
    ) -> impl Iterator<Item = io::Result<(String, pb::TagRecord)>> {
        paged(move |last: Option<&(String, _)>, limit| {
            self.tag_records(repository, last.map(|(tag, _)| &tag[..]), limit)
        })
    }

    /// Returns a repository's record, or `None` if it does not exist.
    pub fn repository(
        &self,
        repository: &RepositoryName,
    ) -> io::Result<Option<pb::RepositoryRecord>> {
        self.get(keys::repository(repository.as_str()))
    }
}

#[test]
fn only_a_plain_top_level_media_type_replaces_the_record() {
    for (manifest, expected) in [
        (r#"{"schemaVersion":2,"mediaType":"a/b"}"#, Some("a/b")),
        ("{\n  \"mediaType\": \"a/b\"\n}", Some("a/b")),
        (r#"{"config":{"mediaType":"a/b"}}"#, None),
        (r#"{"media Type":"a/b"}"#, None),
        (r#"{"mediaType":"a\/b"}"#, None),
        (r#"{"mediaType":""}"#, None),
    ] {
        assert_eq!(
            leading_media_type(manifest.as_bytes()),
            expected,
            "{manifest}"
        );
    }
}
