//! Selects AWS credentials from the environment and from the shared files (`~/.aws/credentials`,
//! `~/.aws/config`).
//!
//! The order is: keys in the environment, the profile that `AWS_PROFILE` names, a web identity
//! (IRSA), the default profile, and then the container's or the machine's role. A source that is
//! configured but unusable is an error, because falling through would silently use another
//! identity.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use object_store::CredentialProvider;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredential, AwsCredentialProvider};
use tokio::time::Instant;

use crate::blobs::object_storage::connector::Connector;
use crate::blobs::object_storage::proxy_rule::ProxyRule;
use crate::util::input_file;
use crate::util::locks::Locked;

/// How often the shared files are read again, to pick up rotated keys and session tokens.
const RELOAD_INTERVAL: Duration = Duration::from_secs(5);
/// Profile settings that select a source of credentials that object_store does not implement.
const UNSUPPORTED_SETTINGS: [&str; 7] = [
    "credential_process",
    "credential_source",
    "login_session",
    "source_profile",
    "sso_session",
    "sso_start_url",
    "web_identity_token_file",
];

pub(in crate::blobs) type Environment = BTreeMap<String, String>;
type Settings = BTreeMap<String, String>;

/// Returns this process's environment variables, without those that are not UTF-8.
pub(super) fn environment() -> Environment {
    let text = |text: std::ffi::OsString| text.into_string().ok();
    let variables = std::env::vars_os().filter_map(|(name, value)| text(name).zip(text(value)));
    variables.collect()
}

fn variable<'a>(env: &'a Environment, name: &str) -> Option<&'a str> {
    let value = env.get(name).map(String::as_str);
    value.filter(|value| !value.is_empty())
}

fn invalid(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, message)
}

/// Returns the `key = value` lines of a profile, or None if the file has no such section.
fn parse_section(text: &str, profile: &str) -> Option<Settings> {
    let (mut settings, mut is_in_profile) = (None, false);
    for line in text.lines().map(str::trim) {
        if let Some((name, _)) = line.strip_prefix('[').and_then(|line| line.split_once(']')) {
            let name = name.trim();
            is_in_profile = name.strip_prefix("profile ").map_or(name, str::trim) == profile;
            if is_in_profile {
                settings.get_or_insert_with(Settings::new);
            }
        } else if is_in_profile
            && !line.starts_with(['#', ';'])
            && let Some((key, value)) = line.split_once('=')
            && let Some(settings) = &mut settings
        {
            settings.insert(key.trim().to_ascii_lowercase(), value.trim().to_owned());
        }
    }
    settings
}

#[derive(Debug)]
struct SharedFile {
    path: PathBuf,
    /// An environment variable names the file, so it must be readable.
    is_required: bool,
}

#[derive(Debug)]
struct Profile {
    name: String,
    /// `AWS_PROFILE` names the profile, so it must exist.
    is_required: bool,
    /// In order of precedence.
    files: Vec<SharedFile>,
}

impl Profile {
    fn selected(env: &Environment) -> Profile {
        let file = |(name, default): (&str, &str)| {
            let explicit = variable(env, name).map(PathBuf::from);
            let is_required = explicit.is_some();
            let in_home = || Some(PathBuf::from(variable(env, "HOME")?).join(default));
            let path = explicit.or_else(in_home)?;
            Some(SharedFile { path, is_required })
        };
        let files = [
            ("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials"),
            ("AWS_CONFIG_FILE", ".aws/config"),
        ];
        let name = variable(env, "AWS_PROFILE");
        Profile {
            name: name.unwrap_or("default").to_owned(),
            is_required: name.is_some(),
            files: files.into_iter().filter_map(file).collect(),
        }
    }

    /// Returns the profile's section from each readable file that has one.
    fn sections(&self) -> Vec<Settings> {
        let read = |file: &SharedFile| {
            parse_section(&input_file::read_to_string(&file.path).ok()?, &self.name)
        };
        self.files.iter().filter_map(read).collect()
    }

    /// Returns the profile's access key, or None if it does not configure credentials at all.
    fn access_key(&self) -> io::Result<Option<AwsCredential>> {
        let (name, sections) = (&self.name, self.sections());
        let has = |key: &str| sections.iter().any(|section| section.contains_key(key));
        let unsupported = |key: &str| {
            invalid(format!(
                "AWS profile {name:?} uses `{key}`, which is not supported; use a profile with an \
                 access key, or a workload identity"
            ))
        };
        // Keys next to `role_arn` only serve to assume that role.
        if has("role_arn") {
            return Err(unsupported("role_arn"));
        }
        if let Some(key) = sections.iter().find_map(access_key_in) {
            return Ok(Some(key));
        }
        if let Some(key) = UNSUPPORTED_SETTINGS.into_iter().find(|key| has(key)) {
            return Err(unsupported(key));
        }
        let mut keys = sections.iter().flat_map(Settings::keys);
        if keys.any(|key| key.starts_with("aws_")) {
            return Err(invalid(format!(
                "AWS profile {name:?} is incomplete; set both `aws_access_key_id` and \
                 `aws_secret_access_key`"
            )));
        }
        for SharedFile { path, is_required } in &self.files {
            if *is_required && let Err(error) = input_file::read_to_string(path) {
                let path = path.display();
                return Err(invalid(format!("failed to read {path}: {error}")));
            }
        }
        if self.is_required && sections.is_empty() {
            return Err(invalid(format!(
                "AWS profile {name:?} was not found in a readable credentials or config file; \
                 correct or unset `AWS_PROFILE`"
            )));
        }
        Ok(None)
    }
}

fn access_key_in(settings: &Settings) -> Option<AwsCredential> {
    let value = |key| variable(settings, key).map(str::to_owned);
    Some(AwsCredential {
        key_id: value("aws_access_key_id")?,
        secret_key: value("aws_secret_access_key")?,
        token: value("aws_session_token"),
    })
}

/// Provides the current access key of a profile.
#[derive(Debug)]
struct ProfileProvider {
    profile: Profile,
    loaded: Mutex<(Arc<AwsCredential>, Instant)>,
}

impl ProfileProvider {
    fn current(&self) -> Arc<AwsCredential> {
        let mut loaded = self.loaded.locked();
        if loaded.1.elapsed() >= RELOAD_INTERVAL {
            loaded.1 = Instant::now();
            // The previous key stays in use while another program rewrites the file.
            if let Ok(Some(key)) = self.profile.access_key() {
                loaded.0 = Arc::new(key);
            }
        }
        loaded.0.clone()
    }
}

impl CredentialProvider for ProfileProvider {
    type Credential = AwsCredential;

    // This is the signature that `async_trait` generates.
    fn get_credential<'a, 'future>(
        &'a self,
    ) -> Pin<Box<dyn Future<Output = object_store::Result<Arc<AwsCredential>>> + Send + 'future>>
    where
        'a: 'future,
        Self: 'future,
    {
        Box::pin(async move { Ok(self.current()) })
    }
}

/// Rejects a workload identity that object_store would skip because one of its two variables is
/// missing.
fn check_workload_identity(env: &Environment) -> io::Result<()> {
    for (set, required) in [
        ("AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"),
        (
            "AWS_CONTAINER_CREDENTIALS_FULL_URI",
            "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
        ),
    ] {
        if variable(env, set).is_some() && variable(env, required).is_none() {
            return Err(invalid(format!("`{set}` also requires `{required}`")));
        }
    }
    Ok(())
}

/// Returns an S3 builder with the settings and credentials that `env` selects. Makes no request.
pub(super) fn s3_builder(env: &Environment) -> io::Result<AmazonS3Builder> {
    use AmazonS3ConfigKey::{AccessKeyId, Region, RoleArn, SecretAccessKey, WebIdentityTokenFile};
    let mut builder = AmazonS3Builder::new();
    for (name, value) in env.iter().filter(|(name, _)| name.starts_with("AWS_")) {
        if let Ok(key) = name.to_ascii_lowercase().parse::<AmazonS3ConfigKey>() {
            builder = builder.with_config(key, value);
        }
    }
    let profile = Profile::selected(env);
    let mut sections = profile.sections().into_iter();
    if builder.get_config_value(&Region).is_none()
        && let Some(region) = sections.find_map(|mut section| section.remove("region"))
    {
        builder = builder.with_region(region);
    }
    let has = |key: AmazonS3ConfigKey| builder.get_config_value(&key).is_some();
    let has_web_identity = has(WebIdentityTokenFile) && has(RoleArn);
    if has(AccessKeyId) || has(SecretAccessKey) || (has_web_identity && !profile.is_required) {
        return Ok(builder);
    }
    if let Some(key) = profile.access_key()? {
        let loaded = Mutex::new((Arc::new(key), Instant::now()));
        return Ok(builder.with_credentials(Arc::new(ProfileProvider { profile, loaded })));
    }
    if profile.is_required {
        tracing::warn!(profile = %profile.name, "the AWS profile has no credentials; using the workload's or the machine's role");
    }
    if !has_web_identity {
        check_workload_identity(env)?;
    }
    Ok(builder)
}

/// Returns a provider for `access_key` (ID and secret), or else for the identity that this node
/// uses for buckets.
pub(crate) fn aws_credentials(
    region: &str,
    access_key: Option<(&str, &str)>,
) -> io::Result<AwsCredentialProvider> {
    let env = environment();
    let builder = match access_key {
        Some((id, secret)) => AmazonS3Builder::new()
            .with_access_key_id(id)
            .with_secret_access_key(secret),
        None => s3_builder(&env)?,
    };
    let region = builder
        .get_config_value(&AmazonS3ConfigKey::Region)
        .unwrap_or(region.to_owned());
    // object_store exposes its providers only through a client. The bucket is never contacted.
    let client = builder
        .with_region(region)
        .with_bucket_name("unused")
        .with_http_connector(Connector {
            ca: String::new(),
            proxy_rule: ProxyRule::from_environment(&env),
        })
        .build()?;
    Ok(client.credentials().clone())
}
