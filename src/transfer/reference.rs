//! Image references as other tools write them: `[HOST/]REPOSITORY[:TAG][@DIGEST]`.

use std::collections::HashMap;
use std::fmt::Display;
use std::str::FromStr;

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
