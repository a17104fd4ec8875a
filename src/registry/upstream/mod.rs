//! The pull-through cache: fetches content from an upstream registry on first use, once for all
//! regions.
//!
//! Invariants: cached content is served whatever the upstream's state. A cached tag moves only
//! after its new image is stored. The cache never changes pushed content.
//!
//! `origin` and `claims` are also used by the blob fetcher. The other modules make up
//! `UpstreamCache`: `tags` and `lists` serve reads, `images` fetches manifests, `admission` applies
//! policies to them, and `store` commits them. `completion` fetches missing parts.

mod admission;
mod backlog;
pub(super) mod cache;
pub(super) mod claims;
pub(super) mod completion;
mod images;
mod lists;
mod lone_blobs;
pub(super) mod origin;
mod pins;
mod rate_limits;
mod running;
mod signatures;
mod store;
mod tag_lists;
pub(super) mod tags;
mod updates;
