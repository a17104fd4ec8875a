//! Blob placement between regions: replicas, on-demand fetches, repair and scrubbing.

mod all_regions;
mod crowds;
mod delta;
mod lazy_fetch;
mod missing_files;
mod outages;
mod repair;
pub mod replicas;
mod residency;
mod retags;
mod scrub;
mod shares;
mod slow_link;
mod sparse;
mod under_replicated;
