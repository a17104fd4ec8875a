//! Builds the client for S3, Google Cloud Storage or Azure Blob Storage from an address and the
//! environment.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, S3ConditionalPut};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::multipart::MultipartStore;
use object_store::path::Path as ObjectPath;
use object_store::signer::Signer;
use object_store::{
    BackoffConfig, Certificate, ClientConfigKey, ClientOptions, ObjectStore, ObjectStoreScheme,
    RetryConfig,
};
use reqwest::Url;

use crate::blobs::object_storage::backend::Address;
use crate::blobs::object_storage::connector::{Connector, is_enabled};
use crate::blobs::object_storage::credentials;
use crate::blobs::object_storage::credentials::Environment;
use crate::blobs::object_storage::proxy_rule::ProxyRule;
use crate::blobs::object_storage::renewal;
use crate::util::{input_file, tls_trust};

/// The deadline for one request, including its retries after `SlowDown`, timeouts and broken
/// connections. Registry clients wait slightly longer.
pub(in crate::blobs) const REQUEST_TIMEOUT: Duration = Duration::from_secs(12);
/// The deadline for slow requests: completing a multipart upload and listing objects.
pub(in crate::blobs) const SLOW_REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Retries end before the request's deadline, so that the caller gets the store's last error
/// instead of a timeout.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

/// An object store that supports multipart uploads.
pub trait Objects: ObjectStore + MultipartStore {}
impl<T: ObjectStore + MultipartStore> Objects for T {}

/// The data that a client stores.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Blobs,
    /// The bucket is at another location than the one that the environment describes, so its
    /// endpoint selects the AWS region or the Azure account. Requests are not retried.
    Arbiter,
}

/// A client for one bucket.
pub struct Connected {
    pub objects: Arc<dyn Objects>,
    /// Creates presigned URLs for the bucket's objects.
    pub signer: Arc<dyn Signer>,
    /// The key prefix from the bucket's URL.
    pub prefix: ObjectPath,
}

pub(in crate::blobs) fn invalid(error: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, error.to_string())
}

/// Returns the HTTP settings, including those of variables that start with `prefix`, such as
/// `AWS_PROXY_URL`.
fn client_options(address: &Address, env: &Environment, prefix: &str) -> io::Result<ClientOptions> {
    let mut options = ClientOptions::new()
        .with_connect_timeout(CONNECT_TIMEOUT)
        .with_timeout(SLOW_REQUEST_TIMEOUT);
    for (name, value) in env {
        let name = name.strip_prefix(prefix).map(str::to_ascii_lowercase);
        if let Some(key) = name.and_then(|name| name.parse::<ClientConfigKey>().ok()) {
            options = options.with_config(key, value);
        }
    }
    // The scheme of the endpoint decides whether TLS is used.
    options = options.with_allow_http(true);
    for certificate in Certificate::from_pem_bundle(read_ca(address)?.as_bytes())? {
        options = options.with_root_certificate(certificate);
    }
    Ok(options)
}

/// Returns the configured certificates as a PEM bundle, which may be empty.
fn read_ca(address: &Address) -> io::Result<String> {
    let Some(ca) = &address.access.ca else {
        return Ok(String::new());
    };
    let pem = input_file::read_to_string(ca)
        .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", ca.display())))?;
    tls_trust::parse_bundle(&pem)
        .map_err(|error| invalid(format!("{}: {error:#}", ca.display())))?;
    Ok(pem)
}

fn connector(address: &Address, env: &Environment) -> io::Result<Connector> {
    Ok(Connector {
        ca: read_ca(address)?,
        proxy_rule: ProxyRule::from_environment(env),
    })
}

pub(super) fn retry_config() -> RetryConfig {
    RetryConfig {
        backoff: BackoffConfig {
            max_backoff: MAX_RETRY_DELAY,
            ..BackoffConfig::default()
        },
        max_retries: usize::MAX,
        retry_timeout: RETRY_TIMEOUT,
    }
}

/// Returns `endpoint` with the bucket in its host name, which object_store expects for
/// virtual-hosted requests.
fn virtual_hosted(endpoint: &str, bucket: &str) -> io::Result<String> {
    let mut url = Url::parse(endpoint)
        .map_err(|error| invalid(format!("invalid object storage endpoint: {error}")))?;
    let is_in_path = url.path().trim_matches('/') == bucket;
    match url.domain().map(str::to_owned) {
        _ if is_in_path => {}
        Some(host) if host == bucket || host.starts_with(&format!("{bucket}.")) => {}
        Some(host) => url
            .set_host(Some(&format!("{bucket}.{host}")))
            .map_err(invalid)?,
        None => {
            return Err(invalid(
                "virtual-hosted requests need an endpoint with a host name, not an IP address; \
                 unset `AWS_VIRTUAL_HOSTED_STYLE_REQUEST`",
            ));
        }
    }
    Ok(url.as_str().trim_end_matches('/').to_owned())
}

pub(super) fn s3_client_builder(
    address: &Address,
    env: &Environment,
) -> io::Result<AmazonS3Builder> {
    use AmazonS3ConfigKey::{Endpoint, S3Endpoint, VirtualHostedStyleRequest};
    let mut builder = credentials::s3_builder(env)?;
    let configured = address.access.endpoint.as_ref().map(Url::to_string);
    let endpoint = configured
        .or_else(|| builder.get_config_value(&S3Endpoint))
        .or_else(|| builder.get_config_value(&Endpoint));
    let connector = connector(address, env)?;
    if let Some(mut endpoint) = endpoint {
        if is_enabled(builder.get_config_value(&VirtualHostedStyleRequest)) {
            endpoint = virtual_hosted(&endpoint, address.url.host_str().unwrap_or_default())?;
        }
        // This key takes precedence over `Endpoint`.
        builder = builder.with_config(S3Endpoint, endpoint);
    }
    Ok(builder
        .with_url(address.url.as_str())
        .with_client_options(client_options(address, env, "AWS_")?)
        .with_http_connector(connector)
        .with_retry(retry_config()))
}

/// Returns whether clients are redirected to the bucket.
pub(super) fn redirects_enabled(address: &Address, env: &Environment) -> bool {
    let encryption = env.get("AWS_SERVER_SIDE_ENCRYPTION");
    let needs_key = address.url.scheme() == "s3"
        && encryption.is_some_and(|kind| kind.eq_ignore_ascii_case("sse-c"));
    if address.access.redirects && needs_key {
        tracing::warn!(
            "ignoring `blobs.redirect`, because clients cannot read objects that are encrypted with SSE-C"
        );
    }
    address.access.redirects && !needs_key
}

/// Returns the region in an AWS endpoint, such as `https://s3.eu-north-1.amazonaws.com`.
fn aws_region(endpoint: &Url) -> Option<&str> {
    let host = endpoint.host_str()?.trim_end_matches(".cn");
    let mut labels = host.strip_suffix(".amazonaws.com")?.rsplit('.');
    match labels.find(|label| *label != "vpce")? {
        "s3" => Some("us-east-1"),
        label if label.starts_with("s3-") => None,
        region => Some(region),
    }
}

/// Returns the account in an Azure endpoint, such as `https://acme.blob.core.windows.net`.
fn azure_account(endpoint: &Url) -> Option<&str> {
    let (name, _) = endpoint.host_str()?.split_once(".blob.core.")?;
    name.split('.').next()
}

/// Returns the settings in the variables that start with `prefix`.
fn settings<K: std::str::FromStr>(env: &Environment, prefix: &str) -> Vec<(K, String)> {
    let variables = env.iter().filter(|(name, _)| name.starts_with(prefix));
    variables
        .filter_map(|(name, value)| {
            Some((name.to_ascii_lowercase().parse::<K>().ok()?, value.clone()))
        })
        .collect()
}

/// Returns the equivalent of `from_env` for `env`.
fn google_builder(env: &Environment) -> GoogleCloudStorageBuilder {
    let mut builder = GoogleCloudStorageBuilder::new();
    if let Some(path) = env.get("SERVICE_ACCOUNT") {
        builder = builder.with_service_account_path(path);
    }
    for (key, value) in settings::<GoogleConfigKey>(env, "GOOGLE_") {
        builder = builder.with_config(key, value);
    }
    builder
}

/// Returns the equivalent of `from_env` for `env`.
fn azure_builder(env: &Environment) -> MicrosoftAzureBuilder {
    let mut builder = MicrosoftAzureBuilder::new();
    for (key, value) in settings::<AzureConfigKey>(env, "AZURE_") {
        builder = builder.with_config(key, value);
    }
    if let Some(endpoint) = env.get("IDENTITY_ENDPOINT") {
        builder = builder.with_msi_endpoint(endpoint);
    }
    builder
}

/// Builds a client with the credentials from this process's environment. Makes no request.
pub fn connect(address: &Address) -> io::Result<Connected> {
    connect_for(Purpose::Blobs, address, &credentials::environment())
}

/// Builds a client with the credentials from `env`. Makes no request.
pub(super) fn connect_for(
    purpose: Purpose,
    address: &Address,
    env: &Environment,
) -> io::Result<Connected> {
    let prefix = ObjectPath::from_url_path(address.url.path()).map_err(invalid)?;
    let (scheme, _) = ObjectStoreScheme::parse(&address.url).map_err(invalid)?;
    let is_arbiter = purpose == Purpose::Arbiter;
    let mut retry = retry_config();
    if is_arbiter {
        retry.max_retries = 0;
    }
    let arbiter_endpoint = address.access.endpoint.as_ref().filter(|_| is_arbiter);
    let (url, endpoint) = (address.url.as_str(), address.access.endpoint.as_ref());
    let endpoint = endpoint.map(|url| url.as_str().trim_end_matches('/'));
    // object_store exposes its credential providers only through a client, so each is built twice.
    let (objects, signer) = match scheme {
        ObjectStoreScheme::AmazonS3 => {
            let mut s3 = s3_client_builder(address, env)?.with_retry(retry);
            if is_arbiter {
                // `AWS_CONDITIONAL_PUT` describes the store of the blobs. A probe tests this one.
                s3 = s3.with_conditional_put(S3ConditionalPut::ETagMatch);
            }
            if let Some(region) = arbiter_endpoint.and_then(aws_region) {
                s3 = s3.with_region(region);
            }
            let provider = renewal::in_background(s3.clone().build()?.credentials());
            into_handles(s3.with_credentials(provider).build()?)
        }
        ObjectStoreScheme::GoogleCloudStorage => {
            let options = client_options(address, env, "GOOGLE_")?;
            // Bulk deletion would use the JSON API even for one object. All other requests use the
            // XML API, which may be the only one that an endpoint or a proxy serves.
            let mut google = google_builder(env)
                .with_url(url)
                .with_disable_bulk_delete(true);
            if let Some(endpoint) = endpoint {
                google = google.with_config(GoogleConfigKey::BaseUrl, endpoint);
            }
            let google = google
                .with_client_options(options)
                .with_retry(retry)
                .with_http_connector(connector(address, env)?);
            let plain = google.clone().build()?;
            // With explicit credentials, the builder would not look for a signing key in the
            // application default credentials.
            into_handles(
                google
                    .with_credentials(renewal::in_background(plain.credentials()))
                    .with_signing_credentials(plain.signing_credentials().clone())
                    .build()?,
            )
        }
        ObjectStoreScheme::MicrosoftAzure => {
            let options = client_options(address, env, "AZURE_")?;
            let mut azure = azure_builder(env).with_url(url);
            if let Some(account) = arbiter_endpoint.and_then(azure_account) {
                azure = azure.with_account(account);
            }
            if let Some(endpoint) = endpoint {
                azure = azure.with_endpoint(endpoint.to_owned());
            }
            let azure = azure
                .with_client_options(options)
                .with_retry(retry)
                .with_http_connector(connector(address, env)?);
            let provider = renewal::in_background(azure.clone().build()?.credentials());
            into_handles(azure.with_credentials(provider).build()?)
        }
        _ => return Err(invalid(format!("{url} is not a bucket URL"))),
    };
    Ok(Connected {
        objects,
        signer,
        prefix,
    })
}

/// Returns one client as both of the trait objects that [`Connected`] needs.
fn into_handles<T: Objects + Signer>(store: T) -> (Arc<dyn Objects>, Arc<dyn Signer>) {
    let store = Arc::new(store);
    (store.clone(), store)
}

#[test]
fn a_cloud_endpoint_names_its_region_or_account() {
    for (host, region, account) in [
        ("s3.eu-north-1.amazonaws.com", Some("eu-north-1"), None),
        ("s3.cn-north-1.amazonaws.com.cn", Some("cn-north-1"), None),
        (
            "bucket.vpce-1.s3.us-west-2.vpce.amazonaws.com",
            Some("us-west-2"),
            None,
        ),
        ("s3.amazonaws.com", Some("us-east-1"), None),
        ("s3-accelerate.amazonaws.com", None, None),
        ("acme.blob.core.windows.net", None, Some("acme")),
        ("acme.privatelink.blob.core.windows.net", None, Some("acme")),
        ("s3.example.com", None, None),
    ] {
        let endpoint = Url::parse(&format!("https://{host}")).unwrap();
        assert_eq!(aws_region(&endpoint), region, "{host}");
        assert_eq!(azure_account(&endpoint), account, "{host}");
    }
}
