//! Maps the references in a Kubernetes cluster to the images of this registry.
//!
//! A cluster can reach the registry under names that it does not know, such as the host of another
//! region. A reference therefore counts if its path names a repository here, whatever its host.
//! A digest counts in every repository, because a node's mirror can rewrite the path too.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::io;

use crate::model::fault::Fault;
use crate::model::oci::{Digest, ImageName, Reference, RepositoryName};
use crate::model::upstream::{RemoteName, Upstream, canonical_name, owner};
use crate::state::View;
use crate::transfer::reference::{DEFAULT_HOST, parse_runtime_reference};

/// The images that the references of a report stand for.
#[derive(Default)]
pub(crate) struct Resolved {
    pub images: HashSet<ImageName>,
    /// Those of `images` that remain only because they were protected before a permission ended.
    pub inherited: HashSet<ImageName>,
    /// The references that name this registry, but that the reporter may not protect.
    pub denied: Vec<String>,
    /// Like `denied`, for other hosts. The reporter must not learn that their repositories exist.
    pub hidden: usize,
    /// The references that are invalid or belong to other registries, including `hidden`.
    pub ignored: Vec<String>,
}

pub(crate) struct Resolver<'a> {
    pub view: &'a View,
    /// The hosts that are known to be this registry.
    pub own_hosts: &'a [String],
    /// The images of the previous report, which may have been deleted since.
    pub previous: &'a HashSet<ImageName>,
    pub may_protect: &'a dyn Fn(&RepositoryName) -> io::Result<bool>,
}

/// Returns the repositories that can serve `path` of `host`. Unless the host is an upstream, the
/// first is the one with that path.
fn repositories(upstreams: &[Upstream], host: &str, path: &RepositoryName) -> Vec<RepositoryName> {
    let mut found = vec![canonical_name(upstreams, path)];
    // The path of an upstream's image does not name that upstream's cache of another image.
    if owner(upstreams, path).is_some_and(|it| it.serves_host(host) && !it.prefix.is_empty())
        && host != DEFAULT_HOST
    {
        found.clear();
    }
    if host == DEFAULT_HOST && !path.as_str().contains('/') {
        found.extend(format!("library/{path}").parse::<RepositoryName>());
    }
    let caches = upstreams
        .iter()
        .filter(|upstream| upstream.serves_host(host));
    found
        .extend(caches.filter_map(|upstream| upstream.cache_of(&RemoteName::from_reference(path))));
    found
}

/// Returns whether the repository had `image`, which a report then protects in the recycle bin.
fn was_deleted(view: &View, image: &ImageName) -> io::Result<bool> {
    match &image.reference {
        Reference::Tag(tag) => Ok(view.last_target(&image.repository, tag)?.is_some()),
        Reference::Digest(digest) => view.is_binned(&image.repository, digest),
    }
}

impl Resolver<'_> {
    /// A `possible` reference, or a bare digest among them, counts only if its image is stored.
    pub fn resolve(
        &self,
        certain: &BTreeSet<String>,
        possible: &BTreeSet<String>,
    ) -> io::Result<Resolved> {
        let (view, mut resolved) = (self.view, Resolved::default());
        let (upstreams, by_id) = (view.upstreams()?, self.previous_by_id()?);
        let previous: HashSet<&RepositoryName> = self
            .previous
            .iter()
            .map(|image| &image.repository)
            .collect();
        // Whether each repository is known here, and whether the reporter may protect it.
        let mut cache: HashMap<RepositoryName, (bool, bool)> = HashMap::new();
        let mut facts = |repository: &RepositoryName| {
            if !cache.contains_key(repository) {
                let is_known = previous.contains(repository)
                    || view.has_repository(repository)?
                    || !view.binned_page_of(repository, None, 1)?.is_empty();
                cache.insert(
                    repository.clone(),
                    (is_known, (self.may_protect)(repository)?),
                );
            }
            io::Result::Ok(cache[repository])
        };
        for text in certain.union(possible) {
            let (is_certain, mut is_own) = (certain.contains(text), false);
            // Each image that the reference stands for, and whether the reporter may protect it.
            let mut matches: Vec<(ImageName, bool)> = Vec::new();
            if let Some((host, named)) = parse_runtime_reference(text) {
                is_own = self
                    .own_hosts
                    .iter()
                    .any(|own| own.eq_ignore_ascii_case(host));
                for (position, repository) in repositories(&upstreams, host, &named.repository)
                    .into_iter()
                    .enumerate()
                {
                    let image = ImageName {
                        repository,
                        reference: named.reference.clone(),
                    };
                    // A local repository can have the same path as an upstream's, but other images.
                    let is_namesake = !is_own
                        && text.starts_with(host)
                        && upstreams.iter().any(|it| it.serves_host(host))
                        && owner(&upstreams, &image.repository).is_none();
                    if (!is_certain || is_namesake && !was_deleted(view, &image)?)
                        && !self.previous.contains(&image)
                        && view.resolve_image(&image)?.is_none()
                    {
                        continue;
                    }
                    let (is_known, is_allowed) = facts(&image.repository)?;
                    // A reporter that may use a cache learns what the cache lacks.
                    let is_cache = is_allowed
                        && !matches.iter().any(|(_, is_allowed)| *is_allowed)
                        && owner(&upstreams, &image.repository).is_some();
                    if is_known || is_cache || is_own && position == 0 {
                        matches.push((image, is_allowed));
                    }
                }
            }
            if let Some(id) = text
                .rsplit('@')
                .next()
                .and_then(|id| id.parse::<Digest>().ok())
            {
                for image in view
                    .images_with_id(&id)?
                    .iter()
                    .chain(by_id.get(&id).into_iter().flatten())
                {
                    // The copy of another team is no reason for an alert.
                    let is_allowed = facts(&image.repository)?.1;
                    if is_allowed || self.previous.contains(image) {
                        matches.push((image.clone(), is_allowed));
                    }
                }
            }
            let is_denied = matches.iter().any(|(_, is_allowed)| !is_allowed);
            matches.retain(|(image, is_allowed)| {
                *is_allowed
                    || self.previous.contains(image) && !Fault::UnprotectsDeniedImages.is_injected()
            });
            if is_certain
                && is_denied
                && (is_own || matches.iter().any(|(_, is_allowed)| !is_allowed))
            {
                resolved.denied.push(text.clone());
            } else {
                resolved.hidden += usize::from(is_denied);
                resolved
                    .ignored
                    .extend((is_certain && matches.is_empty()).then(|| text.clone()));
            }
            for (image, is_allowed) in matches {
                resolved
                    .inherited
                    .extend((!is_allowed).then(|| image.clone()));
                resolved.images.insert(image);
            }
        }
        Ok(resolved)
    }

    /// Indexes the previous images that are in the recycle bin by their manifest and config digests.
    fn previous_by_id(&self) -> io::Result<HashMap<Digest, Vec<ImageName>>> {
        let mut by_id: HashMap<Digest, Vec<ImageName>> = HashMap::new();
        for image in self.previous {
            if let Reference::Digest(digest) = &image.reference
                && self.view.is_binned(&image.repository, digest)?
            {
                let config = self.view.config_digest(digest)?;
                for id in config.into_iter().chain([digest.clone()]) {
                    by_id.entry(id).or_default().push(image.clone());
                }
            }
        }
        Ok(by_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::machine::tests::replica::{Replica, digest, push, put};

    fn resolve(images: &[&str], possible: &[&str]) -> (Vec<String>, Resolved) {
        let mut replica = Replica::new();
        for (repository, m) in [
            ("team/app", 100),
            ("hub/library/nginx", 110),
            ("library/redis", 110),
            ("secret/app", 100),
        ] {
            replica.propose_ok(put(push(repository, m, &["v1"], &[m - 90, 1])));
            let manifest = serde_json::json!({"config": {"digest": digest(m - 90).to_string()}});
            replica
                .tree
                .put(
                    &crate::state::keys::manifest_bytes(&digest(m)),
                    manifest.to_string().into_bytes(),
                )
                .unwrap();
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
        let [images, possible] =
            [images, possible].map(|texts| texts.iter().map(ToString::to_string).collect());
        let resolver = Resolver {
            view: &replica.view(),
            own_hosts: &["registry.example".to_owned()],
            previous: &["purged/app:v0".parse().unwrap()].into(),
            may_protect: &|repository| Ok(!repository.as_str().starts_with("secret")),
        };
        let resolved = resolver.resolve(&images, &possible).unwrap();
        (
            resolved.images.iter().map(ImageName::to_string).collect(),
            resolved,
        )
    }

    #[test]
    fn maps_hosts_mirrors_and_short_names() {
        let pinned = format!("team/app:v1@{}", digest(100));
        let by_digest = format!("team/app@{}", digest(100));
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
            ("docker.io/team/app:v1", "team/app:v1"),
            ("docker.io/team/app:v2", "hub/team/app:v2"),
            ("postgres", "hub/library/postgres:latest"),
        ] {
            assert_eq!(resolve(&[reference], &[]).0, [expected], "{reference}");
        }
        let (images, resolved) = resolve(&["quay.io/other/app", "quay.io/nginx", "Not Valid"], &[]);
        assert_eq!((images.len(), resolved.ignored.len()), (0, 3));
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
        assert_eq!((resolved.ignored.len(), resolved.hidden), (2, 1));
    }

    #[test]
    fn a_manifest_or_config_digest_counts_under_any_name() {
        let expected = [format!("team/app@{}", digest(100))];
        let mirrored = format!("quay.io/rewritten@{}", digest(100));
        let (images, resolved) = resolve(&[&mirrored], &["user:password", "secret/none:v1"]);
        assert_eq!(images, expected);
        assert_eq!(
            (
                resolved.hidden,
                resolved.ignored.len(),
                resolved.denied.len()
            ),
            (0, 0, 0)
        );
        assert_eq!(resolve(&[], &[&digest(10).to_string()]).0, expected);
        assert_eq!(resolve(&[], &[&digest(20).to_string()]).0.len(), 2);
        assert!(
            resolve(&[], &[&digest(1).to_string()]).0.is_empty(),
            "a layer"
        );
    }
}
