//! Enforces the structure of `src/`: the layers in the architecture diagram, no import cycles between
//! files, a header in every file, and the direct dependencies that the design requires.

#![allow(clippy::unwrap_used)]

use std::collections::{BTreeSet, HashSet};
use std::fs;
use std::path::{Path, PathBuf};

mod imports;

use imports::Imports;

const ARCHITECTURE: &str = include_str!("../../docs/development/architecture.md");

const FOUNDATIONS: [&str; 4] = ["model", "util", "audit", "flow"];

/// Code that may use fewer modules than the diagram allows, with the ones that it may use in addition
/// to [`FOUNDATIONS`] and its own top-level module.
const RESTRICTED: &[(&str, &[&str])] = &[
    ("api/console", &[]),
    ("api/distribution", &["auth", "registry"]),
    ("api/ops.rs", &["registry"]),
    (
        "cli",
        &[
            "agent", "api", "auth", "blobs", "client", "net", "node", "transfer",
        ],
    ),
    ("node/backup", &["blobs", "consensus", "db", "net", "state"]),
    ("node/config", &["blobs", "consensus", "net"]),
];

/// Returns the arrows of the architecture diagram, as `(user, dependency)`.
fn arrows() -> Vec<(&'static str, &'static str)> {
    let (_, rest) = ARCHITECTURE.split_once("```mermaid\n").unwrap();
    let (diagram, _) = rest.split_once("```").unwrap();
    diagram
        .lines()
        .filter_map(|line| line.trim().split_once(" --> "))
        .flat_map(|(from, to)| to.split(" & ").map(move |to| (from, to)))
        .collect()
}

/// Returns every module that a path of arrows leads to from `module`.
fn below(module: &str) -> BTreeSet<&'static str> {
    let (arrows, mut found, mut pending) = (arrows(), BTreeSet::new(), vec![module]);
    while let Some(module) = pending.pop() {
        for &(from, to) in &arrows {
            if from == module && found.insert(to) {
                pending.push(to);
            }
        }
    }
    found
}

fn sources(dir: &Path, out: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            sources(&path, out);
        } else if path.extension().is_some_and(|e| e == "rs") {
            out.push(path);
        }
    }
}

fn all_sources() -> (PathBuf, Vec<PathBuf>) {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut files = Vec::new();
    sources(&src, &mut files);
    files.sort();
    (src, files)
}

/// Returns the top-level module that `file` belongs to.
fn module(src: &Path, file: &Path) -> String {
    let name = file.strip_prefix(src).unwrap();
    let first = name.iter().next().unwrap().to_str().unwrap();
    first.trim_end_matches(".rs").to_owned()
}

/// Returns the `x` of every `crate::x` in `text`.
fn used(text: &str) -> impl Iterator<Item = &str> {
    text.split("crate::").skip(1).map(|rest| {
        rest.split(|c: char| !c.is_alphanumeric() && c != '_')
            .next()
            .unwrap_or_default()
    })
}

#[test]
fn diagram_shows_every_folder_and_has_no_cycle() {
    let (src, files) = all_sources();
    let modules: BTreeSet<String> = files.iter().map(|file| module(&src, file)).collect();
    let folders = modules.iter().map(String::as_str);
    let folders: BTreeSet<&str> = folders.filter(|m| !["lib", "main"].contains(m)).collect();
    let boxes: BTreeSet<&str> = arrows().into_iter().flat_map(<[_; 2]>::from).collect();
    assert_eq!(boxes, folders);
    for module in boxes {
        assert!(!below(module).contains(module), "{module} is in a cycle");
    }
}

#[test]
fn modules_use_only_lower_layers() {
    let (src, files) = all_sources();
    let mut violations = Vec::new();
    for file in files {
        let text = fs::read_to_string(&file).unwrap();
        let name = file.strip_prefix(&src).unwrap();
        let module = module(&src, &file);
        if ["lib", "main"].contains(&module.as_str()) {
            continue;
        }
        let mut allowed = below(&module);
        if let Some((_, only)) = RESTRICTED.iter().find(|(path, _)| name.starts_with(path)) {
            allowed.retain(|module| only.contains(module) || FOUNDATIONS.contains(module));
        }
        // A `crate::{..}` group is a violation too.
        for used in used(&text) {
            if used != module && !allowed.contains(used) {
                violations.push(format!("{} uses crate::{used}", name.display()));
            }
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

/// A `mod.rs` declares and re-exports the files of its folder, so they must not depend on it.
#[test]
fn no_file_imports_its_own_mod_rs() {
    let (src, files) = all_sources();
    let found = Imports::read(&src, &files).ancestor_imports();
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn files_have_no_import_cycles() {
    let (src, files) = all_sources();
    let found = Imports::read(&src, &files).cycles();
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn openraft_and_sled_stay_in_their_modules() {
    let (src, files) = all_sources();
    let violations: Vec<_> = files
        .iter()
        .filter(|file| {
            let text = fs::read_to_string(file).unwrap();
            // A comment or a log filter may name these crates without depending on them.
            let lines = text.lines().filter(|line| !line.trim().starts_with("//"));
            let mut code = lines.flat_map(|line| line.split('"').step_by(2));
            let module = module(&src, file);
            code.any(|code| {
                code.contains("openraft::") && module != "consensus"
                    || code.contains("sled::") && module != "db"
            })
        })
        .collect();
    assert!(violations.is_empty(), "{violations:?}");
}

#[test]
fn every_file_has_a_header() {
    let (src, files) = all_sources();
    let mut broken = Vec::new();
    for file in files {
        let text = fs::read_to_string(&file).unwrap();
        let name = file.strip_prefix(&src).unwrap().display().to_string();
        if !text.starts_with("//!") {
            broken.push(format!("{name} has no `//!` header"));
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

#[test]
fn every_protobuf_message_is_fuzzed() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut missing = Vec::new();
    for (proto, target) in [("peer", "peer_messages"), ("state", "records")] {
        let messages = fs::read_to_string(root.join(format!("proto/{proto}.proto"))).unwrap();
        let target = fs::read_to_string(root.join(format!("fuzz/targets/{target}.rs"))).unwrap();
        let words: HashSet<&str> = target.split(|c: char| !c.is_alphanumeric()).collect();
        let names = messages
            .lines()
            .filter_map(|line| line.strip_prefix("message ")?.split([' ', '{']).next());
        missing.extend(
            names
                .filter(|name| !words.contains(name))
                .map(str::to_owned),
        );
    }
    assert!(missing.is_empty(), "no fuzz target decodes {missing:?}");
}

#[test]
fn required_crates_are_direct_dependencies() {
    let manifest =
        fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("Cargo.toml")).unwrap();
    let manifest = toml::de::DeTable::parse(&manifest).unwrap().into_inner();
    let table = |name: &str| manifest[name].get_ref().as_table().unwrap();
    let dependencies = table("dependencies");
    for name in [
        "tokio",
        "tonic",
        "prost",
        "openraft",
        "sled",
        "reqwest",
        "sha2",
        "serde",
        "tracing",
        "clap",
        "aws-lc-rs",
    ] {
        assert!(
            dependencies.contains_key(name),
            "{name} is not a direct dependency"
        );
    }
    assert!(table("build-dependencies").contains_key("protox"));
    let version = |section: &str, name: &str| {
        let version = table(section)[name].get_ref().get("version").unwrap();
        version.get_ref().as_str().unwrap()
    };
    assert_eq!(version("dependencies", "sled"), "=0.34.7");
}
