//! Reads and writes credentials in Docker's format, so that one login also works for Docker,
//! Podman and other tools.
//!
//! Credentials are stored in the credential helper that `config.json` names, or else in
//! `config.json` itself, which is written with owner-only permissions.
//!
//! Podman's `auth.json` has the same format. It is read after Docker's file, so that it never hides
//! a login of the CLI.
//!
//! Invariants: other entries in the file are preserved, a file that cannot be parsed is never
//! overwritten, and a login is used only for the host and port of its key.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use secrecy::{ExposeSecret, SecretString};
use serde_json::{Map, Value, json};

use crate::client::{Credential, Failure};
use crate::util::{atomic_file, input_file};

/// What a credential helper prints if it works, but has no credential for a host.
const HELPER_NOT_FOUND: &str = "credentials not found in native keychain";
const DOCKER_HUB_HOSTS: [&str; 3] = ["docker.io", "index.docker.io", "registry-1.docker.io"];
/// The legacy key under which Docker stores the credentials for Docker Hub.
const DOCKER_HUB_KEY: &str = "https://index.docker.io/v1/";

/// Strips the scheme from a server URL, which gives its key in `config.json`.
pub fn host(server: &str) -> &str {
    server.split_once("://").map_or(server, |(_, host)| host)
}

/// A file with logins.
#[derive(Debug, PartialEq, Eq)]
enum LoginFile {
    Docker(PathBuf),
    Podman(PathBuf),
}

impl LoginFile {
    fn path(&self) -> &Path {
        let (LoginFile::Docker(path) | LoginFile::Podman(path)) = self;
        path
    }

    /// Returns whether the `auths` entry with this `key` is a login for all of `host`.
    fn is_key_of(&self, key: &str, host: &str) -> bool {
        let address = key.strip_prefix("https://").or(key.strip_prefix("http://"));
        let key_host = match (self, address) {
            // Podman's `HOST/NAMESPACE` is a login for that namespace only.
            (LoginFile::Podman(_), None) => key,
            _ => address.unwrap_or(key).split('/').next().unwrap_or(key),
        };
        key == host || lookup_key(key_host) == lookup_key(host)
    }
}

/// Returns the key by which Docker looks up the login for `host`.
fn lookup_key(host: &str) -> &str {
    if DOCKER_HUB_HOSTS.contains(&host) {
        DOCKER_HUB_KEY
    } else {
        host
    }
}

/// Returns the path in an environment variable. An empty value counts as unset.
fn path_variable(name: &str) -> Option<PathBuf> {
    let value = std::env::var_os(name).filter(|value| !value.is_empty());
    value.map(PathBuf::from)
}

/// Returns the path of `config.json`, or `None` if neither `DOCKER_CONFIG` nor `HOME` is set.
fn config_path(variable: impl Fn(&str) -> Option<PathBuf>) -> Option<PathBuf> {
    let dir = variable("DOCKER_CONFIG").or_else(|| Some(variable("HOME")?.join(".docker")))?;
    Some(dir.join("config.json"))
}

/// Returns the files with logins, in the order in which they are searched.
fn login_files(variable: impl Fn(&str) -> Option<PathBuf>) -> Vec<LoginFile> {
    let docker = config_path(&variable);
    let podman = match variable("REGISTRY_AUTH_FILE") {
        Some(file) => vec![file],
        // This variable selects a separate set of logins, which the user's own must not complete.
        None if variable("DOCKER_CONFIG").is_some() => Vec::new(),
        None => {
            let user = rustix::process::getuid().as_raw();
            let runtime = variable("XDG_RUNTIME_DIR").map_or_else(
                || PathBuf::from(format!("/run/containers/{user}/auth.json")),
                |dir| dir.join("containers/auth.json"),
            );
            let config = variable("XDG_CONFIG_HOME")
                .or_else(|| Some(variable("HOME")?.join(".config")))
                .map(|dir| dir.join("containers/auth.json"));
            std::iter::once(runtime).chain(config).collect()
        }
    };
    let mut files = Vec::from_iter(docker.clone().map(LoginFile::Docker));
    let others = podman
        .into_iter()
        .filter(|path| Some(path) != docker.as_ref());
    files.extend(others.map(LoginFile::Podman));
    files
}

/// Parses a file with logins. A missing or blank file has none.
fn read_config(path: &Path) -> Result<Map<String, Value>, Failure> {
    let text = match input_file::read(path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        Err(error) => return Err(Failure::file("read", path, &error)),
    };
    if text.trim_ascii().is_empty() {
        return Ok(Map::new());
    }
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

/// Runs a credential helper. It exits with an error also if it merely has no credential.
fn run_helper(program: &str, verb: &str, input: &[u8]) -> Result<Output, Failure> {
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
    child
        .wait_with_output()
        .map_err(|error| Failure::failed(&action, &error))
}

/// Returns the stored credential for `server`, or [`Credential::None`].
///
/// A broken file or helper does not prevent anonymous requests. It ends the search, because a later
/// file may have another account.
pub fn load(server: &str) -> Credential {
    let get = |program: &str, key: &str| run_helper(program, "get", key.as_bytes()).ok();
    load_from(&login_files(path_variable), host(server), get).unwrap_or(Credential::None)
}

/// Returns the first login for `host`. `get` asks a helper program for the login with a key.
fn load_from(
    files: &[LoginFile],
    host: &str,
    get: impl Fn(&str, &str) -> Option<Output>,
) -> Option<Credential> {
    let key = lookup_key(host);
    for file in files.iter().filter(|file| file.path().exists()) {
        let config = read_config(file.path()).ok()?;
        // As in Docker, a helper replaces the file's own entries, even if it has no login.
        if let Some(program) = helper_program(&config, key) {
            let output = get(&program, key)?;
            if output.status.success() {
                let response: Value = serde_json::from_slice(&output.stdout).ok()?;
                if let Some(credential) = helper_credential(&response) {
                    return Some(credential);
                }
            } else if output.stdout.trim_ascii() != HELPER_NOT_FOUND.as_bytes() {
                return None;
            }
        } else if let Some(credential) = load_from_file(file, &config, host) {
            return Some(credential);
        }
    }
    None
}

/// Returns the text in the field `name`, unless it is empty.
fn text_field<'a>(object: &'a Value, name: &str) -> Option<&'a str> {
    object[name].as_str().filter(|text| !text.is_empty())
}

fn helper_credential(response: &Value) -> Option<Credential> {
    let name = response["Username"].as_str()?;
    // Credential helpers mark an identity token with this user name.
    let name = if name == "<token>" { "" } else { name };
    Some(basic_credential(name, text_field(response, "Secret")?))
}

/// Builds a basic credential. With an empty `name`, `password` is an identity token issued during
/// `docker login`.
fn basic_credential(name: &str, password: &str) -> Credential {
    Credential::User {
        name: name.to_owned(),
        password: password.to_owned().into(),
    }
}

fn load_from_file(file: &LoginFile, config: &Map<String, Value>, host: &str) -> Option<Credential> {
    let auths = config.get("auths")?.as_object()?;
    let entry = auths.get(lookup_key(host)).or_else(|| {
        let found = auths.iter().find(|(key, _)| file.is_key_of(key, host));
        found.map(|(_, entry)| entry)
    })?;
    if let Some(token) = text_field(entry, "identitytoken") {
        return Some(basic_credential("", token));
    }
    let Some(auth) = text_field(entry, "auth") else {
        let name = text_field(entry, "username")?;
        return Some(basic_credential(name, text_field(entry, "password")?));
    };
    let decoded = STANDARD.decode(auth).ok()?;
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
    let path = config_path(path_variable).ok_or_else(|| {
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
        let output = run_helper(&program, "store", payload.to_string().as_bytes())?;
        if !output.status.success() {
            return Err(Failure::other(
                format!("the credential helper {program} failed to store the credentials"),
                "check that the helper works, or remove it from `credsStore` or `credHelpers` in Docker's config.json",
            ));
        }
        // Podman ignores `credsStore`, and would keep using an old entry. Docker empties it too.
        let old = config
            .get_mut("auths")
            .and_then(|auths| auths.get_mut(host));
        if let Some(entry) = old.filter(|entry| **entry != json!({})) {
            *entry = json!({});
            write_config(&path, &config)?;
        }
        return Ok(format!("in {program}"));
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

/// Removes every login that [`load`] could find for `server`. Returns whether one existed.
pub fn erase(server: &str) -> Result<bool, Failure> {
    let mut existed = false;
    for file in login_files(path_variable) {
        existed |= erase_from(&file, host(server))?;
    }
    Ok(existed)
}

/// Removes the logins for `host` from `file` and from its helper. Returns whether one existed.
fn erase_from(file: &LoginFile, host: &str) -> Result<bool, Failure> {
    // Root's `/run/containers` is closed to other users, who have no login there.
    if matches!(file, LoginFile::Podman(path) if !path.exists()) {
        return Ok(false);
    }
    let mut config = read_config(file.path())?;
    let key = lookup_key(host);
    let mut existed = false;
    if let Some(program) = helper_program(&config, key) {
        existed = run_helper(&program, "erase", key.as_bytes())?
            .status
            .success();
    }
    if let Some(auths) = config.get_mut("auths").and_then(Value::as_object_mut) {
        let count = auths.len();
        auths.retain(|key, _| !file.is_key_of(key, host));
        if auths.len() < count {
            write_config(file.path(), &config)?;
            existed = true;
        }
    }
    Ok(existed)
}

/// Replaces the file atomically, with owner-only permissions.
fn write_config(path: &Path, config: &Map<String, Value>) -> Result<(), Failure> {
    // Write to the target of a symlink, so that the rename does not replace the link.
    let path = &std::fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let failed = |error| Failure::file("write", path, &error);
    if let Some(dir) = path.parent() {
        std::fs::create_dir_all(dir).map_err(failed)?;
    }
    let text = serde_json::to_vec_pretty(config).map_err(|e| Failure::failed("write JSON", &e))?;
    let temp_path = path.with_extension(format!("json.{}", std::process::id()));
    atomic_file::replace_user_file(path, &temp_path, &text).map_err(failed)
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::ExitStatus;

    use super::*;

    fn entry(name: &str) -> Value {
        json!({"auth": STANDARD.encode(format!("{name}:secret"))})
    }

    /// Writes Docker's file and Podman's file.
    fn write_files(dir: &Path, docker: &Value, podman: &Value) -> [LoginFile; 2] {
        let files = [
            LoginFile::Docker(dir.join("config.json")),
            LoginFile::Podman(dir.join("auth.json")),
        ];
        std::fs::write(files[0].path(), docker.to_string()).unwrap();
        std::fs::write(files[1].path(), podman.to_string()).unwrap();
        files
    }

    /// Returns the account for `host`, if every helper prints `reply`. Only JSON is a success.
    fn account(files: &[LoginFile], host: &str, reply: &str) -> Option<String> {
        let get = |_: &str, _: &str| {
            Some(Output {
                status: ExitStatus::from_raw(if reply.starts_with('{') { 0 } else { 1 << 8 }),
                stdout: format!("{reply}\n").into_bytes(),
                stderr: Vec::new(),
            })
        };
        match load_from(files, host, get)? {
            Credential::User { name, .. } => Some(name),
            _ => panic!("expected a user"),
        }
    }

    #[test]
    fn a_helper_replaces_the_entries_of_its_file() {
        let dir = tempfile::tempdir().unwrap();
        let docker = json!({"credsStore": "pass", "auths": {"r": entry("boss")}});
        let files = write_files(dir.path(), &docker, &json!({"auths": {"r": entry("pod")}}));
        for (reply, expected) in [
            (r#"{"Username": "ann", "Secret": "s"}"#, Some("ann")),
            (r#"{"Username": "", "Secret": ""}"#, Some("pod")),
            (HELPER_NOT_FOUND, Some("pod")),
            ("the keychain is locked", None),
        ] {
            assert_eq!(account(&files, "r", reply).as_deref(), expected, "{reply}");
        }
    }

    #[test]
    fn a_login_is_found_and_erased_only_for_its_host_and_port() {
        let docker = json!({"auths": {
            "https://a.example": entry("a"),
            "https://b.example:5000/v2/": entry("b"),
            "https://c.example": entry("legacy"),
            "c.example": {"username": "c", "password": "secret"},
            "https://other.example/d.example": entry("other"),
            "https://d.example@other.example": entry("other"),
        }});
        let podman = json!({"auths": {
            "a.example": entry("hidden"),
            "docker.io": entry("hub"),
            "e.example": entry("e"),
            "f.example/team": entry("team"),
        }});
        let dir = tempfile::tempdir().unwrap();
        let files = write_files(dir.path(), &docker, &podman);
        for (host, expected) in [
            ("a.example:5000", None),
            ("a.example.org", None),
            ("sub.a.example", None),
            ("b.example", None),
            ("d.example", None),
            ("f.example", None),
            ("a.example", Some("a")),
            ("b.example:5000", Some("b")),
            ("c.example", Some("c")),
            ("e.example", Some("e")),
            ("registry-1.docker.io", Some("hub")),
        ] {
            assert_eq!(account(&files, host, "").as_deref(), expected, "{host}");
            let erased = files.each_ref().map(|file| erase_from(file, host).unwrap());
            assert_eq!(erased.contains(&true), expected.is_some(), "{host}");
            assert_eq!(account(&files, host, ""), None, "{host}");
        }
    }

    #[test]
    fn podman_files_follow_the_docker_file() {
        let search = |extra: &[(&str, &str)]| {
            let variables = [("HOME", "/h"), ("XDG_RUNTIME_DIR", "/r")];
            let files = login_files(|name: &str| {
                let found = variables.iter().chain(extra).find(|(key, _)| *key == name);
                found.map(|(_, value)| PathBuf::from(*value))
            });
            Vec::from_iter(files.iter().map(|file| file.path().display().to_string())).join(" ")
        };
        assert_eq!(
            search(&[]),
            "/h/.docker/config.json /r/containers/auth.json /h/.config/containers/auth.json"
        );
        assert_eq!(search(&[("DOCKER_CONFIG", "/d")]), "/d/config.json");
        assert_eq!(
            search(&[("REGISTRY_AUTH_FILE", "/a")]),
            "/h/.docker/config.json /a"
        );
    }

    #[test]
    fn a_blank_file_has_no_logins() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for text in ["", " \n"] {
            std::fs::write(file.path(), text).unwrap();
            assert!(read_config(file.path()).unwrap().is_empty());
        }
        std::fs::write(file.path(), "{").unwrap();
        assert!(read_config(file.path()).is_err());
    }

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
        let load = |host: &str| load_from_file(&LoginFile::Docker(PathBuf::new()), config, host);
        for (host, expected) in [("r:5000", ("ann", "a:b")), ("t", ("", "kept"))] {
            match load(host) {
                Some(Credential::User { name, password }) => {
                    assert_eq!((name.as_str(), password.expose_secret()), expected);
                }
                _ => panic!("expected a credential for {host}"),
            }
        }
        assert!(load("x").is_none() && load("y").is_none());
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
