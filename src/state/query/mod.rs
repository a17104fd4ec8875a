//! Read-only queries on the local copy of the replicated state, as methods of [`View`].
//! They are grouped by the same subjects as the command handlers.
//!
//! Queries use neither the network nor a clock. A view is not a snapshot: each read sees the latest
//! applied entry, so two reads may see different states. Values that must be consistent with each
//! other have to come from one call.

pub(crate) mod access;
mod configuration;
mod consumers;
pub(crate) mod deletion;
pub(crate) mod images;
mod integrations;
mod members;
mod placement;
mod records;
mod running;
pub(crate) mod view;

pub(crate) use access::accounts;
#[cfg(test)]
pub(crate) use deletion::gc::BlobReferences;
pub(crate) use deletion::gc::GcPause;
pub(crate) use deletion::recycle_bin::Binned;
pub(crate) use deletion::restore::{RestorePlan, RestoreScope};
pub(crate) use deletion::untagged::Untagged;
pub(crate) use images::completeness::Incomplete;
pub(crate) use images::contents::{Copies, Image};
pub(crate) use images::manifests::StoredManifest;
pub(crate) use images::referrers::Referrer;
#[cfg(test)]
pub(crate) use images::search::SearchPage;
pub(crate) use images::search::{ManifestLocation, SearchQuery};
pub(crate) use images::sync_ledger::SyncPeer;
pub(crate) use integrations::scans::ScanResult;
pub(crate) use integrations::upstreams::CachedImage;
pub(crate) use members::precautions::Precautions;
pub(crate) use placement::blobs::{Blob, Holder};
pub(crate) use placement::lost::{Absence, LostBlobs};
pub(crate) use placement::policies::AckPolicy;
#[cfg(test)]
pub(crate) use placement::risk::Risk;
pub(crate) use placement::risk::Serving;
pub(crate) use placement::shares::{RegionShare, ReplicaOutlook};
pub(crate) use placement::under_replicated::UnderReplicatedPush;
pub(crate) use view::Cluster;
pub(crate) use view::LastBackups;
pub use view::View;

pub use crate::state::machine::members::node_info::NodeInfo;
pub(crate) use crate::state::machine::placement::placements::Placement;
