//! Maps the references in a Kubernetes cluster to the images of this registry.
//!
//! A cluster can reach the registry under names that it does not know, such as the host of another
//! region. A reference therefore counts if its path names a repository here, whatever its host.

use std::collections::{HashMap, HashSet};
use std::io;

use crate::api::types::NewReport;
use crate::model::oci::{ImageName, Reference, RepositoryName};
use crate::model::upstream::{Upstream, owner};
use crate::state::View;
use crate::transfer::{ImagePath, split_host};

/// The registry of a reference without a host.
const DEFAULT_HOST: &str = "docker.io";

/// The images that the references of a report stand for.
#[derive(Default)]
pub(super) struct Resolved {
    pub images: HashSet<ImageName>,
    /// The references that name this registry, but that the reporter may not protect.
    pub denied: Vec<String>,
    /// Like `denied`, for other hosts. The reporter must not learn that their repositories exist.
    pub hidden: usize,
    /// The number of references that are invalid or belong to other registries, including `hidden`.
    pub ignored: usize,
}

pub(super) struct Resolver<'a> {
    pub view: &'a View,
    /// The hosts that are known to be this registry.
    pub own_hosts: &'a [String],
    /// The images of the previous report, which may have been deleted since.
    pub previous: &'a HashSet<ImageName>,
    pub may_protect: &'a dyn Fn(&RepositoryName) -> io::Result<bool>,
}

/// Returns the repositories that can serve `path` of `host`. The first is the one with that path.
fn repositories(upstreams: &[Upstream], host: &str, path: &RepositoryName) -> Vec<RepositoryName> {
    let own = owner(upstreams, path).and_then(|upstream| upstream.local_name(path));
    let mut found = vec![own.unwrap_or_else(|| path.clone())];
    if host == DEFAULT_HOST && !path.as_str().contains('/') {
        found.extend(format!("library/{path}").parse::<RepositoryName>());
    }
    let caches = upstreams
        .iter()
        .filter(|upstream| upstream.serves_host(host));
    found.extend(caches.filter_map(|upstream| upstream.local_name(path)));
    found
}

/// Splits a reference into its host and image. As in a container runtime, a digest overrides the
/// tag, and the default tag is `latest`.
fn parse(text: &str) -> Option<(&str, ImageName)> {
    let (host, path) = split_host(text);
    let path: ImagePath = path.parse().ok()?;
    let image = ImageName {
        repository: path.repository.parse().ok()?,
        reference: match path.digest {
            Some(digest) => Reference::Digest(digest),
            None => Reference::Tag(path.tag.or_else(|| "latest".parse().ok())?),
        },
    };
    Some((host.unwrap_or(DEFAULT_HOST), image))
}

impl Resolver<'_> {
    pub fn resolve(&self, report: &NewReport) -> io::Result<Resolved> {
        let (view, mut resolved) = (self.view, Resolved::default());
        let upstreams = view.upstreams()?;
        let previous: HashSet<&RepositoryName> = self
            .previous
            .iter()
            .map(|image| &image.repository)
            .collect();
        // Whether each repository is known here, and whether the reporter may protect it.
        let mut facts: HashMap<RepositoryName, (bool, bool)> = HashMap::new();
        let certain = report.images.iter().map(|text| (text, true));
        for (text, is_certain) in
            certain.chain(report.possible_images.iter().map(|text| (text, false)))
        {
            let Some((
                host,
                ImageName {
                    repository,
                    reference,
                },
            )) = parse(text)
            else {
                resolved.ignored += usize::from(is_certain);
                continue;
            };
            let is_own = self
                .own_hosts
                .iter()
                .any(|own| own.eq_ignore_ascii_case(host));
            let (mut is_protected, mut is_denied) = (false, false);
            for (position, repository) in repositories(&upstreams, host, &repository)
                .into_iter()
                .enumerate()
            {
                if !facts.contains_key(&repository) {
                    let is_known = previous.contains(&repository)
                        || view.has_repository(&repository)?
                        || !view.binned_page_of(&repository, None, 1)?.is_empty();
                    facts.insert(
                        repository.clone(),
                        (is_known, (self.may_protect)(&repository)?),
                    );
                }
                let (is_known, is_allowed) = facts[&repository];
                // A reporter that may use a cache learns what the cache lacks.
                let is_cache =
                    is_allowed && !is_protected && owner(&upstreams, &repository).is_some();
                let image = ImageName {
                    repository,
                    reference: reference.clone(),
                };
                let counts = if is_certain {
                    is_known || is_cache || is_own && position == 0
                } else {
                    self.previous.contains(&image) || view.resolve_image(&image)?.is_some()
                };
                is_denied |= counts && !is_allowed;
                if counts && is_allowed {
                    is_protected = true;
                    resolved.images.insert(image);
                }
            }
            if is_certain && is_own && is_denied {
                resolved.denied.push(text.clone());
            } else if is_certain {
                resolved.hidden += usize::from(is_denied);
                resolved.ignored += usize::from(!is_protected);
            }
        }
        Ok(resolved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::machine::tests::replica::{Replica, digest, push, put};

    fn resolve(images: &[&str], possible: &[&str]) -> (Vec<String>, Resolved) {
        let mut replica = Replica::new();
        for repository in [
            "team/app",
            "hub/library/nginx",
            "library/redis",
            "secret/app",
        ] {
            replica.propose_ok(put(push(repository, 100, &["v1"], &[1])));
        }
        let mut hub = Replica::put_upstream("hub", &[]);
        let settings = hub.upstream.as_mut().unwrap();
        (settings.address, settings.host) =
            crate::model::upstream::parse_address("docker.io").unwrap();
        settings.mirrors = vec!["hub.example".to_owned()];
        replica
            .tree
            .put(
                &crate::state::keys::upstream("hub"),
                prost::Message::encode_to_vec(settings),
            )
            .unwrap();
        let report = serde_json::json!({"images": images, "possible_images": possible});
        let resolver = Resolver {
            view: &replica.view(),
            own_hosts: &["registry.example".to_owned()],
            previous: &["purged/app:v0".parse().unwrap()].into(),
            may_protect: &|repository| Ok(!repository.as_str().starts_with("secret")),
        };
        let resolved = resolver
            .resolve(&serde_json::from_value(report).unwrap())
            .unwrap();
        (
            resolved.images.iter().map(ImageName::to_string).collect(),
            resolved,
        )
    }

    #[test]
    fn maps_hosts_mirrors_and_short_names() {
        let (pinned, by_digest) = (
            format!("team/app:v1@{}", digest(100)),
            format!("team/app@{}", digest(100)),
        );
        for (reference, expected) in [
            ("registry.example/team/app:v1", "team/app:v1"),
            ("REGISTRY.example/never/pushed", "never/pushed:latest"),
            ("eu.example:5000/team/app:v2", "team/app:v2"),
            ("eu.example/purged/app:v1", "purged/app:v1"),
            (&pinned, &by_digest),
            ("nginx:v1", "hub/library/nginx:v1"),
            ("docker.io/library/nginx:v1", "hub/library/nginx:v1"),
            ("hub.example/nginx:v1", "hub/library/nginx:v1"),
            ("registry.example/hub/nginx:v1", "hub/library/nginx:v1"),
            ("redis:v1", "library/redis:v1"),
            ("postgres", "hub/library/postgres:latest"),
        ] {
            assert_eq!(resolve(&[reference], &[]).0, [expected], "{reference}");
        }
        let (images, resolved) = resolve(&["quay.io/other/app", "quay.io/nginx", "Not Valid"], &[]);
        assert_eq!((images.len(), resolved.ignored), (0, 3));
        let absent = format!("team/app@{}", digest(101));
        assert_eq!(resolve(&[], &[&by_digest, &absent]).0, [by_digest.as_str()]);
    }

    #[test]
    fn does_not_reveal_repositories_that_the_reporter_may_not_pull() {
        let own = [
            "registry.example/secret/app:v1",
            "registry.example/secret/none:v1",
        ];
        let other = ["eu.example/secret/app:v1", "eu.example/secret/none:v1"];
        let (images, resolved) = resolve(&[own, other].concat(), &[]);
        assert!(images.is_empty());
        assert_eq!(resolved.denied, own);
        assert_eq!((resolved.ignored, resolved.hidden), (2, 1));
    }
}
