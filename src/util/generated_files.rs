//! Compares a committed file with the output of its generator. `cluster-tests/figures/` includes
//! this file too, so it may use only the standard library.

use std::fs;
use std::path::Path;

/// Asserts that `file`, relative to the repository, equals the output of `generate`, which receives
/// the current content. Rewrites the file instead if `ROADSTEAD_BLESS` is set. `tests` are the
/// arguments of `cargo test` that select the calling test.
pub(crate) fn assert_generated(file: &str, tests: &str, generate: impl FnOnce(&str) -> String) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(file);
    let current = fs::read_to_string(&path).unwrap_or_default();
    let expected = generate(&current);
    if current == expected {
        return;
    }
    if std::env::var_os("ROADSTEAD_BLESS").is_some() {
        return fs::write(path, expected).unwrap();
    }
    let lines = current.split('\n').zip(expected.split('\n'));
    let line = lines.take_while(|(a, b)| a == b).count() + 1;
    let [found, generated] = [&current, &expected].map(|it| it.lines().nth(line - 1).unwrap_or(""));
    panic!(
        "{file}:{line} differs from its source. If the source is right, run \
         `ROADSTEAD_BLESS=1 cargo test {tests}`.\n    found: {found}\ngenerated: {generated}"
    );
}
