//! Defines and runs the subcommands of `roadstead upstream`, which manage pull-through caches.
//!
//! An upstream is a remote registry whose images this cluster fetches on demand and caches under a
//! repository prefix. A pin keeps an image fully cached and exempt from eviction. In a test result,
//! `why` is the error, or `None` if the test passed.

use std::time::Duration;

use secrecy::ExposeSecret;

use crate::api::endpoints::{
    DeleteUpstream, GetUpstream, ListUpstreams, PutUpstream, TestUpstream,
};
use crate::api::types::{Upstream, UpstreamPin, UpstreamRequest, UpstreamTestQuery};
use crate::cli::connection::{Connection, RemoteRegistryArgs};
use crate::cli::output;
use crate::cli::output::Format;
use crate::cli::upstream::client_config::{MirrorClient, nearest_first};
use crate::cli::upstream::table::{render, render_added, render_list, render_test};
use crate::client::{Client, Failure};
use crate::util::request_failure::INVALID_CERTIFICATE_TEXT;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Add an upstream registry as a pull-through cache
    ///
    /// The upstream's images appear under a prefix. For example, if the upstream hub points to docker.io,
    /// pulling hub/library/nginx fetches and caches docker.io/library/nginx.
    #[command(after_help = "Examples:\n  \
        roadstead upstream add hub docker.io\n  \
        roadstead upstream add ghcr ghcr.io --registry-user ann --keep 30d")]
    Add {
        /// Upstream name, which is also the default prefix for its images
        name: String,
        /// Registry address, for example docker.io, ghcr.io or https://HOST:PORT
        registry: String,
        #[command(flatten)]
        settings: Settings,
    },
    /// List upstreams and their remaining rate limits
    List,
    /// Update an upstream
    ///
    /// Omitted options keep their current values.
    #[command(after_help = "Examples:\n  roadstead upstream set hub --max-size 500GB")]
    Set {
        /// Upstream name
        name: String,
        /// Set the registry address. Also creates the upstream if it does not exist, so scripts can run the
        /// command repeatedly
        ///
        /// With this flag, the command is safe to run repeatedly from a script.
        #[arg(long)]
        registry: Option<String>,
        #[command(flatten)]
        settings: Settings,
    },
    /// Remove an upstream and keep its cached images
    Remove {
        /// Upstream name
        name: String,
    },
    /// Pin an image in the cache
    ///
    /// A pinned image stays fully cached and follows its upstream tag, even if it is never pulled.
    #[command(after_help = "Examples:\n  \
        roadstead upstream pin hub/library/nginx:1.29 --platform linux/amd64,linux/arm64")]
    Pin {
        /// Image name in this registry, for example hub/library/nginx:1.29
        image: String,
        /// Pin only these platforms (comma-separated), for example linux/amd64 [default: all platforms]
        #[arg(long, value_delimiter = ',', value_name = "OS/ARCH")]
        platform: Vec<String>,
    },
    /// Unpin an image so that it can be evicted
    Unpin {
        /// Image name in this registry, for example hub/library/nginx:1.29
        image: String,
    },
    /// Test a pull from an upstream
    ///
    /// Tests the login, a manifest and one byte of a layer from the region that responds, and caches
    /// nothing. Fails if a step fails, but not if a step cannot be tested.
    #[command(after_help = "Examples:\n  roadstead upstream test hub hub/library/nginx:1.29")]
    Test {
        /// Upstream name
        name: String,
        /// Image to test, with the upstream's prefix or host [default: a cached image]
        image: Option<String>,
    },
    /// Print a client's mirror configuration
    #[command(visible_alias = "client-config")]
    #[command(after_help = "Examples:\n  roadstead upstream client containerd hub")]
    Client {
        /// Client to configure
        client: MirrorClient,
        /// Upstream name
        #[arg(default_value = "hub")]
        name: String,
        /// Never fall back to the upstream, which would bypass the pull policies
        #[arg(long)]
        enforce: bool,
    },
}

#[derive(Debug, clap::Args)]
pub struct Settings {
    /// Fetch images from this mirror of the upstream; '' resets to the upstream's own address
    #[arg(long, value_name = "URL")]
    address: Option<String>,
    /// Set the local prefix for the upstream's repositories [default: the upstream name]
    #[arg(long)]
    prefix: Option<String>,
    /// Accept pushes under the upstream's prefix during a migration; also allows `--prefix ''`
    #[arg(long, value_name = "BOOL")]
    open: Option<bool>,
    #[command(flatten)]
    login: RemoteRegistryArgs,
    /// Also send the credentials to token servers on these hosts in other domains (comma-separated); ''
    /// clears the list
    #[arg(long, value_delimiter = ',', value_name = "HOST")]
    token_host: Option<Vec<String>>,
    /// Renew Amazon ECR passwords automatically, using each node's AWS identity. To use an AWS access key
    /// instead, pass its ID as `--registry-user` and its secret as the password
    #[arg(long, value_name = "BOOL")]
    ecr: Option<bool>,
    /// Set the AWS region for `--ecr` [default: derived from the registry's host name]
    #[arg(long, value_name = "REGION")]
    ecr_region: Option<String>,
    /// Call the ECR API at this URL [default: the AWS region's public endpoint]
    #[arg(long, value_name = "URL")]
    ecr_endpoint: Option<String>,
    /// Log in to Azure Container Registry with each node's Azure workload identity
    #[arg(long, value_name = "BOOL")]
    acr: Option<bool>,
    /// Cache only repositories that match these patterns (comma-separated), for example 'library/*'; ''
    /// allows all
    #[arg(long, value_delimiter = ',', value_name = "PATTERN")]
    allow: Option<Vec<String>>,
    /// Serve a cached tag for this long before checking it again; 0s checks it on every pull [default: 0s]
    #[arg(long, value_parser = output::duration, value_name = "TIME", visible_alias = "tag-ttl")]
    tag_age: Option<Duration>,
    /// Evict images not pulled for this long, for example 30d; 0s means never [default: never]
    #[arg(long, value_parser = output::duration, value_name = "TIME", visible_alias = "evict-after")]
    keep: Option<Duration>,
    /// Evict the least recently pulled images when the cache exceeds this size, for example 500GB; 0B means no limit
    #[arg(long, value_parser = crate::model::units::size, value_name = "SIZE")]
    max_size: Option<u64>,
    /// Serve the cache without a prefix at these host names (comma-separated), for clients that do not
    /// support a mirror path; '' clears the list
    #[arg(long, value_delimiter = ',', value_name = "HOST")]
    mirror: Option<Vec<String>>,
    /// Require authentication for cache misses [default: true if the upstream has credentials]
    #[arg(long, value_name = "BOOL")]
    needs_login: Option<bool>,
    /// Cache the images that reporting Kubernetes clusters run from this upstream. With credentials, this implies `--needs-login true`
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    cache_running: Option<bool>,
    /// Cache these platforms of running images (comma-separated) [default: linux/amd64,linux/arm64]
    #[arg(long, value_delimiter = ',', value_name = "OS/ARCH")]
    platform: Option<Vec<String>>,
}

impl Settings {
    /// Builds the API request, reading the password and the CA certificates if they were given.
    fn request(self, registry: Option<String>) -> Result<UpstreamRequest, Failure> {
        let without_empty = |list: Option<Vec<String>>| {
            list.map(|list| list.into_iter().filter(|item| !item.is_empty()).collect())
        };
        let password = self.login.password()?;
        let ca = self.login.ca()?;
        Ok(UpstreamRequest {
            registry,
            address: self.address,
            prefix: self.prefix,
            mirrors: without_empty(self.mirror),
            user: self.login.registry_user,
            password: password.map(|password| password.expose_secret().to_owned()),
            allow: without_empty(self.allow),
            tag_age_seconds: self.tag_age.map(|age| age.as_secs()),
            needs_login: self.needs_login,
            open: self.open,
            keep_seconds: self.keep.map(|keep| keep.as_secs()),
            max_bytes: self.max_size,
            ca,
            pins: None,
            ecr: self.ecr,
            ecr_region: self.ecr_region,
            ecr_endpoint: self.ecr_endpoint,
            cache_running: self.cache_running,
            platforms: without_empty(self.platform),
            token_hosts: without_empty(self.token_host),
            acr: self.acr,
        })
    }
}

/// Validates an upstream name and returns it.
fn valid_name(name: &str) -> Result<String, Failure> {
    let is_allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b"-_.".contains(&b);
    if !name.is_empty() && name.bytes().all(is_allowed) {
        Ok(name.to_owned())
    } else {
        Err(Failure::refused(
            format!("invalid upstream name {name:?}"),
            "use lowercase letters, digits and dashes, for example: roadstead upstream add hub docker.io",
        ))
    }
}

/// Returns the upstream whose prefix contains `image`, and the image's name in that upstream.
async fn find_upstream(client: &Client, image: &str) -> Result<(Upstream, String), Failure> {
    let upstreams = client.send(ListUpstreams {}).await?;
    let strip_prefix = |upstream: &Upstream| {
        if upstream.prefix.is_empty() {
            return Some(image.to_owned());
        }
        let rest = image.strip_prefix(&upstream.prefix)?;
        Some(rest.strip_prefix('/')?.to_owned())
    };
    let mut candidates = upstreams.upstreams.into_iter().filter_map(|upstream| {
        let name = strip_prefix(&upstream)?;
        Some((upstream, name))
    });
    let (upstream, name) = candidates.next().ok_or_else(|| {
        let next_step = "include the upstream's prefix, for example hub/library/nginx:1.29; list \
                         the prefixes with `roadstead upstream list`";
        Failure::refused(
            format!("{image} does not belong to any upstream"),
            next_step,
        )
    })?;
    // On Docker Hub, `nginx` is short for `library/nginx`.
    let is_short = upstream.registry == "docker.io" && !name.contains('/');
    let name = if is_short {
        format!("library/{name}")
    } else {
        name
    };
    Ok((upstream, name))
}

/// Warns about `--allow` patterns that are written as local names or as image references.
fn warn_about_allow(upstream: &Upstream) {
    for pattern in &upstream.allow {
        let starts = [&upstream.prefix, &upstream.registry].map(|it| format!("{it}/"));
        if let Some(rest) = starts.iter().find_map(|start| pattern.strip_prefix(start)) {
            output::eprint(&format!(
                "warning: `--allow` matches the upstream's own repository names, without a host or the local prefix; for {pattern}, did you mean {}?\n",
                output::quoted(rest)
            ));
        }
    }
}

/// Adds or updates the upstream `name`.
async fn put(client: &Client, name: &str, body: UpstreamRequest) -> Result<Upstream, Failure> {
    let name = valid_name(name)?;
    Ok(client.send(PutUpstream { name, body }).await?.value)
}

/// Replaces the pinned images of the upstream `name`.
async fn put_pins(
    client: &Client,
    name: &str,
    pins: Vec<UpstreamPin>,
) -> Result<Upstream, Failure> {
    let request = UpstreamRequest {
        pins: Some(pins),
        ..UpstreamRequest::default()
    };
    put(client, name, request).await
}

pub async fn run(command: Command, connection: Connection, format: Format) -> Result<(), Failure> {
    let client = connection.clone().open()?;
    match command {
        Command::Add {
            name,
            registry,
            settings,
        } => {
            let name = valid_name(&name)?;
            if client
                .find(GetUpstream { name: name.clone() })
                .await?
                .is_some()
            {
                let next_step = format!("change it with `roadstead upstream set {name}`");
                return Err(Failure::refused(
                    format!("upstream {name} already exists"),
                    &next_step,
                ));
            }
            let request = settings.request(Some(registry))?;
            let added = put(&client, &name, request).await?;
            warn_about_allow(&added);
            // The upstream is added even if it is unreachable now.
            let query = UpstreamTestQuery { image: None };
            let test_result = client.send(TestUpstream { name, query }).await;
            let test_error = test_result.ok().and_then(|test_result| test_result.why);
            format.show(&added, |added| render_added(added, test_error.as_deref()))
        }
        Command::Set {
            name,
            registry,
            settings,
        } => {
            let name = valid_name(&name)?;
            let lookup = GetUpstream { name: name.clone() };
            let old = match registry {
                // Fail for an unknown upstream, which the `PUT` below would otherwise create.
                None => Some(client.send(lookup).await?),
                Some(_) => client.find(lookup).await?,
            };
            let request = settings.request(registry)?;
            let changed = put(&client, &name, request).await?;
            let settings = [
                "registry",
                "address",
                "prefix",
                "allow",
                "mirrors",
                "token_hosts",
                "platforms",
                "user",
            ];
            format.note_replaced(&old, &changed, &settings);
            warn_about_allow(&changed);
            format.show(&changed, |changed| {
                render(std::slice::from_ref(changed), &[])
            })
        }
        Command::List => {
            let upstreams = client.send(ListUpstreams {}).await?;
            format.show(&upstreams, |upstreams| {
                match upstreams.upstreams.as_slice() {
                    [] => "no upstreams are configured; to add one: roadstead upstream add hub \
                           docker.io\n"
                        .to_owned(),
                    all => render_list(all, &upstreams.regions),
                }
            })
        }
        Command::Remove { name } => {
            let name = valid_name(&name)?;
            let removed = client.send(DeleteUpstream { name }).await?.value;
            format.show(&removed, |removed| {
                format!(
                    "Removed upstream {}. Its cached images stay, but incomplete ones can no \
                     longer be completed.\n",
                    removed.name
                )
            })
        }
        Command::Pin { image, platform } => {
            let (upstream, name) = find_upstream(&client, &image).await?;
            let mut pins = upstream.pins;
            pins.retain(|pin| pin.image != name);
            pins.push(UpstreamPin {
                image: name,
                platforms: platform,
            });
            let changed = put_pins(&client, &upstream.name, pins).await?;
            format.show(&changed, |_| {
                format!(
                    "{image} is pinned and follows its upstream tag\n\
                     undo: roadstead upstream unpin {image}\n"
                )
            })
        }
        Command::Unpin { image } => {
            let (upstream, name) = find_upstream(&client, &image).await?;
            let mut pins = upstream.pins;
            let before = pins.len();
            pins.retain(|pin| pin.image != name);
            if pins.len() == before {
                let next_step = "list pinned images with `roadstead upstream list`";
                return Err(Failure::refused(
                    format!("{image} is not pinned"),
                    next_step,
                ));
            }
            let changed = put_pins(&client, &upstream.name, pins).await?;
            format.show(&changed, |_| {
                format!("{image} is no longer pinned and can be evicted\n")
            })
        }
        Command::Test { name, image } => {
            let request = TestUpstream {
                name: valid_name(&name)?,
                query: UpstreamTestQuery { image },
            };
            let report = client.send(request).await?;
            format.show(&report, render_test)?;
            match report.why {
                None => Ok(()),
                Some(test_error) if test_error.contains(INVALID_CERTIFICATE_TEXT) => {
                    Err(Failure::refused(
                        test_error,
                        format!(
                            "for a private CA or a self-signed certificate, run `roadstead upstream set {name} --registry-cacert FILE`"
                        ),
                    ))
                }
                Some(test_error) => Err(Failure::refused(
                    test_error,
                    "correct the cause above, and test again; cached images are still served",
                )),
            }
        }
        Command::Client {
            client: kind,
            name,
            enforce,
        } => {
            let name = valid_name(&name)?;
            let upstream = client.send(GetUpstream { name }).await?;
            let servers = match connection.data_dir {
                Some(_) => connection.registries()?,
                None => nearest_first(&client).await,
            };
            kind.print(&servers, &upstream, enforce)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_invalid_upstream_names() {
        for bad in ["", "a/b", "A", "a?"] {
            assert!(valid_name(bad).is_err(), "{bad}");
        }
    }
}
