//! Runs the tutorial's commands as printed, except for their ports.
//!
//! An `sh server` block keeps running, and an `sh fails` block must be denied. Each line of a `text`
//! block must occur in the output of the block before it.

use std::fs::File;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use regex::{Captures, Regex};

use crate::harness::cluster::ROADSTEAD;
use crate::harness::dev::free_base_port;
use crate::harness::wait::eventually;

const TUTORIAL: &str = include_str!("../../docs/getting-started/tutorial.md");
const TIMEOUT: Duration = Duration::from_secs(60);

struct Terminal(Child);

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn words(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}

#[tokio::test(flavor = "multi_thread")]
async fn the_tutorial_works_as_printed() {
    let (dir, base) = (tempfile::tempdir().unwrap(), free_base_port());
    let port = |found: &Captures| format!(":{}", base + found[1].parse::<u16>().unwrap());
    let page = Regex::new(r":50(\d\d)")
        .unwrap()
        .replace_all(TUTORIAL, port)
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
            "text" => {
                for line in body.lines() {
                    eventually(line, TIMEOUT, || async {
                        words(&output(n - 1)).contains(&words(line)).then_some(())
                    })
                    .await;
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
    }
    eventually("the removed region stops", TIMEOUT, || {
        std::future::ready(servers[1].0.try_wait().unwrap())
    })
    .await;
}
