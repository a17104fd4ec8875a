//! Tests the Helm chart without a Kubernetes cluster: rendered manifests and node configurations
//! are valid, and invalid values are rejected with advice.

mod arbiter;
mod drills;
mod nodes;
mod unsafe_values;

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::harness::commands::{command, output_text};
use crate::harness::images::{run, run_checked};
use crate::harness::tools::{go_command, go_daemon};

/// The oldest and newest Kubernetes versions that the chart supports.
const KUBERNETES_VERSIONS: [&str; 2] = ["1.30", "1.37"];
const BUCKET: &str = "extraConfig.blobs.store=s3://images/r1";
/// A required value: the chart has no default image.
const IMAGE: &str = "image.repository=registry.example.com/roadstead";
const JOB_TOKEN: &str = "jobs.tokenSecret=roadstead-jobs";
/// The values with which the chart renders without TLS and without a secrets key.
const OPT_OUTS: &str = "registry.allowPlainHttp=true,cluster.allowUnencryptedSecrets=true";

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
    &["three-regions.yaml", "two-regions-and-arbiter.yaml"],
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
        template.args(["--set", OPT_OUTS]);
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
        OPT_OUTS,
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
        let set = [IMAGE, OPT_OUTS, &set].join(",");
        let rendered = run_checked(helm(&TEMPLATE).args(["--set", &set]));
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
    ] {
        assert!(notes(setting).contains(warning), "{setting}");
    }
}
