//! Authorization matrix: calls every registry and admin API route with every role. A route that is
//! missing from the tables in this file fails a test.

use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use crate::harness::admin::{
    call, fetch_bearer_token, push_small_image, put_user, status_with_bearer, token,
};
use crate::harness::broken::broken_service;
use crate::harness::cluster::Cluster;

const PASSWORD: &str = "a-password-of-its-own";

/// The permission that a registry route requires.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Permission {
    Nothing,
    Login,
    Pull,
    /// A check before a push.
    PullOrPush,
    Push,
    Delete,
}

/// Name (as in `Route::name`), method, path and required permission of each registry route. In
/// paths, `R` stands for the repository and `D` for an existing digest.
const ROUTES: &[(&str, &str, &str, Permission)] = &[
    ("health", "GET", "/healthz", Permission::Nothing),
    ("version", "OPTIONS", "/v2/", Permission::Nothing),
    ("token", "GET", "/token", Permission::Nothing),
    ("token", "POST", "/token", Permission::Nothing),
    ("version", "GET", "/v2/", Permission::Login),
    ("catalog", "GET", "/v2/_catalog", Permission::Login),
    ("get-blob", "GET", "/v2/R/blobs/D", Permission::Pull),
    ("get-blob", "HEAD", "/v2/R/blobs/D", Permission::PullOrPush),
    (
        "get-manifest",
        "GET",
        "/v2/R/manifests/v1",
        Permission::Pull,
    ),
    (
        "get-manifest",
        "HEAD",
        "/v2/R/manifests/v1",
        Permission::PullOrPush,
    ),
    ("tags", "GET", "/v2/R/tags/list", Permission::Pull),
    ("referrers", "GET", "/v2/R/referrers/D", Permission::Pull),
    (
        "put-manifest",
        "PUT",
        "/v2/R/manifests/new",
        Permission::Push,
    ),
    (
        "start-upload",
        "POST",
        "/v2/R/blobs/uploads/",
        Permission::Push,
    ),
    (
        "upload-status",
        "GET",
        "/v2/R/blobs/uploads/x",
        Permission::Push,
    ),
    (
        "append-upload",
        "PATCH",
        "/v2/R/blobs/uploads/x",
        Permission::Push,
    ),
    (
        "finish-upload",
        "PUT",
        "/v2/R/blobs/uploads/x?digest=D",
        Permission::Push,
    ),
    (
        "cancel-upload",
        "DELETE",
        "/v2/R/blobs/uploads/x",
        Permission::Push,
    ),
    (
        "delete-manifest",
        "DELETE",
        "/v2/R/manifests/not-there",
        Permission::Delete,
    ),
    ("delete-blob", "DELETE", "/v2/R/blobs/D", Permission::Delete),
];

/// Name and grants of each role, and its resulting permissions on `acme/app`.
const ROLES: &[(&str, &[&str], &[Permission])] = &[
    ("nobody-here", &["other/*:admin"], &[]),
    ("reader", &["acme/*:pull"], &[Permission::Pull]),
    ("creator", &["acme/app:create"], &[Permission::Push]),
    ("mover", &["acme/app:overwrite"], &[Permission::Push]),
    (
        "writer",
        &["acme/*:pull,push"],
        &[Permission::Pull, Permission::Push],
    ),
    ("deleter", &["acme/app:delete"], &[Permission::Delete]),
    (
        "owner",
        &["acme/*:admin"],
        &[Permission::Pull, Permission::Push, Permission::Delete],
    ),
    (
        "root",
        &["*:admin"],
        &[Permission::Pull, Permission::Push, Permission::Delete],
    ),
];

fn is_allowed(required: Permission, allowed: &[Permission]) -> bool {
    match required {
        Permission::Nothing | Permission::Login => true,
        Permission::PullOrPush => {
            allowed.contains(&Permission::Pull) || allowed.contains(&Permission::Push)
        }
        _ => allowed.contains(&required),
    }
}

fn is_refused(status: StatusCode) -> bool {
    [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN].contains(&status)
}

#[tokio::test(flavor = "multi_thread")]
async fn registry_routes_enforce_permissions() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    let image = push_small_image(&cluster, "acme/app").await;
    let digest = image.blobs[0].0.to_string();
    let anonymous = admin.anonymous();
    for (role, grants, allowed) in ROLES {
        put_user(&admin, role, PASSWORD, grants).await;
        let client = admin.logged_in(role, PASSWORD);
        for (name, method, path, required) in ROUTES {
            let path = path.replace('R', "acme/app").replace('D', &digest);
            let method: Method = method.parse().unwrap();
            let by_password = client
                .request(method.clone(), &path)
                .send()
                .await
                .unwrap()
                .status();
            let is_authorized = is_allowed(*required, allowed);
            assert_eq!(
                !is_refused(by_password),
                is_authorized,
                "{role} {name} {method} {by_password}"
            );
            if *required != Permission::Nothing {
                let response = anonymous
                    .request(method.clone(), &path)
                    .send()
                    .await
                    .unwrap();
                assert_eq!(
                    response.status(),
                    StatusCode::UNAUTHORIZED,
                    "{name} {method}"
                );
                let challenge = response.headers()["www-authenticate"].to_str().unwrap();
                assert!(
                    challenge.starts_with("Bearer realm=\"http://127.0.0.1:"),
                    "{challenge}"
                );
            }
            // A token never exceeds its account's permissions, whatever scope was requested.
            let scopes = "repository:acme/app:pull,push,delete registry:catalog:*";
            let access_token = fetch_bearer_token(&client, scopes).await;
            if *required != Permission::Nothing {
                let by_token =
                    status_with_bearer(&anonymous, method.clone(), &path, &access_token).await;
                assert_eq!(
                    !is_refused(by_token),
                    is_authorized,
                    "{role} {name} {method} {by_token}"
                );
                let other_scope_token =
                    fetch_bearer_token(&client, "repository:acme/else:pull,push,delete").await;
                let narrow =
                    status_with_bearer(&anonymous, method.clone(), &path, &other_scope_token).await;
                let is_narrow_authorized = *required == Permission::Login && *name != "catalog";
                assert_eq!(
                    !is_refused(narrow),
                    is_narrow_authorized,
                    "{role} {name} {method} {narrow}"
                );
            }
        }
    }
    // The permitted requests are designed to have no effect, so the image is intact.
    admin.pull("acme/app", "v1", &image).await.unwrap();
}

#[test]
fn route_table_is_complete() {
    let source = include_str!("../../../src/api/distribution/route.rs");
    let (_, rest) = source.split_once("pub fn name(&self)").unwrap();
    let (names, _) = rest.split_once("\n    }\n").unwrap();
    let names: Vec<&str> = names.split('"').skip(1).step_by(2).collect();
    assert!(names.len() > 14, "{names:?}");
    for name in names {
        assert!(
            ROUTES.iter().any(|route| route.0 == name),
            "{name} is missing from ROUTES"
        );
    }
}

/// The authorization that an admin API route requires.
#[derive(Clone, Copy, Debug, PartialEq)]
enum AdminRequirement {
    /// Any login.
    Login,
    /// This permission on `acme/app`.
    Rights(Permission),
    /// An administrator of `acme` or of a wider prefix.
    Prefix,
    /// A cluster administrator.
    All,
}

/// Admin API routes under `/api/v1`. Columns: required authorization, method, route pattern, and
/// request path if it differs. Order matters: some calls create resources that later ones use.
const CALLS: &str = "\
login  GET    /status
login  GET    /whoami
login  GET    /addresses
open   GET    /session
login  POST   /session
login  DELETE /session
login  GET    /accounts
login  GET    /groups
login  GET    /access/{*name}                        /access/acme/app
prefix POST   /access-plan
login  GET    /images
login  GET    /repositories
login  GET    /search
login  GET    /names
login  GET    /openapi.json
pull   GET    /images/{*image}                       /images/acme/app:v1
pull   GET    /contents/{*image}                     /contents/acme/app:v1
pull   GET    /comparison/{*image}                   /comparison/acme/app:v1
pull   GET    /repositories/{*name}                  /repositories/acme/app
push   POST   /pins
push   POST   /copy
push   POST   /copy/plan
pull   GET    /history/{*image}                      /history/acme/app:v1
delete POST   /deletions
delete POST   /restore
login  GET    /bin
delete DELETE /bin/{*name}                           /bin/acme/app
all    GET    /blocks
all    GET    /blocks/{*image}                       /blocks/acme/app:v1
all    PUT    /blocks/{*image}                       /blocks/acme/app:v1
all    DELETE /blocks/{*image}                       /blocks/acme/app:v1
prefix GET    /pulls/{*image}                        /pulls/acme/app:v1
login  GET    /signers
all    PUT    /signers/{name}                        /signers/release
all    DELETE /signers/{name}                        /signers/release
login  GET    /holds
prefix PUT    /holds/{*image}                        /holds/acme/app:v1
all    DELETE /holds/{*image}                        /holds/acme/app:v1
all    PUT    /in-use/{name}                         /in-use/prod
all    PUT    /in-use/{name}/paths                   /in-use/prod/paths
all    PUT    /in-use/{name}/running                 /in-use/prod/running
login  GET    /in-use
all    DELETE /in-use/{name}                         /in-use/prod
prefix GET    /retention/{*prefix}                   /retention/acme
prefix POST   /untagged/{*name}                      /untagged/acme/app
prefix POST   /retention/{*prefix}                   /retention/acme/app
pull   GET    /sync/{*image}                         /sync/acme/app:v1
pull   PUT    /sync/{*image}                         /sync/acme/app:v1
login  GET    /transfers
login  POST   /transfers
login  DELETE /transfers                             /transfers?name=none
all    PUT    /replication-rules/{name}              /replication-rules/nightly
all    GET    /replication-rules
all    GET    /replication-rules/{name}              /replication-rules/nightly
all    POST   /replication-rules/{name}/run          /replication-rules/nightly/run
all    DELETE /replication-rules/{name}              /replication-rules/nightly
login  GET    /usage
prefix GET    /usage/{*prefix}                       /usage/acme
all    GET    /risk
all    GET    /jobs
all    GET    /verify/blobs
login  GET    /policies
all    GET    /verify/metadata
login  GET    /regions
login  GET    /regions/{name}                        /regions/nowhere
login  GET    /regions/{name}/removal                /regions/nowhere/removal
all    DELETE /regions/{name}                        /regions/nowhere
all    GET    /regions/{name}/replacement            /regions/nowhere/replacement
all    PUT    /regions/{name}/replacement            /regions/nowhere/replacement
all    POST   /regions/{name}/drain                  /regions/nowhere/drain
all    POST   /regions/{name}/resume                 /regions/nowhere/resume
all    PUT    /regions/{name}/remote                 /regions/nowhere/remote
all    DELETE /regions/{name}/remote                 /regions/nowhere/remote
all    PUT    /regions/{name}/role                   /regions/nowhere/role
all    DELETE /regions/{name}/nodes/{node}           /regions/nowhere/nodes/0000000000000001
all    POST   /regions/{name}/end-wait               /regions/nowhere/end-wait
all    POST   /regions/{name}/reclaim                /regions/nowhere/reclaim
all    PUT    /regions/{name}/store                  /regions/nowhere/store
all    PUT    /regions/{name}/place                  /regions/r1/place
all    DELETE /regions/{name}/place                  /regions/r1/place
login  GET    /upgrade
all    POST   /upgrade
all    POST   /probe
all    POST   /connection-check
all    GET    /backup
all    PUT    /backup
all    GET    /backup/metadata
all    GET    /backup/blobs/{digest}                 /backup/blobs/sha256:44136fa355b3678a1146ad16f7e8649e94fb4fc21fe77e8310c060f61caaff8a
pull   GET    /untagged/{*name}                      /untagged/acme/app
all    GET    /garbage
all    GET    /garbage/run
all    POST   /garbage/run
all    GET    /garbage/now
all    POST   /garbage/now
all    PUT    /garbage/pause
all    DELETE /garbage/pause
all    GET    /scrub
all    POST   /scrub/run
all    GET    /audit
all    GET    /secrets
all    POST   /secrets/encrypt
all    GET    /signing-keys
all    POST   /signing-keys
login  GET    /maintenance
all    PUT    /maintenance
all    DELETE /maintenance
login  GET    /drills
all    POST   /drills
all    POST   /drills/plan
all    POST   /drills/attempts
all    PUT    /drill-schedule
all    DELETE /drill-schedule
all    GET    /drill-images
all    PUT    /drills/{id}                           /drills/d1
all    DELETE /drills/{id}                           /drills/d1
all    POST   /drills/{id}/report                    /drills/d1/report
login  GET    /preferred-leader
all    PUT    /preferred-leader
all    DELETE /preferred-leader
all    POST   /regions/{name}/join-token             /regions/r9/join-token
all    DELETE /regions/{name}/join-token             /regions/r9/join-token
prefix GET    /policies/{*prefix}                    /policies/acme
prefix PUT    /policies/{*prefix}                    /policies/acme
prefix DELETE /policies/{*prefix}                    /policies/acme?key=visibility
prefix GET    /accounts/{name}                       /accounts/victim
prefix PUT    /accounts/{name}                       /accounts/made
prefix POST   /accounts/{name}/rotate                /accounts/victim/rotate
prefix PUT    /accounts/{name}/expiry                /accounts/victim/expiry
prefix PUT    /accounts/{name}/networks              /accounts/victim/networks
prefix PUT    /accounts/{name}/grants                /accounts/person/grants
prefix DELETE /accounts/{name}/grants                /accounts/person/grants?pattern=acme/x
prefix DELETE /accounts/{name}                       /accounts/made
all    PUT    /accounts/{name}/password              /accounts/person/password
all    PUT    /groups/{name}                         /groups/made
prefix PUT    /groups/{name}/grants                  /groups/devs/grants
prefix DELETE /groups/{name}/grants                  /groups/devs/grants?pattern=acme/x
prefix PUT    /groups/{name}/members/{account}       /groups/devs/members/person
prefix DELETE /groups/{name}/members/{account}       /groups/devs/members/person
all    DELETE /groups/{name}                         /groups/made
all    PUT    /upstreams/{name}                      /upstreams/hub
all    GET    /upstreams
all    GET    /upstreams/{name}                      /upstreams/hub
all    GET    /upstreams/{name}/removal              /upstreams/hub/removal
all    POST   /upstreams/{name}/test                 /upstreams/hub/test
all    DELETE /upstreams/{name}                      /upstreams/hub
all    PUT    /providers/{name}                      /providers/corp
all    GET    /providers
all    GET    /providers/{name}                      /providers/corp
all    POST   /providers/{name}/test                 /providers/corp/test
open   GET    /sign-in
open   POST   /sign-in/{provider}/device             /sign-in/corp/device
open   POST   /sign-in/{provider}/token              /sign-in/corp/token
all    PUT    /accounts/{name}/provider              /accounts/person/provider
all    DELETE /accounts/{name}/provider              /accounts/person/provider
all    DELETE /providers/{name}                      /providers/corp
all    PUT    /scanners/{name}                       /scanners/trivy
all    GET    /scanners
all    GET    /scanners/{name}                       /scanners/trivy
all    POST   /scanners/{name}/test                  /scanners/trivy/test
all    DELETE /scanners/{name}                       /scanners/trivy
pull   GET    /findings/{*image}                     /findings/acme/app:v1
all    PUT    /webhooks/{name}                       /webhooks/ci
all    GET    /webhooks
all    GET    /configuration
all    POST   /configuration/plan
all    POST   /configuration
all    GET    /webhooks/{name}                       /webhooks/ci
all    POST   /webhooks/{name}/replay                /webhooks/ci/replay
all    POST   /webhooks/{name}/replay/{event}        /webhooks/ci/replay/1
all    GET    /webhooks/{name}/rejected              /webhooks/ci/rejected
all    POST   /webhooks/{name}/test                  /webhooks/ci/test
all    DELETE /webhooks/{name}                       /webhooks/ci
login  GET    /api/{*rest}                           /nothing";

/// Parses [`CALLS`] into its four columns.
fn calls() -> impl Iterator<Item = (AdminRequirement, &'static str, String, String)> {
    CALLS.lines().map(|line| {
        let columns: Vec<&str> = line.split_whitespace().collect();
        let required = match columns[0] {
            "open" => AdminRequirement::Rights(Permission::Nothing),
            "login" => AdminRequirement::Login,
            "pull" => AdminRequirement::Rights(Permission::Pull),
            "push" => AdminRequirement::Rights(Permission::Push),
            "delete" => AdminRequirement::Rights(Permission::Delete),
            "prefix" => AdminRequirement::Prefix,
            "all" => AdminRequirement::All,
            other => panic!("unknown requirement {other:?}"),
        };
        let path = |suffix: &str| format!("/api/v1{suffix}");
        let called = columns.get(3).unwrap_or(&columns[2]);
        (required, columns[1], path(columns[2]), path(called))
    })
}

/// Returns a valid path and body for an OpenAPI route. `remote` is used as the address of any
/// external service.
pub(super) fn sample(method: &str, route: &str, remote: &str) -> Option<(String, Value)> {
    let (.., path) = calls().find(|call| call.1 == method && call.2.replace("{*", "{") == route)?;
    let body = body_for(method, &path, remote);
    Some((path, body))
}

fn body_for(method: &str, path: &str, remote: &str) -> Value {
    let text = body(method, path).to_string();
    serde_json::from_str(&text.replace("127.0.0.1:9", remote)).unwrap()
}

/// `body_for` replaces the placeholder address `127.0.0.1:9`.
fn body(method: &str, path: &str) -> Value {
    match (method, path) {
        ("PUT", "/api/v1/policies/acme") => json!({"visibility": "private"}),
        ("PUT", "/api/v1/accounts/made") => {
            json!({"kind": "token", "grants": [{"grant": "acme/app:pull"}]})
        }
        ("PUT", "/api/v1/upstreams/hub") => json!({"registry": "http://127.0.0.1:9"}),
        ("PUT", "/api/v1/replication-rules/nightly") => {
            json!({"direction": "import", "remote": "http://127.0.0.1:9"})
        }
        ("PUT", "/api/v1/providers/corp") => {
            json!({"issuer": "http://127.0.0.1:9", "client_id": "registry"})
        }
        ("PUT", "/api/v1/accounts/person/provider") => json!({"provider": "corp", "subject": "1"}),
        ("POST", "/api/v1/sign-in/corp/token") => json!({"device_code": "x"}),
        ("PUT", "/api/v1/blocks/acme/app:v1") => json!({"reason": "test"}),
        ("PUT", "/api/v1/signers/release") => crate::harness::keyless::signer(),
        ("PUT", "/api/v1/scanners/trivy") => json!({"url": "http://127.0.0.1:9"}),
        ("PUT", "/api/v1/webhooks/ci") => json!({"url": "http://127.0.0.1:9"}),
        ("POST", "/api/v1/webhooks/ci/replay") => json!({"from": 1}),
        ("PUT", path) if path.ends_with("/expiry") => json!({"expires_in_seconds": 9_000_000}),
        ("PUT", path) if path.ends_with("/networks") => json!({"from": ["127.0.0.0/8"]}),
        ("PUT", path) if path.ends_with("/grants") => json!({"grant": "acme/x:pull"}),
        ("PUT", path) if path.ends_with("/password") => json!({"password": "another-password"}),
        ("POST", "/api/v1/configuration" | "/api/v1/configuration/plan") => {
            json!({"configuration": {"groups": {"declared": {}}}})
        }
        ("PUT", "/api/v1/backup") => json!({"age_ms": 0, "with_blobs": true}),
        ("PUT", "/api/v1/groups/made") => json!({}),
        ("POST", "/api/v1/access-plan") => {
            json!({"change": "grant", "group": "devs", "grant": "acme/x:pull"})
        }
        ("POST", "/api/v1/deletions") => json!({"name": "acme/app", "plan": "outdated"}),
        ("PUT", "/api/v1/in-use/prod") => json!({"images": ["acme/app:v1"]}),
        ("PUT", "/api/v1/in-use/prod/running") => json!({"images": [], "addresses": []}),
        ("PUT", "/api/v1/in-use/prod/paths") => json!({"probes": []}),
        ("POST", "/api/v1/restore") => json!({"name": "acme/app"}),
        ("PUT", "/api/v1/holds/acme/app:v1") => json!({"until_ms": 9_999_999_999_999u64}),
        ("POST", "/api/v1/untagged/acme/app") => json!({"digests": []}),
        ("POST", "/api/v1/retention/acme/app") => json!({"keep": "all", "tags": []}),
        ("POST", "/api/v1/transfers") => json!({"name": "import a", "report": {
            "is_running": true, "seconds": 1, "images": 1, "same": 0, "copied": 1, "bytes": 1, "different": 0, "differences": [],
        }}),
        ("PUT", "/api/v1/sync/acme/app:v1") => json!({"digest": ""}),
        ("POST", "/api/v1/copy" | "/api/v1/copy/plan") => {
            json!({"source": "acme/app:v1", "destination": "acme/app"})
        }
        ("POST", "/api/v1/pins") => json!({"image": "acme/app:v1", "regions": ["r1"]}),
        ("PUT", "/api/v1/regions/r1/place") => json!({"place": "frankfurt"}),
        ("PUT", "/api/v1/preferred-leader") => json!({"region": "r1"}),
        ("PUT", "/api/v1/maintenance") => json!({"region": "r1"}),
        ("PUT", "/api/v1/drills/d1") => json!({"away": true}),
        ("POST", "/api/v1/drills" | "/api/v1/drills/plan") => {
            json!({"scenario": "leader-move", "seconds": 1})
        }
        ("PUT", "/api/v1/drill-schedule") => json!({"interval_seconds": 3600}),
        ("POST", "/api/v1/drills/d1/report" | "/api/v1/drills/attempts") => json!({
            "unfinished": "refused",
            "id": "d1", "scenario": "leader-move", "region": "r1", "began_ms": 0, "seconds": 1, "passed": true,
            "problems": [], "write_outage_ms": 0, "write_outage_limit_ms": 0, "timeline": [], "regions": [],
        }),
        ("POST", path) if path.ends_with("/rotate") => json!({}),
        ("POST", path) if path.ends_with("/drain") => json!({}),
        ("PUT", path) if path.ends_with("/store") => json!({"to": "disk"}),
        ("PUT", path) if path.ends_with("/role") => json!({"role": "learner"}),
        ("POST", path) if path.ends_with("/join-token") => json!({"dry_run": true}),
        _ => Value::Null,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn admin_routes_enforce_permissions() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    push_small_image(&cluster, "acme/app").await;
    let remote = broken_service().await;
    let victim = json!({"kind": "token", "grants": [{"grant": "acme/app:pull"}], "expires_in_seconds": 9000});
    assert_eq!(
        call(&admin, Method::PUT, "/api/v1/accounts/victim", &victim)
            .await
            .0,
        200
    );
    put_user(&admin, "person", PASSWORD, &[]).await;
    let devs = json!({"grants": [{"grant": "acme/*:pull"}]});
    assert_eq!(
        call(&admin, Method::PUT, "/api/v1/groups/devs", &devs)
            .await
            .0,
        200
    );
    for (role, grants, _) in ROLES {
        put_user(&admin, role, PASSWORD, grants).await;
    }
    let robot = token(&admin, "robot", &["acme/*:pull,push,delete"]).await;
    for (role, rank) in [
        ("", None),
        ("nobody-here", Some(AdminRequirement::Login)),
        ("reader", Some(AdminRequirement::Login)),
        ("writer", Some(AdminRequirement::Login)),
        ("deleter", Some(AdminRequirement::Login)),
        ("robot", Some(AdminRequirement::Login)),
        ("owner", Some(AdminRequirement::Prefix)),
        ("root", Some(AdminRequirement::All)),
    ] {
        let client = match role {
            "" => admin.anonymous(),
            "robot" => admin.logged_in(role, &robot),
            role => admin.logged_in(role, PASSWORD),
        };
        let state = || async {
            let accounts = call(&admin, Method::GET, "/api/v1/accounts", &Value::Null)
                .await
                .1;
            let mut accounts = accounts["accounts"].as_array().unwrap().clone();
            accounts
                .iter_mut()
                .for_each(|account| account["used_at_ms"] = Value::Null);
            let groups = call(&admin, Method::GET, "/api/v1/groups", &Value::Null)
                .await
                .1;
            let policies = call(&admin, Method::GET, "/api/v1/policies", &Value::Null)
                .await
                .1;
            (accounts, groups, policies["policies"].clone())
        };
        let before = state().await;
        let allowed = match role {
            "robot" => &[Permission::Pull, Permission::Push, Permission::Delete][..],
            role => {
                let entry = ROLES.iter().find(|entry| entry.0 == role);
                entry.map_or(&[][..], |entry| entry.2)
            }
        };
        for (required, method, _, path) in calls() {
            let (verb, body) = (method.parse().unwrap(), body_for(method, &path, &remote));
            let (status, response) = call(&client, verb, &path, &body).await;
            let is_authorized = match (rank, required) {
                (_, AdminRequirement::Rights(Permission::Nothing)) => true,
                (None, _) => false,
                (Some(_), AdminRequirement::Login) | (Some(AdminRequirement::All), _) => true,
                (Some(_), AdminRequirement::Rights(needed)) => {
                    // Every action on an image also requires pull permission.
                    allowed.contains(&needed) && allowed.contains(&Permission::Pull)
                }
                (Some(rank), required) => rank == required,
            };
            let context = format!("{role:?} {method} {path}: {status} {response}");
            match is_authorized {
                // An authorized caller learns that the region does not exist.
                true if path.contains("/nowhere") => assert_eq!(status, 404, "{context}"),
                // No manifest references this blob.
                true if path.contains("/backup/blobs/") => assert_eq!(status, 404, "{context}"),
                true if path.contains("/drills/d1") => assert_eq!(status, 404, "{context}"),
                // A device login keeps polling while the provider is unavailable.
                true if path.ends_with("/corp/token") && status == 200 => {
                    assert_eq!(response["state"], "slow_down", "{context}");
                }
                // The provider does not exist or is unreachable.
                true if path.contains("/sign-in/corp/") => {
                    assert!([404, 503].contains(&status.as_u16()), "{context}");
                }
                true if path.ends_with("/deletions") => assert_eq!(status, 409, "{context}"),
                // The tag never had the digest in the body.
                true if method == "PUT" && path.contains("/sync/") => {
                    assert_eq!(status, 400, "{context}")
                }
                // The webhook has no events.
                true if path.ends_with("/replay/1") => assert_eq!(status, 404, "{context}"),
                // The node has no key file.
                true if path.ends_with("/encrypt") => assert_eq!(status, 409, "{context}"),
                // Nothing was deleted.
                true if path.ends_with("/restore") => assert_eq!(status, 404, "{context}"),
                // A drill cannot take down the only region.
                true if (method, path.as_str()) == ("POST", "/api/v1/drills") => {
                    assert_eq!(status, 409, "{context}");
                }
                true => assert!(
                    status.is_success() || path == "/api/v1/nothing",
                    "{context}"
                ),
                false if rank.is_none() => assert_eq!(status, 401, "{context}"),
                false => assert!([403, 404].contains(&status.as_u16()), "{context}"),
            }
            if !is_authorized {
                assert!(response["error"]["next"].is_string(), "{context}");
            }
        }
        if !matches!(rank, Some(AdminRequirement::Prefix | AdminRequirement::All)) {
            assert_eq!(state().await, before, "{role:?} changed something");
        }
        // A short-lived registry token grants no admin access, whichever account it belongs to.
        if rank.is_some() {
            let access_token =
                fetch_bearer_token(&client, "repository:acme/app:pull,push,delete").await;
            let nothing = admin.anonymous();
            for path in [
                "/api/v1/verify/metadata",
                "/api/v1/policies/acme",
                "/api/v1/audit",
            ] {
                let status = status_with_bearer(&nothing, Method::GET, path, &access_token).await;
                assert_eq!(status, 403, "{role} {path}");
            }
        }
    }
}
