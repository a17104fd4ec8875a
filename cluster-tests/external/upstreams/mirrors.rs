//! Tests the Docker Hub mirror configurations that `roadstead upstream client` prints.
//!
//! The fake Docker Hub is stopped once the image is cached, and the internet is unreachable, so a
//! pull can succeed only through the mirror.

use std::collections::BTreeMap;
use std::path::Path;

use serde::Deserialize;

use crate::harness::admin::{set_visibility, token};
use crate::harness::buildkit::BuildKit;
use crate::harness::cluster::{ADMIN_PASSWORD, Cluster};
use crate::harness::commands::{command, expect_success, output_text, roadstead, run_line};
use crate::harness::containerd::Containerd;
use crate::harness::daemons::{Docker, UNREACHABLE_PROXY};
use crate::harness::layouts::Layout;
use crate::harness::mock_upstream::MockUpstream;
use crate::harness::tools::{Skopeo, Tool, command_with_timeout, try_run as told};
use crate::harness::user::User;

const IMAGE_NAME: &str = "docker.io/team/app:v1";

struct Fixture {
    cluster: Cluster,
    image: Layout,
    dir: tempfile::TempDir,
}

impl Fixture {
    /// Starts a mirror cluster and caches the image in it.
    async fn new() -> Fixture {
        let upstream = Cluster::start(1).await;
        let hub = MockUpstream::in_front_of(&upstream.registry(0)).await;
        let cluster = Cluster::start(2).await;
        let add = [
            "upstream",
            "add",
            "hub",
            "docker.io",
            "--address",
            &hub.url(),
            "--mirror",
            "localhost",
            "-o",
            "json",
        ];
        expect_success(&roadstead(&cluster, &add));
        let dir = tempfile::tempdir().unwrap();
        let image = Layout::new(dir.path(), "image", &["amd64"], &[2000, 3000]);
        let upstream_ref = format!("{}/team/app:v1", upstream.registry(0));
        Skopeo.push(&image, &upstream_ref).unwrap();
        let mirror_ref = format!("{}/hub/team/app:v1", cluster.registry(0));
        Skopeo.pull(&mirror_ref, &image).unwrap();
        Fixture {
            cluster,
            image,
            dir,
        }
    }

    /// Returns the mirror configuration for `client`.
    fn client_config(&self, client: &str) -> String {
        let printed = roadstead(&self.cluster, &["upstream", "client", client]);
        assert!(printed.status.success(), "{}", output_text(&printed));
        String::from_utf8(printed.stdout).unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn podman_containerd_and_docker_use_mirror() {
    let fixture = Fixture::new().await;
    let dir = fixture.dir.path();
    // Podman, CRI-O and skopeo read this file with the same library.
    let conf = dir.join("registries.conf");
    let file = fixture.client_config("podman");
    let (upstream_section, _) = file.split_once("[[registry.mirror]]").unwrap();
    assert!(
        !upstream_section.contains("insecure"),
        "only the mirror may be insecure: {file}"
    );
    std::fs::write(&conf, file).unwrap();
    let mut copy = command_with_timeout("skopeo");
    copy.env("HTTPS_PROXY", UNREACHABLE_PROXY);
    copy.arg("--registries-conf").arg(&conf);
    copy.args([
        "copy",
        "--preserve-digests",
        &format!("docker://{IMAGE_NAME}"),
    ]);
    told(copy.arg(format!("oci:{}:t", dir.join("pulled").display()))).unwrap();
    fixture.image.verify_blobs_in(&dir.join("pulled")).unwrap();

    let hosts = dir.join("certs.d/docker.io");
    std::fs::create_dir_all(&hosts).unwrap();
    std::fs::write(
        hosts.join("hosts.toml"),
        fixture.client_config("containerd"),
    )
    .unwrap();
    let containerd = Containerd::start().await.with_mirrors(&dir.join("certs.d"));
    containerd.pull(IMAGE_NAME, &fixture.image).unwrap();

    let docker = Docker::start_with_config(&fixture.client_config("docker")).await;
    docker.pull(IMAGE_NAME, &fixture.image).unwrap();
}

/// Reproduces the `hosts.toml` from Talos' `GenerateHosts`, whose code is unavailable to the tests.
fn talos_hosts(file: &str) -> String {
    let (before, endpoints) = file.split_once("        endpoints:\n").unwrap();
    let expected_suffix = "\nmachine:\n  registries:\n    mirrors:\n      docker.io:\n";
    assert!(before.ends_with(expected_suffix), "{file}");
    let endpoints = endpoints.strip_suffix("        overridePath: true\n");
    let mut hosts = "[host]\n".to_owned();
    for line in endpoints.unwrap().lines() {
        let endpoint = line.strip_prefix("          - \"").unwrap();
        let endpoint = endpoint.strip_suffix('"').unwrap();
        hosts += &format!(
            "  [host.'{endpoint}']\n    capabilities = ['pull', 'resolve']\n    override_path = true\n"
        );
    }
    hosts
}

#[tokio::test(flavor = "multi_thread")]
async fn containerd_uses_talos_mirror_config() {
    let fixture = Fixture::new().await;
    let certs = fixture.dir.path().join("certs.d");
    std::fs::create_dir_all(certs.join("docker.io")).unwrap();
    let hosts = talos_hosts(&fixture.client_config("talos"));
    std::fs::write(certs.join("docker.io/hosts.toml"), hosts).unwrap();
    let containerd = Containerd::start().await.with_mirrors(&certs);
    containerd.pull(IMAGE_NAME, &fixture.image).unwrap();
}

/// The part of `registries.yaml` that k3s documents under "Private Registry Configuration".
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct K3sRegistries {
    mirrors: BTreeMap<String, K3sMirror>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct K3sMirror {
    endpoint: Vec<String>,
}

/// k3s itself does not run. It passes an endpoint with a path to containerd with `override_path`.
#[tokio::test(flavor = "multi_thread")]
async fn k3s_mirror_config_has_the_documented_format() {
    let fixture = Fixture::new().await;
    let registries: K3sRegistries = serde_saphyr::from_str(&fixture.client_config("k3s")).unwrap();
    let mirror = &registries.mirrors["docker.io"];
    assert_eq!(mirror.endpoint.len(), 2);
    let certs = fixture.dir.path().join("certs.d");
    std::fs::create_dir_all(certs.join("docker.io")).unwrap();
    let host = |endpoint: &String| format!("[host.{endpoint:?}]\noverride_path = true\n");
    let hosts = String::from_iter(mirror.endpoint.iter().map(host));
    std::fs::write(certs.join("docker.io/hosts.toml"), hosts).unwrap();
    let containerd = Containerd::start().await.with_mirrors(&certs);
    containerd.pull(IMAGE_NAME, &fixture.image).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "`just long clients` builds BuildKit for it"]
async fn buildkit_uses_mirror() {
    let fixture = Fixture::new().await;
    let buildkit = BuildKit::start_with_config(&fixture.client_config("buildkit")).await;
    buildkit.pull(IMAGE_NAME, &fixture.image).unwrap();
}

/// Pulls `docker.io/library/app:v1` with a `registries.conf` or a `hosts.toml`.
fn pull_with(
    config: &str,
    containerd: &Containerd,
    dir: &Path,
    image: &Layout,
) -> Result<(), String> {
    let file = dir.join("docker.io/hosts.toml");
    std::fs::create_dir_all(dir.join("docker.io")).unwrap();
    std::fs::write(&file, config).unwrap();
    let name = "docker.io/library/app:v1";
    if !config.contains("[[registry]]") {
        return containerd.pull(name, image);
    }
    let root = tempfile::tempdir().unwrap();
    let mut podman = command_with_timeout("podman");
    podman
        .env("HTTPS_PROXY", UNREACHABLE_PROXY)
        .env("CONTAINERS_REGISTRIES_CONF", file);
    podman
        .arg("--root")
        .arg(root.path())
        .arg("--runroot")
        .arg(root.path().join("run"));
    told(podman.args(["--storage-driver=vfs", "pull", name])).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn podman_containerd_and_docker_use_every_url_format_with_accounts() {
    let (origin, cluster) = tokio::join!(Cluster::start(1), Cluster::start_with_accounts(1, &[]));
    // `hub` is what the clients fall back to. Docker cannot be redirected, and has no way to the real one.
    let hub = MockUpstream::in_front_of(&origin.registry(0)).await;
    let (admin, dir, host) = (cluster.client(0), cluster.dir(), cluster.registry(0));
    let run = |line: &str| {
        told(command(&Vec::from_iter(line.split(' '))).args([
            "--server",
            &host,
            "--user",
            &format!("admin:{ADMIN_PASSWORD}"),
        ]))
        .unwrap()
    };
    run(&format!(
        "upstream add hub docker.io --mirror localhost --address {}",
        origin.servers()
    ));
    let image = Layout::new(dir, "image", &["amd64"], &[2000]);
    Skopeo
        .push(&image, &format!("{}/library/app:v1", origin.registry(0)))
        .unwrap();
    let (alias, secret) = (
        host.replace("127.0.0.1", "localhost"),
        token(&admin, "node", &["hub/*:pull"]).await,
    );
    let containerd = Containerd::start().await.with_mirrors(dir);
    let docker = Docker::start_with_config(&run("upstream client docker")).await;
    let hosts = |url: String| {
        format!(
            "server = {:?}\n[host.\"http://{url}\"]\noverride_path = {}\n",
            hub.url(),
            url.contains("/v2")
        )
    };
    let conf = |url: &str| {
        format!(
            "[[registry]]\nprefix = \"docker.io\"\nlocation = {:?}\ninsecure = true\n[[registry.mirror]]\nlocation = {url:?}\ninsecure = true\n",
            hub.host()
        )
    };
    let mut configs = vec![
        (&alias, conf(&alias)),
        (&host, conf(&format!("{host}/hub"))),
        (&alias, hosts(alias.clone())),
    ];
    configs.extend(
        [
            "",
            "/v2/hub",
            "/hub",
            "/repository/hub",
            "/artifactory/api/docker/hub",
        ]
        .map(|path| (&host, hosts(format!("{host}{path}")))),
    );
    for visibility in ["private", "public"] {
        set_visibility(&admin, "hub", visibility).await;
        let user = |host: &str| {
            if visibility == "public" {
                User::new()
            } else {
                User::with_credentials(host, "node", &secret)
            }
        };
        for (host, config) in &configs {
            let pulled = user(host).run_as(|| pull_with(config, &containerd, dir, &image));
            assert_eq!(
                (pulled, hub.count_requests("")),
                (Ok(()), 0),
                "{visibility}: {config}"
            );
        }
        for (host, name) in [(&host, "hub/app"), (&alias, "app")] {
            user(host)
                .run_as(|| docker.pull(&format!("{host}/{name}:v1"), &image))
                .unwrap();
        }
    }
    for user in [
        User::new(),
        User::with_credentials("https://index.docker.io/v1/", "stranger", "for-docker-hub"),
    ] {
        user.run_as(|| docker.pull("app:v1", &image)).unwrap();
    }
    // Docker 25 and later take the realm from a mirror's path, and keep their own scope.
    let ping = admin.anonymous().get("/repository/hub/v2/").await.unwrap();
    assert!(
        ping.headers()["www-authenticate"]
            .to_str()
            .unwrap()
            .contains("/token?upstream=hub\"")
    );
    let get = || {
        admin
            .anonymous()
            .request(reqwest::Method::GET, "/v2/hub/app/manifests/v1")
    };
    for (visibility, foreign) in [("private", 401), ("public", 200)] {
        set_visibility(&admin, "hub", visibility).await;
        for (request, status) in [
            (get().bearer_auth("QQ=="), foreign),
            (get().basic_auth("other", Some("x")), foreign),
            (get().basic_auth("node", Some("x")), 401),
            (get().bearer_auth("rst_revoked"), 401),
        ] {
            assert_eq!(request.send().await.unwrap().status(), status);
        }
    }

    let generated =
        ["containerd", "podman"].map(|client| run(&format!("upstream client {client} --enforce")));
    let peer = MockUpstream::in_front_of(&origin.registry(0)).await;
    let agent = dir.join("agent");
    run(&format!(
        "credential-provider install --hosts-dir {} --host docker.io --enforce docker.io --peer-mirror {}",
        agent.display(),
        peer.url()
    ));
    let installed = std::fs::read_to_string(agent.join("docker.io/hosts.toml")).unwrap();
    for config in generated.iter().chain([&installed]) {
        pull_with(config, &containerd, dir, &image).unwrap();
    }
    assert!(peer.count_requests("/blobs/") > 0 && peer.count_requests("/manifests/v1") == 0);
    run("policy set hub findings=high");
    for config in generated.iter().chain([&installed]) {
        let error = pull_with(config, &containerd, dir, &image).unwrap_err();
        assert!(
            (error.contains("403") || error.contains("denied")) && !error.contains("proxy"),
            "{error}"
        );
    }
    pull_with(&run("upstream client containerd"), &containerd, dir, &image)
        .expect("the default falls back");
    run("policy unset hub findings");
    run("image block hub/app:v1 --reason INC-1 --yes");
    pull_with(&run("upstream client containerd"), &containerd, dir, &image)
        .expect("also from a block");
    let text = run("image pulls hub/app:v1");
    assert!(
        text.lines()
            .any(|line| line.contains("127.0.0.1") && line.contains("INC-1")),
        "{text}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn containerd_gets_the_image_that_it_names_and_follows_a_moved_tag() {
    let (origin, cluster) = tokio::join!(Cluster::start(1), Cluster::start(1));
    let (dir, host) = (cluster.dir(), "registry.acme.example");
    let run = |line: String| run_line(&cluster, &line, true);
    run(format!(
        "upstream add acme {host} --address {}",
        origin.servers()
    ));
    let certs = dir.join("certs.d");
    let file = certs.join(host).join("hosts.toml");
    let installed = |options: &str| {
        run(format!(
            "credential-provider install --hosts-dir {} --host {host}{options}",
            certs.display()
        ));
        std::fs::read_to_string(&file).unwrap()
    };
    let printed = |options: &[&str]| {
        let output = roadstead(
            &cluster,
            &[&["upstream", "client", "containerd", "acme"], options].concat(),
        );
        // Only Roadstead may serve the pull.
        String::from_utf8(output.stdout)
            .unwrap()
            .replace(&origin.servers(), UNREACHABLE_PROXY)
    };
    let generated = [
        installed(""),
        installed(&format!(" --enforce {host}")),
        printed(&[]),
        printed(&["--enforce"]),
    ];
    let server = cluster.servers();
    let released = [
        format!("[host.\"{server}\"]\ncapabilities = [\"pull\", \"resolve\"]\n"),
        format!(
            "[host.\"{server}/v2/acme\"]\ncapabilities = [\"pull\", \"resolve\"]\noverride_path = true\n"
        ),
    ];
    let containerd = Containerd::start().await.with_mirrors(&certs);
    let push = |name: &'static str, size: usize| {
        let image = Layout::new(dir, &format!("image-{size}"), &["amd64"], &[size]);
        Skopeo
            .push(&image, &format!("{}/{name}", origin.registry(0)))
            .unwrap();
        (name, image)
    };
    let pull_all = |configs: &[String], images: &[(&str, Layout)]| {
        for config in configs {
            std::fs::write(&file, config).unwrap();
            for (name, image) in images {
                assert_eq!(
                    containerd.pull(&format!("{host}/{name}"), image),
                    Ok(()),
                    "{name}: {config}"
                );
            }
        }
    };
    let mut twins = [push("web:1.4.0", 1001), push("acme/web:1.4.0", 1002)];
    let single = [push("api:1", 1003), push("acme/db:1", 1004)];
    pull_all(&generated, &twins);
    pull_all(&released, &single);

    twins[1] = push("acme/web:1.4.0", 1005);
    // The result of the last check lasts at most this long.
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    pull_all(&generated[..1], &twins);

    drop(origin);
    pull_all(&generated[1..3], &twins);
    pull_all(&released, &single);
}
