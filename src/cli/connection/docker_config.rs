//! Reads and writes credentials in Docker's format, so that one login also works for Docker,
//! Podman and other tools.
//!
//! Credentials are stored in the credential helper that `config.json` names, or else in
//! `config.json` itself, which is written with owner-only permissions.
//!
//! Invariants: other entries in the file are preserved, and a file that cannot be parsed is never
//! overwritten.

use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use secrecy::{ExposeSecret, SecretString};
use serde_json::{Map, Value, json};

use crate::client::{Credential, Failure};
use crate::util::atomic_file::{self, OnSyncFailure, PRIVATE_MODE};
use crate::util::input_file;

/// The legacy key under which Docker stores the credentials for Docker Hub.
const DOCKER_HUB_KEY: &str = "https://index.docker.io/v1/";

/// Strips the scheme from a server URL, which gives its key in `config.json`.
pub fn host(server: &str) -> &str {
    server.split_once("://").map_or(server, |(_, host)| host)
}

/// Returns the path of `config.json`, or `None` if neither `DOCKER_CONFIG` nor `HOME` is set.
fn config_path() -> Option<PathBuf> {
    let dir = std::env::var_os("DOCKER_CONFIG").map(PathBuf::from);
    let dir = dir.or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".docker")))?;
    Some(dir.join("config.json"))
}

/// Parses `config.json`. A missing file counts as empty.
fn read_config(path: &PathBuf) -> Result<Map<String, Value>, Failure> {
    let text = match input_file::read(path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Map::new()),
        Err(error) => return Err(Failure::file("read", path, &error)),
    };
    let parsed = serde_json::from_slice(&text);
    parsed.map_err(|error| Failure::file("read", path, &error))
}

/// Returns the name of the credential helper program for `host`, if a valid one is configured.
fn helper_program(config: &Map<String, Value>, host: &str) -> Option<String> {
    let host_helper = config
        .get("credHelpers")
        .and_then(|helpers| helpers.get(host));
    let name = host_helper.or_else(|| config.get("credsStore"))?.as_str()?;
    let is_valid_name = name
        .bytes()
        .all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b));
    (is_valid_name && !name.is_empty()).then(|| format!("docker-credential-{name}"))
}

/// Runs a credential helper and returns its stdout, or `None` if it exits with an error, as it does
/// when it has no credential.
fn run_helper(program: &str, verb: &str, input: &[u8]) -> Result<Option<Vec<u8>>, Failure> {
    let action = format!("run the credential helper {program}");
    let child = Command::new(program)
        .arg(verb)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn();
    let mut child = child.map_err(|error| Failure::failed(&action, &error))?;
    if let Some(mut stdin) = child.stdin.take() {
        // The helper may exit without reading stdin. Its exit status reports the result.
        let _ = stdin.write_all(input);
    }
    let output = child
        .wait_with_output()
        .map_err(|error| Failure::failed(&action, &error))?;
    Ok(output.status.success().then_some(output.stdout))
}

/// Returns the stored credential for `server`, or [`Credential::None`].
///
/// Errors are ignored, so that a broken file or helper does not prevent anonymous requests.
pub fn load(server: &str) -> Credential {
    let config = config_path().and_then(|path| read_config(&path).ok());
    let found = config.and_then(|config| {
        let host = match host(server) {
            "registry-1.docker.io" => DOCKER_HUB_KEY,
            host => host,
        };
        load_from_file(&config, host)
            .or_else(|| load_from_helper(&helper_program(&config, host)?, host))
    });
    found.unwrap_or(Credential::None)
}

fn load_from_helper(program: &str, host: &str) -> Option<Credential> {
    let response = run_helper(program, "get", host.as_bytes()).ok()??;
    let response: Value = serde_json::from_slice(&response).ok()?;
    let (name, secret) = (response["Username"].as_str()?, response["Secret"].as_str()?);
    // Credential helpers mark an identity token with this user name.
    let name = if name == "<token>" { "" } else { name };
    Some(basic_credential(name, secret))
}

/// Builds a basic credential. With an empty `name`, `password` is an identity token issued during
/// `docker login`.
fn basic_credential(name: &str, password: &str) -> Credential {
    Credential::User {
        name: name.to_owned(),
        password: password.to_owned().into(),
    }
}

fn load_from_file(config: &Map<String, Value>, host: &str) -> Option<Credential> {
    let entry = config.get("auths")?.get(host)?;
    let token = entry.get("identitytoken").and_then(Value::as_str);
    if let Some(token) = token.filter(|token| !token.is_empty()) {
        return Some(basic_credential("", token));
    }
    let decoded = STANDARD.decode(entry.get("auth")?.as_str()?).ok()?;
    let decoded = String::from_utf8(decoded).ok()?;
    let (name, password) = decoded.split_once(':')?;
    Some(basic_credential(name, password))
}

/// Builds an `auths` entry. With an empty `name`, `secret` is an identity token.
fn auth_entry(name: &str, secret: &SecretString) -> Value {
    if name.is_empty() {
        // Docker ignores the user name in `auth` when `identitytoken` is set.
        return json!({"auth": STANDARD.encode("token:"), "identitytoken": secret.expose_secret()});
    }
    let pair = format!("{name}:{}", secret.expose_secret());
    json!({"auth": STANDARD.encode(pair)})
}

/// Builds a `config.json` for Docker or Kubernetes that uses one credential for all `servers`.
pub fn build_config(servers: &[String], name: &str, secret: &SecretString) -> Value {
    let auths = servers
        .iter()
        .map(|server| (host(server).to_owned(), auth_entry(name, secret)));
    json!({"auths": auths.collect::<Map<String, Value>>()})
}

/// Stores a credential and returns its location for display, such as `in docker-credential-pass`.
pub fn store(server: &str, name: &str, secret: &SecretString) -> Result<String, Failure> {
    let path = config_path().ok_or_else(|| {
        Failure::refused(
            "cannot store the credentials: no home directory is set",
            "set HOME or DOCKER_CONFIG",
        )
    })?;
    let mut config = read_config(&path)?;
    let host = host(server);
    if let Some(program) = helper_program(&config, host) {
        // Credential helpers mark an identity token with this user name.
        let name = if name.is_empty() { "<token>" } else { name };
        let payload =
            json!({"ServerURL": host, "Username": name, "Secret": secret.expose_secret()});
        return match run_helper(&program, "store", payload.to_string().as_bytes())? {
            Some(_) => Ok(format!("in {program}")),
            None => Err(Failure::other(
                format!("the credential helper {program} failed to store the credentials"),
                "check that the helper works, or remove it from `credsStore` or `credHelpers` in Docker's config.json",
            )),
        };
    }
    let auths = config.entry("auths").or_insert_with(|| json!({}));
    let Some(auths) = auths.as_object_mut() else {
        let message = format!("`auths` in {} is not a JSON object", path.display());
        return Err(Failure::refused(message, "fix the file, then log in again"));
    };
    auths.insert(host.to_owned(), auth_entry(name, secret));
    write_config(&path, &config)?;
    Ok(format!("in {}", path.display()))
}

/// Removes the credential for `server` from the helper and the file. Returns whether one existed.
pub fn erase(server: &str) -> Result<bool, Failure> {
    let Some(path) = config_path() else {
        return Ok(false);
    };
    let mut config = read_config(&path)?;
    let host = host(server);
    let mut existed = false;
    if let Some(program) = helper_program(&config, host) {
        existed = run_helper(&program, "erase", host.as_bytes())?.is_some();
    }
    let auths = config.get_mut("auths").and_then(Value::as_object_mut);
    if auths.is_some_and(|auths| auths.remove(host).is_some()) {
        write_config(&path, &config)?;
        existed = true;
    }
    Ok(existed)
}

/// Replaces the file atomically, with owner-only permissions.
fn write_config(path: &PathBuf, config: &Map<String, Value>) -> Result<(), Failure> {
    // Write to the target of a symlink, so that the rename does not replace the link.
    let path = &std::fs::canonicalize(path).unwrap_or_else(|_| path.clone());
    let failed = |error| Failure::file("write", path, &error);
    if let Some(dir) = path.parent() {
        std::fs::create_dir_all(dir).map_err(failed)?;
    }
    let text = serde_json::to_vec_pretty(config).map_err(|e| Failure::failed("write JSON", &e))?;
    let temp_path = path.with_extension(format!("json.{}", std::process::id()));
    let (mode, on_failure) = (Some(PRIVATE_MODE), OnSyncFailure::FailForContent);
    atomic_file::replace(path, &temp_path, &text, mode, on_failure).map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_credentials_written_by_other_tools() {
        let config = json!({
            "auths": {
                "r:5000": {"auth": STANDARD.encode("ann:a:b")},
                "x": {},
                "t": {"auth": STANDARD.encode("ann:"), "identitytoken": "kept"},
            },
            "credsStore": "pass",
            "credHelpers": {"h": "ecr-login", "bad": "../sh"},
        });
        let config = config.as_object().unwrap();
        for (host, expected) in [("r:5000", ("ann", "a:b")), ("t", ("", "kept"))] {
            match load_from_file(config, host) {
                Some(Credential::User { name, password }) => {
                    assert_eq!((name.as_str(), password.expose_secret()), expected);
                }
                _ => panic!("expected a credential for {host}"),
            }
        }
        assert!(load_from_file(config, "x").is_none() && load_from_file(config, "y").is_none());
        for (host, helper) in [("h", "ecr-login"), ("r:5000", "pass")] {
            let expected = format!("docker-credential-{helper}");
            assert_eq!(helper_program(config, host), Some(expected));
        }
        assert_eq!(helper_program(config, "bad"), None);
        assert_eq!(host("https://r:5000"), "r:5000");
    }

    #[test]
    fn write_preserves_symlink() {
        let dir = tempfile::tempdir().unwrap();
        let (link, file) = (dir.path().join("config.json"), dir.path().join("elsewhere"));
        std::fs::write(&file, "{}").unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        let config = json!({"auths": {}}).as_object().unwrap().clone();
        write_config(&link, &config).unwrap();
        assert!(link.symlink_metadata().unwrap().is_symlink());
        assert_eq!(read_config(&file).unwrap(), config);
    }

    #[test]
    fn generated_config_lists_every_server() {
        let servers = ["https://a".to_owned(), "http://b:5000".to_owned()];
        let auths = &build_config(&servers, "ci", &"s".to_owned().into())["auths"];
        assert_eq!(auths["b:5000"]["auth"], STANDARD.encode("ci:s"));
        assert_eq!(auths.as_object().unwrap().len(), 2);
    }
}
