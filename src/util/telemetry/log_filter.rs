//! Translates log filters that name the modules of earlier releases.
//!
//! A log target is the path of the module that logs. `EnvFilter` matches targets by string prefix,
//! applies the longest match, and lets a later directive replace an equal one.

const CRATE: &str = "roadstead::";

/// Modules that no release had. A directive within one of them overrides all translations.
const NEW_MODULES: &str = "api::admin api::console api::distribution api::ops api::peer auth \
    consensus db jobs model net node::backup node::config state util";

/// Returns `filter` with additional directives for the code that has moved out of its targets.
pub(crate) fn translate(filter: &str) -> String {
    let mut directives: Vec<_> = filter.split(',').filter_map(split_directive).collect();
    // If two directives translate to the same target, the more specific one must come last.
    directives.sort_by_key(|(module, _)| module.len());
    let is_overridden = |target: &str| {
        directives.iter().any(|(module, _)| {
            target.starts_with(module) && NEW_MODULES.split(' ').any(|new| module.starts_with(new))
        })
    };

    let mut translated = String::new();
    for (module, rest) in &directives {
        for target in moved_from(module) {
            if !is_overridden(&target) {
                translated += &format!("{CRATE}{target}{rest},");
            }
        }
    }
    translated + filter
}

/// Splits `roadstead::module[span]=level` into the module and everything after it. Returns `None`
/// for a directive that does not name a module of this crate.
fn split_directive(directive: &str) -> Option<(&str, &str)> {
    let path = directive.strip_prefix(CRATE)?;
    Some(path.split_at(path.find(['[', '=']).unwrap_or(path.len())))
}

/// Returns the current paths of the code that the prefix `module` once matched and no longer does.
fn moved_from(module: &str) -> Vec<String> {
    let mut targets: Vec<String> = MOVES
        .iter()
        .filter_map(|(old, new)| match module.strip_prefix(old) {
            Some(submodule) => Some(format!("{new}{submodule}")),
            None => old.starts_with(module).then(|| (*new).to_owned()),
        })
        .filter(|target| !target.starts_with(module))
        .collect();
    // A target within another is redundant, and its length could outrank a narrower directive.
    targets.sort();
    targets.dedup_by(|target, previous| target.starts_with(previous.as_str()));
    targets
}

/// The released and current paths of modules with log statements. An entry includes submodules, and
/// a module that was split has several entries.
const MOVES: &[(&str, &str)] = &[
    ("api", "api::admin"),
    ("api::error", "api::admin::call::error"),
    ("api::status", "api::admin::call::nodes"),
    ("audit", "util::audit"),
    ("blobs::adopt_store", "blobs::disk::adopt_store"),
    ("blobs::blob", "blobs::disk::blob"),
    ("blobs::cache", "blobs::disk_cache::cache"),
    ("blobs::cached", "blobs::disk_cache::cache"),
    ("blobs::claim", "blobs::prefix_owner::claim"),
    ("blobs::connect", "blobs::object_storage::connect"),
    ("blobs::credentials", "blobs::object_storage::credentials"),
    ("blobs::evict", "blobs::disk_cache::evict"),
    ("blobs::health", "blobs::object_storage::health"),
    ("blobs::migrate", "blobs::migration::migrate"),
    ("blobs::moving", "blobs::migration::migrate"),
    ("blobs::ownership", "blobs::prefix_owner::ownership"),
    ("blobs::reconcile", "blobs::disk_cache::reconcile"),
    ("blobs::recover", "blobs::disk_cache::recover"),
    ("blobs::repair", "blobs::disk_cache::repair"),
    ("blobs::shed", "blobs::disk_cache::evict"),
    ("blobs::staging", "blobs::incoming::staging"),
    ("blobs::take_over", "blobs::disk::adopt_store"),
    ("blobs::upload", "blobs::incoming::upload"),
    ("certs", "net::certs"),
    ("cluster::bins", "jobs::retention::recycle_bin"),
    ("cluster::cached_images", "jobs::retention::cached_images"),
    ("cluster::distances", "cluster::latency"),
    ("cluster::enrolling", "cluster::enrollment"),
    ("cluster::garbage", "jobs::gc"),
    ("cluster::measures", "cluster::gauges"),
    ("cluster::repair::rounds", "cluster::repair::planner"),
    ("cluster::retention", "jobs::retention::tags"),
    ("cluster::scanning", "jobs::scanning"),
    ("cluster::take_over", "cluster::failover"),
    ("cluster::unmet", "cluster::under_replicated"),
    ("cluster::untagged", "jobs::retention::untagged"),
    ("cluster::webhooks", "jobs::webhooks"),
    ("config", "node::config"),
    ("durability", "util::durability"),
    ("http", "api::distribution"),
    ("login", "auth"),
    ("login::ci", "auth::issuers"),
    ("login::first", "auth::bootstrap"),
    ("login::sign_in", "auth::sso"),
    ("login::sign_in::directory", "auth::sso::ldap"),
    ("login::sign_in::exchange", "auth::sso::client"),
    ("login::sign_in::typed", "auth::sso::ldap_password"),
    ("metadata", "consensus"),
    ("metadata::acknowledged", "db::wal::acknowledged"),
    ("metadata::agreement", "consensus::membership::divergence"),
    ("metadata::boot", "consensus::membership::boot"),
    ("metadata::boot", "consensus::raft::watch"),
    ("metadata::follow", "consensus::raft::watch"),
    ("metadata::join", "consensus::membership::join"),
    ("metadata::kv", "db::kv"),
    ("metadata::leading", "consensus::leader::placement"),
    ("metadata::log::files", "db::wal::files"),
    ("metadata::log_size", "consensus::raft::compaction"),
    ("metadata::log_store", "consensus::raft::log_store"),
    ("metadata::noticed", "consensus::usage"),
    ("metadata::propose", "consensus::leader::propose"),
    ("metadata::query", "state::query"),
    ("metadata::raft::acknowledged", "db::wal::acknowledged"),
    ("metadata::raft::log::files", "db::wal::files"),
    ("metadata::sending", "consensus::snapshot::send"),
    ("metadata::serve", "consensus::raft::server"),
    ("metadata::serve", "consensus::snapshot::server"),
    ("metadata::state", "state::machine"),
    ("node::founding", "node::bootstrap_guard"),
    ("ops", "api::ops"),
    ("peers", "net::peers"),
    ("peers::moves", "net::peers::address_changes"),
    ("peers::start", "net::peers::ping"),
    ("registry::ageing", "registry::links::presence"),
    ("registry::arrivals", "registry::push::late_blobs"),
    ("registry::backup", "registry::pull::replica"),
    ("registry::blobs", "registry::pull::replica"),
    ("registry::bringing", "registry::placement::repair"),
    ("registry::catalog", "registry::upstream::cache"),
    ("registry::draining", "registry::placement::drain"),
    ("registry::eviction", "registry::placement::eviction"),
    ("registry::fetch", "registry::pull::fetch"),
    ("registry::garbage", "registry::gc"),
    ("registry::garbage::presence", "registry::links::presence"),
    ("registry::handing", "registry::uploads::forward"),
    ("registry::inventory", "registry::placement::inventory"),
    ("registry::manifests", "registry::push::manifest"),
    (
        "registry::placement::prefetch",
        "registry::placement::repair",
    ),
    ("registry::placement::store", "registry::storage::migration"),
    (
        "registry::placement::take_over",
        "registry::storage::backend",
    ),
    ("registry::pull::holders", "registry::pull::fetcher"),
    ("registry::push::forward", "registry::uploads::forward"),
    ("registry::push::receipts", "registry::local::blobs"),
    ("registry::push::replicate", "registry::push::replicator"),
    (
        "registry::push::sessions::table",
        "registry::uploads::table",
    ),
    ("registry::receipts", "registry::local::blobs"),
    ("registry::scrub::aside", "registry::scrub::scrubber"),
    (
        "registry::scrub::findings",
        "registry::placement::inventory",
    ),
    ("registry::scrub::findings", "registry::scrub::resolve"),
    ("registry::scrub::findings", "registry::scrub::state"),
    ("registry::scrub::quarantine", "registry::scrub::scrubber"),
    ("registry::scrub::record", "registry::scrub::progress"),
    ("registry::scrub::settle", "registry::scrub::resolve"),
    ("registry::sending", "registry::push::replicator"),
    ("registry::sessions", "registry::uploads::table"),
    ("registry::sources", "registry::pull::fetcher"),
    ("registry::surplus", "registry::placement::surplus"),
    ("registry::taking", "registry::placement::repair"),
    ("registry::uploads", "registry::start"),
    (
        "registry::upstream::allowances",
        "registry::upstream::rate_limits",
    ),
    (
        "registry::upstream::lists",
        "registry::upstream::completion",
    ),
    ("remote", "net::remote"),
    ("request_id", "util::request_id"),
    ("rpc", "api::peer"),
    ("server", "net::server"),
    ("server::local", "net::server::admin_socket"),
    ("telemetry", "util::telemetry"),
    ("traces", "util::traces"),
    ("transfer::run", "transfer::tag"),
];

#[cfg(test)]
mod tests {
    use std::path::Path;

    use tracing::Level;
    use tracing_subscriber::filter::Targets;

    use super::*;

    /// Returns whether `filter` enables the debug events of `module`. `Targets` ranks directives
    /// like `EnvFilter`, and can be queried without a call site.
    fn enables(filter: &str, module: &str) -> bool {
        let targets: Targets = translate(filter).parse().unwrap();
        targets.would_enable(&format!("{CRATE}{module}"), &Level::DEBUG)
    }

    #[test]
    fn split_module_selects_all_of_its_parts() {
        let filter = "info,roadstead::metadata=debug";
        for module in ["consensus", "state::machine", "db::kv", "db::wal::files"] {
            assert!(enables(filter, module), "{module}");
        }
        assert!(!enables(filter, "registry"));
    }

    #[test]
    fn submodule_selects_only_its_own_code() {
        let filter = "debug,roadstead::http::access_log=off";
        assert!(!enables(filter, "api::distribution::access_log"));
        assert!(enables(filter, "api::distribution::dispatch"));

        let filter = "roadstead::cluster::webhooks=trace";
        assert!(enables(filter, "jobs::webhooks::sender"));
        assert!(!enables(filter, "jobs::scanning"));
    }

    #[test]
    fn most_specific_directive_wins_in_any_order() {
        for filter in [
            "roadstead::metadata=debug,roadstead::metadata::raft=off",
            "roadstead::metadata::raft=off,roadstead::metadata=debug",
        ] {
            assert!(!enables(filter, "db::wal::files"), "{filter}");
            assert!(!enables(filter, "consensus::raft::watch"), "{filter}");
            assert!(enables(filter, "consensus"), "{filter}");
        }
        let filter = "roadstead::http=debug,roadstead::api=off,roadstead=off";
        assert!(enables(filter, "api::distribution::access_log"));
        assert!(!enables(filter, "api::admin"));
    }

    #[test]
    fn current_paths_override_translations() {
        let filter = "roadstead::jobs=debug,roadstead::cluster=off";
        assert!(enables(filter, "jobs::webhooks::sender"));
        assert!(!enables(filter, "cluster::repair"));
    }

    #[test]
    fn keeps_span_filters_and_unrelated_directives() {
        assert_eq!(
            translate("roadstead::audit[request]=off"),
            "roadstead::util::audit[request]=off,roadstead::audit[request]=off"
        );
        let filter = "warn,roadstead=info,roadstead::db=debug,hyper::server=off";
        assert_eq!(translate(filter), filter);
    }

    #[test]
    fn moves_point_to_existing_modules() {
        let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
        for (_, new) in MOVES {
            let path = src.join(new.replace("::", "/"));
            assert!(
                path.is_dir() || path.with_extension("rs").is_file(),
                "{new}"
            );
        }
    }
}
