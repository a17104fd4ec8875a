//! Pushes to every healthy machine, like clients behind one load balancer, and records the
//! acknowledgments.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::harness::client::{Client, Image};

/// The residency policy applies to the first one.
pub const REPOSITORIES: [&str; 2] = ["team/app", "other/app"];
const PUSH_INTERVAL: Duration = Duration::from_millis(2500);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub struct Push {
    pub repository: &'static str,
    pub tag: String,
    image: Image,
}

#[derive(Default)]
pub struct Pushes {
    acknowledged: Arc<Mutex<Vec<Push>>>,
    clients: JoinSet<()>,
}

/// Pushes a new image, and records it if the push is acknowledged in time.
async fn push(client: &Client, repository: &'static str, acknowledged: &Mutex<Vec<Push>>) -> bool {
    let tag = format!("t{:016x}", rand::random::<u64>());
    let image = Image::small(&tag);
    let pushed = timeout(REQUEST_TIMEOUT, client.push(repository, &tag, &image)).await;
    let is_acknowledged = matches!(pushed, Ok(Ok(status)) if status == 201);
    if is_acknowledged {
        acknowledged.lock().unwrap().push(Push {
            repository,
            tag,
            image,
        });
    }
    is_acknowledged
}

impl Pushes {
    /// Keeps pushing to a machine whenever its health check passes.
    pub fn add_client(&mut self, client: Client) {
        let acknowledged = self.acknowledged.clone();
        self.clients.spawn(async move {
            for repository in REPOSITORIES.into_iter().cycle() {
                let health = client.get("/healthz?for=pushes").await;
                if health.is_ok_and(|health| health.status() == 200) {
                    push(&client, repository, &acknowledged).await;
                }
                tokio::time::sleep(PUSH_INTERVAL).await;
            }
        });
    }

    /// Pushes regardless of the health check. Returns whether the push was acknowledged.
    pub async fn push_now(&self, client: &Client, repository: &'static str) -> bool {
        push(client, repository, &self.acknowledged).await
    }

    pub fn acknowledged(&self) -> Vec<Push> {
        self.acknowledged.lock().unwrap().clone()
    }

    /// Stops tracking pushes that were rescued from outside the cluster.
    pub fn forget(&self, rescued: &[String]) {
        self.acknowledged
            .lock()
            .unwrap()
            .retain(|push| !rescued.contains(&push.tag));
    }
}

/// Returns the pushes that `client` fails to pull.
pub async fn unpullable(client: &Client, pushes: Vec<Push>) -> Vec<Push> {
    let pull = async |push: Push| {
        let pulled = timeout(
            REQUEST_TIMEOUT,
            client.pull(push.repository, &push.tag, &push.image),
        )
        .await;
        (pulled != Ok(Ok(()))).then_some(push)
    };
    let results: Vec<Option<Push>> = stream::iter(pushes).map(pull).buffered(8).collect().await;
    results.into_iter().flatten().collect()
}
