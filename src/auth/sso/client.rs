//! Sends requests to a provider's token and device endpoints as an OAuth client (RFC 6749, 2.3.1).
//!
//! Discovery lists the authentication methods of the provider, but a provider may allow only one of
//! them for each client. A rejected request is therefore repeated with the other method. Providers
//! authenticate the client before they redeem a code, so the code is still valid then.

use reqwest::{Method, RequestBuilder, StatusCode};
use serde::Deserialize;

use crate::auth::issuers::{Issuer, IssuerResponse, Issuers};
use crate::auth::sso::error::SignInError;
use crate::model::access::Provider;
use crate::util::remote_text::redact;

/// An OAuth error response (RFC 6749, 5.2). `error` is empty if the response has another format.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct OAuthError {
    pub error: String,
    error_description: Option<String>,
}

impl OAuthError {
    pub fn from_response(response: &IssuerResponse) -> OAuthError {
        serde_json::from_slice(&response.body).unwrap_or_default()
    }

    /// Returns the provider's reason for a failed request.
    pub fn describe(response: &IssuerResponse, client: &Client) -> String {
        let parsed = OAuthError::from_response(response);
        let texts = [parsed.error_description.unwrap_or_default(), parsed.error];
        let text = texts.into_iter().find(|text| !text.is_empty());
        let text = text.unwrap_or_else(|| format!("the server returned {}", response.status));
        redact(&text, &[client.secret])
    }
}

fn rejects_client(response: &IssuerResponse) -> bool {
    match OAuthError::from_response(response).error.as_str() {
        "invalid_client" | "unauthorized_client" => true,
        // The status alone is not enough: Dex also uses 401 for `authorization_pending`.
        "" => response.status == StatusCode::UNAUTHORIZED,
        _ => false,
    }
}

/// How the client secret is sent: in the `Authorization` header or in the form.
#[derive(Clone, Copy)]
enum AuthMethod {
    Basic,
    Post,
}

/// One of the clients that the registry has registered with a provider.
pub struct Client<'a> {
    issuers: &'a Issuers,
    pub provider: &'a Provider,
    pub issuer: &'a Issuer,
    pub id: &'a str,
    /// Empty for a public client.
    secret: &'a str,
}

impl<'a> Client<'a> {
    /// Returns the client for browser sign-in.
    pub fn web(issuers: &'a Issuers, provider: &'a Provider, issuer: &'a Issuer) -> Client<'a> {
        Client {
            issuers,
            provider,
            issuer,
            id: &provider.settings.client_id,
            secret: &provider.settings.client_secret,
        }
    }

    /// Returns the client for the device flow, which is the web client unless another one is set.
    pub fn cli(issuers: &'a Issuers, provider: &'a Provider, issuer: &'a Issuer) -> Client<'a> {
        let web = Client::web(issuers, provider, issuer);
        match provider.settings.cli_client_id.as_str() {
            "" => web,
            id => Client {
                id,
                secret: &provider.settings.cli_client_secret,
                ..web
            },
        }
    }

    fn supports(&self, method: &str) -> bool {
        let methods = &self.issuer.endpoints.token_endpoint_auth_methods_supported;
        methods.iter().any(|listed| listed == method)
    }

    /// Calls the token endpoint. Basic is the default method (OpenID Connect Discovery, section 3).
    pub async fn request_token(
        &self,
        form: &[(&str, &str)],
    ) -> Result<IssuerResponse, SignInError> {
        let post_first =
            self.supports("client_secret_post") && !self.supports("client_secret_basic");
        let url = &self.issuer.endpoints.token_endpoint;
        self.request(url, form, post_first).await
    }

    /// Calls the device authorization endpoint. The form is preferred here, because Dex ignores
    /// Basic credentials at this endpoint and only fails later, in the user's browser.
    pub(crate) async fn request_device_code(
        &self,
        form: &[(&str, &str)],
    ) -> Result<IssuerResponse, SignInError> {
        let post_first =
            self.supports("client_secret_post") || !self.supports("client_secret_basic");
        let url = &self.issuer.endpoints.device_authorization_endpoint;
        self.request(url, form, post_first).await
    }

    async fn request(
        &self,
        url: &str,
        form: &[(&str, &str)],
        post_first: bool,
    ) -> Result<IssuerResponse, SignInError> {
        let (preferred, fallback) = if post_first {
            (AuthMethod::Post, AuthMethod::Basic)
        } else {
            (AuthMethod::Basic, AuthMethod::Post)
        };
        let first = self.send(url, form, preferred).await?;
        // A provider that reads only the form reports the client ID as a missing parameter.
        let may_need_fallback =
            rejects_client(&first) || OAuthError::from_response(&first).error == "invalid_request";
        if self.secret.is_empty() || !may_need_fallback {
            return Ok(first);
        }
        let second = self.send(url, form, fallback).await?;
        Ok(if rejects_client(&second) {
            first
        } else {
            second
        })
    }

    /// Sends one request. Server errors and rate limits are reported as an outage.
    async fn send(
        &self,
        url: &str,
        form: &[(&str, &str)],
        method: AuthMethod,
    ) -> Result<IssuerResponse, SignInError> {
        let (provider, settings) = (self.provider, &self.provider.settings);
        let prepare = |request| self.authenticate(request, form, method);
        let target = (Method::POST, url);
        let response = self
            .issuers
            .call(&settings.issuer, &settings.ca, target, prepare);
        let reason = match response.await {
            Ok(response)
                if response.status.is_server_error()
                    || response.status == StatusCode::TOO_MANY_REQUESTS =>
            {
                OAuthError::describe(&response, self)
            }
            Ok(response) => return Ok(response),
            Err(reason) => reason,
        };
        tracing::warn!(provider = %provider.name, reason, "a request to an identity provider failed");
        let message = format!("{} is unavailable: {reason}", provider.title());
        Err(SignInError::Unreachable(message))
    }

    fn authenticate(
        &self,
        request: RequestBuilder,
        form: &[(&str, &str)],
        method: AuthMethod,
    ) -> RequestBuilder {
        let encode =
            |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
        let mut form = form.to_vec();
        match method {
            _ if self.secret.is_empty() => form.push(("client_id", self.id)),
            AuthMethod::Post => {
                form.extend([("client_id", self.id), ("client_secret", self.secret)])
            }
            AuthMethod::Basic => {
                let (id, secret) = (encode(self.id), encode(self.secret));
                return request.basic_auth(id, Some(secret)).form(&form);
            }
        }
        request.form(&form)
    }
}
