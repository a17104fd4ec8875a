//! Builds a user's profile from the claims of an ID token. Claims and groups that the token omits
//! are fetched from the identity provider.

use reqwest::Method;
use secrecy::{ExposeSecret, SecretString};
use serde_json::{Value, json};

use crate::auth::account_name;
use crate::auth::claims::{
    claim, has_claim, is_email_verified, matches, remove_unverified_email, values,
};
use crate::auth::issuers::{Issuer, Issuers};
use crate::auth::sso::error::SignInError;
use crate::model::access::Provider;

/// The default endpoint for groups that do not fit in a token. Microsoft Entra ID's tokens refer to
/// a retired API; this one replaces it and accepts the access token from the sign-in.
const ENTRA_GROUPS_URL: &str = "https://graph.microsoft.com/v1.0/me/getMemberObjects";

/// A user as described by an identity provider.
#[derive(Debug, PartialEq, Eq)]
pub struct UserProfile {
    /// The provider's permanent ID for the user.
    pub subject: String,
    /// The account name to use if the user has no account yet.
    pub name: String,
    pub email: String,
    /// The provider's names for the user's groups, before mapping.
    pub groups: Vec<String>,
}

/// Returns the first value of a claim, or an empty string.
fn text(claims: &Value, name: &str) -> String {
    let found = claim(claims, name).map(values).unwrap_or_default();
    found.first().map_or("", |text| text.trim()).to_owned()
}

fn is_email(claim: &str) -> bool {
    ["email", "/email"].contains(&claim)
}

/// Returns whether the token reports that it omits groups because there are too many.
fn has_omitted_groups(claims: &Value) -> bool {
    claims.pointer("/_claim_names/groups").is_some() || claims["hasgroups"] == true
}

impl UserProfile {
    /// Builds a user from the ID token's `claims`, and uses `access_token` to fetch missing claims
    /// and groups. Fails unless the user has the claims that the provider's settings require.
    pub async fn from_claims(
        provider: &Provider,
        (issuers, issuer): (&Issuers, &Issuer),
        mut claims: Value,
        access_token: &SecretString,
        parse_groups: impl Fn(&Value) -> Vec<String> + Copy,
    ) -> Result<UserProfile, SignInError> {
        let settings = &provider.settings;
        let mut groups = claim(&claims, &settings.groups_claim).map(parse_groups);
        let fetch = async |method: Method, url: &str, body: Option<Value>| {
            let response = issuers.call(&settings.issuer, &settings.ca, (method, url), |request| {
                let request = request.bearer_auth(access_token.expose_secret());
                match &body {
                    Some(body) => request.json(body),
                    None => request,
                }
            });
            let response = response.await.and_then(|response| {
                if response.status.is_success() {
                    serde_json::from_slice::<Value>(&response.body)
                        .map_err(|error| error.to_string())
                } else {
                    Err(format!("the server returned {}", response.status))
                }
            });
            response.map_err(|reason| {
                SignInError::Unreachable(format!(
                    "failed to get your profile or groups from {}: {url}: {reason}",
                    provider.title()
                ))
            })
        };
        if groups.is_none() && has_omitted_groups(&claims) {
            let url = match settings.groups_url.as_str() {
                "" => ENTRA_GROUPS_URL,
                url => url,
            };
            let body = json!({"securityEnabledOnly": false});
            let found = fetch(Method::POST, url, Some(body)).await?;
            groups = Some(parse_groups(&found["value"]));
        }
        // Some providers return most claims only from the UserInfo endpoint.
        let lacks_name = text(&claims, &settings.name_claim).is_empty();
        let lacks_groups = groups.is_none() && !settings.groups.is_empty();
        let lacks_claim = settings.claims.keys().any(|name| {
            if *name == settings.groups_claim {
                groups.is_none()
            } else {
                claim(&claims, name).is_none()
            }
        });
        let uses_email =
            is_email(&settings.name_claim) || settings.claims.keys().any(|name| is_email(name));
        let lacks_email_status = uses_email && is_email_verified(&claims).is_none();
        let is_incomplete = lacks_name || lacks_groups || lacks_claim || lacks_email_status;
        if is_incomplete && !issuer.endpoints.userinfo_endpoint.is_empty() {
            let mut user_info =
                fetch(Method::GET, &issuer.endpoints.userinfo_endpoint, None).await?;
            // The response must be about the same user (OpenID Connect Core, 5.3.2).
            if user_info["sub"] != claims["sub"] {
                let reason = format!(
                    "{} returned information about a different user",
                    provider.title()
                );
                return Err(SignInError::Refused(reason));
            }
            remove_unverified_email(&mut user_info);
            groups = groups.or_else(|| claim(&user_info, &settings.groups_claim).map(parse_groups));
            if let (Value::Object(merged), Value::Object(user_info)) = (&mut claims, user_info) {
                for (name, value) in user_info {
                    if merged.get(&name).is_none_or(Value::is_null) {
                        merged.insert(name, value);
                    }
                }
            }
        }
        remove_unverified_email(&mut claims);
        let groups = groups.unwrap_or_default();
        for (name, pattern) in &settings.claims {
            let is_in_group = *name == settings.groups_claim
                && groups.iter().any(|group| matches(pattern, group));
            if !is_in_group && !has_claim(&claims, name, pattern) {
                let reason = if is_email(name) && is_email_verified(&claims) == Some(false) {
                    "the email address is not verified".to_owned()
                } else {
                    format!("the claim {name:?} does not have the required value")
                };
                let message = format!("sign-in with {} failed: {reason}", provider.title());
                return Err(SignInError::Refused(message));
            }
        }
        let names = [&settings.name_claim, "email", "sub"].map(|name| text(&claims, name));
        Ok(UserProfile {
            subject: text(&claims, "sub"),
            name: account_name::from_claims(&names),
            email: text(&claims, "email"),
            groups,
        })
    }
}
