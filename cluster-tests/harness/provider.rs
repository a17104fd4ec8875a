//! A mock OpenID Connect identity provider. It signs in every caller immediately, as the user that
//! the test has configured.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{SystemTime, UNIX_EPOCH};

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use axum::extract::{Query, Request, State};
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode};
use roadstead::util::tasks::Tasks;
use serde_json::{Value, json};
use sha2::Digest;
use tokio::net::TcpListener;

pub const CLIENT_ID: &str = "registry";
pub const SECRET: &str = "s/e+c ret";
/// A public client that can use only the device flow.
pub const CLI_CLIENT: &str = "registry-cli";
pub const BASIC: &str = "client_secret_basic";
pub const POST: &str = "client_secret_post";

type Params = HashMap<String, String>;

/// The provider's configurable behavior, and its record of requests.
pub struct ProviderState {
    /// The claims of the next user to sign in.
    pub user_claims: Value,
    /// Edits the claims of each ID token before it is signed.
    pub edit_claims: fn(&mut Value),
    /// Forges the signature: `none` omits it, and any other value signs with HS256, using the
    /// public key as the secret.
    pub forged_algorithm: Option<&'static str>,
    pub is_down: bool,
    /// The groups that the `/groups` endpoint returns.
    pub groups: Value,
    /// The response of the userinfo endpoint. If null, the endpoint returns the user's claims.
    pub userinfo: Value,
    /// The number of device flow polls that still get `authorization_pending`.
    pub pending_polls: u32,
    /// The only allowed redirect URI. If empty, any is allowed.
    pub redirect_uri: String,
    /// The client authentication methods in the discovery document.
    pub listed_methods: Vec<&'static str>,
    /// The only method that the web client may use.
    pub registered_method: &'static str,
    /// The method of each request so far.
    pub used_methods: Vec<&'static str>,
    /// Whether the device flow requires PKCE. If it does not, it rejects PKCE.
    pub requires_pkce: bool,
    /// Whether the device flow requires `CLI_CLIENT`.
    pub requires_cli_client: bool,
    /// The status and OAuth error for the next poll.
    pub next_poll_error: Option<(u16, &'static str)>,
    device_challenge: Option<String>,
    /// The parameters of each authorization request, by its unredeemed code.
    codes: HashMap<String, Params>,
}

#[derive(Clone)]
pub struct Provider {
    pub url: String,
    key: Arc<EncodingKey>,
    public_key: String,
    state: Arc<Mutex<ProviderState>>,
}

impl Provider {
    pub async fn start() -> Provider {
        let pkcs8 = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).expect("make a key");
        let pair = Ed25519KeyPair::from_pkcs8(pkcs8.as_ref()).expect("read the key");
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("listen");
        let state = ProviderState {
            user_claims: json!({"sub": "1", "preferred_username": "ann"}),
            edit_claims: |_| {},
            forged_algorithm: None,
            is_down: false,
            groups: Value::Null,
            userinfo: Value::Null,
            pending_polls: 1,
            redirect_uri: String::new(),
            listed_methods: vec![BASIC],
            registered_method: BASIC,
            used_methods: Vec::new(),
            requires_pkce: false,
            requires_cli_client: false,
            next_poll_error: None,
            device_challenge: None,
            codes: HashMap::new(),
        };
        let provider = Provider {
            url: format!("http://{}", listener.local_addr().expect("its address")),
            key: Arc::new(EncodingKey::from_ed_der(pkcs8.as_ref())),
            public_key: URL_SAFE_NO_PAD.encode(pair.public_key().as_ref()),
            state: Arc::new(Mutex::new(state)),
        };
        let routes = Router::new()
            .route("/.well-known/openid-configuration", get(discovery))
            .route("/keys", get(keys))
            .route("/authorize", get(authorize))
            .route("/token", post(token))
            .route("/device", post(device))
            .route("/about", get(userinfo))
            .route("/groups", post(groups))
            .layer(axum::middleware::from_fn_with_state(
                provider.clone(),
                fail_if_down,
            ))
            .with_state(provider.clone());
        Tasks::new().spawn(async move {
            let _ = axum::serve(listener, routes).await;
        });
        provider
    }

    pub fn state(&self) -> MutexGuard<'_, ProviderState> {
        self.state.lock().expect("no panic while held")
    }

    fn id_token(&self, client: &str, nonce: Option<&String>) -> String {
        let state = self.state();
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .expect("a time since 1970");
        let mut claims = json!({
            "iss": self.url, "aud": client, "iat": now.as_secs(), "exp": now.as_secs() + 300, "nonce": nonce,
        });
        for (name, value) in state.user_claims.as_object().expect("claims") {
            claims[name] = value.clone();
        }
        (state.edit_claims)(&mut claims);
        let encode_part = |value: Value| URL_SAFE_NO_PAD.encode(value.to_string());
        match state.forged_algorithm {
            Some("none") => format!(
                "{}.{}.",
                encode_part(json!({"alg": "none", "kid": "k1"})),
                encode_part(claims)
            ),
            Some(_) => {
                let header = Header {
                    kid: Some("k1".into()),
                    ..Header::new(Algorithm::HS256)
                };
                let secret = EncodingKey::from_secret(self.public_key.as_bytes()).unwrap();
                encode(&header, &claims, &secret).expect("sign the token")
            }
            None => {
                let header = Header {
                    kid: Some("k1".into()),
                    ..Header::new(Algorithm::EdDSA)
                };
                encode(&header, &claims, &self.key).expect("sign the token")
            }
        }
    }
}

/// Middleware that responds with 503 while the provider is down.
async fn fail_if_down(State(provider): State<Provider>, request: Request, next: Next) -> Response {
    let is_down = provider.state().is_down;
    if is_down {
        StatusCode::SERVICE_UNAVAILABLE.into_response()
    } else {
        next.run(request).await
    }
}

async fn discovery(State(provider): State<Provider>) -> Json<Value> {
    let endpoint = |path: &str| format!("{}/{path}", provider.url);
    let mut document = json!({
        "issuer": provider.url, "jwks_uri": endpoint("keys"), "authorization_endpoint": endpoint("authorize"),
        "token_endpoint": endpoint("token"), "device_authorization_endpoint": endpoint("device"), "userinfo_endpoint": endpoint("about"),
    });
    let methods = provider.state().listed_methods.clone();
    if !methods.is_empty() {
        document["token_endpoint_auth_methods_supported"] = json!(methods);
    }
    Json(document)
}

async fn keys(State(provider): State<Provider>) -> Json<Value> {
    Json(json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "x": provider.public_key, "kid": "k1"}]}))
}

async fn authorize(State(provider): State<Provider>, Query(params): Query<Params>) -> Response {
    let redirect_uri = provider.state().redirect_uri.clone();
    let is_valid = (redirect_uri.is_empty() || redirect_uri == params["redirect_uri"])
        && params["response_type"] == "code"
        && params["client_id"] == CLIENT_ID
        && params["code_challenge_method"] == "S256"
        && params["scope"].split(' ').any(|scope| scope == "openid")
        && params["redirect_uri"].contains("/console/sign-in/corp/callback");
    if !is_valid {
        return (StatusCode::BAD_REQUEST, format!("{params:?}")).into_response();
    }
    let code = format!("code-{}", provider.state().codes.len());
    let callback = reqwest::Url::parse_with_params(
        &params["redirect_uri"],
        [
            ("code", &code),
            ("state", &params["state"]),
            ("iss", &provider.url),
        ],
    );
    provider.state().codes.insert(code, params);
    Redirect::to(callback.expect("an address").as_str()).into_response()
}

fn has_basic_credentials(headers: &HeaderMap) -> bool {
    let encoded = |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
    let pair = format!("{}:{}", encoded(CLIENT_ID), encoded(SECRET));
    let pair = base64::engine::general_purpose::STANDARD.encode(pair);
    headers
        .get("authorization")
        .is_some_and(|authorization| *authorization == format!("Basic {pair}"))
}

/// Returns the ID of the authenticated client.
fn authenticate(provider: &Provider, headers: &HeaderMap, form: &Params) -> Option<&'static str> {
    let field = |name: &str| form.get(name).map(String::as_str);
    let has_header = headers.contains_key("authorization");
    let (method, is_valid) = match (has_header, field("client_id"), field("client_secret")) {
        (false, Some(CLI_CLIENT), None) => return Some(CLI_CLIENT),
        (false, Some(id), Some(secret)) => (POST, (id, secret) == (CLIENT_ID, SECRET)),
        (true, None, None) => (BASIC, has_basic_credentials(headers)),
        _ => return None,
    };
    let mut state = provider.state();
    state.used_methods.push(method);
    (is_valid && method == state.registered_method).then_some(CLIENT_ID)
}

fn parse_form(form: &str) -> Params {
    form_urlencoded::parse(form.as_bytes())
        .into_owned()
        .collect()
}

fn oauth_error(error: &str) -> Response {
    (StatusCode::BAD_REQUEST, Json(json!({"error": error}))).into_response()
}

async fn token(State(provider): State<Provider>, headers: HeaderMap, form: String) -> Response {
    let params = parse_form(&form);
    let Some(client) = authenticate(&provider, &headers, &params) else {
        return oauth_error("invalid_client");
    };
    let verifier = params.get("code_verifier");
    let challenge = verifier.map(|verifier| URL_SAFE_NO_PAD.encode(sha2::Sha256::digest(verifier)));
    let mut nonce = None;
    if params["grant_type"] == "authorization_code" {
        // An authorization code is valid only once.
        let Some(authorization) = provider.state().codes.remove(&params["code"]) else {
            return oauth_error("invalid_grant");
        };
        if challenge.as_ref() != Some(&authorization["code_challenge"])
            || params["redirect_uri"] != authorization["redirect_uri"]
        {
            return oauth_error("invalid_grant");
        }
        nonce = authorization.get("nonce").cloned();
    } else {
        let mut state = provider.state();
        if params["device_code"] != "d" || challenge != state.device_challenge {
            return oauth_error("invalid_grant");
        }
        if let Some((status, error)) = state.next_poll_error.take() {
            let status = StatusCode::from_u16(status).expect("a valid status");
            return (status, Json(json!({"error": error}))).into_response();
        }
        if state.pending_polls > 0 {
            state.pending_polls -= 1;
            return oauth_error("authorization_pending");
        }
    }
    let id_token = provider.id_token(client, nonce.as_ref());
    Json(json!({"id_token": id_token, "access_token": "for-asking", "token_type": "Bearer"}))
        .into_response()
}

async fn device(State(provider): State<Provider>, headers: HeaderMap, form: String) -> Response {
    let form = parse_form(&form);
    let Some(client) = authenticate(&provider, &headers, &form) else {
        return oauth_error("invalid_client");
    };
    let mut state = provider.state();
    if state.requires_cli_client && client != CLI_CLIENT {
        return oauth_error("unauthorized_client");
    }
    state.device_challenge = form.get("code_challenge").cloned();
    if state.requires_pkce != state.device_challenge.is_some() {
        return oauth_error("invalid_request");
    }
    let verification_uri = format!("{}/type-it", provider.url);
    let code = json!({"device_code": "d", "user_code": "ABCD-EFGH", "verification_uri": verification_uri, "expires_in": 60, "interval": 1});
    Json(code).into_response()
}

/// Responds with `body` if the request has the access token that this provider issues.
fn respond_if_authorized(headers: &HeaderMap, body: Value) -> Response {
    if headers
        .get("authorization")
        .is_some_and(|authorization| authorization == "Bearer for-asking")
    {
        Json(body).into_response()
    } else {
        StatusCode::UNAUTHORIZED.into_response()
    }
}

async fn userinfo(State(provider): State<Provider>, headers: HeaderMap) -> Response {
    let configured = provider.state().userinfo.clone();
    let userinfo = if configured.is_null() {
        provider.state().user_claims.clone()
    } else {
        configured
    };
    respond_if_authorized(&headers, userinfo)
}

async fn groups(State(provider): State<Provider>, headers: HeaderMap) -> Response {
    let groups = provider.state().groups.clone();
    respond_if_authorized(&headers, json!({"value": groups}))
}
