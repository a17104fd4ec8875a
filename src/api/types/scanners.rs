//! API types for vulnerability scanners and their scan results.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::types::secret_ref::SecretRef;
use crate::api::types::settings::object_settings;

/// Response of `GET /api/v1/scanners`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Scanners {
    pub scanners: Vec<Scanner>,
}

/// A vulnerability scanner. Response of `GET /api/v1/scanners/{name}`. Secrets are never returned.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Scanner {
    pub name: String,
    pub url: String,
    /// Prefix of the repositories to scan; `*` for all repositories.
    pub prefix: String,
    /// The URL that the scanner uses to reach this registry.
    pub registry: String,
    /// The account that the scanner pulls with; null if the registry has no accounts.
    pub account: Option<String>,
    pub has_ca: bool,
    /// Whether the scanner uses only `registry`. If false, it falls back to the URLs of other regions.
    #[serde(default)]
    pub registry_fixed: bool,
    /// Null if the node that runs the scans has not checked the scanner yet or did not respond.
    #[serde(default)]
    pub status: Option<ScannerStatus>,
}

/// The state of a scanner's queue, since the scanning job started on its current node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ScannerStatus {
    pub reachable: bool,
    /// Whether the scanner is unreachable or its latest scan failed.
    pub failing: bool,
    /// Number of images that are waiting for a scan or being scanned.
    pub queued: u64,
    /// Number of queued images whose last scan failed.
    pub failed: u64,
    /// The most recent error, which may have been resolved since.
    pub last_error: Option<String>,
    /// Time of `last_error` in milliseconds since the Unix epoch.
    pub last_error_at_ms: Option<u64>,
    /// Update time of the scanner's vulnerability database in milliseconds since the Unix epoch, if
    /// the database is at least three days old and a scan has not updated it. Otherwise null.
    #[serde(default)]
    pub old_database_at_ms: Option<u64>,
}

object_settings! {
    /// A vulnerability scanner.
    #[schemars(extend("required" = ["url"]))]
    pub(crate) struct ScannerSpec;

    /// Request body of `PUT /api/v1/scanners/{name}`. Omitted fields are unchanged.
    pub(crate) struct ScannerRequest;

    /// The URL of the scanner adapter, without `/api/v1`.
    url: String => {
        /// URL of the scanner adapter, without `/api/v1`.
        url
    },
    /// The prefix of the repositories to scan. Defaults to `*`.
    prefix: Option<String> => { prefix },
    /// The only registry URL that the scanner may pull from. By default, it may use any region.
    registry: Option<String> => {
        /// The only registry URL that the scanner may pull from. An empty string restores the default:
        /// the URL of this request, with other regions as a fallback.
        registry
    },
    /// The value of the `Authorization` header.
    authorization: Option<SecretRef> => {
        /// Value of the `Authorization` header, sent verbatim. If empty, the header is not sent.
        authorization
    },
    /// A CA certificate to trust, in PEM format.
    ca: String,
}

/// Response of `POST /api/v1/scanners/{name}/test`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ScannerTest {
    pub name: String,
    /// The name and version that the scanner reports.
    pub scanner: Option<String>,
    /// The reason the test failed; null if it succeeded.
    pub why: Option<String>,
}

/// Scan results and signers for each manifest of an image. Response of `GET /api/v1/findings/{image}`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ImageVerdicts {
    pub repository: String,
    pub reference: String,
    pub digest: String,
    pub images: Vec<ImageVerdict>,
}

// The scan results, signers and pull decision of one manifest.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ImageVerdict {
    pub digest: String,
    /// The scanner with the most severe result, which `scanned_at_ms`, `counts` and `findings` describe; null if the image has not been scanned.
    pub scanner: Option<String>,
    /// Scan time in milliseconds since the Unix epoch.
    pub scanned_at_ms: Option<u64>,
    /// Number of vulnerabilities by severity, most severe first.
    pub counts: Vec<FindingCount>,
    /// The most severe vulnerabilities.
    pub findings: Vec<Finding>,
    /// False for an index or artifact, which is never scanned.
    #[serde(default)]
    pub is_container_image: Option<bool>,
    /// The result of each scanner that covers the repository.
    #[serde(default)]
    pub scans: Vec<ImageScan>,
    /// The keys in the repository's `signed-by` policy that signed the image.
    pub signers: Vec<String>,
    /// The reason the signatures could not be verified; null if they were.
    pub signature_error: Option<String>,
    /// The outcome of a pull by a caller without exemptions; null on a witness.
    pub decision: Option<PullDecision>,
    /// The reason pulls are denied, or the warning that clients receive when they pull; null if there is neither.
    pub objection: Option<String>,
}

/// The outcome of the pull policies for a manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum PullDecision {
    Allow,
    Warn,
    Deny,
    Unavailable,
}

/// One scanner's result for an image.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ImageScan {
    pub scanner: String,
    /// Time of the last successful scan in milliseconds since the Unix epoch; null if there was none.
    pub scanned_at_ms: Option<u64>,
    /// Number of vulnerabilities by severity, most severe first.
    pub counts: Vec<FindingCount>,
    /// The most severe vulnerabilities.
    pub findings: Vec<Finding>,
    /// The reason the latest scan failed; null if it did not.
    pub failure: Option<String>,
    /// Time of the failure in milliseconds since the Unix epoch.
    pub failed_at_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct FindingCount {
    pub severity: String,
    pub count: u32,
}

// A vulnerability that a scan found.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Finding {
    pub id: String,
    pub severity: String,
    pub package: String,
    pub version: String,
    /// The package version that fixes the vulnerability; null if no fix is available.
    pub fixed_in: Option<String>,
}
