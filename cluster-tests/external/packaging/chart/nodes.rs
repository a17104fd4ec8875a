//! Starts regions and jobs from the files that the chart renders.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value;

use super::{BUCKET, IMAGE, OPT_OUTS, TEMPLATE, extract_config, helm};
use crate::harness::client::Image;
use crate::harness::cluster::{ADMIN_PASSWORD, Cluster};
use crate::harness::commands::{command, expect_success, output_text};
use crate::harness::daemons::{Daemon, make_certificate};
use crate::harness::images::{run, run_checked};
use crate::harness::object_stores::TestObjectStore;
use crate::harness::ports::free_port;
use crate::harness::short_drill;
use crate::harness::wait::eventually;
use crate::regions::joining::machines::Machines;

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
    template.args(["--set", OPT_OUTS]);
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
        short_drill(),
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
    let values = [IMAGE, BUCKET, OPT_OUTS, values].join(",");
    let rendered = run_checked(helm(&TEMPLATE).args(["--set", &values]));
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
    let expiry = "roadstead_registry_certificate_expires_timestamp_seconds";
    assert!(cluster.metric(0, expiry).await > 0.0);

    let mut create = command(&["robot", "create", "jobs", "--grant=*:admin", "-o", "json"]);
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
