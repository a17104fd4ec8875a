//! The endpoints of the admin API, with one file for each subject. See [`crate::model::endpoint`].

mod accounts;
mod backup;
mod configuration;
mod drill_images;
mod drills;
mod images;
mod in_use;
mod integrations;
mod lifecycle;
mod parameters;
mod regions;
mod status;
mod storage;
mod transfers;

pub(crate) use accounts::*;
pub(crate) use backup::*;
pub(crate) use configuration::*;
pub(crate) use drill_images::*;
pub(crate) use drills::*;
pub(crate) use images::*;
pub(crate) use in_use::*;
pub(crate) use integrations::*;
pub(crate) use lifecycle::*;
pub(crate) use regions::*;
pub(crate) use status::*;
pub(crate) use storage::*;
pub(crate) use transfers::*;
