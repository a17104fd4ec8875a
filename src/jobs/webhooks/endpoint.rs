//! Sends one HTTP request to a webhook's receiver and classifies the response.

use std::time::Duration;

use aws_lc_rs::hmac;
use reqwest::StatusCode;

use crate::model::webhook::{RequestBody, Webhook};
use crate::util::remote_text::redact;
use crate::util::{http_client, proxy};

/// The number of a test event. Real events start at 1.
pub(crate) const TEST_EVENT: u64 = 0;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_RESPONSE_BYTES: usize = 4096;

/// An HTTP client for one webhook's receiver.
pub(crate) struct Endpoint<'a> {
    webhook: &'a Webhook,
    /// The HTTP client, or an error if the CA certificate is invalid. Every attempt then fails with
    /// that error.
    http: Result<reqwest::Client, String>,
}

/// The result of one delivery attempt.
pub(crate) struct Attempt {
    /// The response status, or the reason why there was no response.
    pub status: Result<StatusCode, String>,
    /// Names the proxy, if that may have sent the response.
    route: String,
    /// The start of the response body, redacted.
    pub body: String,
}

impl Attempt {
    /// Returns whether the receiver refused the payload itself, so a retry is unlikely to help.
    pub fn is_rejection(&self) -> bool {
        let status = self.status.as_ref().map(StatusCode::as_u16);
        matches!(status, Ok(400 | 413 | 422))
    }

    /// Describes the result for logs.
    pub fn summary(&self) -> String {
        match &self.status {
            Ok(status) => format!("the endpoint returned HTTP {status}{}", self.route),
            Err(reason) => reason.clone(),
        }
    }

    /// Describes the failure for administrators. Returns `None` if the receiver accepted the event.
    pub fn error(&self) -> Option<String> {
        let summary = self.summary();
        match &self.status {
            Ok(status) if status.is_success() => None,
            Ok(status) if status.is_redirection() => Some(format!(
                "{summary}; redirects are not followed, so set the webhook URL to the redirect target"
            )),
            _ if self.body.is_empty() => Some(summary),
            _ => Some(format!("{summary}: {}", self.body)),
        }
    }
}

impl<'a> Endpoint<'a> {
    pub fn new(webhook: &'a Webhook) -> Endpoint<'a> {
        let http = http_client::client(&webhook.settings.ca, RESPONSE_TIMEOUT);
        Endpoint { webhook, http }
    }

    /// Sends the payload of event `number` once, signed if the webhook has a secret.
    pub async fn post(&self, number: u64, payload: &RequestBody) -> Attempt {
        let settings = &self.webhook.settings;
        let secrets =
            [&settings.url, &settings.secret, &settings.authorization].map(String::as_str);
        match self.send(number, payload).await {
            Ok(response) => Attempt {
                status: Ok(response.status()),
                route: proxy::describe_response_route(&response),
                body: redact(&read_body(response).await, &secrets),
            },
            Err(reason) => Attempt {
                status: Err(reason),
                route: String::new(),
                body: String::new(),
            },
        }
    }

    async fn send(&self, number: u64, payload: &RequestBody) -> Result<reqwest::Response, String> {
        let http = self.http.as_ref().map_err(String::clone)?;
        let settings = &self.webhook.settings;
        let mut request = http
            .post(&settings.url)
            .header("content-type", payload.content_type)
            .header("roadstead-event", number);
        if number == TEST_EVENT {
            request = request.header("roadstead-test", "true");
        }
        if !settings.secret.is_empty() {
            let key = hmac::Key::new(hmac::HMAC_SHA256, settings.secret.as_bytes());
            let signature = hex::encode(hmac::sign(&key, payload.body.as_bytes()));
            request = request.header("x-signature", format!("sha256={signature}"));
        }
        if !settings.authorization.is_empty() {
            request = request.header("authorization", &settings.authorization);
        }
        let response = request.body(payload.body.clone()).send().await;
        response.map_err(http_client::describe_error)
    }
}

async fn read_body(mut response: reqwest::Response) -> String {
    let mut body = Vec::new();
    while body.len() < MAX_RESPONSE_BYTES
        && let Ok(Some(chunk)) = response.chunk().await
    {
        body.extend_from_slice(&chunk);
    }
    body.truncate(MAX_RESPONSE_BYTES);
    String::from_utf8_lossy(&body).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_400_413_and_422_are_rejections() {
        let attempt = |status| Attempt {
            status: Ok(StatusCode::from_u16(status).unwrap()),
            route: " through the proxy p".to_owned(),
            body: "cannot POST /s3cret".to_owned(),
        };
        let rejections = (200..600).filter(|status| attempt(*status).is_rejection());
        assert_eq!(rejections.collect::<Vec<u16>>(), [400, 413, 422]);
        assert_eq!(attempt(204).error(), None);
        assert!(
            attempt(403)
                .summary()
                .ends_with("403 Forbidden through the proxy p")
        );
        assert!(attempt(404).error().unwrap().contains("s3cret"));
        assert!(!attempt(404).summary().contains("s3cret"));
    }
}
