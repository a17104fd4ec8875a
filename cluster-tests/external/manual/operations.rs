//! Runs the guides. Each `sh on REGION` block runs on that region's machine, and a `text` block after
//! it is compared with its output. "Guides" in `docs/development/testing.md` lists the directives.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::harness::client::{Client, Image};
use crate::harness::cluster::ADMIN_PASSWORD;
use crate::harness::images::{run, run_checked};
use crate::harness::wait::eventually;
use crate::manual::guide_steps::{Step, line_matches, machine, steps, without_values};
use crate::manual::production::configuration;
use crate::regions::joining::machines::{ALLOW_UNENCRYPTED, Machines};

const MACHINES: usize = 4;
const TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The pages that share their clusters, in execution order. A page continues with the previous page's
/// cluster until it reaches a `new cluster` directive.
const CORE_PAGES: [&str; 5] = [
    "operate/regions.md",
    "operate/upgrades.md",
    "operate/backup-and-restore.md",
    "operate/disaster-recovery.md",
    "operate/failover-drills.md",
];

const LOGIN: &str =
    "echo \"$ROADSTEAD_ADMIN_PASSWORD\" | roadstead login --user admin --password-stdin";
/// Removed from configurations, because the test machines serve clients over plain HTTP.
const TLS_SETTINGS: &str =
    "cert = \"/etc/roadstead/registry.crt\"\nkey = \"/etc/roadstead/registry.key\"\n";
/// Stands for the user and group `roadstead`.
const SERVICE_USER: &str = "65534";

struct Scenario {
    machines: Machines,
    printed: String,
    /// The role of each region in `cluster.regions`.
    roles: Vec<String>,
    next: Modifiers,
    /// The `export` and `unset` commands so far, which apply to all later commands.
    environment: String,
}

/// What the directives before a block say about it.
#[derive(Default)]
struct Modifiers {
    /// It runs in a terminal, where its question is answered with yes.
    confirms: bool,
    /// Its last command must fail.
    fails: bool,
    /// It is repeated until it has the expected outcome and output.
    retries: bool,
    /// The numbers and IDs in its output may differ.
    is_volatile: bool,
}

impl Scenario {
    fn new() -> Scenario {
        let machines = Machines::new(MACHINES, &[]).without(ALLOW_UNENCRYPTED);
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
            next: Modifiers::default(),
            environment: String::new(),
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
        if matches!(action, "stop" | "disable --now") {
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

    /// Returns the addresses for `line`: those of the listed regions, because a drill refuses any other.
    /// A login also covers the regions that a page adds later.
    fn servers(&self, line: &str) -> String {
        let count = match line.contains("roadstead login") {
            true => MACHINES,
            false => self.roles.len(),
        };
        let urls: Vec<String> = (0..count)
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

    /// Replaces the test's addresses and directories with the documented ones.
    fn delocalize(&self, output: &str) -> String {
        let mut text = output.to_owned();
        for n in 0..MACHINES {
            let (ip, data_dir) = (
                self.machines.ip(n),
                self.machines.data_dir(n).display().to_string(),
            );
            text = text
                .replace(
                    &format!("http://{ip}"),
                    &format!("https://r{}.registry.example.com", n + 1),
                )
                .replace(&ip, &format!("192.0.2.{}", n + 1))
                .replace(&format!("{data_dir}-etc-"), "/etc/roadstead/")
                .replace(&data_dir, "/var/lib/roadstead");
        }
        text
    }

    async fn follow(&mut self, page: &str) {
        println!("# {page}");
        let mut steps = steps(&read(page)).into_iter().peekable();
        assert!(
            steps.clone().any(|step| matches!(step, Step::Run(..))),
            "{page} has no commands to run"
        );
        while let Some(step) = steps.next() {
            match step {
                Step::Run(i, commands) => {
                    let mut expected = Vec::new();
                    while let Some(Step::Expect(lines)) =
                        steps.next_if(|it| matches!(it, Step::Expect(_)))
                    {
                        expected.extend(lines);
                    }
                    let deadline = Instant::now() + TIMEOUT;
                    while let Err(problem) = self.run_block(i, &commands, &expected).await {
                        assert!(
                            self.next.retries && Instant::now() < deadline,
                            "{page}: {problem}"
                        );
                        tokio::time::sleep(RETRY_INTERVAL).await;
                    }
                    self.next = Modifiers::default();
                }
                Step::Expect(lines) => {
                    panic!("{page}: a directive separates {lines:?} from its commands")
                }
                Step::Directive(text) => self.directive(&text).await,
            }
        }
    }

    async fn run_block(
        &mut self,
        i: usize,
        commands: &[String],
        expected: &[String],
    ) -> Result<(), String> {
        self.printed.clear();
        for (n, line) in commands.iter().enumerate() {
            let must_fail = self.next.fails && n + 1 == commands.len();
            if self.try_run(i, line).await == must_fail {
                return Err(format!("unexpected exit code of {line}\n{}", self.printed));
            }
        }
        let normalize = |line: &str| match self.next.is_volatile {
            true => without_values(line),
            false => line.to_owned(),
        };
        let mut printed = self.printed.lines();
        let mut lines = expected.iter().filter(|line| !line.is_empty());
        match lines
            .find(|line| !printed.any(|found| line_matches(&normalize(found), &normalize(line))))
        {
            Some(line) => Err(format!(
                "{line:?} is missing or out of order in:\n{}",
                self.printed
            )),
            None => Ok(()),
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
        assert!(self.try_run(i, line).await, "{line}\n{}", self.printed);
    }

    /// Runs one command, collects what it prints, and returns whether it succeeded.
    async fn try_run(&mut self, i: usize, line: &str) -> bool {
        println!("r{}$ {line}", i + 1);
        let line = self.localize(i, line);
        if let Some(rest) = line.strip_prefix("systemctl ") {
            self.systemctl(i, rest.trim_end_matches(" roadstead")).await;
            return true;
        }
        if line.starts_with("export ") || line.starts_with("unset ") {
            self.environment += &format!("{line}\n");
        }
        let line = if self.next.confirms {
            format!("echo y | NO_COLOR=1 script -qec '{line}' /dev/null")
        } else {
            line
        };
        let mut shell = self
            .machines
            .shell(i, &format!("exec 2>&1\n{}{line}", self.environment));
        shell.current_dir(self.machines.dir());
        shell.env("ROADSTEAD_SERVER", self.servers(&line));
        let output = tokio::task::spawn_blocking(move || run(&mut shell))
            .await
            .unwrap();
        let printed = self.delocalize(&String::from_utf8_lossy(&output.stdout));
        print!("{printed}");
        self.printed += &printed;
        output.status.success()
    }

    async fn directive(&mut self, text: &str) {
        let words: Vec<&str> = text.split(' ').collect();
        match words[..] {
            ["confirm"] => self.next.confirms = true,
            ["fails"] => self.next.fails = true,
            ["retry"] => self.next.retries = true,
            ["volatile"] => self.next.is_volatile = true,
            ["on", region, ref command @ ..] => {
                self.run(machine(region.trim_end_matches(':')), &command.join(" "))
                    .await
            }
            ["push", ref images @ ..] => {
                let client =
                    Client::new(&self.machines.registry(0)).logged_in("admin", ADMIN_PASSWORD);
                for image in images {
                    let (repository, tag) = image.split_once(':').unwrap();
                    // A second push of a tag moves it.
                    let content = Image::small(&format!("{image} {}", rand::random::<u32>()));
                    assert_eq!(client.push(repository, tag, &content).await.unwrap(), 201);
                }
            }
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
            ["new", "cluster", "with", "r1"] => self.new_cluster(1).await,
            ["new", "cluster", "with", "r1", "and", "r2"] => self.new_cluster(2).await,
            ["new", "cluster", "with", "r1,", "r2", "and", "r3"] => self.new_cluster(3).await,
            _ => panic!("unknown test directive {text:?}"),
        }
    }
}

fn docs() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("docs")
}

fn read(page: &str) -> String {
    std::fs::read_to_string(docs().join(page)).unwrap()
}

async fn follow(pages: impl IntoIterator<Item = &str>) {
    let mut scenario = Scenario::new();
    for page in pages {
        scenario.follow(page).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn core_guides_run_as_documented() {
    follow(CORE_PAGES).await;
}

/// Runs every other page that has a `new cluster` directive, or the pages in `ROADSTEAD_GUIDES`.
#[tokio::test(flavor = "multi_thread")]
async fn other_guides_run_as_documented() {
    let mut pages = Vec::new();
    for dir in [
        "administer",
        "getting-started",
        "install",
        "migrate",
        "operate",
        "use",
    ] {
        for entry in std::fs::read_dir(docs().join(dir)).unwrap() {
            pages.push(format!("{dir}/{}", entry.unwrap().file_name().display()));
        }
    }
    pages.retain(|page| {
        !CORE_PAGES.contains(&page.as_str()) && read(page).contains("<!-- test: new cluster")
    });
    pages.sort();
    let pages = std::env::var("ROADSTEAD_GUIDES").unwrap_or(pages.join(","));
    follow(pages.split(',')).await;
}
