//! Runs the tutorial's commands as printed, except for their ports.
//!
//! An `sh server` block keeps running, and an `sh fails` block must be denied. The lines of a `text`
//! block must match whole lines of the output of the block before it, in order. `…` matches any text,
//! and dates, digests, sizes, times and the leader may differ from the page.

use std::fs::File;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use std::time::Duration;

use regex::{Captures, Regex};

use crate::harness::cluster::ROADSTEAD;
use crate::harness::dev::free_base_port;
use crate::harness::wait::eventually;

const TUTORIAL: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/docs/getting-started/tutorial.md"
);
const TIMEOUT: Duration = Duration::from_secs(60);

struct Terminal(Child);

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns `line` without its alignment, and without the values that differ between runs.
fn normalize(line: &str) -> String {
    static VARIABLE: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r"\d{4}-\d\d-\d\d|sha256:[0-9a-f]+|[\d.]+ (B|s)\b|leader r\d").unwrap()
    });
    let words = Vec::from_iter(line.split_whitespace()).join(" ");
    VARIABLE.replace_all(&words, "#").into_owned()
}

/// Returns the first line of `expected` that matches no whole line of `output` after the previous match.
fn missing_line<'a>(expected: &'a str, output: &str) -> Option<&'a str> {
    let mut output = output.lines().map(normalize);
    expected.lines().find(|line| {
        let pattern = regex::escape(&normalize(line)).replace('…', ".*");
        let pattern = Regex::new(&format!("^{pattern}$")).unwrap();
        !output.any(|line| pattern.is_match(&line))
    })
}

#[test]
fn expected_output_must_have_whole_lines_in_order() {
    let output = "DAY         REGION  PULLS\n2027-01-05  r3      1\n";
    let missing = |expected| missing_line(expected, output);
    assert_eq!(missing("DAY REGION PULLS\n2030-12-31 r3 1"), None);
    assert_eq!(missing("… r3 …"), None);
    assert_eq!(missing("REGION PULLS"), Some("REGION PULLS"));
    assert_eq!(missing("DAY REGION"), Some("DAY REGION"));
    assert_eq!(missing("… r3 2"), Some("… r3 2"));
    assert_eq!(missing("… r3 1\nDAY …"), Some("DAY …"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_tutorial_works_as_printed() {
    let (dir, base) = (tempfile::tempdir().unwrap(), free_base_port());
    let tutorial = std::fs::read_to_string(TUTORIAL).unwrap();
    let port = |found: &Captures| format!(":{}", base + found[1].parse::<u16>().unwrap());
    let page = Regex::new(r":50(\d\d)")
        .unwrap()
        .replace_all(&tutorial, port)
        .replace(
            "roadstead dev ",
            &format!("roadstead dev --base-port {base} "),
        );
    let path = format!(
        "{}:{}",
        Path::new(ROADSTEAD).parent().unwrap().display(),
        std::env::var("PATH").unwrap()
    );
    let (mut servers, mut exports) = (Vec::new(), String::new());
    let log = |n: usize| dir.path().join(format!("{n}.log"));
    let output = |n| std::fs::read_to_string(log(n)).unwrap();
    let mut previous_kind = "";
    for (n, block) in page.split("```").skip(1).step_by(2).enumerate() {
        let (kind, body) = block.split_once('\n').unwrap();
        let start = |script: String| {
            let file = File::create(log(n)).unwrap();
            let mut shell = Command::new("bash");
            shell
                .args(["-ec", &script])
                .current_dir(&dir)
                .env_clear()
                .env("HOME", dir.path())
                .env("PATH", &path);
            Terminal(
                shell
                    .stdin(Stdio::null())
                    .stderr(file.try_clone().unwrap())
                    .stdout(file)
                    .spawn()
                    .unwrap(),
            )
        };
        match kind {
            "sh server" => servers.push(start(format!("exec {body}"))),
            "text" if previous_kind == "sh server" => {
                eventually(body, TIMEOUT, || async {
                    missing_line(body, &output(n - 1)).is_none().then_some(())
                })
                .await;
            }
            "text" => {
                let output = output(n - 1);
                if let Some(line) = missing_line(body, &output) {
                    panic!("the tutorial shows {line:?}, but the output is:\n{output}");
                }
            }
            _ => {
                let status = start(format!("{exports}{body}")).0.wait().unwrap();
                assert_eq!(status.success(), kind != "sh fails", "{body}{}", output(n));
                assert!(
                    status.success() || output(n).contains("unauthorized"),
                    "{}",
                    output(n)
                );
                exports.extend(
                    body.split_inclusive('\n')
                        .filter(|line| line.starts_with("export ")),
                );
            }
        }
        previous_kind = kind;
    }
    eventually("the removed region stops", TIMEOUT, || {
        std::future::ready(servers[1].0.try_wait().unwrap())
    })
    .await;
}
