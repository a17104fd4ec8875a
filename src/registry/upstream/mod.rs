//! The pull-through cache: fetches content from an upstream registry on first use, once for all
//! regions.
//!
//! Invariants: cached content is served whatever the upstream's state. A cached tag moves only
//! after its new image is stored. The cache never changes pushed content.
//!
//! `origin`, `activity` and `claims` are also used by the blob fetcher. The other modules make up
//! `UpstreamCache`: `tags` and `lists` serve reads, `images` fetches manifests, `revalidation` checks
//! tags, `tag_update` moves them, `admission` and `min_age` apply policies, and `store` commits the
//! results. `completion` fetches missing parts.

pub(super) mod activity;
mod admission;
mod backlog;
pub(super) mod cache;
pub(super) mod claims;
pub(super) mod completion;
mod images;
mod lists;
mod lone_blobs;
mod min_age;
pub(super) mod origin;
mod outage;
mod pins;
mod rate_limits;
pub(crate) mod readings;
mod revalidation;
mod running;
mod signatures;
mod store;
mod tag_checks;
mod tag_lists;
mod tag_source;
mod tag_update;
pub(super) mod tags;
mod trial;
mod updates;
