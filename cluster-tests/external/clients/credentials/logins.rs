//! Tests each credential type through one address that fails over between regions. The first region
//! dies between push and pull, so the client's stored login must be valid in the next one.

use reqwest::Method;
use serde_json::json;

use super::clients::Client;
use super::trial::{Account, Fixture, call, login};
use crate::harness::cluster::Cluster;
use crate::harness::issuer::Issuer;
use crate::harness::layouts::Layout;
use crate::harness::proxy::Proxy;
use crate::harness::user::User;

/// The credential types, in the column order of `docs/reference/clients.md`.
const KINDS: [&str; 4] = ["password", "robot", "access key", "ci token"];

/// A logged-in user and the image that the user pushed.
struct Login {
    user: User,
    image: Layout,
    name: String,
}

/// One client's logins, one per entry of [`KINDS`].
pub struct Logins<'a> {
    client: &'a dyn Client,
    logins: Vec<Result<Login, String>>,
    _proxy: Proxy,
    _issuer: Issuer,
}

fn account(cluster: &Cluster, fixture: &Fixture, issuer: &Issuer, kind: &str) -> Account {
    let clone_account = |account: &Account| Account {
        name: account.name.clone(),
        secret: account.secret.clone(),
    };
    let grants = [json!({"grant": "team/*:pull,push"})];
    match kind {
        "password" => clone_account(&fixture.person),
        "robot" => clone_account(&fixture.robot),
        "access key" => {
            let new = json!({"kind": "key", "owner": "ann", "grants": grants});
            let created = call(cluster, Method::PUT, "accounts/laptop", &new);
            let secret = created["secret"].as_str().expect("a secret").to_owned();
            let key = Account {
                name: "laptop".to_owned(),
                secret,
            };
            super::trial::wait_until_accepted(cluster, &key);
            key
        }
        _ => {
            let ci = json!({"issuer": issuer.url, "audience": "registry.acme", "claims": {"repository": "acme/app"}});
            let new = json!({"kind": "ci", "grants": grants, "ci": ci});
            call(cluster, Method::PUT, "accounts/forge", &new);
            Account {
                name: "oidc".to_owned(),
                secret: issuer.token(|_| {}),
            }
        }
    }
}

impl Logins<'_> {
    /// Logs in with each credential type and pushes an image.
    pub async fn begin<'a>(
        cluster: &Cluster,
        fixture: &Fixture,
        client: &'a dyn Client,
    ) -> Logins<'a> {
        let regions: Vec<String> = (0..cluster.len()).map(|i| cluster.registry(i)).collect();
        let (proxy, issuer) = (Proxy::failing_over(&regions).await, Issuer::start().await);
        let begin = |kind: &&str| {
            let account = account(cluster, fixture, &issuer, kind);
            let user = login(client, &proxy.registry(), &account)?;
            let repository = kind.replace(' ', "-");
            let image = fixture.layout(&repository);
            let name = format!("{}/team/{repository}:1.0.0", proxy.registry());
            user.run_as(|| client.push(&image, &name))?;
            Ok(Login { user, image, name })
        };
        let logins = KINDS.iter().map(begin).collect();
        Logins {
            client,
            logins,
            _proxy: proxy,
            _issuer: issuer,
        }
    }

    /// Pulls each pushed image and returns the failures. Call this after killing the first region.
    pub fn finish(self) -> Vec<String> {
        let (mut cells, mut failed) = (Vec::new(), Vec::new());
        let name = self.client.name();
        for (kind, login) in KINDS.iter().zip(&self.logins) {
            let pulled = login.as_ref().map_err(Clone::clone).and_then(|login| {
                let pull = || self.client.pull(&login.name, &login.image);
                login.user.run_as(pull)
            });
            println!("credentials: {name}: {kind}, and its region dies: {pulled:?}");
            match pulled {
                Ok(()) => cells.push("ok"),
                Err(reason) => failed.push(format!("{name} with a {kind}: {reason}")),
            }
        }
        if failed.is_empty() {
            let version = self.client.version();
            let version = version.trim_start_matches('v');
            println!("| {name} {version} | {} |", cells.join(" | "));
        }
        failed
    }
}
