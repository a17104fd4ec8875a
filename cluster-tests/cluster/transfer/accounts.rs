//! Importing users from an htpasswd file.

use crate::harness::client::Image;
use crate::harness::cluster::{ADMIN_PASSWORD, Cluster};
use crate::harness::commands::{output_text, roadstead};
use crate::harness::migration::TRANSFER_TIMEOUT;
use crate::harness::wait::eventually;

#[tokio::test(flavor = "multi_thread")]
async fn imported_users_keep_their_passwords() {
    let cluster = Cluster::start_with_accounts(2, &[]).await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("htpasswd");
    // htpasswd -nbB ann "a secret of hers"
    let ann = "ann:$2y$05$abcdefghijklmnopqrstuu/W4Y5EQ82gPkJzZAmO6/WVhJJXfdi5q";
    let cat = ann.replacen("ann", "cat", 1);
    std::fs::write(&file, format!("{ann}\r\nbob:$apr1$x$y\r\n{cat}\r\n")).unwrap();
    let file = file.display().to_string();
    let user = format!("admin:{ADMIN_PASSWORD}");
    let import = |extra_args: &[&str]| {
        let args = ["user", "import", &file, "--grant", "team/*:pull,push"];
        let output = roadstead(
            &cluster,
            &[&args[..], &["--user", &user], extra_args].concat(),
        );
        assert!(output.status.success(), "{}", output_text(&output));
        output_text(&output)
    };
    assert!(import(&["--dry-run"]).contains("ann   new"));
    let output = import(&[]);
    let rows = ["ann   imported", "bob   skipped", "cat   imported"].map(|row| output.find(row));
    assert!(rows[0].is_some() && rows.is_sorted(), "{output}");
    assert!(import(&[]).contains("ann   already exists"));
    let client = cluster.client(1).anonymous();
    let image = Image::small("ours");
    let ann_client = client.logged_in("ann", "a secret of hers");
    eventually("the user is replicated", TRANSFER_TIMEOUT, || async {
        let pushed = ann_client.push("team/app", "v1", &image).await.ok()?;
        (pushed == 201).then_some(())
    })
    .await;
    let wrong = client.logged_in("ann", "a secret of his");
    assert_eq!(
        wrong.manifest("team/app", "v1").await.unwrap().status(),
        401
    );
}
