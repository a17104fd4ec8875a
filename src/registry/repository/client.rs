//! The properties of a client's request that affect the operations of a `Repository`.

use std::net::IpAddr;

use crate::model::access::AccountName;

/// Describes one request of a registry client. It is complete before the request is authorized, and
/// never changes. The default describes a request of the admin API or of a peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClientRequest {
    /// The address that `anonymous-from` matches.
    pub address: Option<IpAddr>,
    pub is_head: bool,
    /// Set for the HEAD request with which containerd checks content that it is about to push.
    pub uploads_if_missing: bool,
    /// If set, a manifest read does not count as a pull.
    pub is_probe: bool,
    /// Set for a drill's read of a real image. It leaves only a pull record, contacts no upstream,
    /// and has no exemption from pull policies. It is authorized only with `*:admin`.
    pub is_drill: bool,
    /// Set if the client is another Roadstead, or its CLI.
    pub is_transfer: bool,
    /// Set if the credentials are a Kubernetes node's, which pulls for the author of any Pod.
    pub is_node_login: bool,
    /// If set, reads return only completely stored images and never contact an upstream.
    pub is_complete_only: bool,
    /// The unverified user name of a scanner that reads a manifest, in a registry without accounts.
    pub claimed_scanner: Option<AccountName>,
}
