//! Issues and renews node certificates in a cluster that runs its own certificate authority (CA).
//!
//! A new node obtains its first certificate with a join token. The CA key is part of the replicated
//! state, so any member can sign for a new node, and each member can renew its own certificate.
//!
//! A first certificate is issued only after a `UseJoinToken` entry has bound the token to the
//! node's key, so a copied token cannot admit a second node. The cluster ID and lineage (an ID that
//! changes with disaster recovery) in a certificate come from the signing member, never from the
//! request.
//!
//! An `Invitation` is the join token that a node presented, with its secret already hashed.

use std::io;
use std::time::Duration;

use secrecy::SecretBox;

use crate::cluster::membership::{JoinError, other_addresses, wait_before_retry};
use crate::consensus::{Metadata, WriteError};
use crate::model::proto::peer::v1 as pb;
use crate::model::proto::state::v1 as state;
use crate::model::proto::state::v1::command::Body;
use crate::model::proto::state::v1::outcome::Result as Outcome;
use crate::model::topology::{NodeId, RegionName, Role};
use crate::net::certs;
use crate::net::certs::{
    Authority, FileError, JoinToken, Material, NodeBinding, PeerTls, Store, SubjectNames,
};
use crate::net::peers::envelope::Invitation;
use crate::net::peers::{PeerError, Peers};
use crate::util::budget::Budget;
use crate::util::disk_io::may_block;
use crate::util::loops::Loop;
use crate::util::tasks::Tasks;

const ENROLL_TIMEOUT: Duration = Duration::from_secs(35);
/// Short, so that a node recovers soon after its clock is corrected.
const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The minimum number of renewal checks per certificate lifetime. Tests use short lifetimes.
const MIN_CHECKS_PER_LIFETIME: u32 = 20;

/// The reason why a certificate was not issued. Retrying can help unless it is `Refused`.
#[derive(Debug, thiserror::Error)]
pub enum SignError {
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Unavailable(String),
    #[error("metadata store")]
    Io(#[from] io::Error),
}

/// Obtains this node's first certificate. Tries `addresses` in turn until a member issues or
/// refuses it.
pub async fn enroll(
    peers: &Peers,
    token: &JoinToken,
    store: &Store,
    addresses: &[String],
    tasks: &Tasks,
) -> Result<Material, JoinError> {
    let identity = peers.identity();
    let addresses = other_addresses(identity, addresses)?;
    let key = store.key()?;
    let request = certs::signing_request(&key).map_err(|error| {
        JoinError::Refused(format!(
            "failed to create a certificate signing request: {error}"
        ))
    })?;
    let request = pb::EnrollRequest {
        request: request.into(),
        node: identity.node().0,
        region: identity.region().to_string(),
    };
    let mut failures = 0;
    loop {
        for &address in &addresses {
            match peers
                .enroll(address, token, request.clone(), ENROLL_TIMEOUT)
                .await
            {
                Ok(issued) => {
                    let ca: Vec<Vec<u8>> = issued.ca.iter().map(|ca| ca.to_vec()).collect();
                    store.save(&ca, &issued.certificate)?;
                    tracing::info!(address, "the cluster issued a certificate for this node");
                    return Ok(Material::load(&store.files())?);
                }
                Err(PeerError::Refused(_, reason)) => return Err(JoinError::Refused(reason)),
                Err(error) => {
                    tracing::info!(address, %error, "failed to obtain a certificate; will retry")
                }
            }
        }
        wait_before_retry(&mut failures, tasks).await?;
    }
}

/// Generates a join token that is valid for `lifetime_ms`, and the command that stores it. Returns
/// `None` unless the nodes get their certificates from the built-in CA.
pub(crate) fn new_join_token(
    metadata: &Metadata,
    (region, role): (&RegionName, Role),
    lifetime_ms: u64,
    actor: &str,
) -> io::Result<Option<(JoinToken, Body)>> {
    let (Some(ca), Some(cluster)) = (signing_ca(metadata)?, metadata.identity().cluster()) else {
        return Ok(None);
    };
    let (now_ms, secret): (u64, [u8; 32]) = (metadata.wall_ms(), rand::random());
    let token = JoinToken {
        id: hex::encode(rand::random::<[u8; 8]>()),
        secret: SecretBox::new(Box::new(secret)),
        region: region.clone(),
        role,
        expires_at_ms: now_ms
            + metadata
                .tuning()
                .join_token_lifetime_ms
                .unwrap_or(lifetime_ms),
        ca,
        cluster_id: cluster.cluster_id,
        lineage: cluster.lineage,
    };
    let create = Body::CreateJoinToken(state::CreateJoinToken {
        id: token.id.clone(),
        region: region.to_string(),
        role: state::Role::from(role).into(),
        secret_hash: JoinToken::secret_hash(&secret).into(),
        expires_at_ms: token.expires_at_ms,
        now_ms,
        actor: actor.to_owned(),
    });
    Ok(Some((token, create)))
}

/// Returns the certificate of the built-in CA, or `None` if the nodes use the operator's CA or no
/// certificates.
pub(crate) fn signing_ca(metadata: &Metadata) -> io::Result<Option<Vec<u8>>> {
    let ca = metadata.view().ca()?;
    let ca = ca.filter(|ca| metadata.peers().trusts(&ca.certificate));
    Ok(ca.map(|ca| ca.certificate.to_vec()))
}

/// Validates a join token against the replicated state. Called before the request body is read.
pub async fn check_join_token(
    metadata: &Metadata,
    invitation: &Invitation,
) -> Result<(), SignError> {
    let command = use_token_command(invitation, NodeId(0), &[], metadata.wall_ms());
    let read = metadata.read(|view| view.check_join_token(&command)).await;
    match read {
        // A refusal stops the joining node, and this node may not have received the token yet.
        Ok(read) if read.value.is_err() && read.staleness.is_some() => Err(SignError::Unavailable(
            "this node cannot verify the join token because it cannot reach the leader".to_owned(),
        )),
        Ok(read) => read.value.map_err(SignError::Refused),
        Err(error) => Err(SignError::Unavailable(error.to_string())),
    }
}

/// Binds the join token to the requesting node's key, and signs a certificate for that key.
pub async fn handle_enroll_request(
    metadata: &Metadata,
    invitation: &Invitation,
    request: pb::EnrollRequest,
) -> Result<pb::EnrollResponse, SignError> {
    let node = NodeId(request.node);
    let hash = certs::key_hash(&request.request).map_err(|error| {
        SignError::Refused(format!("invalid certificate signing request: {error}"))
    })?;
    if request.region != invitation.region || node.0 == 0 {
        return Err(SignError::Refused(format!(
            "the join token is for region {}, but the certificate request is for node \
             {node} in region {}",
            invitation.region, request.region
        )));
    }
    let authority = authority(metadata)?;
    let use_token = use_token_command(invitation, node, &hash, metadata.wall_ms());
    let command = Body::UseJoinToken(use_token);
    match metadata.commit(command, Budget::default()).await {
        Ok(_) => {}
        Err(WriteError::Refused(refused, _)) => return Err(SignError::Refused(refused.message)),
        Err(WriteError::NotApplied(_)) => {
            return Err(SignError::Unavailable("outcome unknown".to_owned()));
        }
        Err(WriteError::Failed(error)) => return Err(SignError::Unavailable(error.to_string())),
    }
    let region: RegionName = request
        .region
        .parse()
        .map_err(|error| SignError::Refused(format!("{error}")))?;
    let certificate = sign(metadata, &authority, node, region, &request.request)?;
    tracing::info!(%node, region = request.region, "issued a certificate for a joining node");
    Ok(pb::EnrollResponse {
        certificate: certificate.into(),
        ca: vec![authority.certificate().to_vec().into()],
    })
}

/// Builds the command that binds a join token to a node and its key.
fn use_token_command(
    invitation: &Invitation,
    node: NodeId,
    key_hash: &[u8],
    now_ms: u64,
) -> state::UseJoinToken {
    state::UseJoinToken {
        id: invitation.id.clone(),
        secret_hash: invitation.secret_hash.clone().into(),
        key_hash: key_hash.to_vec().into(),
        node: node.0,
        region: invitation.region.clone(),
        now_ms,
    }
}

/// Loads the cluster's CA. Returns `Refused` if the cluster uses operator-supplied certificates.
fn authority(metadata: &Metadata) -> Result<Authority, SignError> {
    let Some(record) = metadata.view().ca()? else {
        return Err(SignError::Refused(
            "this cluster does not sign certificates itself; issue one with `roadstead \
             certs issue`, then set peer.ca, peer.cert and peer.key"
                .to_owned(),
        ));
    };
    let certificate = record.certificate.to_vec().into();
    Authority::load(certificate, record.key.into())
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.to_string()).into())
}

/// Signs a certificate signing request for `node`, and returns the DER-encoded certificate.
fn sign(
    metadata: &Metadata,
    authority: &Authority,
    node: NodeId,
    region: RegionName,
    request: &[u8],
) -> Result<Vec<u8>, SignError> {
    let Some(cluster) = metadata.identity().cluster() else {
        return Err(SignError::Unavailable(
            "this node has not joined a cluster yet".to_owned(),
        ));
    };
    let names = SubjectNames {
        region,
        extra: Vec::new(),
        bound: Some(NodeBinding {
            cluster_id: cluster.cluster_id,
            lineage: cluster.lineage,
            node,
        }),
    };
    let certificate = authority.sign(request, &names, metadata.tuning().cert_lifetime);
    let certificate = certificate
        .map_err(|error| SignError::Refused(format!("failed to sign the certificate: {error}")))?;
    Ok(certificate.to_vec())
}

/// Renews this node's certificate with the CA in its local state. No other node is involved, so a
/// node can rejoin even if its certificate expired during a long partition.
pub fn renew(metadata: &Metadata, store: &Store, tls: &PeerTls) -> Result<(), RenewError> {
    let identity = metadata.identity();
    let authority = authority(metadata)?;
    let request = certs::signing_request(&store.key()?).map_err(|error| {
        SignError::Refused(format!(
            "failed to create a certificate signing request: {error}"
        ))
    })?;
    let region = identity.region().clone();
    let certificate = sign(metadata, &authority, identity.node(), region, &request)?;
    store.save_certificate(&certificate)?;
    if Material::load(&store.files()).is_err() {
        // The CA file may be corrupt too.
        store.save(&[authority.certificate().to_vec()], &certificate)?;
    }
    tls.set(Material::load(&store.files())?);
    tracing::info!("renewed this node's certificate");
    Ok(())
}

/// The reason why this node could not renew its certificate.
#[derive(Debug, thiserror::Error)]
pub enum RenewError {
    #[error(transparent)]
    Sign(#[from] SignError),
    #[error(transparent)]
    File(#[from] FileError),
}

/// Starts a task that renews the certificate when less than a third of its lifetime remains.
pub fn start_renewal(metadata: &Metadata, store: Store, tls: PeerTls, tasks: &Tasks) {
    let lifetime = metadata.tuning().cert_lifetime;
    let interval = RENEWAL_CHECK_INTERVAL.min(lifetime / MIN_CHECKS_PER_LIFETIME);
    let metadata = metadata.clone();
    Loop::restarting(tasks, "certificate-renewal").every_sync(interval, move || {
        if tls.needs_renewal() {
            may_block(|| renew(&metadata, &store, &tls))?;
        }
        Ok(())
    });
}

/// Starts a task that moves the CA key, which the first node generated, from its local file into
/// the replicated state. Retries until it succeeds.
pub fn start_ca_replication(metadata: &Metadata, store: Store, tasks: &Tasks) {
    let replication = Loop::restarting(tasks, "ca-replication").finishing_on(&tasks.stop_token());
    let state = (metadata.clone(), store, tasks.clone());
    replication.run(state, |(metadata, store, owner)| async move {
        let mut failures = 0;
        loop {
            match replicate_ca(&metadata, &store).await {
                Ok(()) => return,
                Err(reason) => tracing::info!(why = %reason, "the CA is not stored in the cluster metadata yet; will retry"),
            }
            if wait_before_retry(&mut failures, &owner).await.is_err() {
                return;
            }
        }
    });
}

/// Writes the local CA key, if there is one, to the replicated state and deletes the local file.
async fn replicate_ca(metadata: &Metadata, store: &Store) -> Result<(), String> {
    use secrecy::ExposeSecret;
    let to_message = |error: FileError| error.to_string();
    let Some((certificate, key)) = store.ca_key().map_err(to_message)? else {
        return Ok(());
    };
    let put = state::PutCa {
        certificate: certificate.into(),
        key: key.expose_secret().to_owned(),
    };
    match metadata.commit(Body::PutCa(put), Budget::default()).await {
        Ok(_) => may_block(|| store.remove_ca_key()).map_err(to_message),
        Err(WriteError::Refused(refused, _)) => {
            Err(format!("{:?}", Some(Outcome::Refused(refused))))
        }
        Err(WriteError::NotApplied(other)) => Err(format!("{other:?}")),
        Err(WriteError::Failed(error)) => Err(error.to_string()),
    }
}
