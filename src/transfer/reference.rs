//! Image references as other tools write them: `[HOST/]REPOSITORY[:TAG][@DIGEST]`.

use std::collections::HashMap;
use std::fmt::Display;
use std::str::FromStr;

use crate::model::access::Pattern;
use crate::model::oci::{Digest, ImageName, Reference, RepositoryName, Tag};
use crate::model::upstream::DOCKER_HUB_ADDRESS;

/// Maps a source repository and a target tag to the source reference that is copied under that tag.
pub type Aliases = HashMap<(String, String), Reference>;

/// The registry of a reference without a host.
pub(crate) const DEFAULT_HOST: &str = "docker.io";

/// Splits a reference into its host and image. As in a container runtime, a digest overrides the
/// tag, and the default tag is `latest`.
pub(crate) fn parse_runtime_reference(text: &str) -> Option<(&str, ImageName)> {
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

/// Splits off the first component if Docker would treat it as a registry host.
pub(crate) fn split_host(name: &str) -> (Option<&str>, &str) {
    match name.split_once('/') {
        Some((host, path)) if host.contains(['.', ':']) || host == "localhost" => {
            (Some(host), path)
        }
        _ => (None, name),
    }
}

/// Returns the full name of the image `name` in the registry at `address`. On Docker Hub, `nginx`
/// is short for `library/nginx`.
pub(crate) fn full_image_name(address: &str, name: &str) -> String {
    let is_short = address == DOCKER_HUB_ADDRESS && !name.is_empty() && !name.contains('/');
    let library = if is_short { "library/" } else { "" };
    format!("{library}{name}")
}

/// A validated reference without its host.
#[derive(Clone, Debug)]
pub struct ImagePath {
    pub repository: String,
    pub tag: Option<Tag>,
    pub digest: Option<Digest>,
}

fn split_suffix<T: FromStr<Err: Display>>(
    text: &str,
    separator: char,
) -> Result<(&str, Option<T>), String> {
    let Some((rest, suffix)) = text.split_once(separator) else {
        return Ok((text, None));
    };
    let suffix = suffix.parse::<T>().map_err(|error| error.to_string())?;
    Ok((rest, Some(suffix)))
}

impl FromStr for ImagePath {
    type Err = String;

    fn from_str(text: &str) -> Result<ImagePath, String> {
        let (rest, digest) = split_suffix(text, '@')?;
        let (repository, tag) = split_suffix(rest, ':')?;
        let repository = repository
            .parse::<RepositoryName>()
            .map_err(|error| error.to_string())?;
        Ok(ImagePath {
            repository: repository.to_string(),
            tag,
            digest,
        })
    }
}

/// An image, repository, prefix or pattern as a user types it, or copies it from a Pod or `docker images`.
#[derive(Clone, Debug)]
pub(crate) struct TypedName {
    /// The first component, if it looks like a host. It can also be part of a repository's name.
    pub host: Option<String>,
    /// The repositories that the text after the host selects.
    pub pattern: Pattern,
    pub tag: Option<Tag>,
    pub digest: Option<Digest>,
}

impl FromStr for TypedName {
    type Err = String;

    fn from_str(text: &str) -> Result<TypedName, String> {
        // A Pod's status has a scheme, such as `docker-pullable://`.
        let (host, path) = split_host(text.rsplit("://").next().unwrap_or_default());
        let parse = |name: &str| {
            name.parse::<RepositoryName>()
                .map_err(|error| error.to_string())
        };
        let (pattern, tag, digest) = match path.trim_end_matches(['/', '*']) {
            "" if path == "*" || host.is_some() => (Pattern::All, None, None),
            stem if stem != path => (Pattern::Under(parse(stem)?), None, None),
            _ => {
                let image: ImagePath = path.parse()?;
                (
                    Pattern::Only(parse(&image.repository)?),
                    image.tag,
                    image.digest,
                )
            }
        };
        let host = host.map(str::to_owned);
        Ok(TypedName {
            host,
            pattern,
            tag,
            digest,
        })
    }
}

impl TypedName {
    /// Returns the host and the pattern, without a tag or digest.
    pub fn repositories(&self) -> String {
        match &self.host {
            Some(host) => format!("{host}/{}", self.pattern),
            None => self.pattern.to_string(),
        }
    }

    /// Returns the repositories that the name selects if its host is part of their names.
    pub fn literal(&self) -> Option<Pattern> {
        self.repositories().parse().ok()
    }

    /// Returns whether the name starts with the host of `url`. It may omit the port.
    pub fn has_host_of(&self, url: &str) -> bool {
        let (Some(host), Ok(url)) = (&self.host, reqwest::Url::parse(url)) else {
            return false;
        };
        let (name, port) = (
            url.host_str().unwrap_or_default(),
            url.port_or_known_default(),
        );
        host.eq_ignore_ascii_case(name)
            || port.is_some_and(|port| host.eq_ignore_ascii_case(&format!("{name}:{port}")))
    }
}

impl ImagePath {
    /// Returns the name under which the image is stored: its tag, or else its digest.
    pub fn stored_as(&self) -> Option<String> {
        let tag = self.tag.as_ref().map(Tag::to_string);
        tag.or_else(|| self.digest.as_ref().map(Digest::to_string))
    }

    /// Returns the alias that makes `TAG@DIGEST` copy that digest under that tag. Empty unless the
    /// reference has both.
    pub fn aliases(&self) -> Aliases {
        let (Some(tag), Some(digest)) = (&self.tag, &self.digest) else {
            return Aliases::new();
        };
        let key = (self.repository.clone(), tag.to_string());
        Aliases::from([(key, Reference::Digest(digest.clone()))])
    }
}

#[cfg(test)]
mod typed_name_tests {
    use proptest::prelude::proptest;

    use super::*;

    #[test]
    fn parses_what_users_copy() {
        let digest = format!("sha256:{}", "a".repeat(64));
        for (text, repositories, literal) in [
            ("team/app:v1", "team/app", true),
            (
                &format!("docker-pullable://r.example/app:v1@{digest}"),
                "r.example/app",
                true,
            ),
            ("r.example:5000/team/*", "r.example:5000/team/*", false),
            ("r.example/", "r.example/*", true),
            ("team/", "team/*", true),
            ("team*", "team/*", true),
            ("*", "*", true),
        ] {
            let name: TypedName = text.parse().unwrap();
            assert_eq!(
                (name.repositories().as_str(), name.literal().is_some()),
                (repositories, literal)
            );
        }
        for text in ["", "/", "**", "Team", "a/*/b", "a:b:c"] {
            assert!(text.parse::<TypedName>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_host_matches_with_or_without_its_port() {
        for (host, expected) in [
            ("r.example", true),
            ("R.example:5000", true),
            ("r.example:443", false),
            ("x.example", false),
        ] {
            let name: TypedName = format!("{host}/app").parse().unwrap();
            assert_eq!(
                name.has_host_of("https://r.example:5000"),
                expected,
                "{host}"
            );
        }
    }

    proptest! {
        #[test]
        fn a_valid_pattern_keeps_its_meaning(text in "[ab.:/*@]{0,9}") {
            let name = text.parse::<TypedName>();
            if let Ok(pattern) = text.parse::<Pattern>() {
                assert_eq!(name.unwrap().literal(), Some(pattern));
            }
        }
    }
}
