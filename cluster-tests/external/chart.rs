//! Tests the Helm chart without a Kubernetes cluster: rendered manifests and node configurations
//! are valid, invalid values are rejected with advice, and regions start from the rendered files.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::Value;

use crate::harness::client::Image;
use crate::harness::cluster::{ADMIN_PASSWORD, Cluster};
use crate::harness::commands::{command, expect_success, output_text};
use crate::harness::daemons::{Daemon, make_certificate};
use crate::harness::images::{run, run_checked};
use crate::harness::object_stores::TestObjectStore;
use crate::harness::ports::free_port;
use crate::harness::tools::{go_command, go_daemon};
use crate::harness::wait::eventually;
use crate::joining::machines::Machines;

/// The oldest and newest Kubernetes versions that the chart supports.
const KUBERNETES_VERSIONS: [&str; 2] = ["1.30", "1.37"];
const BUCKET: &str = "extraConfig.blobs.store=s3://images/r1";
/// A required value: the chart has no default image.
const IMAGE: &str = "image.repository=registry.example.com/roadstead";
const JOB_TOKEN: &str = "jobs.tokenSecret=roadstead-jobs";

fn helm_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("helm")
}

/// The binaries of both major Helm versions, as installed by `.ci/install`.
const HELM_BINARIES: [&str; 2] = ["helm", "helm3/helm"];

/// Sets `--kube-version`, because Helm built from source defaults to an old one.
const TEMPLATE: [&str; 4] = ["template", "registry", "roadstead", "--kube-version=1.37"];

fn helm(args: &[&str]) -> Command {
    helm_with_binary(HELM_BINARIES[0], args)
}

fn helm_with_binary(helm: &str, args: &[&str]) -> Command {
    let mut command = go_command(helm);
    command.current_dir(helm_dir()).args(args);
    command
}

/// The values files of each example release, which runs the region eu-west.
const EXAMPLES: &[&[&str]] = &[
    &["one-region.yaml"],
    &["three-regions.yaml"],
    &["three-regions.yaml", "five-regions.yaml"],
    &["three-regions.yaml", "two-regions-and-witness.yaml"],
    &["one-region.yaml", "bucket.yaml"],
    &["three-regions.yaml", "bucket.yaml", "several-nodes.yaml"],
    &["one-region.yaml", "apply.yaml"],
    &["one-region.yaml", "upstreams.yaml"],
    &["one-region.yaml", "transfers.yaml"],
    &["one-region.yaml", "ways-in/traefik.yaml"],
    &["one-region.yaml", "ways-in/gateway.yaml"],
    &["three-regions.yaml", "ways-in/cert-manager.yaml"],
    &[
        "one-region.yaml",
        "ways-in/locked-down.yaml",
        "self-hosted-bucket.yaml",
        "backup-bucket.yaml",
    ],
];

/// Extracts `roadstead.toml` from the rendered manifests.
fn extract_config(rendered: &str) -> String {
    let lines = rendered
        .lines()
        .skip_while(|line| !line.contains("roadstead.toml: |"));
    let lines = lines.skip(1).map_while(|line| match line {
        "" => Some(""),
        line => line.strip_prefix("    "),
    });
    lines.collect::<Vec<_>>().join("\n")
}

#[test]
fn examples_render_valid_manifests_and_config() {
    let dir = tempfile::tempdir().unwrap();
    let mut all_manifests = String::new();
    for files in EXAMPLES {
        let values: Vec<String> = files
            .iter()
            .map(|file| format!("--values=examples/{file}"))
            .chain(["--set=cluster.region=eu-west".to_owned()])
            .collect();
        let rendered = HELM_BINARIES.map(|helm| {
            run_checked(helm_with_binary(helm, &["lint", "--strict", "roadstead"]).args(&values));
            run_checked(helm_with_binary(helm, &TEMPLATE).args(&values))
        });
        let [rendered, rendered_by_helm3] = rendered;
        // The Helm versions differ in where they emit blank lines.
        let lines = |text: &str| -> Vec<String> {
            let lines = text.lines().filter(|line| !line.trim().is_empty());
            lines.map(str::to_owned).collect()
        };
        assert_eq!(lines(&rendered), lines(&rendered_by_helm3), "{files:?}");
        all_manifests += &format!("{rendered}\n");
        let config = dir.path().join("roadstead.toml");
        std::fs::write(&config, extract_config(&rendered)).unwrap();
        let check = ["config", "check", config.to_str().unwrap()];
        run_checked(&mut command(&check));
    }
    let manifests = dir.path().join("manifests.yaml");
    std::fs::write(&manifests, all_manifests).unwrap();
    for version in KUBERNETES_VERSIONS {
        let mut validate = Command::new("kubernetes-validate");
        run_checked(validate.args(["--strict", "-k", version]).arg(&manifests));
    }
    let mut example_files: Vec<PathBuf> = Vec::new();
    for folder in std::fs::read_dir(helm_dir().join("examples")).unwrap() {
        let folder = folder.unwrap().path();
        if folder.is_dir() {
            example_files.extend(
                std::fs::read_dir(folder)
                    .unwrap()
                    .map(|file| file.unwrap().path()),
            )
        } else {
            example_files.push(folder)
        }
    }
    for file in example_files {
        let file = file
            .strip_prefix(helm_dir().join("examples"))
            .unwrap()
            .to_path_buf();
        let is_tested = EXAMPLES
            .iter()
            .any(|files| files.iter().any(|tested| Path::new(tested) == file));
        assert!(is_tested, "{} is not tested", file.display());
    }
}

#[test]
fn the_examples_combine_and_released_charts_can_be_upgraded() {
    let script = helm_dir().with_file_name("cluster-tests/kubernetes/examples");
    for helm in HELM_BINARIES {
        run_checked(Command::new(&script).env("HELM", go_daemon(helm).get_program()));
    }
}

#[test]
fn rejects_invalid_values_with_advice() {
    let first = ["cluster.region=r1", "cluster.bootstrap=true"];
    let joining = ["cluster.region=r2", "cluster.join={r1:5010}"];
    let listed = "cluster.regions[0].name=r1,cluster.regions[1].name=r2,cluster.joinSecret=s,peer.advertise=$(REGION):5010";
    let refused: &[(&[&str], &str)] = &[
        (
            &[IMAGE, listed, "cluster.region=r3"],
            "roadstead region remove",
        ),
        (
            &[IMAGE, listed, first[0], first[1]],
            "replaces cluster.bootstrap",
        ),
        (
            &[IMAGE, listed, first[0], "cluster.joinSecret="],
            "openssl rand",
        ),
        (
            &[IMAGE, listed, first[0], "peer.advertise=r1:5010"],
            "two nodes",
        ),
        (&[IMAGE, listed, first[0], "replicas=2"], "Set it there"),
        (
            &[IMAGE, listed, first[0], "jobs.region=r3"],
            "no backup would run",
        ),
        (&[IMAGE, listed, first[0], "enabled=false"], "condition"),
        (&first, "just image"),
        (
            &[IMAGE, "cluster.bootstrap=true"],
            "cluster.region is not set",
        ),
        (
            &[IMAGE, "cluster.region=r1"],
            "neither cluster.bootstrap nor cluster.join",
        ),
        (
            &[IMAGE, joining[0], joining[1]],
            "peer.advertise is not set",
        ),
        (
            &[
                IMAGE,
                joining[0],
                joining[1],
                "peer.advertise=r2.example.com:5010",
            ],
            "roadstead region add r2 --peer-advertise r2.example.com:5010",
        ),
        (
            &[IMAGE, first[0], first[1], "cluster.role=witness"],
            "the first node has to vote and store blobs",
        ),
        (
            &[IMAGE, first[0], first[1], "backup.enabled=true"],
            "roadstead robot create",
        ),
        (
            &[
                IMAGE,
                first[0],
                first[1],
                "upstreams.hub.registry=docker.io",
            ],
            "upstream jobs need a token",
        ),
        (
            &[
                IMAGE,
                first[0],
                first[1],
                "jobs.tokenSecret=t",
                "transfers.x.schedule=@daily",
                "transfers.x.command={serve,now}",
            ],
            "must start with import or export",
        ),
        (
            &[IMAGE, first[0], first[1], "replicas=3"],
            "Multiple nodes require object storage",
        ),
        (
            &[IMAGE, first[0], first[1], "replicas=3", BUCKET],
            "roadstead region add-node r1",
        ),
        (
            &[
                IMAGE,
                first[0],
                first[1],
                "replicas=3",
                BUCKET,
                "cluster.joinTokenSecret=t",
                "peer.advertise=r1:5010",
            ],
            "POD_INDEX",
        ),
        (
            &[
                IMAGE,
                first[0],
                first[1],
                BUCKET,
                "jobs.tokenSecret=t,backup.enabled=true,backup.location=s3://images/r1/backups",
            ],
            "Give backups their own bucket or prefix",
        ),
        (
            &[
                IMAGE,
                first[0],
                first[1],
                "recovery.enabled=true,persistence.enabled=false",
            ],
            "requires persistence.enabled",
        ),
        (
            &[IMAGE, first[0], first[1], "apply.existingConfigMap=mine"],
            "the apply job needs a token",
        ),
        (
            &[
                IMAGE,
                first[0],
                first[1],
                JOB_TOKEN,
                "apply.existingConfigMap=mine,apply.config=users: {}",
            ],
            "both apply.config and apply.existingConfigMap",
        ),
        (
            &[
                IMAGE,
                first[0],
                first[1],
                JOB_TOKEN,
                "apply.config=registry.yaml",
            ],
            "--set-file apply.config=FILE",
        ),
        // These cases are rejected by the values schema.
        (&[IMAGE, "cluster.regoin=r1"], "regoin"),
        (
            &[IMAGE, first[0], first[1], "cluster.profile=slow"],
            "continental",
        ),
        (
            &[IMAGE, "cluster.region=Eu_West", first[1]],
            "does not match pattern",
        ),
        (&[IMAGE, first[0], first[1], "service.port=70000"], "65535"),
    ];
    let cases = refused
        .iter()
        .flat_map(|case| HELM_BINARIES.map(|helm| (helm, case)));
    for (helm, (set, expected)) in cases {
        let mut template = helm_with_binary(helm, &TEMPLATE);
        for value in *set {
            template.args(["--set", value]);
        }
        let output = run(&mut template);
        // The Helm versions word schema errors differently.
        let stderr = String::from_utf8_lossy(&output.stderr).replace("65,535", "65535");
        let stderr = stderr.replace("Does not", "does not");
        assert!(!output.status.success(), "{set:?} was accepted");
        assert!(stderr.contains(expected), "{helm} {set:?}: {stderr}");
    }
}

#[test]
fn a_secret_in_the_inline_configuration_is_neither_rendered_nor_printed() {
    for (setting, expected) in [
        (
            "users.ann.password=hunter2",
            "users.ann.password contains a secret",
        ),
        ("users.ann.password.value=hunter2", "contains a secret"),
        ("providers.corp.client_secret=hunter2", "contains a secret"),
        (
            "providers.corp.ldap.bind_password=hunter2",
            "providers.corp.ldap.bind_password contains a secret",
        ),
        ("webhooks.ci.authorization=hunter2", "contains a secret"),
        (
            "replication.in.remote=me:hunter2@example.com/team",
            "a URL with a password",
        ),
        (
            "webhooks.ci.url=https://ci:hunter2@example.com",
            "a URL with a password",
        ),
        ("users[0].password=hunter2", "must map names to settings"),
        ("users.password=hunter2", "must map names to settings"),
    ] {
        let output = run(helm(&TEMPLATE)
            .args(["--values=examples/one-region.yaml", "--set", JOB_TOKEN])
            .arg(format!("--set=apply.config.{setting}")));
        let text = output_text(&output);
        assert!(!output.status.success(), "{setting} was accepted");
        assert!(
            text.contains(expected) && !text.contains("hunter2"),
            "{text}"
        );
    }
}

#[test]
fn bootstrap_region_accepts_join_addresses() {
    let set = [
        IMAGE,
        "cluster.region=r1",
        "cluster.bootstrap=true",
        "cluster.join={r2:5010}",
    ];
    for helm in HELM_BINARIES {
        let mut template = helm_with_binary(helm, &TEMPLATE);
        for value in set {
            template.args(["--set", value]);
        }
        let generated = run_checked(&mut template);
        for line in ["bootstrap = true", "join = [\"r2:5010\"]"] {
            assert!(generated.contains(line), "{helm}: {generated}");
        }
    }
}

#[test]
fn delta_mode_is_written_to_config() {
    // A values file with an unquoted `off` yields false.
    for (value, mode) in [("always", "always"), ("off", "off"), ("false", "off")] {
        let set = format!("cluster.region=r1,cluster.bootstrap=true,replication.delta={value}");
        let rendered = run_checked(helm(&TEMPLATE).args(["--set", IMAGE, "--set", set.as_str()]));
        let config = extract_config(&rendered);
        let section = format!("[replication]\ndelta = \"{mode}\"");
        assert!(config.contains(&section), "{config}");
    }
}

#[test]
fn chart_readme_matches_values() {
    for chart in ["roadstead", "roadstead-agent"] {
        let chart = helm_dir().join(chart);
        let generated = run_checked(go_command("helm-docs").current_dir(&chart).args([
            "--dry-run",
            "--log-level=error",
            "--sort-values-order=file",
        ]));
        let committed = std::fs::read_to_string(chart.join("README.md")).unwrap();
        assert_eq!(
            generated.trim(),
            committed.trim(),
            "run: helm-docs --chart-search-root helm --sort-values-order=file"
        );
    }
}

/// Starts a region on machine `i` with the chart's configuration, changing only its paths.
async fn install(machines: &mut Machines, i: usize, role: &str) {
    let (region, peer) = (format!("r{}", i + 1), machines.peer(i));
    let mut template = helm(&["template", "registry", "roadstead", "--set", IMAGE]);
    template.args([
        "--set",
        &format!("cluster.region={region},cluster.role={role},peer.advertise={peer}"),
    ]);
    template.args([
        "--set",
        "cluster.profile=local,log.format=text,drills.enabled=true",
    ]);
    // An unreachable trace collector must not affect the node.
    template.args(["--set", "traces.collector=http://127.0.0.1:9"]);
    let token = machines.dir().join(format!("{region}.token"));
    if i == 0 {
        template.args(["--set", "cluster.bootstrap=true"]);
    } else {
        let add = ["region", "add", &region, "--peer-advertise", &peer];
        let extra_args = ["--role", role, "-o", "json"];
        let added = machines.must(0, &[&add[..], &extra_args].concat());
        let added: Value = serde_json::from_str(&added).unwrap();
        std::fs::write(&token, added["token"].as_str().unwrap()).unwrap();
        let join = format!("cluster.join={{{}}}", machines.peer(0));
        template.args(["--set", &join, "--set", "cluster.joinTokenSecret=join"]);
    }
    let config = extract_config(&run_checked(&mut template));
    let config = config
        .replace("/var/lib/roadstead", machines.data_dir(i).to_str().unwrap())
        .replace("/etc/roadstead/join/token", token.to_str().unwrap());
    let file = machines.dir().join(format!("{region}.toml"));
    std::fs::write(&file, config).unwrap();
    let args = ["serve", "--config", file.to_str().unwrap()];
    machines.start(i, &args.map(str::to_owned));
}

/// Follows the chart's post-install notes, then runs a drill and removes a region.
#[tokio::test(flavor = "multi_thread")]
async fn chart_regions_start_pass_drill_and_scale_down() {
    let mut machines = Machines::new(4, &[]);
    for i in 0..3 {
        install(&mut machines, i, "voter").await;
        machines.wait_voters(0, i + 1).await;
    }
    let urls = (0..3).map(|i| format!("http://{}", machines.registry(i)));
    let servers = urls.collect::<Vec<_>>().join(",");
    let user = format!("admin:{ADMIN_PASSWORD}");
    let connection_args = ["--server", &servers, "--user", &user];
    let healthy = ["status", "--wait-healthy", "--timeout=60s"];
    machines.must(2, &[&healthy[..], &connection_args].concat());
    machines.must(2, &[&["selftest"][..], &connection_args].concat());

    let drill = [
        "drill",
        "run",
        "region-down",
        "--region=r2",
        "--for=6s",
        "--confirm=r2",
    ];
    let output = machines.must(0, &[&drill[..], &connection_args].concat());
    println!("{output}");
    assert!(
        output.contains("r2 is unreachable from the other regions") && output.contains("passed: "),
        "{output}"
    );

    install(&mut machines, 3, "learner").await;
    eventually(
        "the fourth region has joined",
        Duration::from_secs(60),
        || async {
            let log = machines.log(3);
            log.contains("node is running as a cluster member")
                .then_some(())
        },
    )
    .await;
    machines.must(0, &[&healthy[..], &connection_args].concat());
    let drain = ["region", "drain", "r4", "--grace=1s", "--wait"];
    machines.must(0, &[&drain[..], &connection_args[..2]].concat());
    let remove = ["region", "remove", "r4", "--grace=1s"];
    let output = machines.must(0, &[&remove[..], &connection_args[..2]].concat());
    assert!(output.contains("r4 was removed"), "{output}");
}

/// Returns the value of an environment variable of the node's container.
fn variable_in<'a>(rendered: &'a str, name: &str) -> &'a str {
    let (_, rest) = rendered.split_once(&format!("name: {name}\n")).unwrap();
    let line = rest.lines().next().unwrap();
    line.trim().strip_prefix("value: ").unwrap()
}

async fn wait_for_log(pod: &Daemon, text: &str) {
    let log = pod.path("log");
    let what = format!("{} contains {text:?}", log.display());
    let is_logged = || async {
        let log = std::fs::read_to_string(&log).unwrap();
        log.contains(text).then_some(())
    };
    eventually(&what, Duration::from_secs(120), is_logged).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fresh_install_with_several_nodes_creates_exactly_one_cluster() {
    const RUNNING: &str = "node is running as a cluster member";
    const WAITING: &str = "waiting for a standby join token";
    let objects = TestObjectStore::s3().await;
    let secret = tempfile::tempdir().unwrap();
    let token = secret.path().join("token");
    let values = "cluster.region=r1,cluster.bootstrap=true,replicas=2,cluster.joinTokenSecret=nodes,\
                  peer.advertise=pod-$(POD_INDEX):5010";
    let rendered =
        run_checked(helm(&TEMPLATE).args(["--set", IMAGE, "--set", BUCKET, "--set", values]));
    let peers = [(); 2].map(|()| free_port(Ipv4Addr::LOCALHOST).to_string());
    let config = extract_config(&rendered)
        .replace("pod-0:5010", &peers[0])
        .replace("pod-1:5010", &peers[1])
        .replace("/etc/roadstead/join/token", token.to_str().unwrap());
    let start_with_empty_volume = |index: usize| {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("roadstead.toml");
        std::fs::write(&file, &config).unwrap();
        let mut serve = command(&["serve", "--config", file.to_str().unwrap()]);
        serve.arg("--data-dir").arg(dir.path().join("data"));
        serve.args([
            "--peer-listen",
            &peers[index],
            "--peer-advertise",
            &peers[index],
        ]);
        serve.args(["--registry-listen=127.0.0.1:0", "--ops-listen=127.0.0.1:0"]);
        let first_node = "ROADSTEAD_FIRST_NODE";
        serve.env(first_node, variable_in(&rendered, first_node));
        Daemon::start(dir, serve.envs(objects.settings("r1")))
    };

    let (first, standby) = (start_with_empty_volume(0), start_with_empty_volume(1));
    wait_for_log(&first, RUNNING).await;
    wait_for_log(&standby, WAITING).await;
    let create_token = || async {
        let mut add = command(&["region", "add-node", "r1", "-o", "json", "--data-dir"]);
        let added = run(add.arg(first.path("data")));
        println!("{}", output_text(&added));
        let added: Value = serde_json::from_slice(&added.stdout).ok()?;
        Some(added["token"].as_str()?.to_owned())
    };
    let created = eventually("a token is created", Duration::from_secs(60), create_token).await;
    // Like the kubelet, replace the file atomically.
    let staged = secret.path().join("staged");
    std::fs::write(&staged, created).unwrap();
    std::fs::rename(&staged, &token).unwrap();
    wait_for_log(&standby, RUNNING).await;

    // With the Secret and the other Pod gone, only the bucket shows that the region exists.
    drop((standby, first));
    std::fs::remove_file(&token).unwrap();
    wait_for_log(&start_with_empty_volume(0), WAITING).await;
}

/// Kubernetes Secrets, as name, key and value.
type Secrets<'a> = [(&'a str, &'a str, &'a str)];

/// Runs the apply job as the kubelet would, with only the environment and volumes that the chart
/// renders. A temporary directory replaces `/etc/roadstead`.
fn run_apply_job(values: &[&str], secrets: &Secrets<'_>) {
    let root = tempfile::tempdir().unwrap();
    let text = |value: &Value| {
        let text = value.as_str().unwrap();
        text.replace("/etc/roadstead", root.path().to_str().unwrap())
    };
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let entries = |secret: &Value| -> Vec<(&str, &str)> {
        let found = secrets.iter().filter(|(name, ..)| secret == name);
        found.map(|(_, key, value)| (*key, *value)).collect()
    };
    let entry = |secret: &Value, key: &Value| {
        let mut entries = entries(secret).into_iter();
        entries.find(|(name, _)| key == name).unwrap().1.to_owned()
    };

    let only_apply = "--show-only=templates/apply.yaml";
    let rendered = run_checked(helm(&TEMPLATE).arg(only_apply).args(values));
    let objects: Vec<Value> = serde_saphyr::from_multiple(&rendered).unwrap();
    let of_kind = |kind: &str| objects.iter().find(|it| it["kind"] == kind).unwrap();
    let pod = &of_kind("Job")["spec"]["template"]["spec"];
    let container = &pod["containers"][0];

    let volumes = list(&pod["volumes"]);
    for mount in list(&container["volumeMounts"]) {
        let dir = PathBuf::from(text(&mount["mountPath"]));
        assert!(dir.starts_with(root.path()), "{mount}");
        std::fs::create_dir_all(&dir).unwrap();
        let write = |name: &str, content: &str| std::fs::write(dir.join(name), content).unwrap();
        let volume = volumes
            .iter()
            .find(|it| it["name"] == mount["name"])
            .unwrap();
        let config_map = of_kind("ConfigMap");
        if volume["configMap"]["name"] == config_map["metadata"]["name"] {
            for (key, content) in config_map["data"].as_object().unwrap() {
                write(key, &text(content));
            }
        }
        for (key, content) in entries(&volume["secret"]["secretName"]) {
            write(key, content);
        }
        for source in list(&volume["projected"]["sources"]) {
            let (secret, item) = (&source["secret"]["name"], &source["secret"]["items"][0]);
            write(&text(&item["path"]), &entry(secret, &item["key"]));
        }
    }

    let mut job = command(&[]);
    job.env_clear()
        .args(list(&container["args"]).iter().map(text));
    for source in list(&container["envFrom"]) {
        job.envs(entries(&source["secretRef"]["name"]));
    }
    for variable in list(&container["env"]) {
        let value = match &variable["valueFrom"]["secretKeyRef"] {
            Value::Null => text(&variable["value"]),
            reference => entry(&reference["name"], &reference["key"]),
        };
        job.env(text(&variable["name"]), value);
    }
    let output = run(&mut job);
    let log = output_text(&output);
    assert!(output.status.success(), "{log}");
    for (name, _, value) in secrets {
        assert!(!log.contains(value), "the log contains the Secret {name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_apply_job_applies_the_example_over_tls_and_prunes() {
    const PASSWORD: &str = "the password of ann";
    const ROBOT_SECRET: &str =
        "rst_5f0c2a9e7b314d68a1c3e5f79b2d4086c7e91a3b5d2f4860e1a3c5b7d9f02468";
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().to_str().unwrap();
    make_certificate(dir, "IP:127.0.0.1");
    let (cert, key) = (format!("{dir}/cert"), format!("{dir}/key"));
    let tls = [
        ("ROADSTEAD_REGISTRY__CERT", cert.as_str()),
        ("ROADSTEAD_REGISTRY__KEY", key.as_str()),
    ];
    let cluster = Cluster::start_with_accounts(1, &tls).await;
    let expiry = "roadstead_registry_certificate_expires_timestamp_seconds{}";
    assert!(cluster.metric(0, expiry).await > 0.0);

    let mut create = command(&["token", "create", "jobs", "--grant=*:admin", "-o", "json"]);
    let created = expect_success(&run(create.arg("--data-dir").arg(cluster.data_dir(0))));
    let ca = std::fs::read_to_string(&cert).unwrap();
    let secrets = [
        ("roadstead", "token", created["secret"].as_str().unwrap()),
        ("registry-users", "ANN_PASSWORD", PASSWORD),
        ("registry-robots", "builder", ROBOT_SECRET),
        ("ca", "ca.crt", ca.as_str()),
    ];
    let url = format!(
        "--set=registry.externalUrls={{https://{}}}",
        cluster.registry(0)
    );
    let mut values = vec![
        "--values=examples/one-region.yaml",
        "--values=examples/apply.yaml",
        "--set=registry.tlsSecret=tls,extraCAs.secret=ca",
        url.as_str(),
    ];
    run_apply_job(&values, &secrets);
    let accounts = [("ann", PASSWORD), ("builder", ROBOT_SECRET)];
    for (name, secret) in accounts {
        let client = cluster.client(0).logged_in(name, secret);
        let pushed = client.push("team/app", name, &Image::small(name)).await;
        assert_eq!(pushed.unwrap(), 201, "{name}");
    }

    values.push("--set=apply.config=users: {}");
    run_apply_job(&values, &secrets);
    for (name, secret) in accounts {
        let client = cluster.client(0).logged_in(name, secret);
        let response = client.manifest("team/app", name).await.unwrap();
        assert_eq!(response.status(), 401, "{name}");
    }
}

#[test]
fn risky_values_get_a_warning() {
    let notes = |setting: &str| {
        let mut install = helm(&[
            "install",
            "registry",
            "roadstead",
            "--dry-run=client",
            "--values=examples/three-regions.yaml",
        ]);
        run_checked(install.arg(format!("--set=cluster.region=eu-west,{setting}")))
    };
    assert!(!notes("podLabels.site=$(REGION)").contains("WARNING"));
    for (setting, warning) in [
        ("podLabels.site=$(ZONE)", "podLabels contains $(ZONE)"),
        (
            "image.repository=us-east.registry.example.com/roadstead",
            "comes from this registry",
        ),
        (
            "networkPolicy.enabled=false",
            "can forge its client address",
        ),
        (
            "backup.enabled=false,backup.location=s3://b",
            "no backup runs",
        ),
    ] {
        assert!(notes(setting).contains(warning), "{setting}");
    }
}
