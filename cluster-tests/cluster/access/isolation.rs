//! Walks every route of the served OpenAPI document as a user of the prefix `acme`, and fails if a
//! response contains a name that belongs to another team. New routes are covered automatically.

use std::collections::BTreeSet;
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};

use crate::access::route_permissions::sample;
use crate::harness::admin::{
    call, expect_ok, grants_json, push_small_image, put_policy, put_user, token,
};
use crate::harness::broken::broken_service;
use crate::harness::client::{Client, Image};
use crate::harness::cluster::Cluster;
use crate::harness::wait::eventually;

const PASSWORD: &str = "a-password-of-its-own";
const TIMEOUT: Duration = Duration::from_secs(60);
const MAX_PAGES: usize = 100;
/// One prefix sorts before `acme` and one after it, so that both ends of a page are tested.
const OTHER_PREFIXES: [&str; 2] = ["a-hush", "z-hush"];
/// Parts of the other teams' prefixes, repositories and tags. Each is secret unless the request has it.
const SECRETS: [&str; 3] = ["hush", "merger", "codename"];

async fn send(client: &Client, method: Method, path: &str, body: Value) -> Value {
    expect_ok(call(client, method, &format!("/api/v1/{path}"), &body).await)
}

/// Gives `prefix` one of everything, including an image that `acme` has too.
async fn populate(admin: &Client, prefix: &str, shared: &Image, remote: &str) {
    let (repository, url) = (format!("{prefix}/merger"), format!("http://{remote}"));
    let grant = format!("{prefix}/*:pull,push");
    let secret = token(admin, &format!("{prefix}-robot"), &[&grant]).await;
    let robot = admin.logged_in(&format!("{prefix}-robot"), &secret);
    for (path, body) in [
        (
            format!("webhooks/{prefix}"),
            json!({"url": url, "prefix": prefix}),
        ),
        (
            format!("scanners/{prefix}"),
            json!({"url": url, "prefix": prefix}),
        ),
        (
            format!("groups/{prefix}"),
            json!({"grants": grants_json(&[&grant])}),
        ),
        // A group and a robot account that both teams have granted permissions to.
        ("groups/shared/grants".to_owned(), json!({"grant": grant})),
        ("accounts/robot/grants".to_owned(), json!({"grant": grant})),
    ] {
        send(admin, Method::PUT, &path, body).await;
    }
    let (own, untagged) = (Image::small(prefix), Image::small("untagged"));
    for (reference, image) in [
        ("codename", shared),
        ("codename-deleted", &own),
        (untagged.digest.to_string().as_str(), &untagged),
    ] {
        assert_eq!(
            robot.push(&repository, reference, image).await.unwrap(),
            201
        );
    }
    let deletion = json!({"name": format!("{repository}:codename-deleted")});
    send(admin, Method::POST, "deletions", deletion).await;
    let report = json!({"images": [format!("{repository}:codename-deleted")]});
    send(admin, Method::PUT, &format!("in-use/{prefix}"), report).await;
    let hold = json!({"until_ms": 9_999_999_999_999u64});
    send(
        admin,
        Method::PUT,
        &format!("holds/{repository}:codename"),
        hold,
    )
    .await;
    put_policy(admin, prefix, json!({"quota-tags": 1, "keep": "codename*"})).await;
    let (_, mut report) = sample("POST", "/api/v1/transfers", remote).unwrap();
    report["name"] = json!(format!("import {repository}"));
    send(&robot, Method::POST, "transfers", report).await;
}

struct Walker<'a> {
    client: Client,
    remote: &'a str,
    /// The requests whose responses revealed a secret, and those responses.
    leaks: Vec<String>,
    /// The bodies of all successful responses.
    seen: String,
}

impl Walker<'_> {
    /// Sends a request, checks the response, and returns its `Link` header and its body.
    async fn check(&mut self, method: &str, path: &str, body: &Value) -> (Option<String>, Value) {
        let mut request = self.client.request(method.parse().unwrap(), path);
        if !body.is_null() {
            request = request.json(body);
        }
        let response = request.timeout(TIMEOUT).send().await.unwrap();
        let (status, headers) = (response.status(), response.headers().clone());
        let text = response.text().await.unwrap();
        let (sent, received) = (
            format!("{method} {path} {body}"),
            format!("{headers:?} {text}"),
        );
        assert!(status != 401 && status != 500, "{sent}: {status} {text}");
        let mut secrets = SECRETS.into_iter().chain([self.remote]);
        if secrets.any(|secret| received.contains(secret) && !sent.contains(secret)) {
            self.leaks.push(format!("{sent}: {status} {received}"));
        }
        if status.is_success() {
            self.seen += &text;
        }
        let link = headers.get("link").map(|link| {
            let link = link.to_str().unwrap();
            link.split(['<', '>']).nth(1).unwrap().to_owned()
        });
        (link, serde_json::from_str(&text).unwrap_or_default())
    }

    /// Follows the pages of a list to its end.
    async fn page_through(&mut self, first: &str) {
        let mut path = first.to_owned();
        for _ in 0..MAX_PAGES {
            path = match self.check("GET", &path, &Value::Null).await {
                (Some(link), _) => link,
                (None, page) => match page["last"].as_str() {
                    Some(last) => format!("{first}&last={last}"),
                    None => return,
                },
            };
        }
        panic!("{first} has more than {MAX_PAGES} pages");
    }

    async fn walk(&mut self, document: &Value, methods: &[&str]) {
        for method in methods {
            for (route, operations) in document["paths"].as_object().unwrap() {
                let Some(operation) = operations.get(method.to_lowercase()) else {
                    continue;
                };
                let parameters = operation["parameters"].as_array().unwrap();
                let mut paths = paths(route, parameters);
                let (path, body) = sample(method, route, self.remote).unwrap_or_else(|| {
                    panic!("add {method} {route} to CALLS in route_permissions.rs")
                });
                paths.insert(path);
                let is_paged = parameters
                    .iter()
                    .any(|parameter| parameter["name"] == "limit");
                for path in paths {
                    self.check(method, &path, &body).await;
                    if is_paged && *method == "GET" {
                        self.page_through(&format!("{path}?limit=1")).await;
                    }
                }
            }
        }
    }

    async fn walk_reads(&mut self, document: &Value, shared: &Image) {
        self.walk(document, &["GET"]).await;
        for path in [
            "/v2/_catalog?n=1".to_owned(),
            "/v2/acme/app/tags/list?n=1".to_owned(),
            format!("/v2/acme/app/referrers/{}", shared.digest),
            "/v2/acme/app/manifests/v1".to_owned(),
            "/api/v1/repositories?search=e&limit=1".to_owned(),
            "/api/v1/search?name=e&cve=CVE-1&limit=1".to_owned(),
            format!("/api/v1/search?layer={}&limit=1", shared.blobs[1].0),
            "/api/v1/policies/acme?set=keep=x&set=bin=none&set=untagged=1d".to_owned(),
        ] {
            self.page_through(&path).await;
        }
    }
}

/// Returns paths for a route: with its documented examples, and with other teams' names.
fn paths(route: &str, parameters: &[Value]) -> BTreeSet<String> {
    let fill = |value: Option<&str>| {
        let mut path = route.to_owned();
        for parameter in parameters
            .iter()
            .filter(|parameter| parameter["in"] == "path")
        {
            let example = parameter["example"]
                .as_str()
                .unwrap()
                .replace("team", "acme");
            let name = format!("{{{}}}", parameter["name"].as_str().unwrap());
            path = path.replace(&name, value.unwrap_or(&example));
        }
        path
    };
    let values = [
        "*",
        "shared",
        "a-hush",
        "a-hush/merger",
        "a-hush/merger:codename",
    ];
    let others = values.into_iter().map(Some);
    others.chain([None]).map(fill).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn no_route_reveals_the_names_of_another_prefix() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let (admin, remote) = (cluster.client(0), broken_service().await);
    let shared = push_small_image(&cluster, "acme/app").await;
    push_small_image(&cluster, "acme/old").await;
    push_small_image(&cluster, "acme/web").await;
    send(
        &admin,
        Method::POST,
        "deletions",
        json!({"name": "acme/old"}),
    )
    .await;
    let group = json!({"grants": grants_json(&["acme/*:pull"])});
    send(&admin, Method::PUT, "groups/shared", group).await;
    token(&admin, "robot", &["acme/*:pull"]).await;
    put_user(&admin, "reader", PASSWORD, &["acme/*:pull"]).await;
    put_user(&admin, "owner", PASSWORD, &["acme/*:admin"]).await;
    put_policy(&admin, "acme", json!({"delegate": "retention,audit"})).await;
    // The key's owner may see everything.
    let key = json!({"kind": "key", "grants": grants_json(&["acme/*:admin"])});
    let key = send(&admin, Method::PUT, "accounts/limited", key).await;
    for prefix in OTHER_PREFIXES {
        populate(&admin, prefix, &shared, &remote).await;
    }
    let upstream = json!({"registry": format!("http://{remote}"), "prefix": "a-hush/cache"});
    send(&admin, Method::PUT, "upstreams/a-hush", upstream).await;
    send(&admin, Method::POST, "upstreams/a-hush/test", Value::Null).await;
    eventually(
        "the status reports the failing upstream",
        TIMEOUT,
        || async {
            let status = admin.json("/api/v1/status").await?.to_string();
            (status.contains("hush") || status.contains(&remote)).then_some(())
        },
    )
    .await;
    let document = send(&admin, Method::GET, "openapi.json", Value::Null).await;
    let walker = |client| Walker {
        client,
        remote: &remote,
        leaks: Vec::new(),
        seen: String::new(),
    };

    // The administrator sees the secrets in each of these lists, so the walk is able to find them.
    let mut control = walker(admin.clone());
    control.walk_reads(&document, &shared).await;
    let lists = "accounts audit bin groups holds images policies repositories scanners search status transfers upstreams usage webhooks";
    for list in lists.split(' ') {
        let request = format!("GET /api/v1/{list} ");
        assert!(
            control.leaks.iter().any(|leak| leak.starts_with(&request)),
            "{list}"
        );
    }

    let mut walkers = [
        ("reader", PASSWORD),
        ("owner", PASSWORD),
        ("limited", key["secret"].as_str().unwrap()),
    ]
    .map(|(name, secret)| (name, walker(admin.logged_in(name, secret))));
    for (_, walker) in &mut walkers {
        walker.walk_reads(&document, &shared).await;
    }
    for (name, walker) in &mut walkers {
        walker
            .walk(&document, &["PUT", "POST", "PATCH", "DELETE"])
            .await;
        assert!(walker.seen.contains("acme/web"), "{name} sees nothing");
    }
    let leaks = walkers.iter().flat_map(|(name, walker)| {
        walker
            .leaks
            .iter()
            .map(move |leak| format!("{name}: {leak}\n"))
    });
    let leaks: String = leaks.collect();
    assert!(leaks.is_empty(), "{leaks}");

    // Filtering happens before paging: pages are full, and the last one has no cursor.
    let owner = admin.logged_in("owner", PASSWORD);
    let first = send(&owner, Method::GET, "usage?limit=2", Value::Null).await;
    assert_eq!(first["last"], "acme/app", "{first}");
    let second = send(
        &owner,
        Method::GET,
        "usage?limit=1&last=acme/app",
        Value::Null,
    )
    .await;
    assert_eq!(second["prefixes"][0]["prefix"], "acme/web", "{second}");
    assert_eq!(second["last"], Value::Null);
}
