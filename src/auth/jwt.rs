//! Signs and verifies the registry's own tokens: JWTs (RFC 7519) with the claims of the
//! distribution token specification.
//!
//! Only EdDSA is accepted. The verification key is looked up by ID in the replicated state and is
//! never taken from the token. A token is valid only for the cluster that issued it.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, EncodingKey, Header, Validation};
use secrecy::SecretString;
use serde::{Deserialize, Serialize};

use crate::auth::error::Denied;
use crate::auth::signing_key::public_key;
use crate::model::access::Scope;
use crate::state::query::accounts::SigningKey;

const MAX_TOKEN_BYTES: usize = 24 << 10;
/// How far in the future `nbf` may be. The clocks of partitioned regions can drift apart.
const MAX_CLOCK_SKEW_SECONDS: u64 = 60;

/// The purpose of a token. A token is rejected if it is used for any other purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TokenUse {
    /// Authorizes registry requests for a few minutes.
    Access,
    /// Can be exchanged for access tokens.
    Refresh,
    /// Authenticates a console session.
    Session,
    /// Holds a browser's sign-in state while the user is at the identity provider.
    SignIn,
}

/// The payload of a token. `iss` and `aud` are both the cluster ID.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Claims {
    pub iss: String,
    pub aud: String,
    /// The account name, which is empty for anonymous clients. In a sign-in token, the provider.
    pub sub: String,
    /// The ID of the credential used to log in. In a sign-in token, the secret of that attempt.
    pub cred: String,
    /// Identifies the LDAP password that a refresh token or session was issued for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ldap_password: Option<String>,
    #[serde(rename = "use")]
    pub usage: TokenUse,
    pub iat: u64,
    pub nbf: u64,
    pub exp: u64,
    pub jti: String,
    /// The scopes granted to an access token.
    #[serde(default)]
    pub access: Vec<Scope>,
}

/// The header of the registry's tokens. Other fields, such as `jwk`, `jku` and `crit`, are
/// rejected.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct StrictHeader {
    alg: String,
    typ: String,
    kid: String,
}

pub fn sign(key: &SigningKey, claims: &Claims) -> Result<SecretString, Denied> {
    let header = Header {
        kid: Some(key.kid.clone()),
        ..Header::new(Algorithm::EdDSA)
    };
    let signing = EncodingKey::from_ed_der(&key.record.pkcs8);
    let token = jsonwebtoken::encode(&header, claims, &signing);
    token
        .map(SecretString::from)
        .map_err(|error| Denied::Io(std::io::Error::other(error)))
}

/// Checks that `cluster` issued `token` for the expected use and that it is valid at `now_s`.
/// Returns its claims and the ID of the signing key.
pub fn verify(
    token: &str,
    keys: &[SigningKey],
    cluster: &str,
    expected_use: TokenUse,
    now_s: u64,
) -> Result<(Claims, String), Denied> {
    let foreign_token = || Denied::Token("it was not issued by this registry");
    if token.len() > MAX_TOKEN_BYTES {
        return Err(Denied::Token("it is too long"));
    }
    let (header, _) = token.split_once('.').ok_or_else(foreign_token)?;
    let header = URL_SAFE_NO_PAD
        .decode(header)
        .map_err(|_| foreign_token())?;
    let header: StrictHeader = serde_json::from_slice(&header).map_err(|_| foreign_token())?;
    if header.alg != "EdDSA" || header.typ != "JWT" {
        return Err(foreign_token());
    }
    let key = keys.iter().find(|key| key.kid == header.kid);
    let key = key.ok_or(Denied::Token(
        "it was not signed by any of this cluster's keys",
    ))?;
    let key = public_key(key).ok_or(Denied::Token("its signing key cannot be read"))?;
    let mut validation = Validation::new(Algorithm::EdDSA);
    validation.set_audience(&[cluster]);
    validation.set_issuer(&[cluster]);
    validation.set_required_spec_claims(&["exp", "nbf", "aud", "iss"]);
    // Expiry is checked below against the cluster's clock instead of this machine's.
    validation.validate_exp = false;
    let decoded = jsonwebtoken::decode::<Claims>(token, &key, &validation);
    let claims = decoded.map_err(|error| match error.kind() {
        jsonwebtoken::errors::ErrorKind::InvalidAudience
        | jsonwebtoken::errors::ErrorKind::InvalidIssuer => {
            Denied::Token("it was issued for another registry")
        }
        _ => foreign_token(),
    })?;
    let claims = claims.claims;
    if claims.exp <= now_s {
        return Err(Denied::Token("it has expired"));
    }
    if claims.nbf > now_s + MAX_CLOCK_SKEW_SECONDS {
        return Err(Denied::Token("it is not valid yet"));
    }
    if claims.usage == expected_use {
        Ok((claims, header.kid))
    } else {
        Err(Denied::Token("it is the wrong type of token"))
    }
}

#[cfg(any(fuzzing, test))]
pub mod fuzzing {
    use std::sync::LazyLock;

    use super::*;
    use crate::auth::signing_key::new_signing_key;

    /// Returns whether `text` verifies against a random key, which no fuzz input should.
    pub fn is_token(text: &str) -> bool {
        static KEY: LazyLock<Option<SigningKey>> = LazyLock::new(|| {
            let put = new_signing_key(1, false).ok()?;
            let (kid, record) = ("1".to_owned(), put.record?);
            Some(SigningKey { kid, record })
        });
        verify(text, KEY.as_slice(), "c", TokenUse::Access, 0).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
    use secrecy::ExposeSecret;
    use serde_json::{Value, json};

    use super::*;
    use crate::auth::new_signing_key;

    const CLUSTER: &str = "c1";

    fn key() -> SigningKey {
        let put = new_signing_key(1, false).unwrap();
        SigningKey {
            kid: put.kid,
            record: put.record.unwrap(),
        }
    }

    fn claims() -> Claims {
        // Far in the future, so that a check against the system clock would fail.
        let now = 5_000_000_000;
        Claims {
            iss: CLUSTER.to_owned(),
            aud: CLUSTER.to_owned(),
            sub: "ann".to_owned(),
            cred: "00".to_owned(),
            ldap_password: None,
            usage: TokenUse::Access,
            iat: now,
            nbf: now,
            exp: now + 300,
            jti: "x".to_owned(),
            access: Vec::new(),
        }
    }

    fn encode_segment(value: &Value) -> String {
        URL_SAFE_NO_PAD.encode(value.to_string())
    }

    /// Replaces the header of `token`, keeping its claims and signature.
    fn with_header(token: &str, header: &Value) -> String {
        let (_, rest) = token.split_once('.').unwrap();
        format!("{}.{rest}", encode_segment(header))
    }

    fn token(claims: &Claims, key: &SigningKey) -> String {
        sign(key, claims).unwrap().expose_secret().to_owned()
    }

    /// Verifies an access token against `key`, at the time that `claims()` is issued.
    fn check(token: &str, key: &SigningKey) -> Result<(Claims, String), Denied> {
        let keys = std::slice::from_ref(key);
        verify(token, keys, CLUSTER, TokenUse::Access, claims().iat)
    }

    #[test]
    fn accepts_only_valid_tokens_of_this_cluster() {
        let (mut cluster_key, mut other_key) = (key(), key());
        let valid = token(&claims(), &cluster_key);
        assert_eq!(check(&valid, &cluster_key).unwrap().0.sub, "ann");
        let changed = |change: fn(&mut Claims)| {
            let mut claims = claims();
            change(&mut claims);
            token(&claims, &cluster_key)
        };
        let too_early = changed(|c| c.nbf += MAX_CLOCK_SKEW_SECONDS + 1);
        let signed_by_other_key = token(&claims(), &other_key);
        other_key.kid.clone_from(&cluster_key.kid);
        for (case, bad) in [
            ("expired", changed(|c| c.exp = c.iat)),
            ("too early", too_early),
            ("other audience", changed(|c| c.aud = "c2".to_owned())),
            ("other issuer", changed(|c| c.iss = "c2".to_owned())),
            ("a refresh token", changed(|c| c.usage = TokenUse::Refresh)),
            ("another key", signed_by_other_key),
            ("another key with the same ID", token(&claims(), &other_key)),
            ("truncated", valid[..valid.len() - 4].to_owned()),
        ] {
            assert!(check(&bad, &cluster_key).is_err(), "{case}");
        }
        cluster_key.record.retired_at_ms = 5;
        assert!(
            check(&valid, &cluster_key).is_ok(),
            "a retired key still verifies tokens"
        );
    }

    /// Covers CVE-2025-24976 (trusting a key embedded in the header) and other header attacks.
    #[test]
    fn cve_2025_24976_rejects_forged_headers() {
        let cluster_key = key();
        let valid = token(&claims(), &cluster_key);
        let kid = cluster_key.kid.clone();
        for header in [
            json!({"alg": "none", "typ": "JWT", "kid": kid}),
            json!({"alg": "None", "typ": "JWT", "kid": kid}),
            json!({"alg": "HS256", "typ": "JWT", "kid": kid}),
            json!({"alg": "RS256", "typ": "JWT", "kid": kid}),
            json!({"alg": "EdDSA", "typ": "JWT", "kid": format!("../{kid}")}),
            json!({"alg": "EdDSA", "typ": "JWT", "kid": format!("{kid}\u{0}")}),
            json!({"alg": "EdDSA", "typ": "JWT", "kid": kid, "jwk": {"kty": "OKP", "crv": "Ed25519", "x": "AA"}}),
            json!({"alg": "EdDSA", "typ": "JWT", "kid": kid, "jku": "http://127.0.0.1/"}),
            json!({"alg": "EdDSA", "typ": "JWT", "kid": kid, "x5u": "http://127.0.0.1/"}),
            json!({"alg": "EdDSA", "typ": "JWT", "kid": kid, "crit": ["exp"]}),
            json!({"alg": "EdDSA", "typ": "JWT"}),
            json!([]),
        ] {
            let forged = with_header(&valid, &header);
            assert!(check(&forged, &cluster_key).is_err(), "{header}");
        }
        // Algorithm confusion: the public key is used as an HMAC secret.
        let public = Ed25519KeyPair::from_pkcs8(&cluster_key.record.pkcs8).unwrap();
        let secret = EncodingKey::from_secret(public.public_key().as_ref()).unwrap();
        let header = Header {
            kid: Some(kid.clone()),
            ..Header::new(Algorithm::HS256)
        };
        let hmac_token = jsonwebtoken::encode(&header, &claims(), &secret).unwrap();
        assert!(check(&hmac_token, &cluster_key).is_err());
        let unsigned = format!(
            "{}.{}.",
            encode_segment(&json!({"alg": "none", "typ": "JWT", "kid": kid})),
            encode_segment(&json!(claims()))
        );
        let too_long = "x".repeat(MAX_TOKEN_BYTES + 1);
        for bad in ["", ".", "..", "a.b.c", &unsigned, &too_long] {
            assert!(check(bad, &cluster_key).is_err());
        }
    }
}
