//! On a terminal, the CLI shows which repositories become public before it changes a policy.

use crate::harness::client::Image;
use crate::harness::cluster::Cluster;
use crate::harness::commands::{command, on_terminal};

#[tokio::test(flavor = "multi_thread")]
async fn a_terminal_asks_before_repositories_become_public() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let (admin, anonymous) = (cluster.client(0), cluster.client(0).anonymous());
    let pushed = admin.push("pub/internal", "v1", &Image::small("v1")).await;
    assert_eq!(pushed.unwrap(), 201);
    let listed = "can pull these private repositories after the change: pub/internal";
    // Each line, its answer if it asks, and whether the repository is public afterward.
    for (line, answer, is_public) in [
        ("set * visibility=public", Some("n\n"), false),
        ("set pub anonymous-from=127.0.0.0/8", Some("n\n"), false),
        ("set pub visibility=public", Some("y\n"), true),
        ("set pub/internal visibility=private", None, false),
        ("unset pub/internal visibility", Some("n\n"), false),
        ("unset pub/internal visibility --yes", None, true),
    ] {
        let mut policy = command(&["policy"]);
        policy.args(line.split(' '));
        policy.arg("--data-dir").arg(cluster.data_dir(0));
        let shown = on_terminal(&mut policy, answer.unwrap_or("n\n"));
        let before_question = shown.split_once("[y/N]").map(|(before, _)| before);
        assert_eq!(
            before_question.map(|text| text.contains(listed)),
            answer.map(|_| true),
            "{line}: {shown}"
        );
        let response = anonymous.manifest("pub/internal", "v1").await.unwrap();
        assert_eq!(response.status() == 200, is_public, "{line}: {shown}");
    }
}
