//! The device flow (RFC 8628) for `roadstead login`: the user enters a code in any browser while
//! the CLI polls. Nodes keep no state, so the CLI can poll any of them.

use serde::Deserialize;

use crate::auth::forwarded::Sender;
use crate::auth::sso::browser::{pkce_challenge, scopes};
use crate::auth::sso::client::{Client, OAuthError};
use crate::auth::sso::error::SignInError;
use crate::auth::state::Login;
use crate::model::access::Principal;

const GRANT_TYPE: &str = "urn:ietf:params:oauth:grant-type:device_code";
/// Marks a device code that carries its PKCE verifier, in the form `PREFIX VERIFIER.CODE`.
const PKCE_PREFIX: &str = "roadstead-pkce.";

fn default_interval() -> u64 {
    5
}

/// A device authorization response (RFC 8628, 3.2): the code and URL to show to the user, and the
/// code to poll with. Times are in seconds.
#[derive(Debug, Deserialize)]
pub struct DeviceAuthorization {
    pub device_code: String,
    pub user_code: String,
    /// Google calls this field `verification_url`.
    #[serde(alias = "verification_url")]
    pub verification_uri: String,
    pub verification_uri_complete: Option<String>,
    pub expires_in: u64,
    #[serde(default = "default_interval")]
    pub interval: u64,
}

/// The result of polling for a device code.
pub enum DevicePoll {
    /// The user has entered the code and is signed in.
    By(Principal),
    /// The user has not entered the code yet.
    NotYet,
    /// The provider is unavailable or requests a longer polling interval.
    AskLessOften,
}

impl Login {
    /// Requests a device code from the provider.
    pub async fn begin_device(
        &self,
        provider: &str,
        client: Sender,
    ) -> Result<DeviceAuthorization, SignInError> {
        self.throttled(client, self.request_device_authorization(provider))
            .await
    }

    async fn request_device_authorization(
        &self,
        provider: &str,
    ) -> Result<DeviceAuthorization, SignInError> {
        let provider = self.provider(provider)?;
        let issuer = self.discover_provider(&provider).await?;
        let url = &issuer.endpoints.device_authorization_endpoint;
        if url.is_empty() {
            return Err(SignInError::Refused(format!(
                "{} does not support device code sign-in; sign in to the console and create an access key instead",
                provider.title()
            )));
        }
        let client = Client::cli(&self.inner.issuers, &provider, &issuer);
        let (scope, verifier) = (scopes(&provider), hex::encode(rand::random::<[u8; 32]>()));
        let mut response = client.request_device_code(&[("scope", &scope)]).await?;
        let mut prefix = String::new();
        // PKCE is not part of RFC 8628, so it is used only if the provider rejects the request
        // without it, as Keycloak can.
        if OAuthError::from_response(&response).error == "invalid_request" {
            let form = [
                ("scope", scope.as_str()),
                ("code_challenge", &pkce_challenge(&verifier)),
                ("code_challenge_method", "S256"),
            ];
            response = client.request_device_code(&form).await?;
            prefix = format!("{PKCE_PREFIX}{verifier}.");
        }
        let failed = |reason: &str| {
            SignInError::Refused(format!(
                "failed to get a device code from {}: {reason}",
                provider.title()
            ))
        };
        if !response.status.is_success() {
            return Err(failed(&format!(
                "{}; the client must allow the device flow (see `--cli-client-id` in `roadstead sso add --help`)",
                OAuthError::describe(&response, &client)
            )));
        }
        let device = serde_json::from_slice(&response.body);
        let mut device: DeviceAuthorization = device.map_err(|_| failed("invalid response"))?;
        device.device_code.insert_str(0, &prefix);
        Ok(device)
    }

    /// Polls the provider once, and signs the user in if the code has been entered.
    pub async fn finish_device(
        &self,
        provider: &str,
        device_code: &str,
        client: Sender,
    ) -> Result<DevicePoll, SignInError> {
        self.throttled(client, self.poll_device_code(provider, device_code, client))
            .await
    }

    async fn poll_device_code(
        &self,
        provider: &str,
        device_code: &str,
        address: Sender,
    ) -> Result<DevicePoll, SignInError> {
        let provider = self.provider(provider)?;
        let Ok(issuer) = self.discover_provider(&provider).await else {
            return Ok(DevicePoll::AskLessOften);
        };
        let mut form = vec![("grant_type", GRANT_TYPE)];
        let with_verifier = device_code.strip_prefix(PKCE_PREFIX);
        match with_verifier.and_then(|rest| rest.split_once('.')) {
            Some((verifier, code)) => {
                form.extend([("device_code", code), ("code_verifier", verifier)])
            }
            None => form.push(("device_code", device_code)),
        }
        let client = Client::cli(&self.inner.issuers, &provider, &issuer);
        let response = match client.request_token(&form).await {
            // The code stays valid during an outage (RFC 8628, 3.5).
            Err(SignInError::Unreachable(_)) => return Ok(DevicePoll::AskLessOften),
            response => response?,
        };
        match OAuthError::from_response(&response).error.as_str() {
            "authorization_pending" => Ok(DevicePoll::NotYet),
            "slow_down" | "temporarily_unavailable" => Ok(DevicePoll::AskLessOften),
            _ => Ok(DevicePoll::By(
                self.complete_oidc_sign_in(&client, &response, None, address)
                    .await?,
            )),
        }
    }
}
