//! Records the registry API's manifest pushes and deletions in the audit log.

use std::net::IpAddr;

use crate::api::distribution::context::RequestContext;
use crate::audit::{Audit, Event, Outcome, PUSH};
use crate::model::oci::{Algorithm, Digest, Reference, RepositoryName, Tag};
use crate::registry::{Error, ManifestPut, PutManifest, Repository};
use crate::util::budget::Budget;

/// Writes audit entries for one request.
pub struct Auditor<'a> {
    audit: Audit,
    actor: &'a str,
    client: Option<IpAddr>,
}

/// Formats `REPOSITORY:TAG` or `REPOSITORY@DIGEST`.
pub fn image_name(repository: &RepositoryName, reference: &Reference) -> String {
    match reference {
        Reference::Tag(tag) => format!("{repository}:{tag}"),
        Reference::Digest(digest) => format!("{repository}@{digest}"),
    }
}

impl<'a> Auditor<'a> {
    pub fn new(context: &RequestContext<'_>, repository: &'a Repository) -> Auditor<'a> {
        Auditor {
            audit: context.login.audit().of(&context.caller.principal),
            actor: repository.actor(),
            client: context.caller.origin.client,
        }
    }

    /// Builds an audit entry. Names, tags and digests are validated and bounded, so they are
    /// recorded in full. Truncation would let a long name hide the rest of the entry.
    fn event(&self, action: &str, target: &str, outcome: Outcome) -> Event {
        let mut event = Event::new(self.actor, action, "", outcome);
        target.clone_into(&mut event.target);
        event.from(self.client)
    }

    /// Pushes a manifest and records the result.
    pub async fn push(
        &self,
        repository: &Repository,
        put: PutManifest,
        budget: Budget,
    ) -> Result<ManifestPut, Error> {
        let target = image_name(repository.name(), &put.reference);
        let (reference, bytes) = (put.reference.clone(), put.bytes.clone());
        let tags = match &reference {
            Reference::Tag(tag) => tag.to_string(),
            Reference::Digest(_) => Vec::from_iter(put.tags.iter().map(Tag::as_str)).join(","),
        };
        let event = |outcome, digest: &Digest| {
            let mut event = self.event(PUSH, &target, outcome);
            event.detail = match tags.as_str() {
                "" => format!("digest={digest}"),
                tags => format!("digest={digest} tags={tags}"),
            };
            event
        };
        let unsuccessful = |outcome| match &reference {
            Reference::Digest(digest) => event(outcome, digest),
            Reference::Tag(_) => event(outcome, &Digest::of(Algorithm::Sha256, &bytes)),
        };
        let push = repository.put_manifest(put, budget);
        let result = self
            .audit
            .if_canceled(|| unsuccessful(Outcome::Failed), push)
            .await;
        let entry = match &result {
            Ok(pushed) => event(Outcome::Done, &pushed.digest).at_index(pushed.index),
            Err(error) => {
                let mut event = unsuccessful(match error {
                    Error::Denied(_) => Outcome::Denied,
                    _ => Outcome::Failed,
                });
                let pushed = std::mem::take(&mut event.detail);
                event = event.with_detail(error);
                event.detail = format!("{pushed} ({})", event.detail);
                event
            }
        };
        self.audit.write_async(entry).await;
        result
    }

    /// Runs a deletion, which returns its log index, and records the result.
    pub async fn delete(
        &self,
        action: &str,
        target: &str,
        delete: impl Future<Output = Result<u64, Error>>,
    ) -> Result<(), Error> {
        let failed = || self.event(action, target, Outcome::Failed);
        let result = self.audit.if_canceled(failed, delete).await;
        self.audit.write(match &result {
            Ok(index) => self.event(action, target, Outcome::Done).at_index(*index),
            Err(error) => failed().with_detail(error),
        });
        result.map(drop)
    }
}
