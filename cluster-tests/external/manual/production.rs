//! Runs the commands of `docs/install/production-cluster.md` on three machines, then checks the
//! resulting cluster over HTTPS.
//!
//! Each machine has one `bash -e` for all its blocks, with the guide's paths, addresses and host names
//! replaced. The test starts the nodes in place of systemd; `cluster-tests/systemd` tests the unit.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use reqwest::{Certificate, StatusCode};
use serde_json::Value;

use crate::harness::daemons::{Daemon, make_certificate};
use crate::harness::images::{busybox, run_checked, same_image};
use crate::harness::wait::eventually;
use crate::regions::joining::machines::{ALLOW_PLAIN_HTTP, ALLOW_UNENCRYPTED, Machines};

const GUIDE: &str = "docs/install/production-cluster.md";
const MACHINES: usize = 3;
/// The index of the load balancer's machine, after those of the regions.
const BALANCER: usize = MACHINES;
/// The index of the address that stands for the shared host name. No machine has it of its own.
const SHARED: usize = 49;
const START_TIMEOUT: Duration = Duration::from_secs(60);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// A block that ends with this line starts the machine's node.
const START_SERVICE: &str = "sudo systemctl enable --now roadstead\n";
/// The test already runs as root, and the group `roadstead` does not exist.
const SHELL_FUNCTIONS: &str = "sudo() { \"$@\"; }\nchgrp() { :; }\n";

enum Step {
    /// A shell script and the index of the machine that runs it.
    Run(usize, String),
    /// A manual action, from a `<!-- test: … -->` marker.
    Manual(String),
}

/// Returns the index of a region's machine: 0 for `r1`.
fn machine_index(region: &str) -> usize {
    let number: usize = region.strip_prefix('r').unwrap().parse().unwrap();
    number - 1
}

/// Replaces the name and address of r1, except in the region list.
fn for_machine(i: usize, script: &str) -> String {
    let n = i + 1;
    script
        .replace("\"r1\"", &format!("\"r{n}\""))
        .replace("//r1.", &format!("//r{n}."))
        .replace("\"192.0.2.1:", &format!("\"192.0.2.{n}:"))
}

/// Returns the guide's configuration file for machine `i`.
pub fn configuration(i: usize) -> String {
    let guide = include_str!("../../../docs/install/production-cluster.md");
    for_machine(
        i,
        guide
            .split("<<'END'\n")
            .nth(1)
            .unwrap()
            .split("END\n")
            .next()
            .unwrap(),
    )
}

/// Returns the guide's steps in order. Panics on a code block that the test would not run.
fn parse_steps(guide: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    let mut lines = guide.lines();
    while let Some(line) = lines.next() {
        if let Some(marker) = line.strip_prefix("<!-- test: ") {
            steps.push(Step::Manual(marker.trim_end_matches(" -->").to_owned()));
        }
        let Some(info) = line.strip_prefix("```") else {
            continue;
        };
        let mut script = String::new();
        for command in lines.by_ref().take_while(|line| *line != "```") {
            script.push_str(command);
            script.push('\n');
        }
        match info.strip_prefix("sh on ") {
            Some("every server") => {
                for i in 0..MACHINES {
                    steps.push(Step::Run(i, for_machine(i, &script)));
                }
            }
            Some(region) => steps.push(Step::Run(machine_index(region), script)),
            None => panic!("{GUIDE} has a code block that the test cannot run: {info:?}"),
        }
    }
    steps
}

/// Returns the content of each code block whose type starts with `kind`.
fn code_blocks(page: &str, kind: &str) -> Vec<String> {
    let blocks = page.split("```").skip(1).step_by(2);
    let blocks = blocks.filter_map(|block| block.split_once('\n'));
    let blocks = blocks.filter(|(info, _)| info.split(' ').next() == Some(kind));
    blocks.map(|(_, content)| content.to_owned()).collect()
}

fn read_page(page: &str) -> String {
    std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(page)).unwrap()
}

/// A shell that keeps its state between scripts, and exits at the first failed command.
struct Shell(Child);

impl Shell {
    /// Runs a script and returns all that it prints. Panics if the script fails.
    fn run(&mut self, script: &str) -> String {
        const END: &str = "-- end of the script --";
        let input = self.0.stdin.as_mut().unwrap();
        writeln!(
            input,
            "{{\n{script}\n}} </dev/null 2>&1\necho\necho '{END}'"
        )
        .unwrap();
        let mut printed = String::new();
        for line in BufReader::new(self.0.stdout.as_mut().unwrap()).lines() {
            match line.unwrap() {
                line if line == END => return printed,
                line => printed += &format!("{line}\n"),
            }
        }
        panic!("failed to run\n{script}\n{printed}");
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        // This closes the shell's input first.
        let _ = self.0.wait();
    }
}

struct Deployment {
    shells: BTreeMap<usize, Shell>,
    machines: Machines,
    /// Trusts only the client-facing certificate.
    http: reqwest::Client,
}

impl Deployment {
    fn new() -> Deployment {
        // An empty value makes the first node generate the admin password, as in the guide.
        let machines = Machines::new(MACHINES + 1, &[("ROADSTEAD_ADMIN_PASSWORD", "")]);
        let machines = machines
            .without(ALLOW_PLAIN_HTTP)
            .without(ALLOW_UNENCRYPTED);
        let names: Vec<String> = (0..MACHINES)
            .chain([SHARED])
            .map(|i| format!("IP:{}", machines.ip(i)))
            // HAProxy's `verifyhost` matches only DNS names.
            .chain(["DNS:registry.example.com".to_owned()])
            .collect();
        make_certificate(&machines.dir().display().to_string(), &names.join(","));
        let pem: Vec<u8> = std::fs::read(machines.dir().join("cert")).unwrap();
        let http = reqwest::Client::builder()
            .no_proxy()
            .timeout(REQUEST_TIMEOUT)
            .tls_certs_only([Certificate::from_pem(&pem).unwrap()])
            .build()
            .unwrap();
        let deployment = Deployment {
            machines,
            shells: BTreeMap::new(),
            http,
        };
        for i in 0..MACHINES {
            std::fs::create_dir(deployment.config_dir(i)).unwrap();
            std::fs::create_dir(deployment.work_dir(i)).unwrap();
        }
        deployment.change_shared_address(0, "add");
        deployment
    }

    /// Adds the shared address to machine `i`, or deletes it there.
    fn change_shared_address(&self, i: usize, verb: &str) {
        let line = format!("ip addr {verb} {}/32 dev eth0", self.machines.ip(SHARED));
        run_checked(&mut self.machines.shell(i, &line));
    }

    /// Returns the machine's replacement for `/etc/roadstead`.
    fn config_dir(&self, i: usize) -> PathBuf {
        self.machines.dir().join(format!("r{}-etc", i + 1))
    }

    /// Returns the operator's working directory on the machine.
    fn work_dir(&self, i: usize) -> PathBuf {
        self.machines.dir().join(format!("r{}-work", i + 1))
    }

    /// Replaces the guide's paths, addresses and host names with those of the test.
    fn localize(&self, i: usize, script: &str) -> String {
        let data_dir: String = self.machines.data_dir(i).display().to_string();
        let config_dir: String = self.config_dir(i).display().to_string();
        let mut script: String = script
            .replace("192.0.2.100", &self.machines.ip(BALANCER))
            .replace("/var/lib/roadstead", &data_dir)
            .replace("/etc/roadstead", &config_dir);
        for n in 0..MACHINES {
            let ip: String = self.machines.ip(n);
            script = script.replace(&format!("r{}.registry.example.com", n + 1), &ip);
            script = script.replace(&format!("192.0.2.{}", n + 1), &ip);
        }
        script.replace("registry.example.com", &self.machines.ip(SHARED))
    }

    /// Runs a script in the shell of machine `i` and returns its output. Panics if the script fails.
    fn shell(&mut self, i: usize, script: &str) -> String {
        if !self.shells.contains_key(&i) {
            let certificate: PathBuf = self.machines.dir().join("cert");
            let mut command: Command = self.machines.shell(i, "exec bash -e");
            command
                .current_dir(self.work_dir(i))
                .env("ROADSTEAD_CACERT", &certificate)
                .env("SSL_CERT_FILE", &certificate)
                .env("CURL_CA_BUNDLE", &certificate)
                .env("NO_PROXY", "*")
                .env("no_proxy", "*")
                .env_remove("DOCKER_CONFIG")
                .env_remove("XDG_CONFIG_HOME")
                .env_remove("ROADSTEAD_ADMIN_PASSWORD");
            let command = command.stdin(Stdio::piped()).stdout(Stdio::piped());
            let mut shell = Shell(command.spawn().unwrap());
            shell.run(SHELL_FUNCTIONS);
            self.shells.insert(i, shell);
        }
        tokio::task::block_in_place(|| self.shells.get_mut(&i).unwrap().run(script))
    }

    /// Follows the production guide, whose text is `guide`.
    async fn install(guide: &str) -> Deployment {
        let mut deployment = Deployment::new();
        for step in parse_steps(guide) {
            match step {
                Step::Run(i, block) => drop(deployment.run_block(i, &block).await),
                Step::Manual(action) => deployment.perform(&action),
            }
        }
        deployment
    }

    /// Runs every visible command of a page on r1, and returns their output.
    async fn follow(&mut self, page: &str) -> String {
        let mut printed = String::new();
        for block in code_blocks(&read_page(page), "sh") {
            printed += &self.run_block(0, &block).await;
        }
        assert!(!printed.contains("later commands"), "{printed}");
        printed
    }

    /// Starts the guide's HAProxy with the additions for HTTPS, and gives it the shared address.
    async fn start_balancer(&self, page: &str) -> Daemon {
        let dir = self.machines.dir().display();
        let config = self
            .localize(0, &code_blocks(&read_page(page), "haproxy")[0])
            .replace(
                "default-server check",
                &format!("default-server ssl verify required ca-file {dir}/cert verifyhost registry.example.com check"),
            )
            .replace(
                "bind :5000",
                &format!("bind :5000 ssl crt {dir}/pem alpn http/1.1"),
            );
        std::fs::write(format!("{dir}/haproxy.cfg"), config).unwrap();
        let line = format!("cd {dir} && cat cert key > pem && exec haproxy -db -f haproxy.cfg");
        let haproxy = Daemon::start(
            tempfile::tempdir().unwrap(),
            &mut self.machines.shell(BALANCER, &line),
        );
        let probe = format!(
            "curl -fk --noproxy '*' 'https://{}/healthz?for=pushes'",
            self.machines.registry(BALANCER)
        );
        haproxy
            .wait_ready(|| self.machines.shell(BALANCER, &probe))
            .await;
        self.change_shared_address(0, "del");
        self.change_shared_address(BALANCER, "add");
        haproxy
    }

    async fn run_block(&mut self, i: usize, block: &str) -> String {
        println!("on r{}:\n{block}", i + 1);
        let script: String = self.localize(i, block);
        let commands: &str = script.strip_suffix(START_SERVICE).unwrap_or(&script);
        let output: String = self.shell(i, commands);
        println!("{output}");
        if script.ends_with(START_SERVICE) {
            self.start_node(i).await;
        }
        output
    }

    /// Starts the node with the systemd unit's command, and waits until it is ready.
    async fn start_node(&mut self, i: usize) {
        let config: PathBuf = self.config_dir(i).join("roadstead.toml");
        let args: Vec<String> = vec![
            "serve".to_owned(),
            "--config".to_owned(),
            config.display().to_string(),
        ];
        self.machines.start(i, &args);
        // The cluster forms once all nodes run.
        if i + 1 < MACHINES {
            return;
        }
        let what: String = format!("r{} is ready", i + 1);
        let deployment: &Deployment = self;
        eventually(&what, START_TIMEOUT, || deployment.poll_ready(i)).await;
    }

    /// Returns `Some` once the node is ready and the admin password has been generated. Panics if
    /// the node has exited with an error.
    async fn poll_ready(&self, i: usize) -> Option<()> {
        let log: String = self.machines.log(i);
        let has_failed: bool = log.lines().any(|line| line.starts_with("error:"));
        assert!(!has_failed, "r{} failed to start:\n{log}", i + 1);
        let url: String = format!("http://{}:5020/readyz", self.machines.ip(i));
        let response = self.http.get(url).send().await.ok()?;
        let has_password: bool = self.machines.data_dir(0).join("admin-password").exists();
        (response.status() == StatusCode::OK && has_password).then_some(())
    }

    fn perform(&self, action: &str) {
        let words: Vec<&str> = action.split(' ').collect();
        match words[..] {
            ["provide", "certificates"] => {
                let dir: &Path = self.machines.dir();
                for i in 0..MACHINES {
                    let work_dir: PathBuf = self.work_dir(i);
                    std::fs::copy(dir.join("cert"), work_dir.join("registry.crt")).unwrap();
                    std::fs::copy(dir.join("key"), work_dir.join("registry.key")).unwrap();
                }
            }
            [verb @ ("move" | "copy"), file, "from", from, "to", to] => {
                let source: PathBuf = self.work_dir(machine_index(from)).join(file);
                let target: PathBuf = self.work_dir(machine_index(to)).join(file);
                std::fs::copy(&source, target).unwrap();
                if verb == "move" {
                    std::fs::remove_file(source).unwrap();
                }
            }
            _ => panic!("{GUIDE} has an unknown test marker: {action:?}"),
        }
    }

    fn assert_three_healthy_voters(&mut self) {
        let script = "roadstead status --wait-healthy --regions 3 --timeout 1m -o json 2>/dev/null";
        let output: String = self.shell(0, script);
        let status: Value = serde_json::from_str(&output).unwrap();
        let regions: &Vec<Value> = status["regions"].as_array().unwrap();
        let voters: usize = regions
            .iter()
            .filter(|region| region["role"] == "voter" && region["state"] == "up")
            .count();
        assert_eq!(voters, MACHINES, "{status}");
        assert_eq!(status["healthy"].as_bool(), Some(true), "{status}");
    }

    /// Pushes to r2 and pulls from r3 as the robot account, then reads from r1 as the user.
    fn assert_accounts_work(&mut self) {
        let image: &Path = busybox();
        let source: String = image.display().to_string();
        let r1: String = self.machines.registry(0);
        let r2: String = self.machines.registry(1);
        let r3: String = self.machines.registry(2);
        let script: String = format!(
            r#"robot="team-ci:$(cat ci.secret)"
            skopeo copy --preserve-digests --dest-creds "$robot" 'dir:{source}' docker://{r2}/team/app:v1
            skopeo copy --src-creds "$robot" docker://{r3}/team/app:v1 dir:pulled
            skopeo inspect --raw --creds "bob:$(cat bob.password)" docker://{r1}/team/app:v1"#
        );
        self.shell(0, &script);
        assert!(same_image(image, &self.work_dir(0).join("pulled")));
    }

    async fn assert_anonymous_requests_are_rejected(&self) {
        for i in 0..MACHINES {
            for path in ["/v2/", "/v2/team/app/manifests/v1"] {
                let url: String = format!("https://{}{path}", self.machines.registry(i));
                let response = self.http.get(url.as_str()).send().await.unwrap();
                assert_eq!(response.status(), StatusCode::UNAUTHORIZED, "{url}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn production_guide_sets_up_three_regions_with_tls_and_authentication() {
    let mut deployment = Deployment::install(&read_page(GUIDE)).await;
    deployment.assert_three_healthy_voters();
    deployment.assert_accounts_work();
    deployment.assert_anonymous_requests_are_rejected().await;
    let swapped = "sed 's/registry.crt/registry.key/' /etc/roadstead/roadstead.toml > swapped.toml
        roadstead config check swapped.toml
        roadstead config check --strict swapped.toml || echo refused";
    assert!(deployment.run_block(0, swapped).await.contains("refused"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "the drills take five minutes: `just long one-shell`"]
async fn four_guides_run_in_one_shell() {
    const BALANCING: &str = "docs/install/load-balancing.md";
    let guide = read_page(GUIDE).replace("# trusted_proxies", "trusted_proxies");
    let mut deployment = Deployment::install(&guide).await;
    let archives = "tar cf layer.tar --files-from /dev/null
        crane append --oci-empty-base -f layer.tar -t app -o web.tar && cp web.tar sdk.tar";
    deployment.shell(0, archives);
    let printed = deployment.follow("docs/use/onboard-a-team.md").await;
    assert!(printed.contains("name         eva"), "{printed}");
    let _haproxy = deployment.start_balancer(BALANCING).await;
    let printed = deployment.follow(BALANCING).await;
    assert!(printed.contains("roadstead-region: r1"), "{printed}");
    let printed = deployment.follow("docs/operate/failover-drills.md").await;
    let is_passed = |line: &str| line.starts_with("ok") && line.contains("fails over pushes");
    assert!(printed.lines().any(is_passed), "{printed}");
    deployment.assert_three_healthy_voters();
    deployment.assert_accounts_work();
}

#[test]
fn no_two_guides_create_an_account_with_the_same_name() {
    let creates =
        regex::Regex::new(r"(?m)^ *roadstead (?:user add|robot create|ci add) ([a-z][\w-]*)")
            .unwrap();
    let mut pages = BTreeMap::new();
    for dir in ["administer", "install", "migrate", "operate", "use"] {
        for entry in
            std::fs::read_dir(format!("{}/docs/{dir}", env!("CARGO_MANIFEST_DIR"))).unwrap()
        {
            let path = entry.unwrap().path();
            for found in creates.captures_iter(&std::fs::read_to_string(&path).unwrap()) {
                let earlier = pages.insert(found[1].to_owned(), path.clone());
                assert_eq!(earlier, None, "{} in {path:?}", &found[1]);
            }
        }
    }
    assert!(pages.contains_key("team-ci"));
}
