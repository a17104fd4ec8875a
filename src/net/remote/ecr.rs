//! Obtains Amazon ECR registry passwords with `GetAuthorizationToken`.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::HttpRequestBody;
use reqwest::Url;
use reqwest::header::{CONTENT_TYPE, HeaderValue};
use secrecy::SecretString;
use tokio::time::Instant;

use crate::net::remote::error::RemoteError;
use crate::net::remote::renewal::{self, CALL_TIMEOUT, Issued, Renewal};
use crate::util::http_client::{self, SystemRoots};

const OPERATION: &str = "AmazonEC2ContainerRegistry_V20150921.GetAuthorizationToken";
const PASSWORD_LIFETIME: Duration = Duration::from_secs(12 * 3600);

/// A source of passwords for one ECR registry.
pub struct Ecr {
    api: Arc<ApiClient>,
    pub(super) renewal: Renewal,
}

/// A client for the ECR API of one AWS region.
struct ApiClient {
    http: reqwest::Client,
    endpoint: Url,
    region: String,
    credentials: AwsCredentialProvider,
}

impl Ecr {
    /// Creates a client for the ECR API at `endpoint`. Makes no request.
    pub fn new(
        endpoint: &str,
        region: &str,
        credentials: AwsCredentialProvider,
    ) -> Result<Ecr, RemoteError> {
        let invalid = |reason: String| RemoteError::Wrong(endpoint.to_owned(), reason);
        // It follows no redirect, which would carry the session token to another host.
        let http = http_client::external("", SystemRoots::Kept).and_then(|http| Ok(http.build()?));
        let api = ApiClient {
            http: http.map_err(|error| invalid(error.to_string()))?,
            endpoint: Url::parse(endpoint).map_err(|error| invalid(error.to_string()))?,
            region: region.to_owned(),
            credentials,
        };
        Ok(Ecr {
            api: Arc::new(api),
            renewal: Renewal::default(),
        })
    }

    /// Returns the `Authorization` header for the registry, renewing the password if it is due.
    pub(super) async fn authorization(&self, now: Instant) -> Result<SecretString, RemoteError> {
        self.renewal.password(now, || self.issue()).await
    }

    /// Obtains a new header.
    pub(super) fn issue(&self) -> BoxFuture<'static, Issued> {
        let api = self.api.clone();
        async move { api.issue().await }.boxed()
    }

    /// Returns the name of the ECR API if requests are waiting for it.
    pub(super) fn awaited_api(&self) -> Option<String> {
        let is_awaited = self.renewal.is_awaited(Instant::now());
        is_awaited.then(|| self.api.name())
    }
}

impl ApiClient {
    /// Obtains a new header. The time limit covers both the credential lookup and the API call.
    async fn issue(&self) -> Issued {
        let Ok(header) = tokio::time::timeout(CALL_TIMEOUT, self.request_password()).await else {
            return Err(self.unavailable(format!(
                "no AWS credentials or no response within {CALL_TIMEOUT:?}"
            )));
        };
        Ok((header?, PASSWORD_LIFETIME))
    }

    fn name(&self) -> String {
        format!("the ECR API at {}", self.endpoint.authority())
    }

    /// Returns the error for an outage of the ECR API.
    fn unavailable(&self, reason: String) -> RemoteError {
        RemoteError::Away(self.name(), reason)
    }

    async fn signed_request(&self) -> anyhow::Result<reqwest::RequestBuilder> {
        let key = self.credentials.get_credential().await?;
        // The signer panics on text that is not valid in a header.
        for text in [&key.key_id, &self.region].into_iter().chain(&key.token) {
            HeaderValue::from_str(text)?;
        }
        let body = "{}";
        let mut request = http::Request::post(self.endpoint.as_str())
            .header(CONTENT_TYPE, "application/x-amz-json-1.1")
            .header("x-amz-target", OPERATION)
            .body(HttpRequestBody::from(body.to_owned()))?;
        AwsAuthorizer::new(&key, "ecr", &self.region).try_authorize(&mut request, None)?;
        let headers = request.into_parts().0.headers;
        let request = self.http.post(self.endpoint.clone());
        Ok(request.headers(headers).body(body))
    }

    /// Calls the ECR API. Errors reach registry clients, so details that can name accounts, roles
    /// or files are only logged.
    async fn request_password(&self) -> Result<SecretString, RemoteError> {
        let request = self.signed_request().await.map_err(|error| {
            tracing::warn!(%error, "failed to load AWS credentials");
            RemoteError::Refused(
                self.name(),
                "no usable AWS credentials; see the node's log".to_owned(),
            )
        })?;
        let malformed = |reason: &str| RemoteError::Wrong(self.name(), reason.to_owned());
        let (status, body) = renewal::call(&self.name(), request).await?;
        if !status.is_success() {
            let code = body["__type"].as_str().unwrap_or(status.as_str());
            let reason = format!("GetAuthorizationToken failed with {code:.100}");
            let is_temporary = renewal::is_temporary(status) || code.contains("Throttling");
            return Err(if is_temporary {
                self.unavailable(reason)
            } else {
                RemoteError::Refused(self.name(), reason)
            });
        }
        // The token is already the Base64 form of `AWS:PASSWORD`.
        let token = body["authorizationData"][0]["authorizationToken"].as_str();
        let token = token.filter(|token| !token.is_empty() && HeaderValue::from_str(token).is_ok());
        let token = token.ok_or_else(|| malformed("the response has no authorizationToken"))?;
        Ok(format!("Basic {token}").into())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use object_store::StaticCredentialProvider;
    use object_store::aws::AwsCredential;
    use reqwest::StatusCode;
    use secrecy::ExposeSecret;
    use serde_json::json;

    use super::*;
    use crate::net::remote::renewal::{MAX_RESPONSE_BYTES, RETRY_INTERVAL};
    use crate::net::remote::tests::serve;

    /// Issues the tokens `t1`, `t2`, … by call number, unless a fixed response is set.
    #[derive(Default)]
    struct Api {
        calls: AtomicUsize,
        response: Mutex<Option<(u16, String)>>,
    }

    async fn start(key_id: &str) -> (Ecr, Arc<Api>) {
        let api = Arc::new(Api::default());
        let state = api.clone();
        let routes = axum::Router::new().fallback(move || {
            let token = format!("t{}", state.calls.fetch_add(1, Ordering::Relaxed) + 1);
            let issued = json!({"authorizationData": [{"authorizationToken": token}]}).to_string();
            let fixed = state.response.lock().unwrap().clone();
            let (status, body) = fixed.unwrap_or((200, issued));
            let status = StatusCode::from_u16(status).unwrap();
            std::future::ready((status, [("location", "/moved")], body))
        });
        let endpoint = serve(routes).await;
        let key = StaticCredentialProvider::new(AwsCredential {
            key_id: key_id.to_owned(),
            secret_key: "dummy".to_owned(),
            token: None,
        });
        let ecr = Ecr::new(&endpoint, "eu-west-1", Arc::new(key)).unwrap();
        (ecr, api)
    }

    async fn outcome(ecr: &Ecr, now: Instant) -> String {
        match ecr.authorization(now).await {
            Ok(header) => header.expose_secret().to_owned(),
            Err(error) => error.to_string(),
        }
    }

    #[tokio::test]
    async fn renews_password_and_survives_api_outage() {
        let ((ecr, api), begin) = (start("DUMMY").await, Instant::now());
        for (seconds, is_down, is_rejected, expected, calls) in [
            (0, false, false, "Basic t1", 1),
            (3599, false, false, "Basic t1", 1),
            (3600, false, false, "Basic t1", 2),
            (3600, false, false, "Basic t2", 2),
            (3601, false, true, "Basic t2", 2),
            (3630, false, false, "Basic t3", 3),
            (3700, false, false, "Basic t3", 3),
            (40_000, true, false, "Basic t3", 4),
            (40_029, true, false, "Basic t3", 4),
            (50_000, true, false, "failed with 503", 5),
            (50_030, false, false, "Basic t6", 6),
        ] {
            *api.response.lock().unwrap() = is_down.then(|| (503, String::new()));
            if is_rejected {
                ecr.renewal.mark_rejected();
            }
            let now = begin + Duration::from_secs(seconds);
            let (first, second) = tokio::join!(outcome(&ecr, now), outcome(&ecr, now));
            assert!(
                first.ends_with(expected) && first == second,
                "{seconds}: {first}"
            );
            ecr.renewal.finished().await;
            assert_eq!(api.calls.load(Ordering::Relaxed), calls, "{seconds}");
        }
    }

    #[tokio::test]
    async fn failures_name_the_cause_but_not_the_aws_identity() {
        let ((ecr, api), mut now) = (start("DUMMY").await, Instant::now());
        let denied = json!({"__type": "AccessDeniedException", "message": "arn:aws:iam::1:user/x"});
        for (status, body, expected) in [
            (400, denied.to_string(), "AccessDeniedException"),
            (307, String::new(), "307"),
            (200, "<html>".to_owned(), "no authorizationToken"),
            (200, " ".repeat(MAX_RESPONSE_BYTES + 1), "too large"),
        ] {
            *api.response.lock().unwrap() = Some((status, body));
            now += RETRY_INTERVAL;
            let error = outcome(&ecr, now).await;
            assert!(
                error.ends_with(expected) && !error.contains("arn:"),
                "{error}"
            );
        }
        let error = outcome(&start("line\nbreak").await.0, now).await;
        assert!(error.contains("no usable AWS credentials"), "{error}");
    }
}
