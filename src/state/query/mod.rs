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

pub use access::accounts;
pub use deletion::gc::{BlobReferences, GcPause};
pub use deletion::history::{DeletedTag, LegalHold};
pub use deletion::recycle_bin::Binned;
pub use deletion::restore::{RestorePlan, RestoreScope};
pub use deletion::untagged::Untagged;
pub use images::completeness::Incomplete;
pub use images::contents::{Copies, Image};
pub use images::manifests::StoredManifest;
pub use images::referrers::Referrer;
#[cfg(test)]
pub(crate) use images::search::SearchPage;
pub(crate) use images::search::{ManifestLocation, SearchQuery};
pub use images::sync_ledger::SyncPeer;
pub use integrations::scans::ScanResult;
pub use integrations::upstreams::CachedImage;
pub use placement::blobs::{Blob, Holder};
pub(crate) use placement::lost::{Absence, LostBlobs};
pub(crate) use placement::policies::AckPolicy;
pub use placement::risk::Risk;
pub(crate) use placement::risk::Serving;
pub use placement::under_replicated::UnderReplicatedPush;
pub(crate) use view::LastBackups;
pub use view::{Cluster, View};

pub use crate::state::machine::members::node_info::NodeInfo;
pub use crate::state::machine::placement::placements::{Placement, UnderReplicated};
