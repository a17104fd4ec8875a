//! Keeps the addresses of the default cluster in step with its membership.
//!
//! Every remembered address gets the credential of the login. An address is therefore added only if
//! an address that is already remembered lists it, in a response that is up to date, names the same
//! cluster and was not redirected. A plain HTTP address never follows from an HTTPS one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::api::endpoints::ListAddresses;
use crate::api::types::RegistryAddresses;
use crate::cli::connection::default_cluster::DefaultCluster;
use crate::cli::connection::docker_config;
use crate::cli::connection::options::{Connection, is_loopback, normalize_server_url};
use crate::cli::output;

/// Allows for the time that a region waits for an unreachable one.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const REFRESH_INTERVAL: Duration = Duration::from_secs(3600);

/// When a command updates the default cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refresh {
    /// Before it starts, because it tests every address.
    Before,
    /// After it has succeeded, because it may have changed the membership or waited for a change.
    After,
    /// After it has succeeded, if the last update is older than [`REFRESH_INTERVAL`].
    Periodic,
}

/// Runs `command`, and updates the default cluster if `connection` uses it. `command` must not
/// have opened a client yet if `refresh` is [`Refresh::Before`].
pub(crate) async fn with_refresh<E>(
    connection: Connection,
    refresh: Refresh,
    command: impl Future<Output = Result<(), E>>,
) -> Result<(), E> {
    if refresh == Refresh::Before {
        follow(&connection, None).await;
        return command.await;
    }
    command.await?;
    // A command that has not contacted the cluster must not start to.
    if let Some(responder) = connection.responder()
        && connection.server.is_empty()
        && connection.data_dir.is_none()
        && (refresh == Refresh::After || DefaultCluster::take_turn(REFRESH_INTERVAL))
    {
        follow(&connection, Some(&responder)).await;
    }
    Ok(())
}

/// Adopts the addresses that the first trusted server lists, or that `only` lists. Without a usable
/// response, the addresses stay as they are.
async fn follow(connection: &Connection, only: Option<&str>) {
    let earlier = connection.default_cluster();
    let Some(earlier) = earlier.filter(|_| connection.server.is_empty()) else {
        return;
    };
    let Ok(client) = connection.open_without_redirects() else {
        return;
    };
    let client = client.with_timeout(REQUEST_TIMEOUT).quiet();
    for source in earlier.addresses() {
        if only.is_some_and(|only| only != source) || !is_safe(&source, &earlier.servers[0]) {
            continue;
        }
        let server = client.filter_servers(|url| url == source);
        let Ok(found) = server.send(ListAddresses {}).await else {
            continue;
        };
        if !found.is_current {
            continue;
        }
        if !earlier.cluster_id.is_empty() && found.cluster_id != earlier.cluster_id {
            output::eprint(&format!(
                "warning: {source} belongs to another cluster than the remembered one; run `roadstead login HOST --remember`\n"
            ));
            continue;
        }
        let updated = with_addresses(&earlier, &found, &source);
        // A login or a logout during the request takes precedence.
        let is_unchanged = || DefaultCluster::load().ok().flatten().as_ref() == Some(&earlier);
        if updated != earlier && is_unchanged() {
            // If the directory is read-only, each command updates its own copy.
            let _ = updated.store();
        }
        connection.use_default_cluster(updated);
        return;
    }
}

/// Returns `earlier` with the addresses that its server `source` has listed. A region that did not
/// respond keeps its addresses.
pub(crate) fn with_addresses(
    earlier: &DefaultCluster,
    found: &RegistryAddresses,
    source: &str,
) -> DefaultCluster {
    let is_login = |url: &String| earlier.servers.contains(url);
    let is_trusted = |url: &String| {
        is_login(url)
            || is_safe(url, &earlier.servers[0])
                && (earlier.published.contains(url) || is_safe(url, source))
    };
    let trusted = |urls: &BTreeSet<String>| {
        let urls = urls.iter().flat_map(|url| normalize_server_url(url));
        BTreeSet::from_iter(urls.filter(is_trusted))
    };
    let responding = found.regions.iter();
    let mut regions =
        BTreeMap::from_iter(responding.map(|(name, urls)| (name.clone(), trusted(urls))));
    for (name, urls) in &earlier.regions {
        if found.unreachable.contains(name) {
            regions.insert(name.clone(), trusted(urls));
        } else if let Some(current) = regions.get_mut(name) {
            // The user chose the address of the login, so it stays for as long as its region.
            current.extend(urls.iter().filter(|url| is_login(url)).cloned());
        }
    }
    let had_region = |url: &String| earlier.regions.values().any(|urls| urls.contains(url));
    let mut listed = trusted(&found.urls);
    listed.extend(regions.values().flatten().cloned());
    if !found.unreachable.is_empty() {
        let of_unknown_region = earlier.published.iter().filter(|url| !had_region(url));
        listed.extend(of_unknown_region.filter(|url| is_trusted(url)).cloned());
    }
    // An address of the login that no region has ever listed is a load balancer or a proxy.
    let has_left = |url: &String| {
        (had_region(url) || earlier.retired.contains(url))
            && !listed.contains(url)
            && !listed.is_empty()
    };
    let retired = earlier.servers.iter().filter(|url| has_left(url));
    let published = listed.iter().filter(|url| !is_login(url));
    DefaultCluster {
        retired: retired.cloned().collect(),
        published: published.cloned().collect(),
        regions,
        cluster_id: found.cluster_id.clone(),
        ..earlier.clone()
    }
}

/// Returns whether the credential of a login at `server` may go to the published `url`. A remote
/// cluster's loopback address would lead to this machine.
fn is_safe(url: &str, server: &str) -> bool {
    let is_local = |url: &str| is_loopback(docker_config::host(url));
    (url.starts_with("https:") || server.starts_with("http:") && is_local(url) == is_local(server))
        && (is_local(server) || !is_local(url))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn login(server: &str) -> DefaultCluster {
        DefaultCluster {
            servers: vec![server.to_owned()],
            ..DefaultCluster::default()
        }
    }

    /// Lists regions at `https://NAME`. `!r1` is unreachable.
    fn members(names: &str) -> RegistryAddresses {
        let mut found = RegistryAddresses::default();
        for name in names.split(' ') {
            if let Some(name) = name.strip_prefix('!') {
                found.unreachable.push(name.to_owned());
            } else {
                let url = format!("https://{name}");
                found.urls.insert(url.clone());
                found.regions.insert(name.to_owned(), [url].into());
            }
        }
        found
    }

    fn hosts(cluster: &DefaultCluster) -> String {
        cluster.addresses().join(" ").replace("https://", "")
    }

    #[test]
    fn addresses_follow_the_membership() {
        let mut cluster = login("https://r1");
        for (names, expected) in [
            ("r1 r2 r3", "r1 r2 r3"),
            ("r1 r2 r3 r4", "r1 r2 r3 r4"),
            ("!r1 !r2 r4", "r1 r2 r4"),
            ("r2 r4", "r2 r4"),
            ("!r2 r4", "r2 r4"),
            ("r1 r2", "r1 r2"),
        ] {
            cluster = with_addresses(&cluster, &members(names), "https://r2");
            assert_eq!(hosts(&cluster), expected, "{names}");
            assert_eq!(cluster.servers, ["https://r1"], "the credential's key");
        }
    }

    #[test]
    fn an_unlisted_address_of_the_login_stays() {
        let mut cluster = login("https://balancer");
        for names in ["r1 r2", "r2"] {
            cluster = with_addresses(&cluster, &members(names), "https://balancer");
            assert_eq!(hosts(&cluster), format!("balancer {names}"));
        }
    }

    #[test]
    fn an_address_without_a_region_stays_until_all_regions_respond() {
        let text = r#"{"servers": ["https://r1"], "published": ["https://r2", "https://r3"]}"#;
        let mut cluster: DefaultCluster = serde_json::from_str(text).unwrap();
        for (names, expected) in [("r1 !r2", "r1 r2 r3"), ("r1 r2", "r1 r2")] {
            cluster = with_addresses(&cluster, &members(names), "https://r1");
            assert_eq!(hosts(&cluster), expected, "{names}");
        }
    }

    #[test]
    fn https_never_leads_to_plain_http() {
        let mut found = members("r1");
        let plain = "http://r2".to_owned();
        found.urls.insert(plain.clone());
        found
            .regions
            .insert("r2".to_owned(), [plain.clone()].into());
        for (server, source, expected) in [
            ("https://a", "https://a", false),
            ("http://a", "https://r1", false),
            ("http://a", "http://a", true),
        ] {
            let cluster = with_addresses(&login(server), &found, source);
            assert_eq!(cluster.has(&plain), expected, "{server} {source}");
        }
    }

    #[test]
    fn credentials_go_to_no_less_secure_address() {
        for (server, url, expected) in [
            ("https://a.example", "https://r1.example", true),
            ("https://a.example", "http://r1.example", false),
            ("https://a.example", "https://127.0.0.1:5000", false),
            ("http://a.example", "http://r1.example", true),
            ("http://a.example", "http://localhost:5000", false),
            ("http://127.0.0.1:5000", "http://127.0.0.1:5001", true),
            ("http://127.0.0.1:5000", "http://10.0.0.1:5000", false),
            ("http://127.0.0.1:5000", "https://r1.example", true),
        ] {
            assert_eq!(is_safe(url, server), expected, "{server} {url}");
        }
    }
}
