//! Lists the images to report, from a file or through the Kubernetes API.

use std::io::BufRead;
use std::path::Path;

use crate::agent::kubernetes::api_server::ApiServer;
use crate::agent::kubernetes::listing::Listing;
use crate::agent::kubernetes::listing_file;
use crate::api::types::MAX_REPORT_REFERENCES;
use crate::client::Failure;

const UNCHANGED: &str = "the previous report is unchanged";

/// A listing that fits into one report.
pub struct Source {
    pub(super) listing: Listing,
    /// `None` if the listing comes from a file.
    pub(super) kubernetes: Option<ApiServer>,
}

impl Source {
    /// Reads the `content` of the file at `path`.
    pub fn file(path: &Path, content: impl BufRead) -> Result<Source, Failure> {
        let listing = listing_file::read(content).map_err(|reason| {
            Failure::refused(
                format!("cannot report {}: {reason}", path.display()),
                format!(
                    "{UNCHANGED}; pass the output of `kubectl get … -o json`, or one image reference \
                     per line"
                ),
            )
        })?;
        Source::new(listing, None)
    }

    /// Lists the workloads of this Pod's cluster, and its `extra` resources.
    pub async fn cluster(extra: &[String]) -> Result<Source, Failure> {
        let failure = |message: String| Failure::other(message, UNCHANGED);
        let Some(server) = ApiServer::in_cluster().map_err(failure)? else {
            return Err(Failure::refused(
                "cannot list the images, because this command is not running in a Kubernetes Pod",
                "pass the output of `kubectl get … -o json` with `-f FILE`",
            ));
        };
        let listing = server.list(extra).await.map_err(failure)?;
        Source::new(listing, Some(server))
    }

    fn new(listing: Listing, kubernetes: Option<ApiServer>) -> Result<Source, Failure> {
        let count = listing.images.len();
        if count > MAX_REPORT_REFERENCES {
            return Err(Failure::refused(
                format!(
                    "the listing has {count} references, but the limit is {MAX_REPORT_REFERENCES}"
                ),
                format!("{UNCHANGED}; split the listing into several reports"),
            ));
        }
        Ok(Source {
            listing,
            kubernetes,
        })
    }
}

#[test]
fn a_listing_must_fit_into_one_report() {
    let read = |count: usize| {
        let lines = String::from_iter((0..count).map(|tag| format!("a.example/app:{tag}\n")));
        Source::file(Path::new("images.txt"), lines.as_bytes())
    };
    assert!(read(MAX_REPORT_REFERENCES).is_ok());
    assert!(read(MAX_REPORT_REFERENCES + 1).is_err_and(|failure| failure.is_refused()));
}
