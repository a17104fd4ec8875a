//! Tests redirects to a bucket with the latest containerd, which restricts their destinations.

use std::net::Ipv4Addr;
use std::time::Duration;

use crate::harness::cluster::Cluster;
use crate::harness::containerd::Containerd;
use crate::harness::daemons::TlsProxy;
use crate::harness::layouts::Layout;
use crate::harness::object_stores::TestObjectStore;
use crate::harness::ports::free_port;
use crate::harness::tools::{Skopeo, Tool};
use crate::harness::wait::eventually;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs `.ci/install containerd_2`"]
async fn containerd_pulls_over_https_although_the_bucket_has_no_tls() {
    let objects = TestObjectStore::s3().await;
    let address = free_port(Ipv4Addr::LOCALHOST);
    let url = format!("https://localhost:{}", address.port());
    let plain_host = free_port(Ipv4Addr::LOCALHOST).to_string();
    let urls = format!("{url},http://{plain_host}");
    let env = [
        ("ROADSTEAD_BLOBS__REDIRECT", "true"),
        ("ROADSTEAD_REGISTRY__EXTERNAL_URLS", urls.as_str()),
    ];
    let cluster = Cluster::start_each(&[objects.settings("r1")], &env).await;
    let registry = cluster.registry(0);
    let targets = std::slice::from_ref(&registry);
    let proxy = TlsProxy::start_at(vec![address], targets, &["localhost"]).await;
    let dir = tempfile::tempdir().unwrap();
    let image = Layout::new(dir.path(), "redirect", &["amd64"], &[2 << 20]);
    Skopeo.push(&image, &format!("{registry}/app:v1")).unwrap();

    // A client without TLS is redirected, so the pull below meets a node that could redirect it.
    let blobs = std::fs::read_dir(image.dir.join("blobs/sha256"))
        .unwrap()
        .flatten();
    let layer = blobs.max_by_key(|blob| blob.metadata().unwrap().len());
    let hash = layer.unwrap().file_name().into_string().unwrap();
    let layer_url = format!("http://{registry}/v2/app/blobs/sha256:{hash}");
    let http = reqwest::Client::builder().redirect(reqwest::redirect::Policy::none());
    let http = http.no_proxy().build().unwrap();
    let is_redirected = || async {
        let request = http.get(&layer_url).header("host", &plain_host);
        (request.send().await.ok()?.status() == 307).then_some(())
    };
    eventually("the node redirects", Duration::from_secs(60), is_redirected).await;

    // containerd allows plain HTTP for references to localhost, so the image has another name.
    let hosts = dir.path().join("certs.d");
    let host_dir = hosts.join("registry.example");
    std::fs::create_dir_all(&host_dir).unwrap();
    let file = format!("server = {url:?}\nca = {:?}\n", proxy.certificate());
    std::fs::write(host_dir.join("hosts.toml"), file).unwrap();
    let containerd = Containerd::start_latest().await;
    containerd
        .fetch(&hosts, "registry.example/app:v1", &image)
        .unwrap();
}
