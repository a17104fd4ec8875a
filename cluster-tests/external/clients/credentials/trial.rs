//! The fixture for the authentication scenarios: a cluster with accounts, and one client.

use std::time::Duration;

use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::clients::Client;
use crate::harness::cluster::Cluster;
use crate::harness::layouts::Layout;
use crate::harness::user::User;
use crate::harness::wait::eventually;

/// The tag of every image. It is a version number, because Helm requires one.
const TAG: &str = "1.0.0";
/// How long an account change may take to reach every region.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Account {
    pub name: String,
    pub secret: String,
}

/// The cluster and the client that a scenario runs against.
pub struct Trial<'a> {
    pub cluster: &'a Cluster,
    pub client: &'a dyn Client,
    /// The region for logins and pushes.
    pub push_region: usize,
    /// The region for pulls.
    pub pull_region: usize,
    pub fixture: &'a Fixture,
    /// A user who logged in as the robot at the start. Docker stores a refresh token from that
    /// login, which must also be valid in other regions.
    pub initial_login: &'a User,
    /// The region of that first login.
    pub initial_login_region: usize,
}

/// Accounts and images that are created while all regions are up.
pub struct Fixture {
    images: TempDir,
    pub app: Layout,
    /// May pull and push under `team` and `pub`.
    pub robot: Account,
    /// Has the robot's permissions, but logs in with a password.
    pub person: Account,
    pub reader: Account,
    pub creator: Account,
    /// Has no permissions on the test repositories.
    pub stranger: Account,
    pub expired: Account,
    pub revoked: Account,
}

pub fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(work))
}

/// Calls the admin API of the first region as the admin, and asserts status 200.
pub fn call(cluster: &Cluster, method: Method, path: &str, body: &Value) -> Value {
    let request = cluster
        .client(0)
        .request(method, &format!("/api/v1/{path}"));
    block_on(async {
        let response = request.json(body).send().await.expect("an answer");
        let status = response.status();
        let text = response.text().await.expect("an answer");
        assert_eq!(status, StatusCode::OK, "{path}: {text}");
        serde_json::from_str(&text).expect("JSON")
    })
}

/// Creates a token account that expires after `seconds`, if given.
pub fn token(cluster: &Cluster, name: &str, grants: &[&str], seconds: Option<u64>) -> Account {
    let grants: Vec<Value> = grants.iter().map(|grant| json!({"grant": grant})).collect();
    let mut body = json!({"kind": "token", "grants": grants});
    if let Some(seconds) = seconds {
        body["expires_in_seconds"] = seconds.into();
    }
    let created = call(cluster, Method::PUT, &format!("accounts/{name}"), &body);
    let created = Account {
        name: name.to_owned(),
        secret: created["secret"].as_str().expect("a secret").to_owned(),
    };
    if seconds.is_none() {
        wait_until_accepted(cluster, &created);
    }
    created
}

async fn whoami_status(cluster: &Cluster, i: usize, account: &Account) -> StatusCode {
    let request = cluster
        .client(i)
        .anonymous()
        .request(Method::GET, "/api/v1/whoami")
        .bearer_auth(&account.secret);
    request.send().await.expect("an answer").status()
}

/// Waits until every running region accepts the account.
pub fn wait_until_accepted(cluster: &Cluster, account: &Account) {
    for i in (0..cluster.len()).filter(|i| cluster.is_running(*i)) {
        let what = format!("{} knows {}", cluster.name(i), account.name);
        let poll = || async { (whoami_status(cluster, i, account).await == 200).then_some(()) };
        block_on(eventually(&what, PROPAGATION_TIMEOUT, poll));
    }
}

/// Waits until every running region rejects the account.
pub fn wait_until_rejected(cluster: &Cluster, account: &Account) {
    for i in (0..cluster.len()).filter(|i| cluster.is_running(*i)) {
        let what = format!("{} refuses {}", cluster.name(i), account.name);
        let poll = || async { (whoami_status(cluster, i, account).await == 401).then_some(()) };
        block_on(eventually(&what, PROPAGATION_TIMEOUT, poll));
    }
}

impl Fixture {
    pub fn make(cluster: &Cluster) -> Fixture {
        let images = tempfile::tempdir().expect("temp dir");
        let public = json!({"visibility": "public"});
        call(cluster, Method::PUT, "policies/pub", &public);
        let full_grants = ["team/*:pull,push", "pub/*:pull,push"];
        let person = Account {
            name: "ann".to_owned(),
            secret: "a:pass word, of hers".to_owned(),
        };
        let grants: Vec<Value> = full_grants
            .iter()
            .map(|grant| json!({"grant": grant}))
            .collect();
        let body = json!({"kind": "user", "password": person.secret, "grants": grants});
        call(cluster, Method::PUT, "accounts/ann", &body);
        let make = |name: &str, grants: &[&str]| token(cluster, name, grants, None);
        let fixture = Fixture {
            app: Layout::new(images.path(), "app", &["amd64"], &[5000]),
            robot: make("robot", &full_grants),
            person,
            reader: make("reader", &["team/*:pull"]),
            creator: make("creator", &["team/*:pull,create"]),
            stranger: make("stranger", &["other/*:pull,push"]),
            expired: token(cluster, "expired", &full_grants, Some(1)),
            revoked: make("revoked", &full_grants),
            images,
        };
        call(cluster, Method::DELETE, "accounts/revoked", &json!({}));
        wait_until_rejected(cluster, &fixture.revoked);
        fixture
    }

    pub fn layout(&self, name: &str) -> Layout {
        Layout::new(self.images.path(), name, &["amd64"], &[3000])
    }
}

pub fn login(client: &dyn Client, registry: &str, account: &Account) -> Result<User, String> {
    let Account { name, secret } = account;
    let mut user = User::new();
    user.run_as(|| client.login(registry, name, secret))
        .map_err(|error| format!("login of {name}: {error}"))?;
    user.credentials = Some(format!("{name}:{secret}"));
    Ok(user)
}

impl Trial<'_> {
    pub fn registry(&self, i: usize) -> String {
        self.cluster.registry(i)
    }

    /// Logs in to region `i` with the client's own command, in a new home directory.
    pub fn login(&self, i: usize, account: &Account) -> Result<User, String> {
        login(self.client, &self.registry(i), account)
    }

    fn reference(&self, i: usize, repository: &str) -> String {
        format!("{}/{repository}:{TAG}", self.registry(i))
    }

    pub fn push(&self, user: &User, image: &Layout, repository: &str) -> Result<(), String> {
        user.run_as(|| {
            self.client
                .push(image, &self.reference(self.push_region, repository))
        })
        .map_err(|error| format!("push to {repository}: {error}"))
    }

    pub fn pull(
        &self,
        user: &User,
        i: usize,
        image: &Layout,
        repository: &str,
    ) -> Result<(), String> {
        user.run_as(|| self.client.pull(&self.reference(i, repository), image))
            .map_err(|error| format!("pull of {repository}: {error}"))
    }

    /// Checks that the account is rejected both at login and with stored credentials. A client that
    /// does not verify logins is tried only once, because repeated failures are rate limited.
    pub fn check_rejected(&self, account: &Account) -> Result<(), String> {
        let Account { name, secret } = account;
        let app = &self.fixture.app;
        match self.login(self.push_region, account) {
            Ok(_) if self.client.asks_at_login() => return Err(format!("{name} logged in")),
            Ok(user) => return expect_denied(self.pull(&user, self.push_region, app, "team/app")),
            Err(error) => expect_denied(Err(error))?,
        }
        let user = User::with_credentials(&self.registry(self.pull_region), name, secret);
        expect_denied(self.pull(&user, self.pull_region, app, "team/app"))
    }
}

/// Substrings of the errors that clients print for 401 and 403.
const DENIAL_MESSAGES: [&str; 8] = [
    "unauthorized",
    "authentication required",
    "incorrect username or password",
    "invalid username/password",
    "is denied",
    "denied:",
    "insufficient_scope",
    "403 forbidden",
];

/// Returns `Ok` if `result` is an authentication or authorization failure.
pub fn expect_denied(result: Result<(), String>) -> Result<(), String> {
    let error = result.err().ok_or("access was granted")?;
    let message = client_message(&error);
    let lower = message.to_lowercase();
    if DENIAL_MESSAGES.iter().any(|denial| lower.contains(denial)) {
        println!("      refused: {message}");
        Ok(())
    } else {
        Err(format!("failed, but not with an access error: {error}"))
    }
}

/// Extracts the client's own message from a command error, with whitespace normalized.
pub fn client_message(error: &str) -> String {
    let message = error
        .split_once("exit status: ")
        .map_or(error, |(_, message)| message);
    message.split_whitespace().collect::<Vec<_>>().join(" ")
}
