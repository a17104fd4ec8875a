//! Upstream registries of the pull-through cache: validates their settings, and selects the
//! upstream for a request. Performs no I/O.
//!
//! An upstream is cached under a local prefix: `library/nginx` becomes `hub/library/nginx`. Those
//! repositories are read-only unless the upstream is `open`, which also allows pushes to them. A
//! "pin" names an image that stays cached and up to date. A "mirror host" is an additional host
//! name of this registry that selects the upstream without the prefix.

mod acr;
mod ecr;
mod mapping;
mod names;
mod selection;
mod settings;
mod test_step;
#[cfg(test)]
mod tests;

pub(crate) use acr::check_acr_login;
pub use ecr::EcrApi;
pub(crate) use mapping::canonical_name;
pub(crate) use names::{NAMES_HEADER, NameKind, RemoteName};
pub use selection::{UpstreamSelector, select_upstream};
pub(crate) use settings::{
    DEFAULT_TAG_TTL, DOCKER_HUB_ADDRESS, check_platforms, check_token_hosts,
};
pub use settings::{Pinned, Upstream, owner, parse_address};
pub(crate) use test_step::{StepResult, TestStep};
