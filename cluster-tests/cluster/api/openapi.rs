//! Checks the admin API's OpenAPI document against a running cluster. Calls every documented GET
//! and the simple writes, and validates each response against its schema, with no extra fields.

use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::admin::{call, expect_ok, push_small_image, put_user, token};
use crate::harness::broken::broken_service;
use crate::harness::client::Client;
use crate::harness::cluster::Cluster;

/// Recursively forbids undocumented fields in the object schemas.
fn deny_unknown_fields(schema: &mut Value) {
    match schema {
        Value::Object(fields) => {
            if fields.contains_key("properties") && !fields.contains_key("additionalProperties") {
                fields.insert("additionalProperties".to_owned(), false.into());
            }
            fields.values_mut().for_each(deny_unknown_fields);
        }
        Value::Array(parts) => parts.iter_mut().for_each(deny_unknown_fields),
        _ => {}
    }
}

struct ApiSpec {
    document: Value,
}

impl ApiSpec {
    /// Asserts that a response matches the schema documented for its status.
    #[track_caller]
    fn check(&self, method: &str, path: &str, status: u16, response_body: &Value) {
        let responses = &self.document["paths"][path][method]["responses"];
        let context = format!("{method} {path}: {status} {response_body}");
        let mut response = &responses[status.to_string()];
        assert!(
            !response.is_null(),
            "{context}: a status that is not described"
        );
        if let Some(reference) = response["$ref"].as_str() {
            response = self
                .document
                .pointer(reference.strip_prefix('#').unwrap())
                .unwrap();
        }
        let mut schema = response["content"]["application/json"]["schema"].clone();
        schema["components"] = self.document["components"].clone();
        deny_unknown_fields(&mut schema["components"]["schemas"]);
        let (mut compiler, mut schemas) = (boon::Compiler::new(), boon::Schemas::new());
        compiler.add_resource("response.json", schema).unwrap();
        let schema = compiler.compile("response.json", &mut schemas).unwrap();
        if let Err(error) = schemas.validate(response_body, schema) {
            panic!("{context}: {error:#}");
        }
    }

    /// Returns `path` with each parameter replaced by its documented example.
    fn example_path(&self, method: &str, path: &str) -> String {
        let mut example_path = path.to_owned();
        let parameters = &self.document["paths"][path][method]["parameters"];
        for parameter in parameters.as_array().unwrap() {
            let name = format!("{{{}}}", parameter["name"].as_str().unwrap());
            let example = parameter["example"].as_str().unwrap_or_default();
            example_path = example_path.replace(&name, example);
        }
        example_path
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn responses_match_openapi_document() {
    let cluster = Cluster::start_with_accounts(2, &[]).await;
    let admin = cluster.client(0);
    push_small_image(&cluster, "team/app").await;
    token(&admin, "robot", &["team/*:pull"]).await;
    put_user(&admin, "ann", "a-password-of-hers", &["team/*:pull"]).await;
    let set = json!({"copies": 2, "immutable": "v*"});
    expect_ok(call(&admin, Method::PUT, "/api/v1/policies/team", &set).await);
    let document = call(&admin, Method::GET, "/api/v1/openapi.json", &Value::Null).await;
    let spec = ApiSpec {
        document: expect_ok(document),
    };
    let anonymous = admin.anonymous();
    assert_eq!(
        anonymous
            .get("/api/v1/openapi.json")
            .await
            .unwrap()
            .status(),
        401
    );

    let remote = format!("http://{}", broken_service().await);
    // These writes also create the resources, such as groups and signing keys, that the reads list.
    let writes: &[(&str, &str, &str, Value)] = &[
        (
            "post",
            "/api/v1/configuration",
            "",
            json!({"configuration": {"groups": {"declared": {"grants": ["team/*:pull"]}}}}),
        ),
        (
            "put",
            "/api/v1/groups/{name}",
            "",
            json!({"grants": [{"grant": "team/*:pull"}]}),
        ),
        (
            "put",
            "/api/v1/groups/{name}/members/{account}",
            "",
            Value::Null,
        ),
        (
            "put",
            "/api/v1/groups/{name}/grants",
            "",
            json!({"grant": "team/x:push"}),
        ),
        (
            "delete",
            "/api/v1/groups/{name}/grants",
            "?pattern=team/x",
            Value::Null,
        ),
        (
            "put",
            "/api/v1/accounts/{name}/grants",
            "",
            json!({"grant": "team/x:push"}),
        ),
        (
            "delete",
            "/api/v1/accounts/{name}/grants",
            "?pattern=team/x",
            Value::Null,
        ),
        (
            "post",
            "/api/v1/accounts/{name}/rotate",
            "",
            json!({"keep_old_seconds": 60}),
        ),
        (
            "put",
            "/api/v1/policies/{prefix}",
            "",
            json!({"ack": 1, "visibility": "private"}),
        ),
        (
            "delete",
            "/api/v1/policies/{prefix}",
            "?key=ack",
            Value::Null,
        ),
        (
            "put",
            "/api/v1/regions/{name}/place",
            "",
            json!({"place": "frankfurt"}),
        ),
        ("delete", "/api/v1/regions/{name}/place", "", Value::Null),
        ("post", "/api/v1/session", "", Value::Null),
        ("delete", "/api/v1/session", "", Value::Null),
        ("post", "/api/v1/probe", "", Value::Null),
        ("post", "/api/v1/connection-check", "", Value::Null),
        (
            "put",
            "/api/v1/upstreams/{name}",
            "",
            json!({"registry": remote, "allow": ["library/*"]}),
        ),
        ("post", "/api/v1/upstreams/{name}/test", "", Value::Null),
        (
            "put",
            "/api/v1/replication-rules/{name}",
            "",
            json!({"direction": "import", "remote": remote}),
        ),
        ("delete", "/api/v1/transfers", "?name=none", Value::Null),
        (
            "put",
            "/api/v1/providers/{name}",
            "",
            json!({"issuer": remote, "client_id": "registry", "groups": {"IT": ["devs"]}}),
        ),
        ("post", "/api/v1/providers/{name}/test", "", Value::Null),
        ("put", "/api/v1/scanners/{name}", "", json!({"url": remote})),
        ("post", "/api/v1/scanners/{name}/test", "", Value::Null),
        ("put", "/api/v1/webhooks/{name}", "", json!({"url": remote})),
        (
            "post",
            "/api/v1/webhooks/{name}/replay",
            "",
            json!({"from": 1}),
        ),
        ("post", "/api/v1/webhooks/{name}/test", "", Value::Null),
        ("post", "/api/v1/garbage/run", "", Value::Null),
        ("post", "/api/v1/scrub/run", "?region=r1", Value::Null),
        ("put", "/api/v1/garbage/pause", "", Value::Null),
        ("post", "/api/v1/signing-keys", "", Value::Null),
        (
            "post",
            "/api/v1/regions/{name}/join-token",
            "",
            json!({"dry_run": true}),
        ),
        (
            "delete",
            "/api/v1/regions/{name}/join-token",
            "",
            Value::Null,
        ),
        (
            "post",
            "/api/v1/pins",
            "",
            json!({"image": "team/app:v1", "regions": ["r1", "r2"]}),
        ),
    ];
    for (method, path, query, body) in writes {
        let example_path = spec.example_path(method, path) + query;
        let verb: Method = method.to_uppercase().parse().unwrap();
        let (status, response_body) = call(&admin, verb, &example_path, body).await;
        assert_eq!(status, 200, "{method} {example_path}: {response_body}");
        spec.check(method, path, 200, &response_body);
    }

    let paths = spec.document["paths"].as_object().unwrap();
    let reads: Vec<&String> = paths
        .keys()
        .filter(|path| {
            let content = &paths[*path]["get"]["responses"]["200"]["content"];
            !content["application/json"].is_null()
        })
        .collect();
    assert!(reads.len() > 14, "{reads:?}");
    for path in reads {
        for i in 0..cluster.len() {
            let example_path = spec.example_path("get", path);
            let (status, response_body) =
                call(&cluster.client(i), Method::GET, &example_path, &Value::Null).await;
            // Only a failed region can be replaced.
            let expected = if path.ends_with("/replacement") {
                409
            } else {
                200
            };
            assert_eq!(status, expected, "{example_path}: {response_body}");
            spec.check("get", path, expected, &response_body);
        }
    }
    let single_region_risk = call(&admin, Method::GET, "/api/v1/risk?lose=r2", &Value::Null).await;
    spec.check("get", "/api/v1/risk", 200, &expect_ok(single_region_risk));
    check_error_responses(&spec, &admin).await;
}

async fn check_error_responses(spec: &ApiSpec, admin: &Client) {
    let anonymous = admin.anonymous();
    let ann = admin.logged_in("ann", "a-password-of-hers");
    for (client, path, example_path, status) in [
        (&anonymous, "/api/v1/status", "/api/v1/status", 401),
        (&ann, "/api/v1/risk", "/api/v1/risk", 403),
        (admin, "/api/v1/risk", "/api/v1/risk?lose=r9", 404),
        (admin, "/api/v1/risk", "/api/v1/risk?loose=r1", 400),
        (admin, "/api/v1/images", "/api/v1/images?last=x", 400),
        (
            &ann,
            "/api/v1/images/{image}",
            "/api/v1/images/other:v1",
            404,
        ),
        (
            &ann,
            "/api/v1/repositories/{name}",
            "/api/v1/repositories/Bad",
            400,
        ),
    ] {
        let (actual_status, response_body) =
            call(client, Method::GET, example_path, &Value::Null).await;
        assert_eq!(actual_status, status, "{example_path}: {response_body}");
        spec.check("get", path, status, &response_body);
    }
    let pin = json!({"image": "team/app:v1", "regions": ["r9"]});
    let (status, response_body) = call(admin, Method::POST, "/api/v1/pins", &pin).await;
    assert_eq!(status, 409, "{response_body}");
    spec.check("post", "/api/v1/pins", 409, &response_body);
}
