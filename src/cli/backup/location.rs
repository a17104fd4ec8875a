//! The arguments that select a backup location.

use std::ffi::OsString;
use std::path::PathBuf;

use reqwest::Url;

use crate::blobs::Access;
use crate::cli::backup::report::location_failure;
use crate::cli::output;
use crate::client::Failure;
use crate::node::backup;
use crate::node::backup::Store;

#[derive(Debug, clap::Args)]
pub struct Location {
    /// Backup directory, or bucket URL: `s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX` or `az://CONTAINER/PREFIX`
    #[arg(value_name = "LOCATION")]
    pub location: OsString,
    /// Set the object storage endpoint, if it differs from the cloud provider's default
    #[arg(long, value_name = "URL", value_parser = endpoint)]
    endpoint: Option<Url>,
    /// Trust this CA certificate for the object storage endpoint
    #[arg(long, value_name = "FILE")]
    store_ca: Option<PathBuf>,
}

fn endpoint(text: &str) -> Result<Url, &'static str> {
    let url = Url::parse(text).ok();
    url.filter(|url| matches!(url.scheme(), "http" | "https"))
        .ok_or("must be a URL such as https://s3.example.com")
}

impl Location {
    /// Opens the directory or bucket that holds the backup.
    pub fn open(&self) -> Result<Store, Failure> {
        let access = Access {
            endpoint: self.endpoint.clone(),
            ca: self.store_ca.clone(),
            ..Access::default()
        };
        let location =
            backup::parse_location(self.location.as_ref(), access).map_err(location_failure)?;
        Store::open(&location).map_err(location_failure)
    }

    /// Returns these arguments for use in a suggested command.
    pub fn arguments(&self) -> String {
        let mut text = output::quoted(&self.location);
        if let Some(endpoint) = &self.endpoint {
            text += &format!(" --endpoint {}", output::quoted(endpoint.as_str()));
        }
        if let Some(ca) = &self.store_ca {
            text += &format!(" --store-ca {}", output::quoted(ca));
        }
        text
    }
}
