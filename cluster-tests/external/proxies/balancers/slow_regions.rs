//! Tests that the load balancers wait for regions that are slow, and leave a region that is silent.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{join, join_all};
use reqwest::{Method, Response, Version};
use roadstead::util::tasks::Tasks;
use socket2::{SockFilter, SockRef, Socket};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use super::{Balancer, DEBIAN_NGINX, TIMEOUT, TRUSTED, current_nginx, uploads_go_to};
use crate::harness::admin::token;
use crate::harness::client::{Client, Image, random_bytes, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::wait::eventually;

/// The default of a drill's `--max-write-outage`.
const MAX_FAILOVER_TIME: Duration = Duration::from_secs(15);
const ROBOT: &str = "deployer";
/// The BPF program `ret #0`.
const DROP_ALL: [SockFilter; 1] = [SockFilter::new(0x06, 0, 0, 0)];

/// Forwards connections to a region, and can drop all packets that arrive for it.
struct Route {
    region: String,
    address: String,
    /// The listener and every connection that it has accepted.
    sockets: Arc<Mutex<Vec<Socket>>>,
}

impl Route {
    async fn to(region: String) -> Route {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let socket = SockRef::from(&listener).try_clone().unwrap();
        let sockets = Arc::new(Mutex::new(vec![socket]));
        let route = Route {
            region: region.clone(),
            address,
            sockets: Arc::clone(&sockets),
        };
        Tasks::new().spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let socket = SockRef::from(&client).try_clone().unwrap();
                sockets.lock().unwrap().push(socket);
                let mut node = TcpStream::connect(region.as_str()).await.unwrap();
                Tasks::new().spawn(async move {
                    let _ = copy_bidirectional(&mut client, &mut node).await;
                });
            }
        });
        route
    }

    /// Returns `config` with this route in place of the region's address.
    fn insert_into(&self, config: String) -> String {
        config.replace(&self.region, &self.address)
    }

    fn drop_packets(&self) {
        for socket in self.sockets.lock().unwrap().iter() {
            socket.attach_filter(&DROP_ALL).unwrap();
        }
    }

    fn accept_connections(&self) {
        self.sockets.lock().unwrap()[0].detach_filter().unwrap();
    }
}

fn small_image() -> Image {
    Image::small("small")
}

/// Its layer is larger than all buffers, so that a download stays open while the client does not read.
fn large_image() -> Image {
    Image::new("large", vec![random_bytes(1, 48 << 20)])
}

/// Starts three regions that all store `app:small` and `images`, and returns the secret of a robot account.
async fn start(images: &[&Image]) -> (Cluster, String) {
    let cluster = Cluster::start_with_accounts(3, &TRUSTED).await;
    let admin = cluster.client(0);
    let secret = token(&admin, ROBOT, &["*:pull", "*:push"]).await;
    let pushed = admin.push("app", "small", &small_image()).await;
    assert_eq!(pushed.unwrap(), 201);
    for image in images {
        assert_eq!(admin.push("app", "other", image).await.unwrap(), 201);
    }
    cluster.wait_healthy(TIMEOUT).await;
    (cluster, secret)
}

fn log_in(balancer: &Balancer, secret: &str) -> Client {
    balancer.client(Version::HTTP_11).logged_in(ROBOT, secret)
}

/// Pulls like containerd, which starts with a POST for its token.
async fn pull(client: &Client, secret: &str) {
    let form = [
        ("grant_type", "password"),
        ("username", ROBOT),
        ("password", secret),
    ];
    let request = client.anonymous().request(Method::POST, "/token");
    assert_eq!(request.form(&form).send().await.unwrap().status(), 200);
    client.pull("app", "small", &small_image()).await.unwrap();
}

/// Starts to download the largest blob of `image` from r1.
async fn start_download(client: &Client, image: &Image) -> Response {
    let blobs = image.blobs.iter();
    let (digest, _) = blobs.max_by_key(|(_, bytes)| bytes.len()).unwrap();
    eventually("pulls go to r1", TIMEOUT, || async {
        let response = client.blob("app", digest).await.ok()?;
        (response.status() == 200 && response.headers()["roadstead-region"] == "r1")
            .then_some(response)
    })
    .await
}

async fn paused_regions_fail_no_pull(start_balancer: impl AsyncFnOnce(&Cluster) -> Balancer) {
    let image = large_image();
    let (cluster, secret) = start(&[&image]).await;
    let balancer = start_balancer(&cluster).await;
    let client = log_in(&balancer, &secret);
    let download = start_download(&client, &image).await;
    // The last pause outlasts the health checks that choose a region, whenever they start.
    let pauses = async {
        for millis in [2500, 2500, 2500, 2500, 2500, 2500, 8000] {
            (0..3).for_each(|i| cluster.pause(i));
            sleep(Duration::from_millis(millis)).await;
            (0..3).for_each(|i| cluster.resume(i));
            sleep(Duration::from_millis(1500)).await;
        }
    };
    // Requests must also arrive in the middle of a pause.
    let pulls = join_all((0..68_u64).map(|n| {
        let (client, secret) = (&client, &secret);
        async move {
            sleep(Duration::from_millis(500 * n)).await;
            pull(client, secret).await;
        }
    }));
    let finished = timeout(2 * TIMEOUT, join(pauses, pulls)).await;
    finished.expect("every pull ends");
    let digest = sha256(&download.bytes().await.expect("the download continues"));
    assert!(image.blobs.iter().any(|(blob, _)| *blob == digest));
}

async fn requests_leave_a_silent_region(
    start_balancer: impl AsyncFnOnce(&Cluster, &Route) -> Balancer,
) {
    let (cluster, secret) = start(&[]).await;
    let route = Route::to(cluster.registry(0)).await;
    let balancer = start_balancer(&cluster, &route).await;
    let client = log_in(&balancer, &secret);
    // Each of these requests can leave an idle connection to r1, which the next one of its kind would reuse.
    uploads_go_to(&client, "r1").await;
    let download = start_download(&client, &small_image()).await;
    download.bytes().await.unwrap();
    pull(&client, &secret).await;
    let blob = random_bytes(2, 1000);
    let pushed = client.push_blob("app", &sha256(&blob), blob.clone()).await;
    assert_eq!(pushed.unwrap(), 201);

    route.drop_packets();
    let response = timeout(MAX_FAILOVER_TIME, client.manifest("app", "small")).await;
    let response = response.expect("the pull moves in time").unwrap();
    assert_eq!(response.status(), 200);
    assert_ne!(response.headers()["roadstead-region"], "r1");
    let moved = timeout(MAX_FAILOVER_TIME, uploads_go_to(&client, "r2")).await;
    moved.expect("pushes move in time");
    let blob = random_bytes(3, 1000);
    let digest = sha256(&blob);
    let pushed = timeout(MAX_FAILOVER_TIME, client.push_blob("app", &digest, blob)).await;
    assert_eq!(pushed.expect("the upload moves in time").unwrap(), 201);
}

#[tokio::test(flavor = "multi_thread")]
async fn haproxy_waits_for_paused_regions() {
    paused_regions_fail_no_pull(async |cluster: &Cluster| Balancer::haproxy(cluster).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn haproxy_leaves_a_silent_region() {
    requests_leave_a_silent_region(async |cluster: &Cluster, route: &Route| {
        Balancer::edited_haproxy(cluster, |config| route.insert_into(config)).await
    })
    .await;
}

/// The kernel of a frozen node still accepts connections and acknowledges requests.
#[tokio::test(flavor = "multi_thread")]
async fn haproxy_leaves_a_frozen_node_and_ends_its_downloads() {
    let image = large_image();
    let (cluster, secret) = start(&[&image]).await;
    let balancer = Balancer::haproxy(&cluster).await;
    let client = log_in(&balancer, &secret);
    let download = start_download(&client, &image).await;
    cluster.pause(0);
    let moved = eventually("pulls leave r1", TIMEOUT, || async {
        let request = client.manifest("app", "small");
        let response = timeout(Duration::from_secs(2), request).await.ok()?.ok()?;
        (response.status() == 200).then_some(())
    });
    let moved = timeout(MAX_FAILOVER_TIME, moved).await;
    moved.expect("pulls move in time");
    let ended = timeout(TIMEOUT, download.bytes()).await;
    assert!(ended.expect("the download ends").is_err());
    cluster.resume(0);
}

async fn nginx_survives_slow_and_silent_regions(program: &str) {
    paused_regions_fail_no_pull(async |cluster: &Cluster| {
        Balancer::nginx_program(program, cluster, |config| config).await
    })
    .await;
    requests_leave_a_silent_region(async |cluster: &Cluster, route: &Route| {
        Balancer::nginx_program(program, cluster, |config| route.insert_into(config)).await
    })
    .await;
    nginx_waits_for_slow_connections(program).await;
}

/// No region completes a connection within the connect timeout, as if all TLS handshakes were slow.
async fn nginx_waits_for_slow_connections(program: &str) {
    let (cluster, secret) = start(&[]).await;
    let mut routes = Vec::new();
    for i in 0..3 {
        routes.push(Route::to(cluster.registry(i)).await);
    }
    let edit = |config: String| {
        let routes = routes.iter();
        routes.fold(config, |config, route| route.insert_into(config))
    };
    let balancer = Balancer::nginx_program(program, &cluster, edit).await;
    let client = log_in(&balancer, &secret);
    routes.iter().for_each(Route::drop_packets);
    let recovery = async {
        sleep(Duration::from_secs(10)).await;
        routes.iter().for_each(Route::accept_connections);
    };
    let (login, manifest) = (pull(&client, &secret), client.manifest("app", "small"));
    let (_, manifest) = join(join(recovery, login), manifest).await;
    assert_eq!(manifest.unwrap().status(), 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn debian_nginx_survives_slow_and_silent_regions() {
    nginx_survives_slow_and_silent_regions(DEBIAN_NGINX).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs conda-forge's nginx: just long nginx"]
async fn current_nginx_survives_slow_and_silent_regions() {
    nginx_survives_slow_and_silent_regions(&current_nginx()).await;
}
