//! Builds and parses *paths*: keys without their table's byte that start with a repository. The
//! image search compares the paths of several tables.

use crate::model::oci::{Digest, ImageName, Reference};
use crate::state::keys::parts::{algorithm_of, take_digest};

/// Returns the path `NAME 0 REST`.
pub(crate) fn path(name: &str, rest: &[u8]) -> Vec<u8> {
    [name.as_bytes(), &[0], rest].concat()
}

/// Returns the key that consists of `prefix` and `path`.
pub(crate) fn of_path(prefix: &[u8], path: &[u8]) -> Vec<u8> {
    [prefix, path].concat()
}

/// Splits a path `REPOSITORY 0 DIGEST REST` into its three parts, without decoding the digest.
pub(crate) fn split_path(path: &[u8]) -> Option<(&str, &[u8], &[u8])> {
    let end = path.iter().position(|byte| *byte == 0)?;
    let rest = &path[end + 1..];
    let algorithm = algorithm_of(*rest.first()?)?;
    let (digest, rest) = rest.split_at_checked(1 + algorithm.hex_len() / 2)?;
    Some((std::str::from_utf8(&path[..end]).ok()?, digest, rest))
}

/// Parses a path `REPOSITORY 0 TAG` or `REPOSITORY 0 DIGEST`.
pub(crate) fn take_image(path: &[u8]) -> Option<ImageName> {
    let end = path.iter().position(|byte| *byte == 0)?;
    let reference = match take_digest(&path[end + 1..]) {
        Some((digest, _)) => Reference::Digest(digest),
        None => Reference::Tag(std::str::from_utf8(&path[end + 1..]).ok()?.parse().ok()?),
    };
    Some(ImageName {
        repository: std::str::from_utf8(&path[..end]).ok()?.parse().ok()?,
        reference,
    })
}

/// Returns the repository of a key whose first part it is.
pub(crate) fn take_repository(key: &[u8]) -> Option<&str> {
    std::str::from_utf8(key.get(1..)?.split(|byte| *byte == 0).next()?).ok()
}

/// Parses a key whose first parts are a repository and a digest.
pub fn take_repository_manifest(key: &[u8]) -> Option<(&str, Digest)> {
    let (_, rest) = key.split_first()?;
    let end = rest.iter().position(|byte| *byte == 0)?;
    let (digest, _) = take_digest(&rest[end + 1..])?;
    Some((std::str::from_utf8(&rest[..end]).ok()?, digest))
}
