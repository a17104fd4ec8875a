//! `roadstead credential-provider install`: writes the provider and containerd's `hosts.toml` to a
//! node.
//!
//! Each file is replaced atomically, because the kubelet or containerd may be reading it. A
//! `hosts.toml` that this command did not write is never changed.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use crate::cli::connection::Connection;
use crate::cli::kubernetes::host::Host;
use crate::cli::kubernetes::setup::PROVIDER_NAME;
use crate::cli::output;
use crate::cli::output::Failure;
use crate::util::durability::sync_parent;

/// The first line of every `hosts.toml` that this command writes.
const MARKER: &str =
    "# Written by `roadstead credential-provider install`, which replaces any edits.\n";
const HOSTS_FILE: &str = "hosts.toml";
/// containerd reads `*.crt` files on its own, so this name differs.
const CA_FILE: &str = "roadstead-ca.pem";
const WATCH_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("directories").required(true).multiple(true))]
pub struct Args {
    /// Copy this program to the kubelet's directory of credential providers
    #[arg(long, group = "directories", value_name = "DIR")]
    bin_dir: Option<PathBuf>,
    /// Write hosts.toml files to containerd's `config_path`
    #[arg(long, group = "directories", value_name = "DIR", requires = "hosts")]
    hosts_dir: Option<PathBuf>,
    /// Send pulls from this host to the `--server` addresses, in their order (repeatable)
    #[arg(long = "host", value_name = "HOST")]
    hosts: Vec<Host>,
    /// Keep running, and restore the files every minute if they were changed or deleted
    #[arg(long)]
    watch: bool,
}

/// Gives the file at `path` this content, unless it has it already.
fn replace(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    if fs::read(path).is_ok_and(|current| current == content) {
        return Ok(());
    }
    fs::create_dir_all(path.parent().unwrap_or(path))?;
    let temporary = path.with_file_name(".roadstead-new");
    let mut file = File::create(&temporary)?;
    file.write_all(content)?;
    file.set_permissions(fs::Permissions::from_mode(mode))?;
    file.sync_all()?;
    // A program that is open for writing cannot be executed.
    drop(file);
    fs::rename(&temporary, path)?;
    sync_parent(path)?;
    output::eprint(&format!("wrote {}\n", path.display()));
    Ok(())
}

/// Returns whether this command wrote the `hosts.toml` in `dir`, or `None` if there is none.
fn is_own(dir: &Path) -> io::Result<Option<bool>> {
    match fs::read(dir.join(HOSTS_FILE)) {
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
            ) =>
        {
            Ok(None)
        }
        content => Ok(Some(content?.starts_with(MARKER.as_bytes()))),
    }
}

/// The content of the `hosts.toml` files.
struct Routes {
    /// The addresses of the regions, in failover order.
    servers: Vec<String>,
    ca: Option<Vec<u8>>,
}

impl Routes {
    fn write(&self, dir: &Path) -> io::Result<()> {
        if is_own(dir)? == Some(false) {
            return Err(io::Error::other(
                "it has a hosts.toml from another source; remove that file, or leave out this host",
            ));
        }
        fs::create_dir_all(dir)?;
        // A hosts.toml makes containerd ignore the certificates next to it, unless it names them.
        let mut trusted = Vec::new();
        for entry in fs::read_dir(dir)? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            if name.ends_with(".cert") {
                return Err(io::Error::other(
                    "it has a client certificate, which a hosts.toml would disable; leave out this host",
                ));
            }
            trusted.extend(name.ends_with(".crt").then_some(name));
        }
        trusted.sort();
        if let Some(ca) = &self.ca {
            replace(&dir.join(CA_FILE), ca, 0o644)?;
            trusted.push(CA_FILE.to_owned());
        }
        let ca = if trusted.is_empty() {
            String::new()
        } else {
            format!("ca = {}\n", json!(trusted))
        };
        // Without `server`, containerd tries the host itself last.
        let mut text = format!("{MARKER}{ca}");
        for server in &self.servers {
            text += &format!(
                "\n[host.{}]\ncapabilities = [\"pull\", \"resolve\"]\n{ca}",
                json!(server)
            );
        }
        replace(&dir.join(HOSTS_FILE), text.as_bytes(), 0o644)
    }
}

/// Deletes the files that an earlier run wrote for a host that is no longer listed.
fn remove_unlisted(root: &Path, hosts: &[Host]) -> io::Result<()> {
    for entry in fs::read_dir(root)? {
        let dir = entry?.path();
        if !hosts.iter().any(|host| dir.ends_with(host.as_str())) && is_own(&dir)? == Some(true) {
            fs::remove_file(dir.join(HOSTS_FILE))?;
            if dir.join(CA_FILE).exists() {
                fs::remove_file(dir.join(CA_FILE))?;
            }
        }
    }
    Ok(())
}

impl Args {
    /// Installs as much as possible, and returns the first failure.
    fn install(&self, routes: &Routes) -> Result<(), Failure> {
        let mut results = Vec::new();
        if let Some(dir) = &self.bin_dir {
            let copy = || {
                replace(
                    &dir.join(PROVIDER_NAME),
                    &fs::read(std::env::current_exe()?)?,
                    0o755,
                )
            };
            results.push((dir.clone(), copy()));
        }
        if let Some(root) = &self.hosts_dir {
            for dir in self.hosts.iter().map(|host| root.join(host.as_str())) {
                results.push((dir.clone(), routes.write(&dir)));
            }
            results.push((root.clone(), remove_unlisted(root, &self.hosts)));
        }
        let check = |(dir, result): (PathBuf, io::Result<()>)| {
            result.map_err(|error| Failure::file("install into", &dir, &error))
        };
        results.into_iter().try_for_each(check)
    }
}

pub async fn run(args: &Args, connection: &Connection) -> Result<(), Failure> {
    if args.hosts_dir.is_some() && connection.server.is_empty() {
        let next_step = "list them in failover order with `--server URL,URL`";
        return Err(Failure::refused(
            "`--hosts-dir` needs the addresses of the regions",
            next_step,
        ));
    }
    let mut terminate = signal(SignalKind::terminate())
        .map_err(|error| Failure::failed("handle signals", &error))?;
    let mut servers = connection.servers()?;
    // containerd rejects a file that lists a server twice.
    let mut seen = std::collections::HashSet::new();
    servers.retain(|server| seen.insert(server.clone()));
    loop {
        let read =
            |path: &PathBuf| fs::read(path).map_err(|error| Failure::file("read", path, &error));
        let routes = Routes {
            servers: servers.clone(),
            ca: connection.cacert.as_ref().map(read).transpose()?,
        };
        args.install(&routes)?;
        if !args.watch
            || tokio::time::timeout(WATCH_INTERVAL, terminate.recv())
                .await
                .is_ok()
        {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_regions_in_order_and_leaves_other_files_alone() {
        let root = tempfile::tempdir().unwrap();
        let file = |path: &str| root.path().join(path);
        for (path, content) in [
            ("a.example/own.crt", "own"),
            ("b.example/hosts.toml", "theirs"),
            ("d.example/hosts.toml", "theirs"),
        ] {
            fs::create_dir_all(file(path).parent().unwrap()).unwrap();
            fs::write(file(path), content).unwrap();
        }
        let routes = Routes {
            servers: vec!["https://z.example".into(), "https://y.example".into()],
            ca: Some(b"ca".to_vec()),
        };
        let install = |hosts: &[&str]| {
            let args = Args {
                bin_dir: None,
                hosts_dir: Some(root.path().to_owned()),
                hosts: hosts.iter().map(|host| host.parse().unwrap()).collect(),
                watch: false,
            };
            args.install(&routes)
        };
        let failure = install(&["b.example", "a.example", "c.example"]).unwrap_err();
        assert!(
            failure.message().contains("another source"),
            "{}",
            failure.message()
        );
        let text = fs::read_to_string(file("a.example/hosts.toml")).unwrap();
        assert!(text.find("z.example").unwrap() < text.find("y.example").unwrap());
        assert_eq!(
            text.matches(r#"ca = ["own.crt","roadstead-ca.pem"]"#)
                .count(),
            3
        );
        assert!(file("c.example/hosts.toml").exists());
        install(&["a.example"]).unwrap();
        assert_eq!(fs::read_dir(file("c.example")).unwrap().count(), 0);
        for path in ["b.example/hosts.toml", "d.example/hosts.toml"] {
            assert_eq!(fs::read_to_string(file(path)).unwrap(), "theirs");
        }
    }
}
