//! Benchmarks migrating a whole registry into an empty node. `roadstead import` is killed ten times
//! along the way, while skopeo and regsync run uninterrupted.
//!
//! `ROADSTEAD_ROUNDS` sets the number of repositories, each with 20 tags and 200 MB.

use std::process::{Command, Stdio};
use std::time::Duration;

use roadstead::model::oci::{referrers_tag, signature_tag};

use crate::baselines::{Baseline, DISTRIBUTION_2, Mode};
use crate::connection::Connection;
use crate::harness::client::{Image, random_bytes};
use crate::harness::cluster::Cluster;
use crate::harness::commands::expect_success;
use crate::harness::images::{run, run_checked};
use crate::harness::rounds;
use crate::harness::tools::go_daemon;
use crate::harness::wait::eventually;
use crate::report::Row;
use crate::{Testbed, seconds};

const TAGS: usize = 20;
const KILLS: usize = 10;

fn name(repository: usize) -> String {
    format!("bench/app{repository:04}")
}

/// Fills a repository with twelve images and four two-platform indexes, all on one base layer. The
/// indexes are signed, half by signature tag and half by referrer.
fn fill(connection: &mut Connection, repository: usize) {
    let (name, seed) = (name(repository), repository as u64 * 100);
    let base = random_bytes(seed, 20_000_000);
    let images = (1..=20).map(|n| {
        let mut image = Image::new(
            &format!("{name} {n}"),
            vec![base.clone(), random_bytes(seed + n, 9_000_000)],
        );
        // The base is pushed once.
        if n > 1 {
            image.blobs.remove(1);
        }
        image
    });
    let images: Vec<Image> = images.collect();
    let mut push = |tag: Option<String>, image: &Image| {
        connection.push(
            &name,
            &tag.unwrap_or_else(|| image.digest.to_string()),
            image,
        )
    };
    for (n, image) in images.iter().enumerate() {
        push((n < 12).then(|| format!("v{n}")), image);
    }
    for (n, pair) in images[12..].chunks(2).enumerate() {
        let index = Image::index(&[("amd64", &pair[0]), ("arm64", &pair[1])]);
        push(Some(format!("index{n}")), &index);
        let salt = index.digest.to_string();
        if n % 2 == 0 {
            push(Some(signature_tag(&index.digest)), &Image::small(&salt));
        } else {
            let signature = index.referrer(&salt);
            push(None, &signature);
            push(
                Some(referrers_tag(&index.digest)),
                &Image::index(&[("unknown", &signature)]),
            );
        }
    }
}

/// Runs `import` to completion, killing and restarting it after each eleventh of the tags.
fn import_with_kills(bed: &Testbed, cluster: &Cluster, import: &mut Command, tags: usize) {
    let client = cluster.client(0);
    for kill in 1..=KILLS {
        let mut running = import
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("start the import");
        let next_tag = tags * kill / (KILLS + 1);
        let list = format!("/v2/{}/tags/list", name(next_tag / TAGS));
        bed.run(eventually(
            "more tags are imported",
            Duration::from_secs(600),
            || async {
                (client.json(&list).await?["tags"].as_array()?.len() > next_tag % TAGS)
                    .then_some(())
            },
        ));
        running.kill().expect("kill own child");
        running.wait().expect("reap own child");
    }
    run_checked(import.stdout(Stdio::piped()).stderr(Stdio::piped()));
}

fn skopeo(from: &str, cluster: &Cluster, repositories: usize) {
    let names: String = (0..repositories)
        .map(|n| format!("    {}: []\n", name(n)))
        .collect();
    let list = cluster.dir().join("list.yml");
    std::fs::write(
        &list,
        format!("{from}:\n  tls-verify: false\n  images:\n{names}"),
    )
    .expect("write a list");
    let mut copy = Command::new("skopeo");
    copy.args([
        "sync",
        "--all",
        "--preserve-digests",
        "--src=yaml",
        "--dest=docker",
    ]);
    run_checked(
        copy.arg("--dest-tls-verify=false")
            .arg(list)
            .arg(format!("{}/bench", cluster.registry(0))),
    );
}

fn regsync(from: &str, cluster: &Cluster) {
    let (to, list) = (cluster.registry(0), cluster.dir().join("list.yml"));
    let hosts = [from, &to]
        .map(|host| format!("  - registry: {host}\n    tls: disabled\n"))
        .concat();
    let text = format!(
        "version: 1\ncreds:\n{hosts}sync:\n  - source: {from}\n    target: {to}\n    type: registry\n"
    );
    std::fs::write(&list, text).expect("write a list");
    run_checked(go_daemon("regsync").args(["once", "--config"]).arg(list));
}

pub fn import(bed: &Testbed) {
    let source = Baseline::distribution(DISTRIBUTION_2, Mode::Plain);
    let repositories = rounds(5);
    let mut connection = Connection::new(source.address);
    (0..repositories).for_each(|n| fill(&mut connection, n));
    let (from, tags) = (source.address.to_string(), repositories * TAGS);
    let dir = source.dir.path().join("data").display().to_string();
    let measure_and_verify = |label: &str, copy: &dyn Fn(&Cluster)| {
        let cluster = bed.cluster(1);
        let elapsed = seconds(|| copy(&cluster));
        let mut finish = bed.command(&["import", "finish", &from, "--dry-run", "-o", "json"]);
        assert_eq!(
            expect_success(&run(finish.args(["--server", &cluster.servers()])))["same"],
            tags
        );
        println!("{label}: {elapsed:.1} s; verified {tags} tags in {repositories} repositories");
        elapsed
    };
    let variants = [
        ("Import from a URL, killed ten times", vec![from.as_str()]),
        ("Import from a directory, killed ten times", vec![&dir]),
        ("Import with --link, killed ten times", vec![&dir, "--link"]),
    ];
    let measured = variants.map(|(label, args)| {
        let copy = |cluster: &Cluster| {
            let mut import = bed.command(&["import"]);
            if args.contains(&"--link") {
                import.arg("--data-dir").arg(cluster.data_dir(0))
            } else {
                import.args(["--server", &cluster.servers()])
            };
            import_with_kills(bed, cluster, import.args(&args), tags);
        };
        (label, measure_and_verify(label, &copy))
    });
    let skopeo = measure_and_verify("skopeo sync", &|cluster| {
        skopeo(&from, cluster, repositories)
    });
    let regsync = measure_and_verify("regsync", &|cluster| regsync(&from, cluster));
    for (label, elapsed) in measured {
        let row = Row::new(label, elapsed, "s").baseline("skopeo sync", skopeo);
        bed.report(row.baseline("regsync", regsync));
    }
}
