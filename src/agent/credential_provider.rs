//! The kubelet's image credential provider. It returns the Pod's service account token as the
//! password, and contacts nothing.
//!
//! The kubelet logs what a provider writes to stderr, so no error may quote the request.

use std::io::Read;

use serde::Deserialize;
use serde_json::{Value, json};

use crate::agent::host::Host;
use crate::auth::{CI_USERNAME, unverified_claims};
use crate::client::Failure;

pub const PROVIDER_API: &str = "credentialprovider.kubelet.k8s.io/v1";
/// The name of the provider in the kubelet's configuration, which is also that of its executable.
pub const PROVIDER_NAME: &str = "roadstead";
const MAX_REQUEST_BYTES: u64 = 1 << 20;
const MAX_CACHE_SECONDS: u64 = 300;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Request {
    api_version: String,
    image: String,
    #[serde(default)]
    service_account_token: String,
}

/// Reads the kubelet's request from `input`, and returns the response for it.
pub fn run(hosts: &[Host], input: impl Read) -> Result<Value, Failure> {
    let mut request = Vec::new();
    let read = input.take(MAX_REQUEST_BYTES).read_to_end(&mut request);
    read.map_err(|error| Failure::failed("read the request", &error))?;
    let now_s = jiff::Timestamp::now().as_second().cast_unsigned();
    respond(hosts, &request, now_s)
}

fn respond(hosts: &[Host], request: &[u8], now_s: u64) -> Result<Value, Failure> {
    let hint = "configure the kubelet as `roadstead credential-provider setup` prints it";
    let request = serde_json::from_slice::<Request>(request).ok();
    let Some(request) = request.filter(|request| request.api_version == PROVIDER_API) else {
        let message = format!("stdin is not a CredentialProviderRequest of {PROVIDER_API}");
        return Err(Failure::refused(message, hint));
    };
    let (token, mut auth) = (&request.service_account_token, json!({}));
    if let Some(host) = hosts.iter().find(|host| host.serves(&request.image)) {
        if token.is_empty() {
            let message = "the request has no service account token, which needs `tokenAttributes` and Kubernetes 1.34 or later";
            return Err(Failure::refused(message, hint));
        }
        for host in host.spellings() {
            auth[host] = json!({"username": CI_USERNAME, "password": token});
        }
    }
    // The other half of the token's lifetime is left for the pull.
    let expires_s = unverified_claims(token).and_then(|claims| claims["exp"].as_u64());
    let seconds = (expires_s.unwrap_or(0).saturating_sub(now_s) / 2).min(MAX_CACHE_SECONDS);
    Ok(json!({
        "apiVersion": PROVIDER_API,
        "kind": "CredentialProviderResponse",
        "cacheKeyType": "Registry",
        "cacheDuration": format!("{seconds}s"),
        "auth": auth,
    }))
}

#[cfg(test)]
mod tests {
    use jsonwebtoken::{EncodingKey, Header};

    use super::*;

    fn call(image: &str, token: impl Into<Value>) -> Result<Value, Failure> {
        let request = json!({"apiVersion": PROVIDER_API, "image": image, "serviceAccountToken": token.into()});
        respond(
            &["a.example".parse().unwrap()],
            request.to_string().as_bytes(),
            1000,
        )
    }

    #[test]
    fn returns_the_token_only_for_listed_hosts_and_for_less_than_its_lifetime() {
        let token = |exp: u64| {
            jsonwebtoken::encode(
                &Header::default(),
                &json!({"exp": exp}),
                &EncodingKey::from_secret(b"k").unwrap(),
            )
            .unwrap()
        };
        for (exp, duration) in [(900, "0s"), (1100, "50s"), (9000, "300s")] {
            let response = call("A.example/app:v1", token(exp)).unwrap();
            assert_eq!(
                response["auth"],
                json!({"a.example": {"username": "oidc", "password": token(exp)}})
            );
            assert_eq!(response["cacheDuration"], duration);
        }
        for image in [
            "a.example:444/app",
            "a.example.org/app",
            "b.example/a.example/app",
            "a.example",
            "app",
        ] {
            assert_eq!(
                call(image, token(9000)).unwrap()["auth"],
                json!({}),
                "{image}"
            );
        }
    }

    #[test]
    fn errors_do_not_quote_the_request() {
        let failure = respond(&[], br#""secret""#, 0).unwrap_err();
        assert!(
            !failure.message().contains("secret"),
            "{}",
            failure.message()
        );
        assert!(call("a.example/app", "").is_err());
    }
}
