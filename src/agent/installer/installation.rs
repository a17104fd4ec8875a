//! The files that the installer keeps on a node, and how it writes and removes them.

use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::agent::containerd::Inspection;
use crate::agent::credential_provider::PROVIDER_NAME;
use crate::agent::host::Host;
use crate::agent::installer::node_token::NodeToken;
use crate::agent::node_files::{
    Routes, default_file_warning, installed_authorization, remove_unlisted, replace,
};
use crate::client::Failure;
use crate::util::input_file;

#[derive(Default)]
pub struct Installation {
    /// The kubelet's directory of credential providers, which gets a copy of this program.
    pub bin_dir: Option<PathBuf>,
    /// containerd's `config_path`, which gets a `hosts.toml` for each of `hosts`.
    pub hosts_dir: Option<PathBuf>,
    /// The hosts whose pulls go to the regions. The first is the audience of the node's token.
    pub hosts: Vec<Host>,
    /// The hosts to which a pull never falls back.
    pub enforce: Vec<Host>,
    /// The hosts whose pulls carry the node's token.
    pub log_in: Vec<Host>,
    pub peer_mirror: Option<reqwest::Url>,
    /// The CA certificates of the regions, which are copied beside each `hosts.toml`.
    pub ca_file: Option<PathBuf>,
    /// Whether the installer runs until SIGTERM.
    pub watch: bool,
}

impl Installation {
    /// Removes the files. Keeps the provider unless `kubelet_config` shows that it is unused, because the
    /// kubelet does not start without a provider that its configuration names.
    pub(super) fn remove(&self, kubelet_config: Option<&Path>) -> Result<(), Failure> {
        if let Some(root) = self.hosts_dir.as_ref().filter(|root| root.exists()) {
            remove_unlisted(root, &[]).map_err(|error| Failure::file("clean", root, &error))?;
        }
        if let Some(binary) = self
            .bin_dir
            .as_ref()
            .map(|dir| dir.join(PROVIDER_NAME))
            .filter(|binary| binary.exists())
        {
            let read = |path: &Path| {
                input_file::read_to_string(path)
                    .map_err(|error| Failure::file("read", path, &error))
            };
            let config = kubelet_config.map(read).transpose()?;
            if config.is_none_or(|text| {
                text.contains(PROVIDER_NAME) || !text.contains("CredentialProviderConfig")
            }) {
                return Err(Failure::refused(
                    format!(
                        "kept {}, because the kubelet's configuration may still name it",
                        binary.display()
                    ),
                    "remove the provider from that file, restart the kubelet, and pass the file with `--kubelet-config`",
                ));
            }
            fs::remove_file(&binary).map_err(|error| Failure::file("remove", &binary, &error))?;
        }
        Ok(())
    }

    /// Refuses a `--log-in` that would expose the token, or hide the Pods' own credentials.
    pub(super) fn check_log_in(&self, servers: &[String]) -> Result<(), Failure> {
        if let Some(host) = self
            .log_in
            .iter()
            .find(|host| !self.hosts.iter().skip(1).any(|it| it == *host))
        {
            return Err(Failure::refused(
                format!("`--log-in {host}` names no `--host` of another registry"),
                "pass Roadstead's own name as the first `--host`, and spell the others alike",
            ));
        }
        match servers.iter().find(|it| !it.starts_with("https://")) {
            Some(server) if !self.log_in.is_empty() => Err(Failure::refused(
                format!("`--log-in` would send the node's token to {server} without TLS"),
                "use https addresses",
            )),
            _ => Ok(()),
        }
    }

    /// Checks whether containerd would read the files.
    pub(super) fn inspect(&self) -> Inspection {
        let root = self.hosts_dir.as_deref();
        root.map(|root| Inspection::of(root, &self.hosts))
            .unwrap_or_default()
    }

    /// Describes why the files may have no effect, or hide another file.
    pub(super) fn warnings(&self) -> Vec<String> {
        let mut warnings = self.inspect().warnings();
        warnings.extend(self.hosts_dir.as_deref().and_then(default_file_warning));
        warnings
    }

    /// Returns the keeper of the node's token, if `--log-in` needs one.
    pub(super) fn node_token(&self) -> Option<NodeToken> {
        let root = self
            .hosts_dir
            .as_ref()
            .filter(|_| !self.log_in.is_empty())?;
        let mut dirs = self.log_in.iter().map(|host| root.join(host.as_str()));
        let installed = dirs.find_map(|dir| installed_authorization(&dir));
        Some(NodeToken::new(self.hosts.first()?.as_str(), installed))
    }

    /// Installs as much as possible, and returns the first failure. `authorization` is the header for
    /// the hosts of `--log-in`.
    pub(super) fn install(
        &self,
        routes: &Routes,
        authorization: Option<&str>,
    ) -> Result<(), Failure> {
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
            for dir in self
                .hosts
                .iter()
                .flat_map(Host::spellings)
                .map(|host| root.join(host))
            {
                let is_among = |hosts: &[Host]| {
                    let name = dir.file_name().unwrap_or_default();
                    hosts
                        .iter()
                        .any(|host| name.eq_ignore_ascii_case(host.as_str()))
                };
                let peer_mirror = self.peer_mirror.as_ref().map(reqwest::Url::as_str);
                let authorization = authorization.filter(|_| is_among(&self.log_in));
                let written =
                    routes.write(&dir, is_among(&self.enforce), peer_mirror, authorization);
                results.push((dir.clone(), written));
            }
            results.push((root.clone(), remove_unlisted(root, &self.hosts)));
        }
        let check = |(dir, result): (PathBuf, io::Result<()>)| {
            result.map_err(|error| Failure::file("install into", &dir, &error))
        };
        results.into_iter().try_for_each(check)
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
            let installation = Installation {
                hosts_dir: Some(root.path().to_owned()),
                hosts: hosts.iter().map(|host| host.parse().unwrap()).collect(),
                ..Installation::default()
            };
            installation.install(&routes, None)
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

    #[test]
    fn only_the_files_of_the_mirrors_have_the_token_and_only_root_reads_them() {
        use std::os::unix::fs::PermissionsExt;
        let root = tempfile::tempdir().unwrap();
        let installation = |log_in: &str| Installation {
            hosts_dir: Some(root.path().to_owned()),
            hosts: ["own.example", "acr.example"]
                .map(|it| it.parse().unwrap())
                .into(),
            log_in: vec![log_in.parse().unwrap()],
            ..Installation::default()
        };
        let routes = Routes {
            servers: vec!["https://r1.example".into()],
            ca: None,
        };
        let file = |host: &str| root.path().join(host).join("hosts.toml");
        let state = |host: &str| {
            let mode = fs::metadata(file(host)).unwrap().permissions().mode() & 0o777;
            (installed_authorization(&root.path().join(host)), mode)
        };
        for _ in 0..2 {
            installation("acr.example")
                .install(&routes, Some("Basic a"))
                .unwrap();
            assert_eq!(state("own.example"), (None, 0o644));
            assert_eq!(state("acr.example"), (Some("Basic a".to_owned()), 0o600));
            fs::set_permissions(file("acr.example"), fs::Permissions::from_mode(0o644)).unwrap();
        }
        installation("acr.example").install(&routes, None).unwrap();
        assert_eq!(state("acr.example"), (None, 0o644));

        assert!(
            installation("acr.example")
                .check_log_in(&routes.servers)
                .is_ok()
        );
        assert!(
            installation("acr.example")
                .check_log_in(&["http://r1.example".into()])
                .is_err()
        );
        for host in ["own.example", "other.example"] {
            assert!(
                installation(host).check_log_in(&routes.servers).is_err(),
                "{host}"
            );
        }
    }

    #[test]
    fn warns_about_the_directory_and_removes_only_an_unused_provider() {
        let root = tempfile::tempdir().unwrap();
        let file = |path: &str| root.path().join(path);
        let mut installation = Installation {
            hosts_dir: Some(file("certs.d")),
            hosts: vec!["My.example".parse().unwrap()],
            ..Installation::default()
        };
        installation
            .install(
                &Routes {
                    servers: Vec::new(),
                    ca: None,
                },
                None,
            )
            .unwrap();
        let installed = || {
            [
                "certs.d/My.example/hosts.toml",
                "certs.d/my.example/hosts.toml",
                "bin/roadstead",
            ]
            .map(|path| file(path).exists())
        };
        for (path, text, count) in [
            ("bin/roadstead", String::new(), 1),
            (
                "config.toml",
                format!(
                    "version = 3\nimports = []\n[plugins.'io.containerd.cri.v1.images'.registry]\nconfig_path = {:?}",
                    file("certs.d")
                ),
                0,
            ),
            ("certs.d/_default/hosts.toml", String::new(), 1),
        ] {
            replace(&file(path), text.as_bytes(), 0o644).unwrap();
            assert_eq!(
                (installation.warnings().len(), installed()),
                (count, [true; 3])
            );
        }
        installation.bin_dir = Some(file("bin"));
        for (config, is_kept) in [
            ("KubeletConfiguration", true),
            ("CredentialProviderConfig roadstead", true),
            ("CredentialProviderConfig", false),
        ] {
            fs::write(file("kubelet"), config).unwrap();
            assert_eq!(
                (
                    installation.remove(Some(&file("kubelet"))).is_err(),
                    installed()
                ),
                (is_kept, [false, false, is_kept])
            );
        }
    }
}
