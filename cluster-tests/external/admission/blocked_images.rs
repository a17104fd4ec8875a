//! Tests pull policies with real clients: disguised images, chart pushes, and deletion of blocked
//! images.

use serde_json::json;

use crate::harness::admin::{push_small_image, put_policy, token};
use crate::harness::client::{Image, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::images::podman;
use crate::harness::tools::{Crane, Oras, Skopeo, Tool, go_command, regctl, try_run};
use crate::harness::user::User;

/// A public key that signs nothing.
const KEY: &str = "MCowBQYDK2VwAyEAAeA4r/V01Ig5jqr9w1UK+T4i2ldFBvFH2sBNW6UeTY4=";

#[tokio::test(flavor = "multi_thread")]
async fn podman_cannot_pull_a_disguised_image_under_either_policy() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    let credentials = format!("owner:{}", token(&admin, "owner", &["*:admin"]).await);
    let (mut archive, mut header) = (tar::Builder::new(Vec::new()), tar::Header::new_ustar());
    header.set_size(2);
    header.set_mode(0o755);
    archive.append_data(&mut header, "run", &b"#!"[..]).unwrap();
    let layer = archive.into_inner().unwrap();
    let rootfs = json!({"type": "layers", "diff_ids": [sha256(&layer).to_string()]});
    let config = json!({"architecture": "amd64", "os": "linux", "rootfs": rootfs}).to_string();
    let image = (
        "application/vnd.oci.image.config.v1+json",
        config.as_bytes(),
    );
    let empty = ("application/vnd.oci.empty.v1+json", &b"{}"[..]);
    let cosign = "application/vnd.dev.cosign.simplesigning.v1+json";
    put_policy(
        &admin,
        "signed",
        json!({"signed-by": KEY, "unsigned": "refuse"}),
    )
    .await;
    put_policy(&admin, "scanned", json!({"findings": "high"})).await;

    let subject = Image::small("subject");
    for (tag, config, layer_type, is_runnable) in [
        (
            "json",
            image,
            "application/vnd.oci.image.layer.v1.tar+json",
            true,
        ),
        ("cosign", image, cosign, true),
        (
            "artifact",
            empty,
            "application/vnd.oci.image.layer.v1.tar",
            false,
        ),
    ] {
        let disguised = Image::with_media_types(config, (layer_type, &layer), &subject);
        for repository in ["free", "signed", "scanned"] {
            assert_eq!(admin.push(repository, tag, &disguised).await.unwrap(), 201);
            let storage = tempfile::tempdir().unwrap();
            let pulled = try_run(
                podman(storage.path())
                    .args(["pull", "--tls-verify=false", "--creds", &credentials])
                    .arg(format!("{}/{repository}:{tag}", cluster.registry(0))),
            );
            let expected = is_runnable && repository == "free";
            assert_eq!(pulled.is_ok(), expected, "{repository}:{tag}: {pulled:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn real_clients_can_attach_to_and_delete_a_blocked_image() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let (admin, registry) = (cluster.client(0), cluster.registry(0));
    let settings = json!({"signed-by": KEY, "unsigned": "refuse", "findings": "high"});
    put_policy(&admin, "team", settings).await;
    let login = async |name: &str, grant: &str| {
        User::with_credentials(&registry, name, &token(&admin, name, &[grant]).await)
    };
    let owner = login("owner", "team/*:admin").await;
    let ci = login("ci", "team/*:pull,push").await;

    let image = push_small_image(&cluster, "team/app").await;
    let name = format!("{registry}/team/app:v1");
    std::fs::write(ci.home().join("sbom.xml"), "<bom/>").unwrap();
    let attach = [
        "attach",
        "--plain-http",
        "--artifact-type",
        "application/vnd.cyclonedx+xml",
    ];
    ci.run_as(|| {
        try_run(
            go_command("oras")
                .args(attach)
                .args([&name, "sbom.xml"])
                .current_dir(ci.home()),
        )
    })
    .unwrap();
    let path = format!("/v2/team/app/referrers/{}", image.digest);
    let referrers = admin.json(&path).await.unwrap();
    let sbom = referrers["manifests"][0]["digest"].as_str().unwrap();
    assert_eq!(
        admin.manifest("team/app", sbom).await.unwrap().status(),
        200
    );

    let regctl_delete = |name: &str| {
        let delete = ["image", "delete", "--force-tag-dereference", name];
        Some(try_run(regctl(name).args(delete)).map(drop))
    };
    for tool in ["skopeo", "crane", "oras", "regctl"] {
        let repository = format!("team/{tool}");
        push_small_image(&cluster, &repository).await;
        let name = format!("{registry}/{repository}:v1");
        let deleted = owner.run_as(|| match tool {
            "skopeo" => Skopeo.delete(&name),
            "crane" => Crane.delete(&name),
            "oras" => Oras.delete(&name),
            _ => regctl_delete(&name),
        });
        assert_eq!(deleted, Some(Ok(())));
        assert_eq!(
            admin.manifest(&repository, "v1").await.unwrap().status(),
            404
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn helm_can_push_an_unsigned_chart_but_cannot_pull_it() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let (admin, registry) = (cluster.client(0), cluster.registry(0));
    let settings = json!({"signed-by": KEY, "unsigned": "refuse", "findings": "high"});
    put_policy(&admin, "team", settings).await;
    let secret = token(&admin, "ci", &["team/*:pull,push"]).await;
    let ci = User::with_credentials(&registry, "ci", &secret);
    let source = ci.home().join("app");
    std::fs::create_dir(&source).unwrap();
    let chart = "apiVersion: v2\nname: app\nversion: 1.0.0\n";
    std::fs::write(source.join("Chart.yaml"), chart).unwrap();
    let helm =
        |args: &[&str]| ci.run_as(|| try_run(go_command("helm").args(args).current_dir(ci.home())));
    helm(&["package", "app"]).unwrap();

    let target = format!("oci://{registry}/team");
    // The second push finds the manifest, and only tags it.
    for _ in 0..2 {
        helm(&["push", "app-1.0.0.tgz", &target, "--plain-http"]).unwrap();
    }
    let name = format!("{target}/app");
    let error = helm(&["pull", &name, "--version=1.0.0", "--plain-http"]).unwrap_err();
    assert!(error.contains("is not signed"), "{error}");
}
