//! Moving in from other registries, and out again: every image arrives with its digest, whatever happens on the way.

mod choosing;
mod finish;
mod link;
mod out;
mod quay;
mod zot;

use crate::answers::answer;
use crate::harness::client::{Client, Image, random_bytes};
use crate::harness::cluster::{ADMIN_PASSWORD, Cluster};
use crate::harness::commands::{command, done, json, roadstead, said};
use crate::harness::distribution::Distribution;
use crate::harness::images::{must, run};
use crate::harness::layouts::Layout;
use crate::harness::objects::Objects;
use crate::harness::rounds;
use crate::harness::tools::{Skopeo, Tool, go, patiently};
use crate::harness::wait::eventually;
use reqwest::Method;
use serde_json::{Value, json};
use std::process::{Output, Stdio};
use std::time::{Duration, Instant};

const PATIENCE: Duration = Duration::from_secs(60);

fn import(ours: &Cluster, words: &[&str]) -> Output {
    roadstead(ours, &[&["import", "-o", "json"], words].concat())
}

fn export(ours: &Cluster, words: &[&str]) -> Output {
    roadstead(ours, &[&["export", "-o", "json"], words].concat())
}

/// Without a tag, by its digest.
async fn push(client: &Client, name: &str, image: &Image) {
    let digest = image.digest.to_string();
    let (repository, reference) = name.split_once(':').unwrap_or((name, &digest));
    let pushed = client.push(repository, reference, image).await;
    assert_eq!(pushed.unwrap(), 201, "{name}");
}

/// As oras finds them, with the API or without.
fn referrers(host: &str, repository: &str, image: &Image) -> usize {
    let name = format!("{host}/{repository}@{}", image.digest);
    let found = must(go("oras").args(["discover", "--plain-http", "--format", "json", &name]));
    let found: Value = serde_json::from_str(&found).unwrap();
    found["referrers"].as_array().map_or(0, Vec::len)
}

/// Nothing of it may be missing.
#[track_caller]
fn moved(output: &Output, same: u64, copied: u64) -> Value {
    let report = done(output);
    let counts = ["same", "copied", "different"].map(|count| report[count].as_u64());
    assert_eq!(counts, [Some(same), Some(copied), Some(0)], "{report}");
    report
}

fn layout(dir: &tempfile::TempDir, name: &str, architectures: &[&'static str]) -> Layout {
    Layout::new(dir.path(), name, architectures, &[100_000, 30_000])
}

#[tokio::test(flavor = "multi_thread")]
async fn a_registry_moves_in_from_its_directory_and_by_its_api() {
    let (theirs, ours) = (Distribution::start().await, Cluster::start(2).await);
    let dir = tempfile::tempdir().unwrap();
    let images = [
        ("team/app", "v1", layout(&dir, "one", &["amd64"])),
        ("team/app", "v2", layout(&dir, "two", &["amd64", "arm64"])),
        (
            "library/deep/er",
            "latest",
            layout(&dir, "three", &["amd64"]),
        ),
    ];
    for (repository, tag, image) in &images {
        let to = format!("{}/{repository}:{tag}", theirs.host());
        Skopeo.push(image, &to).unwrap();
    }
    let plan = done(&import(&ours, &[&theirs.host(), "--dry-run"]));
    assert_eq!(plan["different"], 3, "{plan}");
    assert_eq!(plan["differences"][0]["why"], "missing");

    let place = theirs.dir().display().to_string();
    moved(&import(&ours, &[&place]), 0, 3);
    let told = done(&roadstead(&ours, &["transfers", "-o", "json"]));
    let told = &told["transfers"][0];
    assert_eq!(told["name"], format!("import {place}"));
    let report = ["is_running", "images", "copied", "different"].map(|it| &told["report"][it]);
    assert_eq!(
        report,
        [&json!(false), &json!(3), &json!(3), &json!(0)],
        "{told}"
    );
    let again = moved(&import(&ours, &[&theirs.host()]), 3, 0);
    assert_eq!(again["bytes"], 0, "nothing is sent twice");
    moved(&import(&ours, &[&theirs.host(), "old"]), 0, 3);
    let some = [&theirs.host(), "some", "--only", "team/app:v2,*/deep/*"];
    moved(&import(&ours, &some), 0, 2);
    let one = format!("{}/team/app:v1", theirs.host());
    moved(&import(&ours, &[&one, "one"]), 0, 1);
    drop(theirs);
    for prefix in ["", "old/"] {
        for (repository, tag, image) in &images {
            let from = format!("{}/{prefix}{repository}:{tag}", ours.registry(1));
            Skopeo.pull(&from, image).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_tag_was_comes_along() {
    let (theirs, ours) = (Distribution::start().await, Cluster::start(1).await);
    let there = Client::new(&theirs.host());
    let images = [1, 2, 3, 4].map(|n| Image::small(&format!("build {n}")));
    for image in &images {
        let pushed = there.push("team/app", "main", image).await.unwrap();
        assert_eq!(pushed, 201);
    }
    let place = theirs.dir().display().to_string();
    moved(&import(&ours, &[&place, "--history", "2"]), 0, 1);
    let history = answer(&ours, 0, &["tag", "history", "team/app:main"]);
    let digests = history["moves"].as_array().unwrap().iter();
    let digests: Vec<_> = digests.map(|one| one["digest"].clone()).collect();
    let last = [3, 2, 1].map(|n: usize| json!(images[n].digest.to_string()));
    assert_eq!(digests, last, "{history}");
    answer(&ours, 0, &["tag", "rollback", "team/app:main", "--to", "2"]);
    let client = ours.client(0);
    let back = client.manifest("team/app", "main").await.unwrap();
    assert_eq!(back.bytes().await.unwrap(), images[1].manifest);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_transfer_says_is_kept_or_refused() {
    let ours = Cluster::start(1).await;
    let client = ours.client(0);
    let report = json!({
        "is_running": true, "seconds": 1, "images": 1, "same": 0, "copied": 1, "bytes": 1, "different": 0, "differences": [],
    });
    for (length, status) in [(300, 200), (301, 400), (0, 400)] {
        let note = json!({"name": "n".repeat(length), "report": report});
        let told = client
            .request(Method::POST, "/api/v1/transfers")
            .json(&note);
        assert_eq!(told.send().await.unwrap().status(), status, "{length}");
    }
    let kept = done(&roadstead(&ours, &["transfers", "-o", "json"]));
    assert_eq!(kept["transfers"].as_array().unwrap().len(), 1);
}

async fn tags_of(client: &Client, repositories: usize) -> usize {
    let mut found = 0;
    for n in 0..repositories {
        let listed = client.json(&format!("/v2/team/app{n}/tags/list")).await;
        found += listed.map_or(0, |listed| listed["tags"].as_array().map_or(0, Vec::len));
    }
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_that_is_killed_goes_on_where_it_was() {
    let (theirs, ours) = (Distribution::start().await, Cluster::start(2).await);
    let (repositories, tags, size) = (5, rounds(40) / 5, 100_000);
    let there = Client::new(&theirs.host());
    let base = random_bytes(99, size);
    let mut images = Vec::new();
    for n in 0..repositories * tags {
        let layers = vec![base.clone(), random_bytes(n as u64, size)];
        let image = Image::new(&n.to_string(), layers);
        let (repository, tag) = (format!("team/app{}", n % repositories), format!("v{n}"));
        let pushed = there.push(&repository, &tag, &image).await.unwrap();
        assert_eq!(pushed, 201);
        images.push((repository, tag, image));
    }
    let began = Instant::now();
    let place = theirs.dir().display().to_string();
    let total = images.len() * size;
    for _ in 0..10 {
        let before = tags_of(&ours.client(0), repositories).await;
        let mut import = command(&["import", &place, "--rate", "1MB"]);
        import.args(["--server", &ours.servers()]);
        import.stdout(Stdio::null()).stderr(Stdio::null());
        let mut import = import.spawn().unwrap();
        eventually("some more have arrived", PATIENCE, || async {
            let now = tags_of(&ours.client(0), repositories).await;
            (now > before || now == images.len()).then_some(())
        })
        .await;
        import.kill().unwrap();
        import.wait().unwrap();
    }
    let report = done(&import(&ours, &[&place]));
    let count = |name: &str| usize::try_from(report[name].as_u64().unwrap()).unwrap();
    assert_eq!(count("same") + count("copied"), images.len(), "{report}");
    assert!(count("bytes") < total, "{report}");
    println!(
        "moving: {} images, killed ten times: {:.1?}",
        images.len(),
        began.elapsed()
    );
    moved(
        &import(&ours, &[&place, "--dry-run"]),
        images.len() as u64,
        0,
    );
    for (repository, tag, image) in &images {
        ours.client(1).pull(repository, tag, image).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_that_was_pushed_here_since_stays() {
    let (theirs, ours) = (Distribution::start().await, Cluster::start(1).await);
    let (there, here) = (Client::new(&theirs.host()), ours.client(0));
    let [old, new, own] = ["old", "new", "own"].map(Image::small);
    for tag in ["moves", "stays"] {
        assert_eq!(there.push("app", tag, &old).await.unwrap(), 201);
    }
    moved(&import(&ours, &[&theirs.host()]), 0, 2);
    assert_eq!(there.push("app", "moves", &new).await.unwrap(), 201);
    assert_eq!(here.push("app", "stays", &own).await.unwrap(), 201);
    let output = import(&ours, &[&theirs.host()]);
    assert_eq!(output.status.code(), Some(1), "{}", said(&output));
    let report = json(&output);
    assert_eq!(report["copied"], 1, "{report}");
    let difference = &report["differences"][0];
    assert_eq!(difference["image"], "app:stays", "{report}");
    assert_eq!(difference["source"], old.digest.to_string());
    assert_eq!(difference["target"], own.digest.to_string());
    here.pull("app", "moves", &new).await.unwrap();
    here.pull("app", "stays", &own).await.unwrap();
    moved(&import(&ours, &[&theirs.host(), "--overwrite"]), 1, 1);
    here.pull("app", "stays", &old).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn archives_of_docker_save_and_its_like_are_read() {
    let ours = Cluster::start(1).await;
    let dir = tempfile::tempdir().unwrap();
    let image = layout(&dir, "image", &["amd64"]);
    let archive = |kind: &str, more: &[&str]| {
        let path = dir.path().join(format!("{kind}.tar"));
        let path = path.display().to_string();
        let [name, options @ ..] = more else {
            unreachable!("it has a name")
        };
        let mut copy = patiently("skopeo");
        copy.arg("copy").args(options);
        copy.arg(format!("oci:{}", image.tagged()));
        must(copy.arg(format!("{kind}:{path}:{name}")));
        path
    };
    let saved = archive("docker-archive", &["docker.io/team/saved:v1"]);
    moved(&import(&ours, &[&saved]), 0, 1);
    let whole = archive("oci-archive", &["v2", "--preserve-digests"]);
    moved(&import(&ours, &[&whole, "team/whole"]), 0, 1);
    Skopeo
        .pull(&format!("{}/team/whole:v2", ours.registry(0)), &image)
        .unwrap();
    // Its manifest was made anew, and its layers and configuration are the same.
    let files = tempfile::tempdir().unwrap();
    let to = format!("oci:{}:t", files.path().display());
    let from = format!("docker://{}/team/saved:v1", ours.registry(0));
    let mut copy = patiently("skopeo");
    must(copy.args([
        "copy",
        "--preserve-digests",
        "--src-tls-verify=false",
        &from,
        &to,
    ]));
    for blob in &image.images[0].blobs {
        let hex = blob.digest.trim_start_matches("sha256:");
        assert!(
            files.path().join("blobs/sha256").join(hex).exists(),
            "{hex}"
        );
    }
    let compressed = dir.path().join("saved.tar.gz");
    must(
        std::process::Command::new("sh")
            .args(["-c", "gzip -c \"$0\" > \"$1\"", &saved])
            .arg(&compressed),
    );
    let refused = import(&ours, &[&compressed.display().to_string()]);
    assert_eq!(refused.status.code(), Some(2));
    assert!(said(&refused).contains("gunzip"), "{}", said(&refused));
}

#[tokio::test(flavor = "multi_thread")]
async fn what_cannot_be_moved_is_named_with_its_reason() {
    let ours = Cluster::start(1).await;
    let dir = tempfile::tempdir().unwrap();
    for (words, told) in [
        (
            vec!["nothing"],
            "neither the address of a registry nor a file",
        ),
        (vec!["./nothing"], "is not there"),
        (
            vec![dir.path().to_str().unwrap()],
            "there are no images in it",
        ),
    ] {
        let refused = import(&ours, &words);
        assert_eq!(refused.status.code(), Some(2), "{words:?}");
        assert!(said(&refused).contains(told), "{}", said(&refused));
    }
    // One layer of one image is damaged on its disk.
    let theirs = Distribution::start().await;
    let there = Client::new(&theirs.host());
    let [good, bad] = ["good", "bad"].map(Image::small);
    assert_eq!(there.push("app", "good", &good).await.unwrap(), 201);
    assert_eq!(there.push("app", "bad", &bad).await.unwrap(), 201);
    let hex = bad.blobs[1].0.hex();
    let blob = format!("docker/registry/v2/blobs/sha256/{}/{hex}/data", &hex[..2]);
    std::fs::write(theirs.dir().join(blob), vec![b'x'; bad.blobs[1].1.len()]).unwrap();
    let output = import(&ours, &[&theirs.dir().display().to_string()]);
    assert_eq!(output.status.code(), Some(1), "{}", said(&output));
    let report = json(&output);
    assert_eq!(report["copied"], 1, "{report}");
    assert_eq!(report["differences"][0]["image"], "app:bad", "{report}");
    ours.client(0).pull("app", "good", &good).await.unwrap();
}

struct Going(std::process::Child);

impl Drop for Going {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Clients change over one by one: whichever side they push to, the other one has it soon.
#[tokio::test(flavor = "multi_thread")]
async fn an_old_registry_and_this_one_follow_each_other() {
    let (theirs, ours) = (Distribution::start().await, Cluster::start(2).await);
    let (there, here) = (Client::new(&theirs.host()), ours.client(1));
    let going = ["import", "export"].map(|way| {
        let mut command = command(&[way, &theirs.host(), "--every", "500ms"]);
        command.args(["--server", &ours.servers()]);
        Going(
            command
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()
                .unwrap(),
        )
    });
    for (n, (from, to)) in [(&there, &here), (&here, &there), (&there, &here)]
        .iter()
        .enumerate()
    {
        let image = Image::small(&n.to_string());
        assert_eq!(from.push("team/app", "latest", &image).await.unwrap(), 201);
        eventually("the other side has it", PATIENCE, || async {
            to.pull("team/app", "latest", &image).await.ok()
        })
        .await;
        from.pull("team/app", "latest", &image).await.unwrap();
    }
    drop(going);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_of_another_tool_is_read_as_it_is() {
    let (theirs, ours) = (Distribution::start().await, Cluster::start(1).await);
    let there = Client::new(&theirs.host());
    let image = Image::small("listed");
    for tag in ["v1.0", "v2.0", "latest"] {
        assert_eq!(there.push("team/app", tag, &image).await.unwrap(), 201);
    }
    let dir = tempfile::tempdir().unwrap();
    let list = dir.path().join("sync.yml");
    let text = format!(
        "{}:\n  tls-verify: false\n  images-by-semver:\n    team/app: \">= 2\"\n",
        theirs.host()
    );
    std::fs::write(&list, text).unwrap();
    moved(&import(&ours, &[&list.display().to_string(), "old"]), 0, 1);
    ours.client(0)
        .pull("old/team/app", "v2.0", &image)
        .await
        .unwrap();
    std::fs::write(&list, "a.example:\n  imagse: {}\n").unwrap();
    let refused = import(&ours, &[&list.display().to_string()]);
    assert_eq!(refused.status.code(), Some(2));
    assert!(said(&refused).contains("line 2"), "{}", said(&refused));
}

/// Whoever had a password there has it here.
#[tokio::test(flavor = "multi_thread")]
async fn users_come_along_with_their_passwords() {
    let ours = Cluster::start_with_accounts(2, &[]).await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("htpasswd");
    // htpasswd -nbB ann "a secret of hers"
    let ann = "ann:$2y$05$abcdefghijklmnopqrstuu/W4Y5EQ82gPkJzZAmO6/WVhJJXfdi5q";
    std::fs::write(&file, format!("{ann}\r\nbob:$apr1$x$y\r\n")).unwrap();
    let file = file.display().to_string();
    let user = format!("admin:{ADMIN_PASSWORD}");
    let import = |more: &[&str]| {
        let words = ["user", "import", &file, "--grant", "team/*:pull,push"];
        let output = roadstead(&ours, &[&words[..], &["--user", &user], more].concat());
        assert!(output.status.success(), "{}", said(&output));
        said(&output)
    };
    assert!(import(&["--dry-run"]).contains("ann   new"));
    let told = import(&[]);
    assert!(
        told.contains("ann   may log in") && told.contains("bob   left out"),
        "{told}"
    );
    assert!(import(&[]).contains("ann   is here already"));
    let client = ours.client(1).anonymous();
    let image = Image::small("ours");
    let hers = client.logged_in("ann", "a secret of hers");
    eventually("the other region knows her", PATIENCE, || async {
        let pushed = hers.push("team/app", "v1", &image).await.ok()?;
        (pushed == 201).then_some(())
    })
    .await;
    let wrong = client.logged_in("ann", "a secret of his");
    assert_eq!(
        wrong.manifest("team/app", "v1").await.unwrap().status(),
        401
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_registry_moves_in_from_its_bucket() {
    let (objects, ours) = (Objects::s3().await, Cluster::start(1).await);
    let theirs = Distribution::start().await;
    let dir = tempfile::tempdir().unwrap();
    let image = layout(&dir, "image", &["amd64", "arm64"]);
    Skopeo
        .push(&image, &format!("{}/team/app:v1", theirs.host()))
        .unwrap();
    objects.upload(&theirs.dir(), "old").await;
    drop(theirs);
    let mut import = command(&["import", "s3://images/old", "-o", "json"]);
    import.args(["--server", &ours.servers()]);
    import.envs(objects.credentials());
    moved(&run(&mut import), 0, 1);
    let here = format!("{}/team/app:v1", ours.registry(0));
    Skopeo.pull(&here, &image).unwrap();
}

/// Otherwise what somebody has only looked at would be lost with the old registry.
#[tokio::test(flavor = "multi_thread")]
async fn an_import_brings_all_while_the_old_registry_is_open() {
    let (theirs, ours) = (Distribution::start().await, Cluster::start(2).await);
    let dir = tempfile::tempdir().unwrap();
    let image = layout(&dir, "image", &["amd64", "arm64"]);
    let (there, here) = (Client::new(&theirs.host()), ours.client(0));
    Skopeo
        .push(&image, &format!("{}/team/app:v1", theirs.host()))
        .unwrap();
    let single = Image::new("single", vec![random_bytes(1, 50_000)]);
    assert_eq!(there.push("team/app", "v2", &single).await.unwrap(), 201);
    let url = format!("http://{}", theirs.host());
    let open = [
        "upstream", "add", "old", &url, "--prefix", "", "--open", "true", "-o", "json",
    ];
    done(&roadstead(&ours, &open));
    for tag in ["v1", "v2"] {
        assert_eq!(here.manifest("team/app", tag).await.unwrap().status(), 200);
    }
    let plan = done(&import(&ours, &[&theirs.host(), "--dry-run"]));
    assert_eq!(plan["different"], 2, "{plan}");
    moved(&import(&ours, &[&theirs.host()]), 0, 2);
    moved(&import(&ours, &[&theirs.host(), "--dry-run"]), 2, 0);
    done(&roadstead(
        &ours,
        &["upstream", "remove", "old", "-o", "json"],
    ));
    drop(theirs);
    Skopeo
        .pull(&format!("{}/team/app:v1", ours.registry(1)), &image)
        .unwrap();
    ours.client(1)
        .pull("team/app", "v2", &single)
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn who_may_push_may_import() {
    let theirs = Distribution::start().await;
    let ours = Cluster::start_with_accounts(1, &[]).await;
    let image = Image::small("theirs");
    let there = Client::new(&theirs.host());
    assert_eq!(there.push("app", "v1", &image).await.unwrap(), 201);
    let admin = format!("admin:{ADMIN_PASSWORD}");
    let secret = |name: &str, grant: &str| {
        let make = [
            "token", "create", name, "--grant", grant, "--user", &admin, "-o", "json",
        ];
        let made = done(&roadstead(&ours, &make));
        made["secret"].as_str().unwrap().to_owned()
    };
    let [may, may_not] = [secret("mover", "*:pull,push"), secret("reader", "*:pull")];
    moved(
        &import(&ours, &[&theirs.host(), "one", "--user", &admin]),
        0,
        1,
    );
    moved(
        &import(&ours, &[&theirs.host(), "two", "--token", &may]),
        0,
        1,
    );
    moved(
        &import(
            &ours,
            &[&theirs.host(), "two", "--user", &format!("mover:{may}")],
        ),
        1,
        0,
    );
    let refused = import(&ours, &[&theirs.host(), "three", "--token", &may_not]);
    assert_eq!(refused.status.code(), Some(1), "{}", said(&refused));
    assert_eq!(json(&refused)["different"], 1);
}
