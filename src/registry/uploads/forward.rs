//! Forwards upload requests to the node that owns their session, because a load balancer may send
//! them to any node.
//!
//! Invariants: a request is forwarded at most once. A body cannot be sent twice, so a bodiless
//! request, which can be retried, first checks that the owner has the session.

use std::sync::Arc;
use std::time::Duration;

use crate::model::access::Principal;
use crate::model::oci::RepositoryName;
use crate::model::proto::peer::v1 as peer;
use crate::model::proto::peer::v1::upload_answer::Result as Answer;
use crate::model::proto::peer::v1::upload_refused::Why;
use crate::model::topology::NodeId;
use crate::net::peers::{PeerError, UploadCall, UploadVerb};
use crate::registry::error::Error;
use crate::registry::uploads::service::{Step, Uploads};
use crate::util::budget::Budget;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Forwarding a body fails if the owner answers no ping for this long.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(15);

impl Uploads {
    /// Runs a step on the node that owns the session, and returns the number of bytes received.
    pub async fn step(
        self: &Arc<Self>,
        name: &RepositoryName,
        principal: &Principal,
        id: &str,
        step: Step,
        budget: Budget,
    ) -> Result<u64, Error> {
        let Some(owner) = self.sessions.owner(id)? else {
            return self.step_locally(name, principal, id, step, budget).await;
        };
        if self.node.view().node(owner)?.is_none() {
            return Err(Error::UploadUnknown);
        }
        let call = |verb| UploadCall {
            verb,
            id: id.to_owned(),
            repository: name.to_string(),
            principal: principal.as_str().to_owned(),
            before_body: false,
            at: None,
            length: None,
            digest: None,
        };
        let (chunk, body, digest) = match step {
            Step::Offset | Step::Length => {
                return self
                    .send_request(owner, call(UploadVerb::Offset), budget)
                    .await;
            }
            Step::Cancel => {
                return self
                    .send_request(owner, call(UploadVerb::Cancel), budget)
                    .await;
            }
            Step::Append(chunk, body) => (chunk, body, None),
            Step::Finish(chunk, body, digest) => (chunk, body, Some(digest)),
        };
        let is_last = digest.is_some();
        let probe = UploadCall {
            before_body: true,
            ..call(UploadVerb::Offset)
        };
        match self.send_request(owner, probe, budget).await {
            Ok(length) if chunk.at.is_some_and(|at| at > length) => {
                return Err(Error::UploadOffset { expected: length });
            }
            // Only the owner knows whether this repeats an interrupted chunk. An empty chunk finds
            // out, because a rejection can be lost while a body is still being sent.
            Ok(length) if chunk.at.is_some_and(|at| at < length) => {
                let empty = UploadCall {
                    at: chunk.at,
                    ..call(UploadVerb::Append)
                };
                self.send_request(owner, empty, budget).await?;
            }
            Ok(_) => {}
            // The client may be retrying an upload that has already completed.
            Err(Error::UploadUnknown) if is_last => {}
            Err(error) => return Err(error),
        }
        let verb = if is_last {
            UploadVerb::Finish
        } else {
            UploadVerb::Append
        };
        let call = UploadCall {
            at: chunk.at,
            length: chunk.length,
            digest,
            ..call(verb)
        };
        let peers = &self.node.peers;
        let body = match peers.address(owner) {
            Some((region, _)) => self.node.count_sent(body, &region, "handed"),
            None => body,
        };
        let sent = tokio::select! {
            sent = peers.upload(owner, &call, Some(reqwest::Body::wrap_stream(body)), None) => sent,
            () = self.wait_until_unreachable(owner) => Err(PeerError::Unclear(owner, "the node became unreachable".to_owned())),
        };
        decode_answer(sent.map_err(|error| self.owner_unreachable(owner, &error))?)
    }

    /// Sends a bodiless request. Retries within the budget, because the owner may be restarting.
    async fn send_request(
        &self,
        owner: NodeId,
        call: UploadCall,
        budget: Budget,
    ) -> Result<u64, Error> {
        let mut waiting = None;
        loop {
            let peers = &self.node.peers;
            let timeout = REQUEST_TIMEOUT.min(budget.remaining());
            match peers.upload(owner, &call, None, Some(timeout)).await {
                Ok(answer) => return decode_answer(answer),
                // A refusal is final: the owner responded, so a retry would get the same one.
                Err(error) if matches!(error, PeerError::Refused(..)) || budget.is_spent() => {
                    return Err(self.owner_unreachable(owner, &error));
                }
                Err(error) => {
                    tracing::debug!(%error, "failed to reach the node that owns an upload; will retry")
                }
            }
            waiting.get_or_insert_with(|| self.node.metrics.hold());
            tokio::time::sleep(RETRY_INTERVAL.min(budget.remaining())).await;
        }
    }

    async fn wait_until_unreachable(&self, owner: NodeId) {
        let peers = &self.node.peers;
        let mut unreachable_for = Duration::ZERO;
        while unreachable_for < UNREACHABLE_TIMEOUT {
            tokio::time::sleep(Duration::from_secs(1)).await;
            unreachable_for = if peers.is_reachable(owner) {
                Duration::ZERO
            } else {
                unreachable_for + Duration::from_secs(1)
            };
        }
    }

    fn owner_unreachable(&self, owner: NodeId, error: &PeerError) -> Error {
        let address = self.node.peers.address(owner);
        let region = address.map_or_else(|| owner.to_string(), |(region, _)| region.to_string());
        tracing::info!(%region, %error, "failed to forward an upload to the node that owns it");
        Error::WaitedForPeer(format!(
            "the upload belongs to region {region}, which is unreachable from this node; query \
             the upload's offset and resume, or restart the upload"
        ))
    }
}

/// Decodes the owner's response to a forwarded step. This is the inverse of [`answer`].
pub(crate) fn decode_answer(answer: peer::UploadAnswer) -> Result<u64, Error> {
    let refused = match answer.result {
        Some(Answer::Length(length)) => return Ok(length),
        Some(Answer::Refused(refused)) => refused,
        None => return Err(Error::internal("the peer's response has no result")),
    };
    // `Why` is the wire enum of the reasons for a refusal.
    let (reason, message) = (refused.why(), refused.message);
    Err(match reason {
        Why::Unknown => Error::UploadUnknown,
        Why::Offset => Error::UploadOffset {
            expected: refused.expected,
        },
        Why::Digest => Error::DigestMismatch(message),
        Why::Size => Error::SizeMismatch(message),
        Why::ClientGone => Error::ClientGone(std::io::Error::other(message)),
        Why::DiskFull => Error::DiskFull,
        Why::Denied => Error::Denied(message),
        Why::Unavailable | Why::Unspecified => Error::WaitedForPeer(message),
    })
}

/// Encodes the result of a step for the peer that forwarded it. Errors that the protocol cannot
/// express, such as internal ones, are returned as `Err`.
pub fn answer(result: Result<u64, Error>) -> Result<peer::UploadAnswer, Error> {
    let error = match result {
        Ok(length) => {
            let result = Some(Answer::Length(length));
            return Ok(peer::UploadAnswer { result });
        }
        Err(error) => error,
    };
    let mut refused = peer::UploadRefused {
        message: error.to_string(),
        ..Default::default()
    };
    let reason = match error {
        Error::UploadUnknown => Why::Unknown,
        Error::UploadOffset { expected } => {
            refused.expected = expected;
            Why::Offset
        }
        Error::DigestMismatch(_) => Why::Digest,
        Error::SizeMismatch(_) => Why::Size,
        Error::ClientGone(_) => Why::ClientGone,
        Error::DiskFull => Why::DiskFull,
        Error::Denied(_) => Why::Denied,
        Error::Unavailable(_)
        | Error::WaitedForPeer(_)
        | Error::Declined(_)
        | Error::TooMany(_) => Why::Unavailable,
        other => return Err(other),
    };
    refused.set_why(reason);
    let result = Some(Answer::Refused(refused));
    Ok(peer::UploadAnswer { result })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forwarded_results_round_trip() {
        for error in [
            Error::UploadUnknown,
            Error::UploadOffset { expected: 7 },
            Error::DigestMismatch("d".into()),
            Error::SizeMismatch("s".into()),
            Error::WaitedForPeer("u".into()),
            Error::Denied("quota".into()),
            Error::DiskFull,
        ] {
            let expected = format!("{error:?}");
            let decoded = decode_answer(answer(Err(error)).unwrap()).unwrap_err();
            assert_eq!(format!("{decoded:?}"), expected);
        }
        assert_eq!(decode_answer(answer(Ok(5)).unwrap()).unwrap(), 5);
        let stalled = answer(Err(Error::Unavailable("the owner's disk".into()))).unwrap();
        assert!(matches!(
            decode_answer(stalled),
            Err(Error::WaitedForPeer(_))
        ));
        let internal = Error::internal("a disk");
        assert!(answer(Err(internal)).is_err());
    }
}
