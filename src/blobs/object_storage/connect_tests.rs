//! How the environment selects S3 credentials, endpoints and client settings. No test makes a
//! request.

use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use object_store::ClientConfigKey;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, AwsCredential};
use object_store::signer::Signer;
use reqwest::Method;
use tempfile::TempDir;

use crate::blobs::object_storage::backend::{Access, Address};
use crate::blobs::object_storage::connect::{
    REQUEST_TIMEOUT, redirects_enabled, retry_config, s3_client_builder,
};
use crate::blobs::object_storage::credentials::Environment;

const LOOPBACK: &str = "http://127.0.0.1:9";
const KEYS: [(&str, &str); 2] = [
    ("AWS_ACCESS_KEY_ID", "test"),
    ("AWS_SECRET_ACCESS_KEY", "test"),
];
const CREDENTIALS: &str = "\u{feff}# of the team\r\n[default]\r\naws_access_key_id = one\r\naws_secret_access_key=1=1\r\n\r\n[ eu ]\r\nAWS_ACCESS_KEY_ID=two\r\n; old\r\n#aws_access_key_id=three\r\naws_secret_access_key = 2\r\naws_session_token = t\r\n[half]\naws_access_key_id = four\n";
const CONFIG: &str = "[profile eu]\nregion = eu-west-1\n[profile role]\nrole_arn = arn:aws:iam::1:role/r\nsource_profile = default\n[profile process]\ncredential_process = /bin/false\n[profile sso]\nsso_session = corp\n";

pub(super) fn address(endpoint: Option<&str>) -> Address {
    Address {
        url: "s3://images/eu".parse().unwrap(),
        access: Access {
            endpoint: endpoint.map(|url| url.parse().unwrap()),
            ..Access::default()
        },
    }
}

/// Returns an environment in which every source of roles points at loopback, in case a bug falls
/// through to one.
fn environment(variables: &[(&str, &str)]) -> Environment {
    let roles = [
        ("AWS_METADATA_ENDPOINT", LOOPBACK),
        ("AWS_ENDPOINT_URL_STS", "https://127.0.0.1:9"),
    ];
    let variables_with_roles = roles.iter().chain(variables);
    variables_with_roles
        .map(|(name, value)| (name.to_string(), value.to_string()))
        .collect()
}

/// A temporary home directory with AWS configuration files.
struct Home(TempDir);

impl Home {
    fn new() -> Home {
        let home = Home(tempfile::tempdir().unwrap());
        fs::create_dir(home.0.path().join(".aws")).unwrap();
        home.write("credentials", CREDENTIALS);
        home.write("config", CONFIG);
        home
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.0.path().join(".aws").join(name), text).unwrap();
    }

    fn builder(&self, variables: &[(&str, &str)]) -> io::Result<AmazonS3Builder> {
        let mut env = environment(variables);
        env.insert("HOME".to_owned(), self.0.path().display().to_string());
        s3_client_builder(&address(Some(LOOPBACK)), &env)
    }

    fn client(&self, variables: &[(&str, &str)]) -> AmazonS3 {
        self.builder(variables).unwrap().build().unwrap()
    }
}

async fn key(client: &AmazonS3) -> Arc<AwsCredential> {
    client.credentials().get_credential().await.unwrap()
}

#[tokio::test]
async fn profile_supplies_settings_missing_from_environment() {
    let home = Home::new();
    let default = key(&home.client(&[])).await;
    assert_eq!((&*default.key_id, &*default.secret_key), ("one", "1=1"));
    assert_eq!(default.token, None);
    let eu = key(&home.client(&[("AWS_PROFILE", "eu")])).await;
    assert_eq!((&*eu.key_id, &*eu.secret_key), ("two", "2"));
    assert_eq!(eu.token.as_deref(), Some("t"));

    let both = [KEYS[0], KEYS[1], ("AWS_PROFILE", "eu")];
    let own = key(&home.client(&both)).await;
    assert_eq!((&*own.key_id, own.token.as_deref()), ("test", None));
    let builder = home.builder(&both).unwrap();
    let region = builder.get_config_value(&AmazonS3ConfigKey::Region);
    assert_eq!(region.as_deref(), Some("eu-west-1"));
}

#[test]
fn rejects_unusable_credential_source() {
    let home = Home::new();
    let error = |variables: &[(&str, &str)]| match home.builder(variables) {
        Ok(_) => panic!("{variables:?} was accepted"),
        Err(error) => error.to_string(),
    };
    for (profile, expected) in [
        ("ue", "\"ue\" was not found"),
        ("role", "`role_arn`, which is not supported"),
        ("process", "`credential_process`, which is not supported"),
        ("sso", "`sso_session`, which is not supported"),
        ("half", "is incomplete"),
    ] {
        let error = error(&[("AWS_PROFILE", profile)]);
        assert!(error.contains(expected), "{profile}: {error}");
    }
    home.write("credentials", "");
    for (name, expected) in [
        ("AWS_SHARED_CREDENTIALS_FILE", "failed to read /absent"),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", "requires `AWS_ROLE_ARN`"),
    ] {
        let error = error(&[(name, "/absent")]);
        assert!(error.contains(expected), "{name}: {error}");
    }
    home.write("config", "[default]\nrole_arn = arn:aws:iam::1:role/r\n");
    assert!(error(&[]).contains("\"default\" uses `role_arn`"));
    assert!(home.builder(&KEYS).is_ok(), "the profile is not needed");
}

#[test]
fn web_identity_overrides_default_profile() {
    let client = Home::new().client(&[
        ("AWS_WEB_IDENTITY_TOKEN_FILE", "/absent"),
        ("AWS_ROLE_ARN", "arn:aws:iam::1:role/r"),
    ]);
    let provider = format!("{:?}", client.credentials());
    assert!(provider.contains("WebIdentityProvider"), "{provider}");
}

#[tokio::test(start_paused = true)]
async fn reloads_rotated_session_token() {
    let home = Home::new();
    let client = home.client(&[("AWS_PROFILE", "eu")]);
    home.write("credentials", "");
    tokio::time::advance(Duration::from_secs(60)).await;
    assert_eq!(key(&client).await.token.as_deref(), Some("t"));
    let rotated = CREDENTIALS.replace("token = t", "token = u");
    home.write("credentials", &rotated);
    tokio::time::advance(Duration::from_secs(60)).await;
    assert_eq!(key(&client).await.token.as_deref(), Some("u"));
}

/// Returns the URL of an object. Signing it needs no request.
async fn object_url(endpoint: Option<&str>, variables: &[(&str, &str)]) -> io::Result<String> {
    let env = environment(&[&KEYS[..], variables].concat());
    let client = s3_client_builder(&address(endpoint), &env)?.build()?;
    let path = "eu/node".into();
    let signed = client.signed_url(Method::GET, &path, Duration::from_secs(60));
    let mut url = signed.await?;
    url.set_query(None);
    Ok(url.into())
}

#[tokio::test]
async fn configured_endpoint_overrides_environment() {
    let variables = [
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:1"),
        ("AWS_ENDPOINT_URL_S3", "http://127.0.0.1:2"),
    ];
    let url = object_url(Some(LOOPBACK), &variables).await.unwrap();
    assert_eq!(url, "http://127.0.0.1:9/images/eu/node");
    let url = object_url(None, &variables).await.unwrap();
    assert_eq!(url, "http://127.0.0.1:2/images/eu/node");
}

#[tokio::test]
async fn virtual_hosted_requests_name_the_bucket_exactly_once() {
    let style = ("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "true");
    for endpoint in ["http://localhost:9", "http://images.localhost:9"] {
        let configured = object_url(Some(endpoint), &[style]).await.unwrap();
        assert_eq!(configured, "http://images.localhost:9/eu/node");
        let inherited = object_url(None, &[style, ("AWS_ENDPOINT_URL", endpoint)]).await;
        assert_eq!(inherited.unwrap(), configured);
    }
    let error = object_url(Some(LOOPBACK), &[style]).await.unwrap_err();
    assert!(error.to_string().contains("not an IP address"), "{error}");
}

#[test]
fn client_settings_from_the_environment_apply() {
    let env = environment(&[KEYS[0], KEYS[1], ("AWS_PROXY_URL", LOOPBACK)]);
    let builder = s3_client_builder(&address(Some(LOOPBACK)), &env).unwrap();
    let proxy = builder.get_config_value(&AmazonS3ConfigKey::Client(ClientConfigKey::ProxyUrl));
    assert_eq!(proxy.as_deref(), Some(LOOPBACK));
}

#[test]
fn sse_c_disables_redirects() {
    let mut address = address(Some(LOOPBACK));
    address.access.redirects = true;
    let with = |kind| {
        let env = environment(&[("AWS_SERVER_SIDE_ENCRYPTION", kind)]);
        redirects_enabled(&address, &env)
    };
    assert!(with("aws:kms"));
    assert!(!with("sse-c"));
}

#[test]
fn retries_are_limited_by_time_and_end_before_the_deadline() {
    let retry = retry_config();
    let shortest = retry.backoff.init_backoff.as_secs_f64() * retry.max_retries as f64;
    assert!(shortest >= retry.retry_timeout.as_secs_f64());
    assert!(retry.retry_timeout + retry.backoff.max_backoff < REQUEST_TIMEOUT);
}

#[test]
fn a_ca_file_without_a_certificate_is_refused() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let key = rcgen::KeyPair::generate().unwrap();
    fs::write(file.path(), key.serialize_pem()).unwrap();
    let mut address = address(Some(LOOPBACK));
    address.access.ca = Some(file.path().to_owned());
    let error = s3_client_builder(&address, &environment(&KEYS))
        .err()
        .unwrap();
    assert!(
        error.to_string().contains("found no CA certificate"),
        "{error}"
    );
}
