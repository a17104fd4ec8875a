//! Tests the chart's values for two regions and their arbiter.

use std::process::Output;

use crate::harness::commands::output_text;
use crate::harness::images::run;
use crate::harness::tools::go_command;

/// Restricts outgoing connections, including those to port 443.
const RESTRICTED: &str = "networkPolicy.peers[0].ipBlock.cidr=192.0.2.0/24,networkPolicy.issuers[0].ipBlock.cidr=198.51.100.0/24";

/// Renders the manifests and notes of eu-west, one of two regions that keep their blobs on disk.
fn install(settings: &[&str]) -> Output {
    let mut helm = go_command("helm");
    helm.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/helm"));
    helm.args(["install", "registry", "roadstead", "--dry-run=client"]);
    helm.arg("--values=examples/three-regions.yaml");
    helm.arg("--values=examples/two-regions-and-arbiter.yaml");
    helm.arg("--set=cluster.region=eu-west");
    helm.args(settings.iter().map(|setting| format!("--set={setting}")));
    run(&mut helm)
}

fn render(settings: &[&str]) -> String {
    let output = install(settings);
    assert!(output.status.success(), "{}", output_text(&output));
    output_text(&output)
}

#[test]
fn the_arbiter_is_configured_only_if_it_has_a_store() {
    let rendered = render(&["arbiter.endpoint=https://s3.example.com"]);
    let section = "    [arbiter]\n    endpoint = \"https://s3.example.com\"\n    store = \"s3://roadstead-arbiter/registry\"\n";
    assert!(rendered.contains(section), "{rendered}");
    // With `--reuse-values`, the values of an earlier chart have no `arbiter`.
    for setting in ["arbiter.store=", "arbiter=null"] {
        assert!(!render(&[setting]).contains("[arbiter]"), "{setting}");
    }
}

#[test]
fn the_network_policy_admits_the_arbiter_of_a_region_with_blobs_on_disk() {
    for (setting, rule) in [
        (
            "arbiter.endpoint=https://s3.example.com:9000",
            "port: 9000,",
        ),
        (
            "extraConfig.arbiter.endpoint=https://s3.example.com:9000",
            "port: 9000,",
        ),
        (
            "networkPolicy.store[0].ipBlock.cidr=198.18.0.0/24",
            "cidr: 198.18.0.0/24",
        ),
        ("arbiter.store=gs://arbiter", "The GKE metadata server"),
    ] {
        assert!(!render(&[RESTRICTED]).contains(rule), "{setting}");
        assert!(render(&[RESTRICTED, setting]).contains(rule), "{setting}");
    }
}

#[test]
fn an_arbiter_that_cannot_work_is_rejected_with_advice() {
    for (setting, advice) in [
        ("arbiter.store=s3://arbiter/$(REGION)", "the same bucket"),
        ("arbiter.store=file:///arbiter", "s3|gs|az"),
        (
            "arbiter.store=,arbiter.endpoint=https://s3.example.com",
            "Set arbiter.store",
        ),
    ] {
        let output = install(&[setting]);
        assert!(!output.status.success(), "{setting}");
        assert!(output_text(&output).contains(advice), "{setting}");
    }
}

#[test]
fn the_notes_warn_of_a_missing_unused_or_blocked_arbiter() {
    let third = "cluster.regions[2].name=ap-south";
    assert!(!render(&[]).contains("WARNING"));
    assert!(!render(&[third, "cluster.regions[2].role=learner"]).contains("WARNING"));
    assert!(
        !render(&[third, "cluster.regions[2].role=witness,arbiter.store="]).contains("WARNING")
    );
    for (setting, warning) in [
        ("arbiter.store=", "pushes stop if either fails"),
        (third, "arbiter.store is unused"),
        (RESTRICTED, "list its networks in networkPolicy.store"),
    ] {
        assert!(render(&[setting]).contains(warning), "{setting}");
    }
}

#[test]
fn two_regions_take_turns_and_are_both_drilled() {
    let rendered = render(&["drills.enabled=true,drills.schedule=0 10 * * 2"]);
    for part in [
        "name: registry-roadstead-turn-",
        "value: https://registry.example.com,https://eu-west.registry.example.com,https://us-east.registry.example.com\n",
    ] {
        assert!(rendered.contains(part), "{part}: {rendered}");
    }
}
