//! Read-only queries on the local copy of the replicated state, as methods of [`View`].
//!
//! Queries use neither the network nor a clock. A view is not a snapshot: each read sees the latest
//! applied entry, so two reads may see different states. Values that must be consistent with each
//! other have to come from one call.

pub mod accounts;
mod blobs;
mod buckets;
mod catalog;
mod ci;
mod completeness;
mod configuration;
pub(crate) mod copies;
mod deletions;
mod exemptions;
mod gc;
mod history;
mod images;
pub(crate) mod in_use;
pub(crate) mod issuers;
mod join_tokens;
mod maintenance;
mod manifests;
mod networks;
mod nodes;
mod policies;
mod pulls;
mod records;
mod recycle_bin;
mod referrers;
mod replicas;
mod replication_rules;
mod restore;
mod risk;
mod scans;
mod search;
mod search_scope;
mod secrets;
mod sync_ledger;
mod under_replicated;
mod untagged;
mod upstreams;
mod usage;
pub(crate) mod view;
mod webhooks;

pub use blobs::{Blob, Holder};
pub use completeness::Incomplete;
pub use gc::{BlobReferences, GcPause};
pub use history::{DeletedTag, LegalHold};
pub use images::{Copies, Image};
pub use manifests::StoredManifest;
pub(crate) use policies::AckPolicy;
pub use recycle_bin::Binned;
pub use referrers::Referrer;
pub use restore::{RestorePlan, RestoreScope};
pub use risk::Risk;
pub(crate) use risk::Serving;
pub use scans::ScanResult;
#[cfg(test)]
pub(crate) use search::SearchPage;
pub(crate) use search::{ManifestLocation, SearchQuery};
pub use sync_ledger::SyncPeer;
pub use under_replicated::UnderReplicatedPush;
pub use untagged::Untagged;
pub use upstreams::CachedImage;
pub(crate) use view::LastBackups;
pub use view::{Cluster, View};

pub use crate::state::machine::members::node_info::NodeInfo;
pub use crate::state::machine::placement::placements::{Placement, UnderReplicated};
