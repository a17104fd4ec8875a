//! Parses the source of an import or the target of an export from the command line.
//!
//! A sync list is a skopeo, regsync or zot configuration file that names the images to copy.

use std::fmt;
use std::path::{Path, PathBuf};

use crate::blobs;
use crate::blobs::Address;
use crate::cli::connection::normalize_server_url;
use crate::client::Failure;
use crate::model::upstream::parse_address;
use crate::node::config::local_path;
use crate::transfer::full_image_name;

const COMPRESSED_EXTENSIONS: [&str; 5] = [".tgz", ".tar.gz", ".tar.bz2", ".tar.xz", ".tar.zst"];

/// The source of an import or the target of an export.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Location {
    /// A local directory, archive or sync list.
    Path(PathBuf),
    Bucket(Address),
    /// A registry's address, and the repository, image or prefix after it (empty if none).
    Registry(String, String),
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Path(path) => path.display().fmt(f),
            Location::Bucket(address) => address.fmt(f),
            Location::Registry(address, name) => {
                let host = address.trim_start_matches("https://");
                let slash = if name.is_empty() { "" } else { "/" };
                write!(f, "{host}{slash}{name}")
            }
        }
    }
}

/// Parses a location such as `old.example.com/team/app:v1`, `/var/lib/registry` or `images.tar`.
///
/// Text without a URL scheme that names an existing file is a path, even if it looks like a host.
pub(super) fn parse_location(text: &str) -> Result<Location, Failure> {
    if ["s3://", "gs://", "az://"]
        .iter()
        .any(|scheme| text.starts_with(scheme))
    {
        let bucket = blobs::Backend::parse(text);
        let next_step = "use the form s3://BUCKET/PREFIX";
        return match bucket.map_err(|reason| Failure::refused(reason, next_step))? {
            blobs::Backend::Bucket(address) => Ok(Location::Bucket(address)),
            blobs::Backend::Directory(path) => Ok(Location::Path(path)),
        };
    }
    let lowercase = text.to_ascii_lowercase();
    let is_registry_url = lowercase.starts_with("http://") || lowercase.starts_with("https://");
    let is_other_url = text.contains(":/") && local_path(text).is_err();
    if is_other_url && !is_registry_url {
        return Err(Failure::refused(
            format!("{text}: unsupported URL"),
            "use a form such as old.example.com, http://HOST:PORT, ./DIRECTORY or ./FILE.tar",
        ));
    }
    let is_compressed = COMPRESSED_EXTENSIONS
        .iter()
        .any(|extension| lowercase.ends_with(*extension));
    let is_local = text.starts_with(['.', '/']) || !text.contains('/');
    if is_compressed && is_local && !Path::new(text).exists() {
        return Err(Failure::refused(
            format!("{text}: compressed archives are not supported"),
            "use a .tar file, and compress or decompress it separately",
        ));
    }
    let first_component = text.split('/').next().unwrap_or_default();
    let is_host = text.contains("://")
        || first_component.contains(['.', ':'])
        || first_component == "localhost";
    let is_file = Path::new(text).exists()
        || is_archive(text.as_ref()) && (first_component == text || !is_host);
    if text.starts_with(['.', '/']) || !text.contains("://") && is_file {
        return Ok(Location::Path(text.into()));
    }
    if !is_host {
        return Err(Failure::refused(
            format!("{text} is neither a registry address nor an existing file"),
            "use a form such as old.example.com, http://HOST:PORT, ./DIRECTORY or ./FILE.tar",
        ));
    }
    let (address, name) = registry(text)?;
    Ok(Location::Registry(address, name))
}

/// Parses the source of an import. Unlike an export's prefix, its path names an image, which may
/// have a short name.
pub(super) fn parse_source(text: &str) -> Result<Location, Failure> {
    let mut location = parse_location(text)?;
    if let Location::Registry(address, name) = &mut location {
        *name = full_image_name(address, name);
    }
    Ok(location)
}

/// Splits `text` into the address of a registry and the path that follows it.
pub(super) fn registry(text: &str) -> Result<(String, String), Failure> {
    let full = normalize_server_url(text)?;
    let (scheme, rest) = full.split_once("://").unwrap_or(("https", &full));
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    let (address, _) = parse_address(&format!("{scheme}://{host}")).map_err(|error| {
        Failure::refused(
            error.to_string(),
            "use a registry address such as old.example.com",
        )
    })?;
    Ok((address, path.to_owned()))
}

pub(super) fn is_archive(path: &Path) -> bool {
    path.extension()
        .is_some_and(|extension| extension.eq_ignore_ascii_case("tar"))
        && !path.is_dir()
}

/// Returns whether `path` is a YAML or JSON file, which is read as a sync list.
pub(super) fn is_sync_list(path: &Path) -> bool {
    let extension = path
        .extension()
        .and_then(|extension| extension.to_str())
        .unwrap_or_default();
    ["yml", "yaml", "json"].contains(&extension.to_ascii_lowercase().as_str()) && path.is_file()
}

/// Parses a list of repository names, one per line. Ignores blank lines, `#` comments, surrounding
/// whitespace and a byte order mark.
pub(super) fn parse_repository_list(text: &str) -> Vec<String> {
    let lines = text.lines().map(str::trim);
    let entries = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    entries.map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_registries_and_paths() {
        let registry =
            |address: &str, name: &str| Location::Registry(address.to_owned(), name.to_owned());
        for (text, expected) in [
            ("old.example.com", registry("https://old.example.com", "")),
            (
                "http://10.0.0.1:5000/",
                registry("http://10.0.0.1:5000", ""),
            ),
            (
                "localhost:5000/team/app:v1",
                registry("http://localhost:5000", "team/app:v1"),
            ),
            (
                "docker.io/nginx:1.29",
                registry("https://registry-1.docker.io", "library/nginx:1.29"),
            ),
            ("new.tar", Location::Path("new.tar".into())),
            ("./images.tar", Location::Path("./images.tar".into())),
            (
                "/var/lib/registry",
                Location::Path("/var/lib/registry".into()),
            ),
        ] {
            assert_eq!(parse_source(text).unwrap(), expected, "{text}");
        }
        let namespace = registry("https://registry-1.docker.io", "myorg");
        assert_eq!(parse_location("docker.io/myorg").unwrap(), namespace);
        for text in ["nothing", "g.tar.gz", "./g.TGZ", "out/g.tar.zst"] {
            assert!(parse_location(text).is_err(), "{text}");
        }
        for text in ["s3:/bucket/g.tar", "file:///g.tar", "oci://host/app"] {
            let failure = parse_location(text).unwrap_err();
            assert!(failure.message().contains("unsupported URL"), "{text}");
        }
    }

    #[test]
    fn repository_list_ignores_comments_and_whitespace() {
        let text = "team/app\r\n\r\n# old ones\r\n  library/nginx \n";
        assert_eq!(parse_repository_list(text), ["team/app", "library/nginx"]);
    }
}
