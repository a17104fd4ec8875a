//! Reads the corpus of real layers that `corpus/build` creates for the delta benchmarks.

use std::path::{Path, PathBuf};
use std::process::Command;

use bytes::Bytes;

/// The format of a layer, and the program that wrote it.
#[derive(Clone, Copy, PartialEq)]
pub struct Encoding {
    pub name: &'static str,
    extension: &'static str,
}

const fn encoding(name: &'static str, extension: &'static str) -> Encoding {
    Encoding { name, extension }
}

pub const GO_GZIP: Encoding = encoding("Go gzip", "go.gz");
const SKOPEO: Encoding = encoding("skopeo", "skopeo.gz");
const ZLIB: Encoding = encoding("zlib", "zlib.gz");
pub const ZSTD: Encoding = encoding("zstd", "zst");
const UNCOMPRESSED: Encoding = encoding("uncompressed", "raw");
pub const GZIP_ENCODINGS: [Encoding; 3] = [GO_GZIP, SKOPEO, ZLIB];

#[derive(Clone, Copy, PartialEq)]
pub enum Kind {
    Dependency,
    Application,
    /// The layers have nothing in common.
    Control,
}

/// Two layers that are pushed to one repository: first the base, and then the target.
pub struct Pair {
    pub name: String,
    pub kind: Kind,
    /// The paths of the base and the target, without an extension.
    stems: [PathBuf; 2],
}

impl Pair {
    fn parse(line: &str, dir: &Path) -> Pair {
        let [name, kind, base, target] = line.split('\t').collect::<Vec<_>>()[..] else {
            panic!("pairs.tsv has a line without four fields: {line}");
        };
        let kind = match kind {
            "dependency" => Kind::Dependency,
            "application" => Kind::Application,
            "control" => Kind::Control,
            _ => panic!("pairs.tsv has an unknown kind: {kind}"),
        };
        Pair {
            name: name.to_owned(),
            kind,
            stems: [dir.join(base), dir.join(target)],
        }
    }

    /// Returns the encodings in which the corpus has this pair.
    pub fn encodings(&self) -> Vec<Encoding> {
        let mut all = vec![GO_GZIP, SKOPEO, ZLIB, ZSTD, UNCOMPRESSED];
        all.retain(|encoding| self.stems[0].with_extension(encoding.extension).exists());
        all
    }

    /// Returns the base and the target.
    pub fn read(&self, encoding: Encoding) -> [Bytes; 2] {
        self.stems.each_ref().map(|stem| {
            let path = stem.with_extension(encoding.extension);
            Bytes::from(std::fs::read(path).expect("read a layer of the corpus"))
        })
    }
}

/// Builds the missing layers of the corpus, and returns its pairs.
pub fn pairs() -> Vec<Pair> {
    let default = || Path::new(env!("CARGO_TARGET_TMPDIR")).join("delta-corpus");
    let dir = std::env::var_os("ROADSTEAD_CORPUS").map_or_else(default, PathBuf::from);
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("cluster-tests/bench/corpus/build");
    let status = Command::new(script).arg(&dir).status();
    let status = status.expect("run the corpus script");
    assert!(status.success(), "failed to build the corpus: {status}");
    let table = std::fs::read_to_string(dir.join("pairs.tsv")).expect("read pairs.tsv");
    table.lines().map(|line| Pair::parse(line, &dir)).collect()
}
