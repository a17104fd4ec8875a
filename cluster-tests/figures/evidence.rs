//! Reads the results that `.ci/long` writes to `docs/evidence/`.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use regex::Regex;

use crate::markdown::number;

pub const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// Opens the evidence for one page, and records which files it has read.
pub struct Library {
    /// The path from the page to `docs/evidence`.
    link: String,
    read: RefCell<BTreeSet<String>>,
}

impl Library {
    pub fn for_page(page: &str) -> Library {
        let link = match page.matches('/').count() {
            0 => "docs/evidence".to_owned(),
            depth => format!("{}evidence", "../".repeat(depth - 1)),
        };
        let read = RefCell::default();
        Library { link, read }
    }

    /// Returns the results of a run, together with those of its further parts, such as `NAME-2`.
    pub fn run(&self, name: &str) -> Run {
        let mut run = Run {
            name: name.to_owned(),
            text: String::new(),
            sources: Vec::new(),
        };
        let further = (2..10).map(|part| format!("{name}-{part}.txt"));
        for file in [format!("{name}.txt")].into_iter().chain(further) {
            let path = format!("docs/evidence/{file}");
            if !Path::new(ROOT).join(&path).exists() {
                continue;
            }
            let text = fs::read_to_string(Path::new(ROOT).join(&path)).unwrap();
            let release = text.strip_prefix("release ");
            let release = release.and_then(|rest| rest.split([' ', ',']).next());
            let release = release.unwrap_or_else(|| panic!("{path} names no release"));
            run.sources
                .push(format!("[{release}]({}/{file})", self.link));
            run.text += &text;
            self.read.borrow_mut().insert(path);
        }
        assert!(!run.sources.is_empty(), "{name} has no evidence file");
        run
    }

    pub fn has_read(&self, path: &str) -> bool {
        self.read.borrow().contains(path)
    }
}

/// The results of one long run. A pattern that matches nothing panics, so that a figure cannot
/// silently become zero when a test's output changes.
pub struct Run {
    pub name: String,
    pub text: String,
    /// A link to each file, labeled with the release that it measured.
    sources: Vec<String>,
}

impl Run {
    /// Returns the release that was measured, as a link to the evidence.
    pub fn release(&self) -> String {
        self.sources.join(" and ")
    }

    /// Returns the paragraph that follows a table of this run's figures.
    pub fn caption(&self) -> String {
        let mut lines = self.text.lines();
        let processor = lines.find_map(|line| line.strip_prefix("processor "));
        let processor = processor.map(|name| format!(" Processor: {name}."));
        format!(
            "\nMeasured with {} by `just long {}`.{}\n",
            self.release(),
            self.name,
            processor.unwrap_or_default()
        )
    }

    /// Returns the groups of each match of `pattern`.
    pub fn matches<const N: usize>(&self, pattern: &str) -> Vec<[&str; N]> {
        let regex = Regex::new(&format!("(?m){pattern}")).unwrap();
        let found = Vec::from_iter(regex.captures_iter(&self.text).map(|it| it.extract().1));
        let name = &self.name;
        assert!(!found.is_empty(), "no result of {name} matches {pattern}");
        found
    }

    fn numbers(&self, pattern: &str) -> impl Iterator<Item = f64> {
        let found = self.matches(pattern).into_iter();
        found.map(|[number]| number.parse().unwrap())
    }

    /// Returns the sum of the numbers that the group of `pattern` captures.
    pub fn sum(&self, pattern: &str) -> String {
        number(self.numbers(pattern).sum())
    }

    /// Returns the largest number that the group of `pattern` captures.
    pub fn max(&self, pattern: &str) -> String {
        number(self.numbers(pattern).fold(f64::MIN, f64::max))
    }

    /// Returns the number of matches of `pattern`, which has no group.
    pub fn count(&self, pattern: &str) -> usize {
        self.matches::<0>(pattern).len()
    }
}
