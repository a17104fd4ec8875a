//! Obtains a node's peer certificate, from operator-provided files or from the cluster's own CA.
//!
//! Peer traffic is unencrypted only on loopback addresses, for a node without authentication, a node
//! of `roadstead dev`, and a cluster of several nodes that 0.8.0 created that way.
//!
//! A certificate from the cluster CA is bound to a node ID, a cluster ID and a lineage. The lineage
//! identifies the cluster's history, and changes with each restore or recovery. A new node enrolls
//! by exchanging a single-use join token for its first certificate.

use crate::cluster::enrollment;
use crate::consensus::Metadata;
use crate::consensus::membership::identity;
use crate::db::kv::Kv;
use crate::net::certs;
use crate::net::certs::{
    Authority, FileError, JoinToken, Material, NodeBinding, PeerFiles, PeerTls, Store, SubjectNames,
};
use crate::net::peers::{ClusterIdentity, Identity, Peers};
use crate::node::config::{Config, JoinMode, JoinTokenSource};
use crate::node::error::NodeError;
use crate::util::input_file;
use crate::util::tasks::Tasks;
use crate::util::tuning::Tuning;

/// The source of a node's peer certificate.
pub enum Certificates {
    /// No TLS.
    Plain,
    /// Issued by the cluster CA, which a single node creates. The nodes of a cluster without one cannot
    /// switch to TLS one at a time, so they keep using none.
    PlainUnlessAlone(Store),
    /// Files provided by the operator.
    Configured(PeerFiles),
    /// Issued by the cluster CA and stored in the data directory.
    Issued {
        store: Store,
        token: Option<JoinTokenSource>,
    },
}

/// A node's peer TLS state during startup, after its identity has been loaded.
#[derive(Default)]
pub struct Prepared {
    pub tls: Option<PeerTls>,
    /// The join token of a new node that has no certificate yet.
    token: Option<JoinToken>,
    store: Option<Store>,
    /// The reason that the certificate is expired or unusable. It is renewed with the CA in the
    /// replicated state, and this error is returned if that fails.
    renewal_reason: Option<NodeError>,
    /// Whether the node is its cluster's only member, and so may create a missing CA.
    is_alone: bool,
}

impl Certificates {
    /// Selects the certificate source for `config`.
    pub(crate) fn from_config(config: &Config) -> Certificates {
        let store = Store::new(&config.data_dir);
        match &config.peer_tls {
            Some(files) => Certificates::Configured(files.clone()),
            None if config.is_peer_listener_exposed()
                || config.join_token.is_some()
                || store.has_certificate()
                || store.has_key() =>
            {
                Certificates::Issued {
                    store,
                    token: config.join_token.clone(),
                }
            }
            None if config.allows_plain_peers() => Certificates::Plain,
            None => Certificates::PlainUnlessAlone(store),
        }
    }

    /// Loads the node's certificate, or prepares a new node to enroll with its join token.
    ///
    /// A bootstrapping node chooses the cluster ID here, because its certificate contains the ID.
    /// It creates the CA before it records itself as the founder. `is_alone` is true for the only
    /// member of an existing cluster.
    pub(super) async fn prepare(
        self,
        identity: &Identity,
        kv: &Kv,
        (join_mode, is_alone): (&JoinMode, bool),
        tasks: &Tasks,
        tuning: &Tuning,
    ) -> Result<Prepared, NodeError> {
        let is_new = identity.cluster().is_none();
        let is_founding = is_new && *join_mode == JoinMode::Bootstrap;
        let (store, token) = match self {
            Certificates::PlainUnlessAlone(store) if is_founding || is_alone => (store, None),
            Certificates::Plain | Certificates::PlainUnlessAlone(_) => {
                return Ok(Prepared::default());
            }
            Certificates::Configured(files) => {
                let tls = load_tls(&files, identity)?;
                tls.watch(files, false, tasks);
                return Ok(Prepared {
                    tls: Some(tls),
                    ..Prepared::default()
                });
            }
            Certificates::Issued { store, token } => (store, token),
        };
        let mut prepared = Prepared {
            is_alone,
            ..Prepared::default()
        };
        if is_founding {
            let cluster = identity::new_cluster();
            let names = subject_names(identity, &cluster);
            store.bootstrap_ca(&cluster.cluster_id, &names, tuning.cert_lifetime)?;
            identity::record_founded_cluster(kv, identity, &cluster.cluster_id, &cluster.lineage)
                .await
                .map_err(NodeError::State)?;
            tracing::info!(
                "created the cluster CA; it will be stored in the replicated state so that any \
                 region can issue certificates to new nodes"
            );
        }
        // A node that never joined may have a certificate for a region name it used earlier.
        let is_for_other_region = is_new
            && token.is_some()
            && matches!(
                load_tls(&store.files(), identity),
                Err(NodeError::OtherCertificate { .. })
            );
        // Whether the cluster has a CA is known only after the log is replayed, so a single node
        // without a certificate gets one as a renewal.
        let was_issued = store.has_certificate() || (!is_new && store.has_key()) || is_alone;
        if was_issued && !is_for_other_region {
            match load_tls(&store.files(), identity) {
                Ok(tls) => {
                    prepared.renewal_reason = check_binding(&tls, &store, identity)?;
                    prepared.tls = Some(tls);
                }
                Err(error @ NodeError::Certificate(_)) if !is_new => {
                    // Until it is renewed, present no certificate. If the CA file is unusable too,
                    // trust a CA that has signed nothing.
                    let path = store.files().ca;
                    let stored = certs::certificates(&path)
                        .and_then(|mut ca| Material::pinned(ca.swap_remove(0)));
                    let material = stored.or_else(|error| {
                        let unknown = Authority::create("none").map_err(|_| error)?;
                        Material::pinned(unknown.certificate().to_vec().into())
                    });
                    prepared.tls = Some(PeerTls::new(material?)?);
                    prepared.renewal_reason = Some(error);
                }
                Err(error) => return Err(error),
            }
        } else if let (Some(token), true) = (token, is_new) {
            let token = read_token(token, identity)?;
            // Until the node has enrolled, trust the token's CA and present no certificate.
            let ca = token.ca.clone().into();
            prepared.tls = Some(PeerTls::new(Material::pinned(ca)?)?);
            prepared.token = Some(token);
        } else {
            return Err(NodeError::NoCertificate);
        }
        prepared.store = Some(store);
        Ok(prepared)
    }
}

/// Creates the CA of a cluster of one node that has none. Returns whether it did.
fn create_missing_ca(metadata: &Metadata, store: &Store, tls: &PeerTls) -> Result<bool, NodeError> {
    let (identity, view) = (metadata.identity(), metadata.view());
    let is_missing = view.ca().map_err(NodeError::State)?.is_none()
        && view.nodes().map_err(NodeError::State)?.len() <= 1;
    let Some(cluster) = identity.cluster().filter(|_| is_missing) else {
        return Ok(false);
    };
    let names = subject_names(identity, &cluster);
    store.bootstrap_ca(&cluster.cluster_id, &names, metadata.tuning().cert_lifetime)?;
    tls.set(Material::load(&store.files())?);
    tracing::info!("created the cluster CA; other nodes now need a join token or the join secret");
    Ok(true)
}

fn subject_names(identity: &Identity, cluster: &ClusterIdentity) -> SubjectNames {
    SubjectNames {
        region: identity.region().clone(),
        extra: Vec::new(),
        bound: Some(NodeBinding {
            cluster_id: cluster.cluster_id.clone(),
            lineage: cluster.lineage.clone(),
            node: identity.node(),
        }),
    }
}

/// Loads the certificate files and checks that they are for this node's region.
fn load_tls(files: &PeerFiles, identity: &Identity) -> Result<PeerTls, NodeError> {
    let material = Material::load(files)?;
    let region = material.leaf().map(|leaf| leaf.region.clone());
    if let Some(found) = region.filter(|region| region != identity.region()) {
        return Err(NodeError::OtherCertificate {
            found,
            expected: identity.region().clone(),
            path: files.own.cert.clone(),
        });
    }
    Ok(PeerTls::new(material)?)
}

/// Checks that an issued certificate belongs to this node.
///
/// Returns `Ok(Some(reason))` if the certificate must be renewed because a recovery has started a
/// new lineage since it was issued.
fn check_binding(
    tls: &PeerTls,
    store: &Store,
    identity: &Identity,
) -> Result<Option<NodeError>, NodeError> {
    let material = tls.material();
    let Some(bound) = material.leaf().and_then(|leaf| leaf.bound.clone()) else {
        return Ok(None);
    };
    let path = store.files().own.cert;
    if bound.node != identity.node() {
        return Err(NodeError::OtherNode {
            path,
            found: bound.node,
            expected: identity.node(),
        });
    }
    let is_other_lineage = |cluster: &ClusterIdentity| cluster.lineage != bound.lineage;
    Ok(identity
        .cluster()
        .filter(is_other_lineage)
        .map(|cluster| NodeError::OtherLineage {
            path,
            found: bound.lineage,
            expected: cluster.lineage,
        }))
}

/// Reads the join token and checks that it is for this node's region and role.
fn read_token(source: JoinTokenSource, identity: &Identity) -> Result<JoinToken, NodeError> {
    let text = match source {
        // `Word` holds the token itself.
        JoinTokenSource::Word(text) => text,
        JoinTokenSource::File(path) => {
            input_file::read_to_string(&path).map_err(|source| FileError::Read { path, source })?
        }
    };
    let token: JoinToken = text.parse()?;
    if token.region != *identity.region() {
        return Err(NodeError::OtherToken {
            found: token.region,
            expected: identity.region().clone(),
        });
    }
    if token.role != identity.role() {
        return Err(NodeError::OtherRole {
            found: token.role,
            expected: identity.role(),
        });
    }
    Ok(token)
}

impl Prepared {
    /// Returns whether peers reject the node until its certificate is renewed.
    pub(super) fn needs_renewal(&self) -> bool {
        self.renewal_reason.is_some()
    }

    /// Exchanges the join token for the node's first certificate. Does nothing without a token.
    pub(crate) async fn enroll(
        &mut self,
        peers: &Peers,
        addresses: &[String],
        tasks: &Tasks,
    ) -> Result<(), NodeError> {
        let (Some(token), Some(store), Some(tls)) = (self.token.take(), &self.store, &self.tls)
        else {
            return Ok(());
        };
        tls.set(enrollment::enroll(peers, &token, store, addresses, tasks).await?);
        Ok(())
    }

    /// Renews an unusable certificate, then starts the tasks that reload and renew it and store
    /// the CA in the replicated state. Does nothing unless the cluster issues the certificate.
    pub(crate) fn start_renewal(self, metadata: &Metadata, tasks: &Tasks) -> Result<(), NodeError> {
        let (Some(store), Some(tls)) = (self.store, self.tls) else {
            return Ok(());
        };
        if let Some(error) = self.renewal_reason
            && !(self.is_alone && create_missing_ca(metadata, &store, &tls)?)
        {
            if let Err(reason) = enrollment::renew(metadata, &store, &tls) {
                tracing::error!(why = %reason, "failed to renew this node's unusable certificate");
                return Err(error);
            }
            metadata.peers().reconnect();
            tracing::warn!(%error, "renewed this node's certificate because it was unusable");
        }
        tls.watch(store.files(), true, tasks);
        enrollment::start_ca_replication(metadata, store.clone(), tasks);
        enrollment::start_renewal(metadata, store, tls, tasks);
        Ok(())
    }
}
