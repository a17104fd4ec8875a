//! Generates the configuration that makes a container client, such as containerd or Docker, use
//! this registry as a mirror of an upstream.
//!
//! An upstream is a remote registry whose images this cluster fetches on demand and caches under a
//! repository prefix.

use std::time::{Duration, Instant};

use reqwest::Method;

use crate::agent::hosts_file::HostsFile;
use crate::api::types::Upstream;
use crate::cli::connection::docker_config::host;
use crate::cli::output;
use crate::client::{Client, Failure};

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum MirrorClient {
    Containerd,
    Docker,
    Buildkit,
    Podman,
    K3s,
    Talos,
}

/// Returns the `--server` addresses ordered by response time, with unresponsive servers last.
pub async fn nearest_first(client: &Client) -> Vec<String> {
    let probes = client.servers().iter().map(|server| async move {
        let started = Instant::now();
        let request = client.request(Method::GET, &format!("{server}/healthz"));
        let response = tokio::time::timeout(PROBE_TIMEOUT, request.send()).await;
        let latency = match response {
            Ok(Ok(_)) => started.elapsed(),
            _ => Duration::MAX,
        };
        (latency, server.clone())
    });
    let mut servers = futures_util::future::join_all(probes).await;
    servers.sort_by_key(|(latency, _)| *latency);
    servers.into_iter().map(|(_, server)| server).collect()
}

fn has_tls(server: &str) -> bool {
    !server.starts_with("http://")
}

/// Returns the upstream's prefix with a leading slash, or an empty string if it has none.
fn prefix_path(upstream: &Upstream) -> String {
    match upstream.prefix.as_str() {
        "" => String::new(),
        prefix => format!("/{prefix}"),
    }
}

/// Returns the URLs for Docker's `registry-mirrors`. The upstream's mirror host names are
/// preferred, because Docker before version 25 rejects a mirror URL with a path.
fn docker_mirrors(upstream: &Upstream, servers: &[String]) -> Vec<String> {
    let mirror_url = |name: &String| {
        let (scheme, host) = servers.first()?.split_once("://")?;
        let port = host.rsplit_once(':').map(|(_, port)| format!(":{port}"));
        let port = port.filter(|_| !name.contains(':')).unwrap_or_default();
        Some(format!("{scheme}://{name}{port}"))
    };
    if upstream.mirrors.is_empty() {
        servers
            .iter()
            .map(|server| format!("{server}{}", prefix_path(upstream)))
            .collect()
    } else {
        upstream.mirrors.iter().filter_map(mirror_url).collect()
    }
}

impl MirrorClient {
    /// Prints the configuration, and warns if it lets the client bypass a block or policy.
    pub fn print(
        self,
        servers: &[String],
        upstream: &Upstream,
        enforces: bool,
    ) -> Result<(), Failure> {
        let workaround = match self {
            MirrorClient::Containerd | MirrorClient::Podman | MirrorClient::Talos => None,
            MirrorClient::K3s => Some("start k3s with `--disable-default-registry-endpoint`"),
            MirrorClient::Docker | MirrorClient::Buildkit => {
                Some("pull by the prefixed name, or block the upstream in your firewall")
            }
        };
        if let Some(next_step) = workaround.filter(|_| enforces) {
            return Err(Failure::refused(
                "with this client's mirror configuration, it always falls back to the upstream",
                next_step,
            ));
        }
        if !enforces {
            output::eprint(&format!(
                "warning: the client pulls an image that a block or policy refuses from {} instead; {}\n",
                upstream.registry,
                workaround.unwrap_or("add `--enforce`")
            ));
        }
        output::print(&self.render_config(upstream, servers, enforces))
    }

    /// Renders the client's configuration. If the format allows comments, the first line says
    /// where the configuration belongs.
    fn render_config(self, upstream: &Upstream, servers: &[String], enforces: bool) -> String {
        let last = servers.last().filter(|_| enforces);
        let (registry, prefix_path) = (&upstream.registry, prefix_path(upstream));
        match self {
            MirrorClient::Containerd => {
                let file = HostsFile {
                    servers,
                    prefix: Some(&upstream.prefix),
                    fallback: Some(&upstream.address),
                    enforces,
                    ..HostsFile::default()
                };
                format!(
                    "# /etc/containerd/certs.d/{registry}/hosts.toml\n{}",
                    file.render()
                )
            }
            MirrorClient::Docker if registry != "docker.io" => {
                format!(
                    "// Docker supports mirrors only for docker.io: pull {registry} images as HOST{prefix_path}/NAME.\n"
                )
            }
            MirrorClient::Docker => {
                let mirrors = docker_mirrors(upstream, servers);
                let insecure = servers.iter().filter(|server| !has_tls(server));
                let insecure: Vec<&str> = insecure.map(|server| host(server)).collect();
                let mut config = serde_json::json!({"registry-mirrors": mirrors});
                if !insecure.is_empty() {
                    config["insecure-registries"] = insecure.into();
                }
                // This goes into `/etc/docker/daemon.json`, which cannot contain comments.
                format!("{config:#}\n")
            }
            MirrorClient::Buildkit => {
                let mirrors: Vec<String> = servers
                    .iter()
                    .map(|server| format!("\"{}{prefix_path}\"", host(server)))
                    .collect();
                let mut text = format!(
                    "# /etc/buildkit/buildkitd.toml\n[registry.\"{registry}\"]\n  mirrors = [{}]\n",
                    mirrors.join(", ")
                );
                for server in servers.iter().filter(|server| !has_tls(server)) {
                    text += &format!("\n[registry.\"{}\"]\n  http = true\n", host(server));
                }
                text
            }
            MirrorClient::Podman => {
                let (location, is_secure) = match last {
                    Some(last) => (format!("{}{prefix_path}", host(last)), has_tls(last)),
                    // An `--address` mirror without TLS must not disable verification for the real registry.
                    None => (
                        registry.clone(),
                        has_tls(&upstream.address) || host(&upstream.address) != registry,
                    ),
                };
                let mut text = format!(
                    "# /etc/containers/registries.conf.d/{}.conf\n[[registry]]\nprefix = \"{registry}\"\nlocation = \"{location}\"\n{}",
                    upstream.name,
                    if is_secure { "" } else { "insecure = true\n" }
                );
                for server in servers {
                    text.push_str(&format!(
                        "\n[[registry.mirror]]\nlocation = \"{}{prefix_path}\"\ninsecure = {}\n",
                        host(server),
                        !has_tls(server)
                    ));
                }
                text
            }
            // k3s and Talos send no `Roadstead-Names` header. Only a prefix before `/v2` then shows
            // that the rest of the path is the upstream's own name.
            MirrorClient::K3s => {
                let endpoints: Vec<String> = servers
                    .iter()
                    .map(|server| format!("      - \"{server}{prefix_path}/v2\"\n"))
                    .collect();
                format!(
                    "# /etc/rancher/k3s/registries.yaml\nmirrors:\n  {registry}:\n    endpoint:\n{}",
                    endpoints.concat()
                )
            }
            MirrorClient::Talos => {
                let endpoints: Vec<String> = servers
                    .iter()
                    .map(|server| format!("          - \"{server}{prefix_path}/v2\"\n"))
                    .collect();
                // Newer Talos versions also have a dedicated document type for mirrors, but older
                // ones reject it. The warning is needed because containerd rejects a `hosts.toml`
                // that lists a server twice.
                format!(
                    "# talosctl patch machineconfig --patch @{}.yaml\n# This patch appends to the existing endpoints. Remove any that an earlier patch added before you apply it.\nmachine:\n  registries:\n    mirrors:\n      {registry}:\n        endpoints:\n{}        overridePath: true\n{}",
                    upstream.name,
                    endpoints.concat(),
                    if enforces {
                        "        skipFallback: true\n"
                    } else {
                        ""
                    }
                )
            }
        }
    }
}
