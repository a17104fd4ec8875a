//! Runs the operations guides as one scenario. Each `sh on REGION` block runs on that region's
//! machine, and each `text` block is compared with the output of the block before it.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use crate::harness::images::{run, run_checked};
use crate::harness::wait::eventually;
use crate::joining::machines::Machines;
use crate::production::configuration;

const MACHINES: usize = 4;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Pages in `docs/operate`, in execution order. A page continues with the previous page's cluster
/// until it reaches a `new cluster` directive.
const PAGES: [&str; 5] = [
    "regions.md",
    "upgrades.md",
    "backup-and-restore.md",
    "disaster-recovery.md",
    "failover-drills.md",
];

const LOGIN: &str =
    "echo \"$ROADSTEAD_ADMIN_PASSWORD\" | roadstead login --user admin --password-stdin";
/// Removed from configurations, because the test machines serve clients over plain HTTP.
const TLS_SETTINGS: &str =
    "cert = \"/etc/roadstead/registry.crt\"\nkey = \"/etc/roadstead/registry.key\"\n";
/// Stands for the user and group `roadstead`.
const SERVICE_USER: &str = "65534";

/// A step of the scenario.
#[derive(Debug)]
enum Step {
    /// Commands to run on a machine.
    Run(usize, Vec<String>),
    /// Lines expected in the output, in order. `…` matches any text.
    Expect(Vec<String>),
    /// The text of a `<!-- test: … -->` comment.
    Directive(String),
}

fn machine(word: &str) -> usize {
    let number = word.trim_end_matches(',').strip_prefix('r').unwrap();
    number.parse::<usize>().unwrap() - 1
}

fn steps(page: &str) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut lines = page.lines();
    while let Some(line) = lines.next() {
        if let Some(text) = line.strip_prefix("<!-- test: ") {
            steps.push(Step::Directive(text.trim_end_matches(" -->").to_owned()));
        }
        let Some(info) = line.strip_prefix("```") else {
            continue;
        };
        let block: Vec<String> = lines
            .by_ref()
            .take_while(|line| *line != "```")
            .map(str::to_owned)
            .collect();
        let words: Vec<&str> = info.split(' ').collect();
        match words[..] {
            ["sh", "on", region] => steps.push(Step::Run(machine(region), commands(&block))),
            ["text"] => steps.push(Step::Expect(block)),
            // These blocks are examples that the test does not run.
            ["" | "toml"] => {}
            _ => panic!("unknown code block type {info:?}"),
        }
    }
    steps
}

/// Returns the commands in a block. A command includes its continuation lines and here-document.
fn commands(block: &[String]) -> Vec<String> {
    let joined = block.join("\n").replace("\\\n", " ");
    let (mut commands, mut lines) = (Vec::new(), joined.lines());
    while let Some(line) = lines.next() {
        let mut command = normalize_whitespace(line);
        if line.ends_with("<<'END'") {
            let document: Vec<&str> = lines.by_ref().take_while(|line| *line != "END").collect();
            command = format!("{command}\n{}\nEND", document.join("\n"));
        }
        commands.push(command);
    }
    commands
}

fn normalize_whitespace(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Returns whether `line` starts with `expected`, in which `…` matches any text.
fn line_matches(line: &str, expected: &str) -> bool {
    let line = normalize_whitespace(line);
    let mut at = 0;
    for (n, part) in normalize_whitespace(expected)
        .split('…')
        .map(str::trim)
        .enumerate()
    {
        match line[at..].find(part) {
            Some(found) if n > 0 || found == 0 => at += found + part.len(),
            _ => return false,
        }
    }
    true
}

#[test]
fn expected_lines_match_by_prefix_and_wildcard() {
    assert!(line_matches("r1      voter  up   0    -", "r1  voter  up"));
    assert!(line_matches("HEALTHY  leader r2", "HEALTHY  leader …"));
    assert!(!line_matches("NOT HEALTHY  leader r2", "HEALTHY  leader …"));
    assert!(line_matches("a token for r2 (24 h)", "a … (24 h)"));
}

struct Scenario {
    machines: Machines,
    printed: String,
    /// The role of each region in `cluster.regions`.
    roles: Vec<String>,
    /// Whether the next block runs in a terminal, where its question is answered with yes.
    confirms: bool,
}

impl Scenario {
    fn new() -> Scenario {
        let machines = Machines::new(MACHINES, &[("ROADSTEAD_DRILLS__ENABLED", "true")]);
        for i in 0..MACHINES {
            let key_file = format!("{}-etc-secrets-key", machines.data_dir(i).display());
            std::fs::write(
                key_file.replace("secrets-key", "join-secret"),
                "j".repeat(32),
            )
            .unwrap();
            std::fs::write(key_file, format!("{}=", "A".repeat(43))).unwrap();
        }
        Scenario {
            machines,
            printed: String::new(),
            roles: Vec::new(),
            confirms: false,
        }
    }

    /// Adapts a documented command to the test's addresses, directories and plain HTTP.
    fn localize(&self, i: usize, line: &str) -> String {
        let data_dir = self.machines.data_dir(i).display().to_string();
        let mut line = line
            .trim_start_matches("sudo ")
            .replace(TLS_SETTINGS, "")
            .replace("https://", "http://")
            .replace("-o roadstead", &format!("-o {SERVICE_USER}"))
            .replace("-g roadstead", &format!("-g {SERVICE_USER}"))
            .replace("/etc/roadstead/", &format!("{data_dir}-etc-"))
            .replace("/var/lib/roadstead", &data_dir);
        for n in 0..MACHINES {
            line = line.replace(&format!("192.0.2.{}", n + 1), &self.machines.ip(n));
            line = line.replace(
                &format!("r{}.registry.example.com", n + 1),
                &self.machines.ip(n),
            );
        }
        line.replace("registry.example.com", &self.machines.ip(0))
    }

    /// Stands in for systemd. The nodes run as root, so a stop gives their files to the service
    /// user, and a start checks that they still belong to it and takes them back.
    async fn systemctl(&mut self, i: usize, action: &str) {
        let dir = self.machines.data_dir(i);
        if action == "stop" {
            self.machines.stop(i);
            run_checked(Command::new("chown").args(["-R", SERVICE_USER]).arg(dir));
            return;
        }
        if dir.exists() {
            let foreign =
                run_checked(
                    Command::new("find")
                        .arg(&dir)
                        .args(["!", "-uid", SERVICE_USER]),
                );
            assert_eq!(foreign, "", "the service cannot open these files");
            run_checked(Command::new("chown").args(["-R", "0"]).arg(dir));
        }
        let config = self.localize(i, "/etc/roadstead/roadstead.toml");
        self.machines.reset(i);
        self.machines
            .start(i, &["serve", "--config", &config].map(str::to_owned));
        self.wait_for_log(i, "node is running as a cluster member")
            .await;
    }

    fn servers(&self) -> String {
        let urls: Vec<String> = (0..MACHINES)
            .map(|i| format!("http://{}", self.machines.registry(i)))
            .collect();
        urls.join(",")
    }

    async fn wait_for_log(&self, i: usize, text: &str) {
        eventually(text, TIMEOUT, || async {
            self.machines.log(i).contains(text).then_some(())
        })
        .await;
    }

    /// Lists the next region on every machine, in the configuration of the production guide.
    fn configure(&mut self, role: &str) {
        self.roles.push(role.to_owned());
        let list = |count| {
            format!(
                "{:?}",
                Vec::from_iter((1..=count).map(|n| format!("r{n}=192.0.2.{n}:5010")))
            )
        };
        for (i, role) in self.roles.iter().enumerate() {
            let mut text = configuration(i)
                .replace(&list(3), &list(self.roles.len()))
                .replace("[node]", &format!("[node]\nrole = {role:?}"));
            if role == "witness" {
                text.replace_range(
                    text.find("[registry]").unwrap()..text.find("[peer]").unwrap(),
                    "",
                );
            }
            std::fs::write(
                self.localize(i, "/etc/roadstead/roadstead.toml"),
                self.localize(i, &text),
            )
            .unwrap();
        }
    }

    fn empty(&mut self, i: usize) {
        self.machines.reset(i);
        std::fs::remove_dir_all(self.machines.data_dir(i)).unwrap();
    }

    async fn step(&mut self, step: Step) {
        match step {
            Step::Run(i, lines) => {
                self.printed.clear();
                for line in lines {
                    self.run(i, &line).await;
                }
                self.confirms = false;
            }
            Step::Expect(lines) => self.assert_printed(&lines),
            Step::Directive(text) => self.directive(&text).await,
        }
    }

    fn assert_printed(&self, lines: &[String]) {
        let mut printed = self.printed.lines();
        for line in lines.iter().filter(|line| !line.is_empty()) {
            assert!(
                printed.any(|found| line_matches(found, line)),
                "{line:?} is missing or out of order in:\n{}",
                self.printed
            );
        }
    }

    /// Replaces the cluster with a new one of `count` voters, and logs in as `admin`.
    async fn new_cluster(&mut self, count: usize) {
        *self = Scenario::new();
        for i in 0..count {
            self.configure("voter");
            self.systemctl(i, "start").await;
        }
        self.wait_for_log(0, "created the initial admin account")
            .await;
        self.run(0, LOGIN).await;
        self.run(
            0,
            &format!("roadstead status --wait-healthy --regions {count} --timeout 2m"),
        )
        .await;
    }

    async fn run(&mut self, i: usize, line: &str) {
        println!("r{}$ {line}", i + 1);
        let line = self.localize(i, line);
        if let Some(rest) = line.strip_prefix("systemctl ") {
            return self.systemctl(i, rest.trim_end_matches(" roadstead")).await;
        }
        let line = if self.confirms {
            format!("echo y | NO_COLOR=1 script -qec '{line}' /dev/null")
        } else {
            line
        };
        let mut shell = self.machines.shell(i, &line);
        shell.current_dir(self.machines.dir());
        shell.env("ROADSTEAD_SERVER", self.servers());
        let output = tokio::task::spawn_blocking(move || run(&mut shell))
            .await
            .unwrap();
        let (out, err) = (
            String::from_utf8_lossy(&output.stdout).into_owned(),
            String::from_utf8_lossy(&output.stderr).into_owned(),
        );
        assert!(output.status.success(), "{line}\n{out}{err}");
        self.printed += &out;
    }

    async fn directive(&mut self, text: &str) {
        let words: Vec<&str> = text.split(' ').collect();
        match words[..] {
            ["confirm"] => self.confirms = true,
            ["configure", _, "as", "a", role] => self.configure(role),
            ["until", region, "is", "a", role] => {
                eventually("the region has its new role", TIMEOUT, || async {
                    let status = self.machines.status(0).await?;
                    let mut regions = status["regions"].as_array()?.iter();
                    let has_role = |r: &&serde_json::Value| {
                        r["name"] == region && r["role"] == role && r["state"] == "up"
                    };
                    regions.find(has_role).map(|_| ())
                })
                .await;
            }
            ["kill", region] => self.machines.kill(machine(region)),
            ["empty", region] => self.empty(machine(region)),
            ["replace", "the", "server", "of", region] => {
                self.empty(machine(region));
                self.systemctl(machine(region), "start").await;
            }
            ["new", "cluster", "with", "r1", "and", "r2"] => self.new_cluster(2).await,
            ["new", "cluster", "with", "r1,", "r2", "and", "r3"] => self.new_cluster(3).await,
            _ => panic!("unknown test directive {text:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn operations_guides_run_as_documented() {
    let dir = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("docs/operate");
    let mut scenario = Scenario::new();
    for page in PAGES {
        println!("# {page}");
        let steps = steps(&std::fs::read_to_string(dir.join(page)).unwrap());
        let has_commands = steps.iter().any(|step| matches!(step, Step::Run(..)));
        assert!(has_commands, "{page} has no commands to run");
        for step in steps {
            scenario.step(step).await;
        }
    }
}
