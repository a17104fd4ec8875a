//! Selecting images for import and export: name collisions and filters that match nothing.

use crate::harness::client::Image;
use crate::harness::cluster::Cluster;
use crate::harness::commands::{json, output_text};
use crate::harness::migration::{assert_transferred, export, import, push};

#[tokio::test(flavor = "multi_thread")]
async fn name_collisions_and_missing_names_are_errors() {
    let cluster = Cluster::start(1).await;
    let (host, client) = (cluster.registry(0), cluster.client(0));
    let [one, two] = ["one", "two"].map(Image::small);
    for (name, image) in [("a/app:v1", &one), ("a/app:v2", &two), ("b/app:v1", &two)] {
        push(&client, name, image).await;
    }
    let [archive, list, names] = ["out.tar", "list.yml", "names.txt"]
        .map(|name| cluster.dir().join(name).display().to_string());
    for (only, reason) in [
        ("a/app,b/app", "name collision: b/app:v1"),
        ("a/app:v1,a/app:typo", "named in --only"),
        ("a/app,typo,none/*", "named in --only"),
    ] {
        let output = export(&cluster, &[&archive, "--only", only, "--flatten", "all"]);
        assert_eq!(output.status.code(), Some(1), "{}", output_text(&output));
        let report = json(&output);
        assert_eq!(report["different"], 1, "{report}");
        assert!(report.to_string().contains(reason), "{report}");
        assert!(!cluster.dir().join("out.tar").exists());
    }

    let entry = |source: &str| {
        format!("- {{type: image, source: '{host}/{source}', target: 'here/app:stable'}}\n")
    };
    let entries = ["a/app:v1", "a/app:v2", "b/app:v1"].map(entry).concat();
    std::fs::write(&list, format!("sync:\n{entries}")).unwrap();
    for copied in [1, 0] {
        let report = json(&import(&cluster, &[&list, "--overwrite"]));
        assert_eq!(report["copied"], copied, "{report}");
        assert_eq!(report["different"], 2, "{report}");
        client.pull("app", "stable", &one).await.unwrap();
    }
    // A name needs to match in only one of a list's passes.
    assert_transferred(
        &import(&cluster, &[&list, "--only", "b/app", "--overwrite"]),
        0,
        1,
    );
    std::fs::write(&names, "a/app").unwrap();
    let refused = import(&cluster, &[&list, "--repositories", &names]);
    assert_eq!(refused.status.code(), Some(2), "{}", output_text(&refused));
}
