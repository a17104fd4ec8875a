//! Loads containerd's image settings as each of its releases does.
//!
//! The rules follow `LoadConfig`, the CRI plugin's `migrateConfig` and `CheckLocalImagePullConfigs` in
//! containerd 1.6 to 2.4. An error is a sentence for the installer's log.

use std::collections::{BTreeSet, VecDeque};
use std::path::{Component, Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use toml::de::{DeTable, DeValue};

use crate::model::policy::matches_glob;

/// The section of the image settings in configuration versions 1, 2, and 3 or later.
const SECTION_V1: &str = "cri";
const SECTION_V2: &str = "io.containerd.grpc.v1.cri";
const SECTION_V3: &str = "io.containerd.cri.v1.images";

type Table = Map<String, Value>;

/// The releases of containerd that find `hosts.toml` by the same rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Release {
    V1,
    V2_0,
    /// Pulls with the transfer service by default.
    V2_1,
    /// Adds a default `config_path`.
    V2_2,
    /// Migrates each file before it merges them. Includes all later releases.
    V2_3,
}

impl Release {
    pub(super) const ALL: [Release; 5] = [
        Release::V1,
        Release::V2_0,
        Release::V2_1,
        Release::V2_2,
        Release::V2_3,
    ];

    /// Returns the release of a version such as `2.1.4-k3s1`.
    pub fn of(version: &str) -> Option<Release> {
        let mut parts = version.trim_start_matches('v').split(['.', '-', '+']);
        let major: u32 = parts.next()?.parse().ok()?;
        let minor: u32 = parts.next()?.parse().ok()?;
        match (major, minor) {
            (0, _) => None,
            (1, _) => Some(Release::V1),
            (2, 0) => Some(Release::V2_0),
            (2, 1) => Some(Release::V2_1),
            (2, 2) => Some(Release::V2_2),
            _ => Some(Release::V2_3),
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Release::V1 => "1",
            Release::V2_0 => "2.0",
            Release::V2_1 => "2.1",
            Release::V2_2 => "2.2",
            Release::V2_3 => "2.3 or later",
        }
    }

    fn max_config_version(self) -> u64 {
        match self {
            Release::V1 => 2,
            Release::V2_0 | Release::V2_1 | Release::V2_2 => 3,
            Release::V2_3 => u64::MAX,
        }
    }
}

/// The settings that decide where containerd looks for `hosts.toml`.
pub(super) struct ImageSettings {
    pub config_path: Option<String>,
    pub has_mirrors: bool,
    /// Whether pulls bypass the transfer service.
    pub pulls_locally: bool,
}

impl ImageSettings {
    fn new(section: &Value, release: Release) -> ImageSettings {
        let registry = &section["registry"];
        let has = |key: &str| registry[key].as_object().is_some_and(|map| !map.is_empty());
        let downloads = section["max_concurrent_downloads"].as_u64();
        ImageSettings {
            config_path: registry["config_path"].as_str().map(str::to_owned),
            has_mirrors: has("mirrors"),
            pulls_locally: release < Release::V2_1
                || section["use_local_image_pull"] == true
                || section["disable_snapshot_annotations"] == false
                || section["discard_unpacked_layers"] == true
                || section["image_pull_with_sync_fs"] == true
                || downloads.is_some_and(|limit| limit != 3)
                || ["mirrors", "configs", "auths"].into_iter().any(has),
        }
    }
}

/// The directory of containerd's `config.toml`, which is all that the installer's Pod sees of the node.
pub(super) struct ConfigDir<'a> {
    /// The directory's absolute path on the node.
    pub path: &'a Path,
    /// The path at which this process reads it.
    pub mount: &'a Path,
}

impl ConfigDir<'_> {
    /// Returns the path at which this process reads a `path` of the node.
    pub fn locate(&self, path: &Path) -> Result<PathBuf, String> {
        let is_inside = |rest: &&Path| rest.components().all(|part| part != Component::ParentDir);
        match path.strip_prefix(self.path).ok().filter(is_inside) {
            Some(rest) => Ok(self.mount.join(rest)),
            None => Err(format!(
                "the installer cannot check {}; make `imports` and `config_path` name only paths in {}",
                path.display(),
                self.path.display()
            )),
        }
    }

    /// Loads `config.toml` and its imports, or `default_import` if it has no such key. Returns `None`
    /// if the configuration is too new for `release`.
    pub fn load(
        &self,
        release: Release,
        mut default_import: Option<&str>,
    ) -> Result<Option<ImageSettings>, String> {
        let mut pending = VecDeque::from([self.path.join("config.toml")]);
        let mut loaded = BTreeSet::new();
        let mut plugins = Table::new();
        let mut version = if release == Release::V1 { 1 } else { 3 };
        while let Some(path) = pending.pop_front() {
            if !loaded.insert(path.clone()) {
                continue;
            }
            let file = self.read(&path)?;
            let own_version = file["version"].as_u64().unwrap_or(0);
            if own_version > release.max_config_version() {
                return Ok(None);
            }
            let mut own = file["plugins"].as_object().cloned().unwrap_or_default();
            if own_version >= 2 || (own_version == 1 && release == Release::V1) {
                version = own_version;
            }
            if release == Release::V1 {
                // A later file replaces a plugin's whole section.
                plugins.extend(own);
            } else {
                if own_version < 2
                    && let Some(section) = own.remove(SECTION_V1)
                {
                    own.insert(SECTION_V2.to_owned(), section);
                }
                if release == Release::V2_3 && own_version < 4 {
                    migrate(&mut own);
                }
                merge(&mut plugins, own);
            }
            let default = default_import.take();
            let imports: Vec<&str> = match file["imports"].as_array() {
                Some(imports) => imports.iter().filter_map(Value::as_str).collect(),
                None => default.into_iter().collect(),
            };
            for import in imports {
                pending.extend(self.resolve(&path, import, release)?);
            }
        }
        let name = match release {
            Release::V1 if version == 1 => SECTION_V1,
            Release::V1 => SECTION_V2,
            _ => SECTION_V3,
        };
        if release < Release::V2_3 && version < 3 {
            migrate(&mut plugins);
        }
        let section = plugins.remove(name).unwrap_or_default();
        Ok(Some(ImageSettings::new(&section, release)))
    }

    fn read(&self, path: &Path) -> Result<Value, String> {
        let name = path.display();
        let text = fs::read_to_string(self.locate(path)?).map_err(|error| {
            format!("failed to read {name}: {error}; check `containerd config dump`")
        })?;
        // The parser's error would quote the file, which can contain passwords.
        let table = DeTable::parse(&text).map_err(|_| format!("{name} is not valid TOML"))?;
        Ok(to_json(&DeValue::Table(table.into_inner())))
    }

    /// Returns the files that an `import` of the file `parent` names, in containerd's order.
    fn resolve(
        &self,
        parent: &Path,
        import: &str,
        release: Release,
    ) -> Result<Vec<PathBuf>, String> {
        let path = parent.parent().unwrap_or(parent).join(import);
        if !import.contains('*') {
            return Ok(vec![path]);
        }
        let dir = path.parent().unwrap_or(&path);
        // containerd 1.6 resolves a relative pattern in its working directory.
        if import.contains(['[', '\\'])
            || dir.to_string_lossy().contains(['*', '?'])
            || (release == Release::V1 && Path::new(import).is_relative())
        {
            return Err(format!(
                "the installer cannot follow the import {import}; use an absolute path with `*` only in the file name"
            ));
        }
        let failure = |error: io::Error| format!("failed to list {}: {error}", dir.display());
        let entries = match fs::read_dir(self.locate(dir)?) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(failure)?,
        };
        let pattern = path.file_name().unwrap_or_default().as_encoded_bytes();
        let mut files = Vec::new();
        for entry in entries {
            let name = entry.map_err(failure)?.file_name();
            if matches_glob(pattern, name.as_encoded_bytes()) {
                files.push(dir.join(name));
            }
        }
        files.sort();
        Ok(files)
    }
}

/// Converts a TOML value. Floats and dates, which no image setting uses, become null.
fn to_json(value: &DeValue<'_>) -> Value {
    match value {
        DeValue::String(text) => Value::String(text.to_string()),
        DeValue::Boolean(flag) => Value::Bool(*flag),
        DeValue::Integer(number) => {
            i64::from_str_radix(number.as_str(), number.radix()).map_or(Value::Null, Value::from)
        }
        DeValue::Array(items) => items.iter().map(|item| to_json(item.get_ref())).collect(),
        DeValue::Table(table) => {
            let pairs = table.iter();
            let pairs =
                pairs.map(|(key, item)| (key.get_ref().to_string(), to_json(item.get_ref())));
            Value::Object(pairs.collect())
        }
        DeValue::Float(_) | DeValue::Datetime(_) => Value::Null,
    }
}

/// Merges tables recursively. Other values of `from` replace those of `into`.
fn merge(into: &mut Table, from: Table) {
    for (key, value) in from {
        match (into.entry(key).or_insert(Value::Null), value) {
            (Value::Object(old), Value::Object(new)) => merge(old, new),
            (old, new) => *old = new,
        }
    }
}

/// Copies the image settings of configuration version 2 over those of version 3.
fn migrate(plugins: &mut Table) {
    let Some(old) = plugins.get(SECTION_V2) else {
        return;
    };
    let new = plugins.get(SECTION_V3).and_then(Value::as_object);
    let mut new = new.cloned().unwrap_or_default();
    let mut copy = |from: &Value, keys: &[&str]| {
        for &key in keys {
            new.extend(from.get(key).map(|value| (key.to_owned(), value.clone())));
        }
    };
    copy(
        old,
        &[
            "registry",
            "max_concurrent_downloads",
            "image_pull_with_sync_fs",
        ],
    );
    // containerd ends its migration early if there are no runtimes.
    if old["containerd"].get("runtimes").is_some() {
        copy(
            &old["containerd"],
            &["disable_snapshot_annotations", "discard_unpacked_layers"],
        );
    }
    plugins.insert(SECTION_V3.to_owned(), Value::Object(new));
}

#[test]
fn a_version_selects_its_release() {
    for (version, expected) in [
        ("1.6.20~ds1", Some(Release::V1)),
        ("2.0.15", Some(Release::V2_0)),
        ("v2.1.4-k3s1", Some(Release::V2_1)),
        ("2.2.1+unknown", Some(Release::V2_2)),
        ("2.10.0", Some(Release::V2_3)),
        ("Unknown", None),
    ] {
        assert_eq!(Release::of(version), expected, "{version}");
    }
}
