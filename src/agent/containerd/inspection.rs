//! Checks whether each release of containerd would find the installed `hosts.toml` files.
//!
//! The installer does not know its node's release. It publishes a result for each, and the reporter
//! chooses one by the version in the Node object.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::agent::containerd::config::{ConfigDir, ImageSettings, Release};
use crate::agent::host::Host;
use crate::model::node_survey::Files;

const DEFAULT_CONFIG_PATH: &str = "/etc/containerd/certs.d:/etc/docker/certs.d";
/// Only the later patches of 2.3 and 2.4 import these files if `config.toml` has no `imports`.
const DEFAULT_IMPORT: &str = "/etc/containerd/conf.d/*.toml";

/// What containerd's configuration says about the directory of the files, whatever the release.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum RuntimeConfig {
    NamesDirectory,
    /// `config_path` names only other directories.
    NamesAnother,
    /// No `config_path` is set. Only installers of 0.8.0 report this.
    NamesNone,
    /// The installer cannot see the whole configuration, or the result depends on the release.
    #[default]
    Hidden,
    /// The installer has failed, so the configuration makes no difference.
    NotInstalled,
}

/// The state of a node that is not known to read the files, and the reason with its remedy.
type Problem = (Files, String);

fn unknown(reason: String) -> Problem {
    (Files::Unknown, reason)
}

/// The result for each release that can load the configuration.
#[derive(Default)]
pub struct Inspection(BTreeMap<Release, Result<(), Problem>>);

impl Inspection {
    /// Inspects the configuration beside `root`, which has the files of `hosts`.
    pub fn of(root: &Path, hosts: &[Host]) -> Inspection {
        let root = std::path::absolute(root).unwrap_or_else(|_| root.to_owned());
        let path = root.parent().unwrap_or(&root);
        let dir = ConfigDir { path, mount: path };
        Inspector {
            dir,
            root: &root,
            hosts,
        }
        .inspect()
    }

    pub fn releases(&self) -> BTreeMap<Release, Files> {
        let mut releases = BTreeMap::new();
        for (release, result) in &self.0 {
            let files = result
                .as_ref()
                .err()
                .map_or(Files::Read, |(files, _)| *files);
            releases.insert(*release, files);
        }
        releases
    }

    /// Returns the result for a reporter that cannot choose by the release.
    pub fn summary(&self) -> RuntimeConfig {
        let releases = self.releases();
        match (releases.values().min(), releases.values().max()) {
            (_, Some(Files::Read)) => RuntimeConfig::NamesDirectory,
            (Some(Files::Unread), _) => RuntimeConfig::NamesAnother,
            _ => RuntimeConfig::Hidden,
        }
    }

    /// Describes each problem once, with the releases that it affects.
    pub fn warnings(&self) -> Vec<String> {
        let mut affected: BTreeMap<&String, Vec<&str>> = BTreeMap::new();
        for (release, result) in &self.0 {
            if let Err((_, reason)) = result {
                affected.entry(reason).or_default().push(release.name());
            }
        }
        let mut warnings = Vec::new();
        for (reason, names) in affected {
            let releases = match names.len() == self.0.len() {
                true => String::new(),
                false => format!(" with containerd {}", names.join(", ")),
            };
            warnings.push(format!("the files may have no effect{releases}: {reason}"));
        }
        warnings
    }
}

struct Inspector<'a> {
    dir: ConfigDir<'a>,
    root: &'a Path,
    hosts: &'a [Host],
}

impl Inspector<'_> {
    fn inspect(&self) -> Inspection {
        let result = |release| Some((release, self.check_release(release)?));
        Inspection(Release::ALL.into_iter().filter_map(result).collect())
    }

    /// Returns `None` if `release` cannot load the configuration.
    fn check_release(&self, release: Release) -> Option<Result<(), Problem>> {
        let check = |default_import: Option<&str>| {
            let settings = self.dir.load(release, default_import).map_err(unknown);
            let settings = settings.transpose()?;
            Some(settings.and_then(|settings| self.check(&settings, release)))
        };
        let result = check(None)?;
        if release == Release::V2_3 && check(Some(DEFAULT_IMPORT)).as_ref() != Some(&result) {
            return Some(Err(unknown(format!(
                "only some patch releases import {DEFAULT_IMPORT} by default; set `imports` in config.toml"
            ))));
        }
        Some(result)
    }

    fn check(&self, settings: &ImageSettings, release: Release) -> Result<(), Problem> {
        let remedy = format!(
            "set the CRI plugin's config_path to only {}, and restart containerd",
            self.root.display()
        );
        // In 2.2.0 and 2.2.1, an empty value can disable the default.
        let has_default = !settings.has_mirrors
            && (release == Release::V2_3
                || (release == Release::V2_2 && settings.config_path.is_none()));
        let config_path = match settings.config_path.as_deref() {
            None | Some("") if has_default => DEFAULT_CONFIG_PATH,
            None | Some("") => {
                let files = match release {
                    Release::V1 => Files::Unread,
                    _ => Files::Unknown,
                };
                return Err((files, format!("config_path is not set; {remedy}")));
            }
            Some(path) => path,
        };
        let roots = Vec::from_iter(config_path.split(':').map(Path::new));
        let Some(position) = roots.iter().position(|root| *root == self.root) else {
            return Err((
                Files::Unread,
                format!("config_path is {config_path}; {remedy}"),
            ));
        };
        if roots.len() > 1 && !settings.pulls_locally {
            return Err(unknown(format!(
                "the transfer service takes the list {config_path} for one directory; {remedy}"
            )));
        }
        for host in self.hosts.iter().flat_map(Host::spellings) {
            // containerd uses the first of these that exists, even if it has no hosts.toml.
            let all = roots[..=position]
                .iter()
                .flat_map(|root| host_dirs(root, host));
            let own = self.root.join(host);
            for other in all.take_while(|dir| *dir != own) {
                if self.dir.locate(&other).map_err(unknown)?.exists() {
                    return Err(unknown(format!(
                        "containerd reads {} instead of the installed file for {host}; remove {}",
                        other.join("hosts.toml").display(),
                        other.display()
                    )));
                }
            }
        }
        Ok(())
    }
}

/// Returns the directories in `root` that can configure `host`, in containerd's order.
fn host_dirs(root: &Path, host: &str) -> Vec<PathBuf> {
    let escaped = host
        .rsplit_once(':')
        .map(|(name, port)| format!("{name}_{port}_"));
    let names = escaped.as_deref().into_iter().chain([host, "_default"]);
    names.map(|name| root.join(name)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::node_files::replace;

    const OWN: &str = "registry.config_path = '/etc/containerd/certs.d'\n";
    const LIST: &str = "registry.config_path = '/etc/containerd/certs.d:/etc/docker/certs.d'\n";
    const OTHER: &str = "registry.config_path = '/other'\n";
    const IMPORTS: &str = "imports = ['/etc/containerd/conf.d/*.toml']\n";

    fn v2(settings: &str) -> String {
        format!("version = 2\n[plugins.'io.containerd.grpc.v1.cri']\n{settings}")
    }

    fn v3(settings: &str) -> String {
        format!("version = 3\n[plugins.'io.containerd.cri.v1.images']\n{settings}")
    }

    /// Inspects a node with this `config.toml`, and `others` in `/etc/containerd`.
    fn inspect(config: &str, others: &[(&str, &str)]) -> Inspection {
        let mount = tempfile::tempdir().unwrap();
        for (path, text) in others.iter().copied().chain([("config.toml", config)]) {
            replace(&mount.path().join(path), text.as_bytes(), 0o644).unwrap();
        }
        let inspector = Inspector {
            dir: ConfigDir {
                path: Path::new("/etc/containerd"),
                mount: mount.path(),
            },
            root: Path::new("/etc/containerd/certs.d"),
            hosts: &["a.example:5000".parse().unwrap()],
        };
        inspector.inspect()
    }

    /// `expected` has a character for each release: `y` reads the files, `n` does not, `?` is unknown,
    /// and `-` cannot load the configuration.
    #[track_caller]
    fn assert_reads(config: &str, others: &[(&str, &str)], expected: &str) {
        let inspection = inspect(config, others);
        let releases = inspection.releases();
        let states = Release::ALL.map(|release| match releases.get(&release) {
            Some(Files::Read) => "y",
            Some(Files::Unread) => "n",
            Some(Files::Unknown) => "?",
            None => "-",
        });
        assert_eq!(states.concat(), expected, "{config}");
        let is_read = !expected.contains(['n', '?']);
        assert_eq!(inspection.warnings().is_empty(), is_read);
        assert_eq!(
            inspection.summary() == RuntimeConfig::NamesDirectory,
            is_read
        );
    }

    #[test]
    fn config_path_counts_only_in_the_section_that_the_release_loads() {
        for (config, expected) in [
            (v2(OWN), "yyyyy"),
            (v3(OWN), "-yyyy"),
            (v3(OWN).replace("= 3", "= 4"), "----y"),
            (v3(OWN).replace("= 3", "= 2"), "nyyyy"),
            (v2(OWN).replace("= 2", "= 3"), "-???y"),
            (format!("[plugins.cri]\n{OWN}"), "y???y"),
            (v2(OTHER), "nnnnn"),
            (v2(&format!("# {OWN}")), "n????"),
            (
                v3(OWN).replace("cri.v1.images", "transfer.v1.local"),
                "-????",
            ),
            ("plugins = 1".to_owned(), "n????"),
            ("[plugins".to_owned(), "?????"),
        ] {
            assert_reads(&config, &[], expected);
        }
    }

    #[test]
    fn only_a_local_pull_splits_a_list_of_directories() {
        for (setting, expected) in [
            ("", "-y???"),
            ("max_concurrent_downloads = 3", "-y???"),
            ("discard_unpacked_layers = false", "-y???"),
            ("disable_snapshot_annotations = true", "-y???"),
            ("registry.configs = {}", "-y???"),
            ("use_local_image_pull = true", "-yyyy"),
            ("max_concurrent_downloads = 5", "-yyyy"),
            ("discard_unpacked_layers = true", "-yyyy"),
            ("disable_snapshot_annotations = false", "-yyyy"),
            ("image_pull_with_sync_fs = true", "-yyyy"),
            ("registry.configs.a.auth.username = 'a'", "-yyyy"),
            ("registry.auths.a.username = 'a'", "-yyyy"),
        ] {
            assert_reads(&v3(&format!("{LIST}{setting}")), &[], expected);
        }
        let discards = format!("{LIST}containerd.discard_unpacked_layers = true\n");
        for (config, expected) in [
            (v2(&discards), "yy???"),
            (
                v2(&format!("{discards}containerd.runtimes.runc = {{}}")),
                "yyyyy",
            ),
            (v2(&format!("{LIST}use_local_image_pull = true")), "yy???"),
            (v3("use_local_image_pull = true"), "-??yy"),
            (
                v3("use_local_image_pull = true\nregistry.config_path = ''"),
                "-???y",
            ),
            (v3("registry.mirrors.a.endpoint = []"), "-????"),
        ] {
            assert_reads(&config, &[], expected);
        }
    }

    #[test]
    fn imports_are_merged_as_each_release_does() {
        let (own, other) = (v2(OWN), v2(OTHER));
        let importing = format!("{IMPORTS}{own}");
        assert_reads(&importing, &[], "yyyyy");
        assert_reads(&importing, &[("conf.d/a.toml", &other)], "nnnnn");
        assert_reads(&importing, &[("conf.d/a.toml.old", &other)], "yyyyy");
        assert_reads(
            &importing,
            &[("conf.d/b.toml", &importing), ("conf.d/a.toml", &other)],
            "yyyyy",
        );
        assert_reads(
            &importing,
            &[("conf.d/a.toml", &v2("enable_cdi = true"))],
            "nyyyy",
        );
        assert_reads(&importing, &[("conf.d/a.toml", "version = 3")], "-???y");
        assert_reads(&own, &[("conf.d/a.toml", &other)], "yyyy?");
        for (import, expected) in [
            ("a.toml", "yyyyy"),
            ("a*.toml", "?yyyy"),
            ("missing.toml", "?????"),
            ("../a.toml", "?????"),
            ("/run/*.toml", "?????"),
        ] {
            let config = format!("imports = ['{import}']\n{other}");
            assert_reads(&config, &[("a.toml", &own)], expected);
        }
    }

    #[test]
    fn a_directory_that_containerd_prefers_hides_the_files() {
        let escaped = [("certs.d/a.example_5000_/hosts.toml", "")];
        assert_reads(&v2(OWN), &escaped, "?????");
        let warnings = inspect(&v2(OWN), &escaped).warnings();
        assert!(warnings[0].contains(escaped[0].0), "{warnings:?}");
        assert_reads(&v2(OWN), &[("certs.d/_default/hosts.toml", "")], "yyyyy");
        let after = |first: &str| {
            let list = OWN.replace("= '", &format!("= '{first}:"));
            v3(&format!("{list}use_local_image_pull = true"))
        };
        let visible = after("/etc/containerd/first");
        assert_reads(&visible, &[], "-yyyy");
        assert_reads(&visible, &[("first/_default/ca.crt", "")], "-????");
        assert_reads(&after("/etc/docker/certs.d"), &[], "-????");
    }
}
