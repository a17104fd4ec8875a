//! The configured storage backend for blobs: a local directory or an object storage bucket.

use std::fmt;
use std::path::PathBuf;

use reqwest::Url;

/// The parsed `blobs.store` setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Backend {
    Directory(PathBuf),
    Bucket(Address),
}

/// The location of a bucket. Credentials come from the environment, following the conventions of
/// each cloud provider's tools.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    pub url: Url,
    pub access: Access,
}

/// Connection settings for a bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Access {
    /// The endpoint to use instead of the cloud provider's default.
    pub endpoint: Option<Url>,
    /// A PEM file with the CA certificates to trust for the endpoint.
    pub ca: Option<PathBuf>,
    /// Whether downloads may be redirected to presigned URLs.
    pub redirects: bool,
    /// Whether the store survives the loss of a site, so that regions can share it.
    pub is_geo_replicated: bool,
}

impl Address {
    /// Returns whether `other` is this prefix or inside it. An unset endpoint may be any endpoint.
    pub(crate) fn contains(&self, other: &Address) -> bool {
        let is_elsewhere = match (&self.access.endpoint, &other.access.endpoint) {
            (Some(own), Some(other)) => own != other,
            _ => false,
        };
        !is_elsewhere && format!("{other}/").starts_with(&format!("{self}/"))
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.url.as_str().trim_end_matches('/'))
    }
}

impl Backend {
    /// Parses an absolute path or a bucket URL such as `s3://BUCKET/PREFIX`.
    pub fn parse(text: &str) -> Result<Backend, String> {
        // User information and query parameters may be credentials.
        let displayed = if text.contains(['@', '?']) {
            "[redacted]"
        } else {
            text
        };
        let invalid = |reason: &str| {
            format!(
                "must be a path, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or \
                 az://CONTAINER/PREFIX, not {displayed:?}: {reason}"
            )
        };
        if !text.contains("://") {
            return if text.starts_with('/') {
                Ok(Backend::Directory(PathBuf::from(text)))
            } else {
                Err(invalid("a path must start with /"))
            };
        }
        let url = Url::parse(text).map_err(|error| invalid(&error.to_string()))?;
        let has_extra_components =
            url.query().or(url.fragment()).is_some() || !url.username().is_empty();
        match url.scheme() {
            "s3" | "gs" | "az" if url.host_str().is_none_or(str::is_empty) => {
                Err(invalid("the bucket name is missing"))
            }
            "s3" | "gs" | "az"
                if has_extra_components || url.password().is_some() || url.port().is_some() =>
            {
                Err(invalid(
                    "the URL may contain only a bucket and a prefix; credentials come from the environment",
                ))
            }
            "s3" | "gs" | "az" => Ok(Backend::Bucket(Address {
                url,
                access: Access::default(),
            })),
            "http" | "https" => Err(invalid(
                "set the object storage endpoint in `blobs.endpoint`",
            )),
            _ => Err(invalid("unsupported URL scheme")),
        }
    }
}

impl fmt::Display for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Backend::Directory(path) => path.display().fmt(f),
            Backend::Bucket(address) => address.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_paths_and_bucket_urls() {
        let parsed = |text: &str| Backend::parse(text).map(|backend| backend.to_string());
        for (text, displayed) in [
            ("/mnt/blobs", "/mnt/blobs"),
            ("s3://images", "s3://images"),
            ("s3://images/eu/", "s3://images/eu"),
            ("gs://images/eu", "gs://images/eu"),
            ("az://images", "az://images"),
        ] {
            assert_eq!(parsed(text).as_deref(), Ok(displayed));
        }
        for (text, reason) in [
            ("blobs", "must start with /"),
            ("s3:///eu", "name is missing"),
            ("s3://key:secret@images", "from the environment"),
            ("az://images?sig=secret", "from the environment"),
            ("https://s3.example.com/images", "blobs.endpoint"),
            ("ftp://images", "unsupported URL scheme"),
        ] {
            let message = parsed(text).unwrap_err();
            assert!(message.contains(reason), "{text}: {message}");
            assert!(!message.contains("secret"), "{message}");
        }
    }
}
