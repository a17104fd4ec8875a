//! Builds the import graph of `src/` from the paths in the source text, so that layering can be
//! checked without compiling. Test and fuzzing code is excluded.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// A module by its path from the crate's root; empty for `lib.rs`.
type Module = Vec<String>;

pub struct Imports {
    /// The source file of each module.
    files: BTreeMap<Module, String>,
    /// The modules that each module imports from.
    edges: BTreeMap<Module, BTreeSet<Module>>,
}

fn module_of(name: &Path) -> Module {
    let mut path: Module = name
        .with_extension("")
        .iter()
        .map(|part| part.to_str().expect("ASCII names").to_owned())
        .collect();
    if path.last().is_some_and(|last| last == "mod") || path == ["lib"] {
        path.pop();
    }
    path
}

fn is_test_module(module: &Module) -> bool {
    module.iter().any(|part| part == "tests")
}

/// Strips comments, string literals, and inline test and fuzzing modules.
fn code(text: &str) -> String {
    let mut out = String::new();
    let mut skipping = false;
    for line in text.lines() {
        if skipping {
            skipping = line != "}";
            continue;
        }
        let inline = [
            "mod tests {",
            "pub mod fuzzing {",
            "pub(super) mod fuzzing {",
        ];
        if inline.contains(&line) {
            skipping = true;
            continue;
        }
        // In an inline module, `super` is the file itself.
        if !line.trim_start().starts_with("//") && line != "    use super::*;" {
            // A visibility restriction is not an import.
            let line = line.replace("pub(in crate::", "pub(in_");
            for (at, part) in line.split('"').enumerate() {
                out.push_str(if at % 2 == 0 { part } else { "\"\"" });
            }
        }
        out.push('\n');
    }
    out
}

fn is_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Returns all paths in `code`, expanding `a::{b, c::d}` to `a::b` and `a::c::d`.
fn paths(code: &str) -> Vec<Vec<String>> {
    let mut found = Vec::new();
    let mut rest = code;
    while let Some(start) = rest.find(is_word) {
        let before = rest[..start].ends_with("::") || rest[..start].ends_with('.');
        rest = &rest[start..];
        let end = rest.find(|c: char| !is_word(c)).unwrap_or(rest.len());
        if before || !rest[end..].starts_with("::") {
            rest = &rest[end..];
            continue;
        }
        rest = parse_use_tree(rest, &[], &mut found);
    }
    found
}

/// Parses one path, including its groups, into `found`. Returns the remaining input.
fn parse_use_tree<'a>(code: &'a str, base: &[String], found: &mut Vec<Vec<String>>) -> &'a str {
    let mut path = base.to_vec();
    let mut rest = code;
    loop {
        if let Some(group) = rest.strip_prefix('{') {
            rest = group.trim_start();
            while !rest.is_empty() && !rest.starts_with('}') {
                let after = parse_use_tree(rest, &path, found);
                // An alias, or something that is no path after all.
                let next = after.find([',', '}']).unwrap_or(after.len());
                rest = after[next..].trim_start_matches(',').trim_start();
            }
            return rest.strip_prefix('}').unwrap_or(rest);
        }
        let end = rest.find(|c: char| !is_word(c)).unwrap_or(rest.len());
        if end > 0 && &rest[..end] != "self" || path.is_empty() {
            path.push(rest[..end].to_owned());
        }
        rest = &rest[end..];
        match rest.strip_prefix("::") {
            Some(more) if more.starts_with(|c: char| is_word(c) || c == '{') => rest = more,
            _ => break,
        }
    }
    found.push(path);
    rest
}

impl Imports {
    pub fn read(src: &Path, files: &[PathBuf]) -> Imports {
        let name = |file: &PathBuf| file.strip_prefix(src).expect("below src").to_owned();
        let modules: BTreeMap<Module, String> = files
            .iter()
            .map(|file| (module_of(&name(file)), name(file).display().to_string()))
            .filter(|(module, _)| !is_test_module(module))
            .collect();
        let mut edges: BTreeMap<Module, BTreeSet<Module>> = BTreeMap::new();
        for module in modules.keys() {
            let text = fs::read_to_string(src.join(&modules[module])).expect("a source file");
            let used = paths(&code(&text)).into_iter().filter_map(|path| {
                let target = resolve(&modules, module, &path)?;
                (target != *module).then_some(target)
            });
            edges.insert(module.clone(), used.collect());
        }
        Imports {
            files: modules,
            edges,
        }
    }

    /// Lists files that import an item defined or re-exported by an ancestor's `mod.rs`.
    pub fn ancestor_imports(&self) -> Vec<String> {
        let mut found = Vec::new();
        for (module, used) in &self.edges {
            for ancestor in used.iter().filter(|used| !used.is_empty()) {
                if module.len() > ancestor.len() && module.starts_with(ancestor) {
                    found.push(format!(
                        "{} uses {}",
                        self.files[module], self.files[ancestor]
                    ));
                }
            }
        }
        found
    }

    /// Lists import cycles.
    pub fn cycles(&self) -> Vec<String> {
        let mut found = Vec::new();
        let mut left: BTreeSet<&Module> = self.files.keys().collect();
        while let Some(start) = left.pop_first() {
            let Some(cycle) = self.shortest_cycle(start) else {
                continue;
            };
            for module in &cycle {
                left.remove(module);
            }
            let names: Vec<&str> = cycle.iter().map(|m| self.files[*m].as_str()).collect();
            found.push(format!("{} → {}", names.join(" → "), names[0]));
        }
        found
    }

    /// Returns the shortest cycle through `start`, if any.
    fn shortest_cycle<'a>(&'a self, start: &'a Module) -> Option<Vec<&'a Module>> {
        let mut predecessors: BTreeMap<&Module, &Module> = BTreeMap::new();
        let mut queue = std::collections::VecDeque::from([start]);
        while let Some(at) = queue.pop_front() {
            for next in &self.edges[at] {
                if next == start {
                    let mut cycle = vec![at];
                    while cycle.last() != Some(&start) {
                        cycle.push(predecessors[cycle[cycle.len() - 1]]);
                    }
                    cycle.reverse();
                    return Some(cycle);
                }
                if !predecessors.contains_key(next) {
                    predecessors.insert(next, at);
                    queue.push_back(next);
                }
            }
        }
        None
    }
}

/// Resolves a path written in module `from`. Returns `None` if it points outside the crate.
fn resolve(modules: &BTreeMap<Module, String>, from: &Module, path: &[String]) -> Option<Module> {
    let mut parts = path.iter().peekable();
    let mut at = match parts.peek()?.as_str() {
        "crate" => {
            parts.next();
            Module::new()
        }
        "super" | "self" => from.clone(),
        first => {
            let mut child = from.clone();
            child.push(first.to_owned());
            modules.contains_key(&child).then(|| from.clone())?
        }
    };
    while let Some(up) = parts.next_if(|part| ["super", "self"].contains(&part.as_str())) {
        if up == "super" {
            at.pop();
        }
    }
    for part in parts {
        let mut child = at.clone();
        child.push(part.clone());
        if !modules.contains_key(&child) {
            break;
        }
        at = child;
    }
    Some(at)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds the graph of a temporary `src/` with the given files.
    fn imports(files: &[(&str, &str)]) -> Imports {
        let src = tempfile::tempdir().expect("a directory");
        let mut paths = Vec::new();
        for (name, text) in files {
            let path = src.path().join(name);
            fs::create_dir_all(path.parent().expect("a folder")).expect("a folder");
            fs::write(&path, text).expect("a file");
            paths.push(path);
        }
        Imports::read(src.path(), &paths)
    }

    #[test]
    fn finds_cycle_through_reexport() {
        let found = imports(&[
            ("a/mod.rs", "pub mod one;\npub use one::One;\n"),
            ("a/one.rs", "use crate::b::two::{self, Two};\n"),
            ("b/mod.rs", "pub mod two;\n"),
            ("b/two.rs", "fn f() { let x = crate::a::One; }\n"),
        ]);
        assert_eq!(
            found.cycles(),
            ["a/mod.rs → a/one.rs → b/two.rs → a/mod.rs"]
        );
        assert!(found.ancestor_imports().is_empty());
    }

    #[test]
    fn allows_sibling_imports_but_not_parent_imports() {
        let found = imports(&[
            ("a/mod.rs", "mod one;\nmod two;\npub struct Hub;\n"),
            (
                "a/one.rs",
                "use super::two::Two;\n#[cfg(test)]\nmod tests {\n    use super::*;\n}\n",
            ),
            (
                "a/two.rs",
                "use super::{Hub, three::Three};\n// crate::a::one::One\n",
            ),
            ("a/three.rs", ""),
        ]);
        assert_eq!(found.ancestor_imports(), ["a/two.rs uses a/mod.rs"]);
        assert!(found.cycles().is_empty());
    }
}
