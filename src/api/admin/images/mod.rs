//! Routes for images and repositories. To a caller without the pull permission, a repository
//! appears not to exist.

mod argument;
mod badges;
pub mod blocks;
pub mod comparison;
mod complete;
pub mod contents;
pub mod copy;
pub mod deletions;
pub mod history;
pub mod holds;
pub mod names;
mod outlook;
pub mod pins;
pub mod pulls;
pub mod recycle_bin;
pub mod repositories;
pub mod scan_results;
pub mod search;
mod tag_page;
mod tag_selection;
pub mod tags;
pub mod untagged;
