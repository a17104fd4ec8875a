//! Runs `roadstead` CLI commands to completion and reads their output.

use std::process::{Command, Output};

use serde_json::Value;

use super::cluster::{Cluster, ROADSTEAD};
use super::images::run;

/// Builds a command that ignores `ROADSTEAD_SERVER` and the developer's default cluster.
pub fn command(args: &[&str]) -> Command {
    let mut command = Command::new(ROADSTEAD);
    command.args(args).env_remove("ROADSTEAD_SERVER");
    command.env("XDG_CONFIG_HOME", "/nonexistent");
    command
}

/// Runs a command against the running regions of `cluster`.
pub fn roadstead(cluster: &Cluster, args: &[&str]) -> Output {
    run(command(args).args(["--server", &cluster.servers()]))
}

/// Runs a command on a blocking thread, so that the test's other tasks keep running.
pub async fn run_async(args: &[&str]) -> Output {
    let mut command = command(args);
    let task = tokio::task::spawn_blocking(move || run(&mut command));
    task.await.expect("no panic")
}

/// Returns stdout followed by stderr.
pub fn output_text(output: &Output) -> String {
    let texts = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    texts.concat()
}

/// Parses stdout as JSON.
#[track_caller]
pub fn json(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", output_text(output)))
}

/// Asserts that the command succeeded and parses its stdout as JSON.
#[track_caller]
pub fn expect_success(output: &Output) -> Value {
    assert!(output.status.success(), "{}", output_text(output));
    json(output)
}

/// Runs a command whose arguments have no spaces, checks whether it succeeds, and returns all that it printed.
#[track_caller]
pub fn run_line(cluster: &Cluster, line: &str, is_success: bool) -> String {
    let output = roadstead(cluster, &Vec::from_iter(line.split(' ')));
    let text = output_text(&output);
    assert_eq!(output.status.success(), is_success, "{line}: {text}");
    text
}

/// Runs `command` on a pseudo-terminal, types `input`, and returns all that the terminal showed.
pub fn on_terminal(command: &mut Command, input: &str) -> String {
    use std::io::{Read, Write};

    use rustix::pty;
    let controller =
        pty::openpt(pty::OpenptFlags::RDWR | pty::OpenptFlags::NOCTTY | pty::OpenptFlags::CLOEXEC)
            .expect("open a terminal");
    pty::unlockpt(&controller).expect("unlock the terminal");
    let path = pty::ptsname(&controller, Vec::new()).expect("terminal name");
    let flags = rustix::fs::OFlags::RDWR | rustix::fs::OFlags::NOCTTY | rustix::fs::OFlags::CLOEXEC;
    let open =
        || rustix::fs::open(&path, flags, rustix::fs::Mode::empty()).expect("open the terminal");
    let mut child = command
        .stdin(open())
        .stdout(open())
        .stderr(open())
        .spawn()
        .expect("start");
    // The read below ends when no descriptor of the terminal is left.
    let null = std::process::Stdio::null;
    command.stdin(null()).stdout(null()).stderr(null());
    let (mut controller, mut shown) = (std::fs::File::from(controller), Vec::new());
    controller.write_all(input.as_bytes()).expect("type");
    let _closed = controller.read_to_end(&mut shown);
    child.wait().expect("wait");
    String::from_utf8_lossy(&shown).into_owned()
}
