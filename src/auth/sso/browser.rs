//! Browser sign-in with the OAuth authorization code flow and PKCE.
//!
//! The browser is redirected to the identity provider and returns with a code. A secret in a signed
//! cookie ties the two requests together, so any node in any region can finish the sign-in.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use secrecy::SecretString;
use sha2::{Digest, Sha256};

use crate::auth::forwarded::Sender;
use crate::auth::jwt::TokenUse;
use crate::auth::sso::client::Client;
use crate::auth::sso::error::SignInError;
use crate::auth::state::Login;
use crate::model::access::{Principal, Provider};

/// The time that a user has to finish signing in, including a second factor.
pub const SIGN_IN_SECONDS: u64 = 15 * 60;

/// The values that bind a provider's response to one sign-in attempt. Each is a separate hash of
/// the attempt's secret, so none can be derived from another.
struct FlowBinding {
    state: String,
    nonce: String,
    verifier: String,
}

impl FlowBinding {
    fn new(secret: &str) -> FlowBinding {
        let derive =
            |label: &str| URL_SAFE_NO_PAD.encode(Sha256::digest(format!("{label} {secret}")));
        FlowBinding {
            state: derive("state"),
            nonce: derive("nonce"),
            verifier: derive("verifier"),
        }
    }

    fn challenge(&self) -> String {
        pkce_challenge(&self.verifier)
    }
}

/// Returns the S256 challenge for a PKCE verifier (RFC 7636, 4.2).
pub(super) fn pkce_challenge(verifier: &str) -> String {
    URL_SAFE_NO_PAD.encode(Sha256::digest(verifier))
}

/// Returns the space-separated scopes to request, starting with the mandatory `openid`.
pub(super) fn scopes(provider: &Provider) -> String {
    let mut scopes = vec!["openid"];
    let configured = provider.settings.scopes.iter().map(String::as_str);
    scopes.extend(configured.filter(|scope| *scope != "openid"));
    scopes.join(" ")
}

/// The query parameters of the provider's redirect to the callback URL.
pub struct CallbackParams<'a> {
    pub code: &'a str,
    pub state: &'a str,
    /// The `iss` parameter (RFC 9207), which not every provider sends.
    pub issuer: Option<&'a str>,
}

impl Login {
    /// Starts a sign-in. Returns the URL to redirect the browser to, and the cookie value that the
    /// browser must send when it returns to `callback`.
    pub async fn begin_sign_in(
        &self,
        provider: &str,
        callback: &str,
        client: Sender,
    ) -> Result<(String, SecretString), SignInError> {
        self.throttled(client, self.build_authorization_url(provider, callback))
            .await
    }

    async fn build_authorization_url(
        &self,
        provider: &str,
        callback: &str,
    ) -> Result<(String, SecretString), SignInError> {
        let provider = self.provider(provider)?;
        let issuer = self.discover_provider(&provider).await?;
        let secret = hex::encode(rand::random::<[u8; 32]>());
        let binding = FlowBinding::new(&secret);
        let url = reqwest::Url::parse(&issuer.endpoints.authorization_endpoint);
        let mut url = url.map_err(|_| {
            SignInError::Unreachable(format!(
                "{} does not support browser sign-in",
                provider.title()
            ))
        })?;
        url.query_pairs_mut()
            .append_pair("response_type", "code")
            .append_pair("client_id", &provider.settings.client_id)
            .append_pair("redirect_uri", callback)
            .append_pair("scope", &scopes(&provider))
            .append_pair("state", &binding.state)
            .append_pair("nonce", &binding.nonce)
            .append_pair("code_challenge", &binding.challenge())
            .append_pair("code_challenge_method", "S256");
        let claims = self.new_claims(
            provider.name.as_str(),
            &secret,
            TokenUse::SignIn,
            SIGN_IN_SECONDS,
        );
        Ok((url.into(), self.sign_token(&claims)?))
    }

    /// Checks the callback parameters against the cookie from [`Login::begin_sign_in`], redeems the
    /// code and returns the user's principal.
    pub async fn finish_sign_in(
        &self,
        provider: &str,
        callback: &str,
        cookie: &SecretString,
        params: &CallbackParams<'_>,
        client: Sender,
    ) -> Result<Principal, SignInError> {
        self.throttled(
            client,
            self.redeem_code(provider, callback, cookie, params, client),
        )
        .await
    }

    async fn redeem_code(
        &self,
        provider: &str,
        callback: &str,
        cookie: &SecretString,
        params: &CallbackParams<'_>,
        address: Sender,
    ) -> Result<Principal, SignInError> {
        let (cookie, _) = self
            .verify_token(cookie, TokenUse::SignIn)
            .map_err(|_| SignInError::Stray("the sign-in cookie is invalid"))?;
        let binding = FlowBinding::new(&cookie.cred);
        if cookie.sub != provider || binding.state != params.state {
            return Err(SignInError::Stray(
                "the response belongs to a different sign-in attempt",
            ));
        }
        let provider = self.provider(provider)?;
        if params
            .issuer
            .is_some_and(|issuer| issuer != provider.settings.issuer)
        {
            return Err(SignInError::Stray(
                "the response came from a different identity provider",
            ));
        }
        let issuer = self.discover_provider(&provider).await?;
        let form = [
            ("grant_type", "authorization_code"),
            ("code", params.code),
            ("redirect_uri", callback),
            ("code_verifier", &binding.verifier),
        ];
        let client = Client::web(&self.inner.issuers, &provider, &issuer);
        let response = client.request_token(&form).await?;
        self.complete_oidc_sign_in(&client, &response, Some(&binding.nonce), address)
            .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derived_values_are_distinct_and_deterministic() {
        let (one, other) = (FlowBinding::new("a"), FlowBinding::new("b"));
        let values = [
            &one.state,
            &one.nonce,
            &one.verifier,
            &other.state,
            &other.nonce,
            &other.verifier,
        ];
        for (index, text) in values.iter().enumerate() {
            // RFC 7636, 4.1.
            assert!(
                text.len() == 43 && !values[index + 1..].contains(text),
                "{text}"
            );
        }
        assert_ne!(one.challenge(), one.verifier);
        assert_eq!(one.challenge(), FlowBinding::new("a").challenge());
    }
}
