//! Writes the credential provider and containerd's `hosts.toml` to a node.
//!
//! Each file is replaced atomically, because the kubelet or containerd may be reading it. A
//! `hosts.toml` that the agent did not write is never changed.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use toml::de::DeTable;

use crate::agent::host::Host;
use crate::agent::hosts_file::{AUTHORIZATION_KEY, HostsFile};
use crate::util::atomic_file::{self, OnSyncFailure, PRIVATE_MODE};

/// The first line of every `hosts.toml` that the agent writes.
const MARKER: &str =
    "# Written by `roadstead credential-provider install`, which replaces any edits.\n";
const HOSTS_FILE: &str = "hosts.toml";
/// containerd reads `*.crt` files on its own, so this name differs.
const CA_FILE: &str = "roadstead-ca.pem";

/// Gives the file at `path` this content and mode, unless it has them already.
pub fn replace(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let has_mode = fs::metadata(path).is_ok_and(|it| it.permissions().mode() & 0o777 == mode);
    if has_mode && fs::read(path).is_ok_and(|current| current == content) {
        return Ok(());
    }
    fs::create_dir_all(path.parent().unwrap_or(path))?;
    let temporary = path.with_file_name(".roadstead-new");
    atomic_file::replace(path, &temporary, content, Some(mode), OnSyncFailure::Fail)?;
    // A closed stderr must not stop the agent.
    let _ = writeln!(io::stderr(), "wrote {}", path.display());
    Ok(())
}

/// Returns whether the agent wrote the `hosts.toml` in `dir`, or `None` if there is none.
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

/// Returns the `Authorization` header that an earlier run has written to the `hosts.toml` in `dir`.
pub fn installed_authorization(dir: &Path) -> Option<String> {
    let text = fs::read_to_string(dir.join(HOSTS_FILE)).ok()?;
    let mut lines = text.strip_prefix(MARKER)?.lines();
    lines.find_map(|line| string_of(line, AUTHORIZATION_KEY))
}

/// The content of the `hosts.toml` files.
pub struct Routes {
    /// The addresses of the regions, in failover order.
    pub servers: Vec<String>,
    pub ca: Option<Vec<u8>>,
}

impl Routes {
    /// With `enforces`, containerd does not fall back to the host itself. A `peer_mirror` comes first,
    /// and resolves no tags. Only the owner can read a file with an `authorization`.
    pub fn write(
        &self,
        dir: &Path,
        enforces: bool,
        peer_mirror: Option<&str>,
        authorization: Option<&str>,
    ) -> io::Result<()> {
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
        let file = HostsFile {
            servers: &self.servers,
            enforces,
            peer_mirror,
            certificates: &trusted,
            authorization,
            ..HostsFile::default()
        };
        let text = format!("{MARKER}{}", file.render());
        let mode = authorization.map_or(0o644, |_| PRIVATE_MODE);
        replace(&dir.join(HOSTS_FILE), text.as_bytes(), mode)
    }
}

/// Deletes the files that an earlier run wrote for a host that is no longer listed.
pub fn remove_unlisted(root: &Path, hosts: &[Host]) -> io::Result<()> {
    for entry in fs::read_dir(root)? {
        let dir = entry?.path();
        if !hosts
            .iter()
            .flat_map(Host::spellings)
            .any(|host| dir.ends_with(host))
            && is_own(&dir)? == Some(true)
        {
            fs::remove_file(dir.join(HOSTS_FILE))?;
            if dir.join(CA_FILE).exists() {
                fs::remove_file(dir.join(CA_FILE))?;
            }
        }
    }
    Ok(())
}

/// Returns the string that a TOML `text` has for a top-level `key`.
fn string_of(text: &str, key: &str) -> Option<String> {
    let table = DeTable::parse(text).ok()?;
    let (_, value) = table
        .get_ref()
        .iter()
        .find(|(name, _)| name.get_ref() == key)?;
    value.get_ref().as_str().map(str::to_owned)
}

/// Returns a warning if the files in `root` hide the file for all hosts.
pub fn default_file_warning(root: &Path) -> Option<String> {
    let file = root.join("_default").join(HOSTS_FILE);
    let name = file.display();
    file.exists()
        .then(|| format!("{name}, such as a peer mirror's, no longer applies to these hosts"))
}
