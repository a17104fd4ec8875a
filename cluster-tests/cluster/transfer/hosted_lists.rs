//! Imports from hosted registries whose lists are incomplete.

use crate::harness::cluster::Cluster;
use crate::harness::commands::{command, output_text};
use crate::harness::hosted::{Hosted, SECRET};
use crate::harness::images::run;
use crate::harness::migration::assert_transferred;

#[tokio::test(flavor = "multi_thread")]
async fn truncated_list_is_not_treated_as_complete() {
    let cluster = Cluster::start(1).await;
    let import = |args: &[&str]| {
        let mut import = command(&["import", "-o", "json", "--registry-user", "ann"]);
        import.args(args).args(["--server", &cluster.servers()]);
        run(import.env("ROADSTEAD_REGISTRY_PASSWORD", SECRET))
    };
    let group = Hosted::NexusGroup.start().await;
    for (tags, last) in [(1000, 1), (2001, 4)] {
        let name = format!("{group}/acme/{tags}");
        assert_transferred(&import(&[&name, "--only", "*:^t[12]00[01]$"]), 0, last);
    }
    let mut complete = command(&[
        "import",
        "-o",
        "json",
        "--only",
        "*:t1000",
        "--registry-user",
        "oauth2accesstoken",
    ]);
    complete
        .arg(Hosted::Google.start().await + "/acme/1000")
        .args(["--server", &cluster.servers()]);
    assert_transferred(
        &run(complete.env("ROADSTEAD_REGISTRY_PASSWORD", SECRET)),
        1,
        0,
    );

    let stuck = import(&[
        &(Hosted::Stuck.start().await + "/acme/2001"),
        "--only",
        "*:t0001",
    ]);
    assert!(
        !stuck.status.success() && output_text(&stuck).contains("pagination does not advance"),
        "{}",
        output_text(&stuck)
    );

    let hub = Hosted::DockerHub.start().await;
    for (args, code, message) in [
        (["--only", "acme/*"], 1, "--repositories"),
        (
            ["--repositories", "/dev/null"],
            2,
            "contains no repository names",
        ),
    ] {
        let refused = import(&[&[&*hub], &args[..]].concat());
        assert_eq!(
            refused.status.code(),
            Some(code),
            "{}",
            output_text(&refused)
        );
        assert!(
            output_text(&refused).contains(message),
            "{}",
            output_text(&refused)
        );
    }
    assert_transferred(&import(&[&hub, "--only", "acme/app,acme/db:v3"]), 0, 4);
}
