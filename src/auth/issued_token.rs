//! Verifies OpenID Connect tokens from external issuers: CI systems and identity providers.
//!
//! A token is accepted only if it has the configured issuer and audience and every required claim.
//! `CiTrust` holds these requirements, and despite its name also does so for identity providers.

use jsonwebtoken::jwk::JwkSet;
use jsonwebtoken::{Algorithm, DecodingKey, Validation};
use serde_json::Value;

use crate::auth::claims::{has_claims, remove_unverified_email};
use crate::auth::error::Denied;
use crate::model::proto::state::v1::CiTrust;

/// The accepted algorithms. HMAC is excluded, because it would let anyone sign a token by using the
/// issuer's public key as the secret.
const ALGORITHMS: [Algorithm; 9] = [
    Algorithm::RS256,
    Algorithm::RS384,
    Algorithm::RS512,
    Algorithm::PS256,
    Algorithm::PS384,
    Algorithm::PS512,
    Algorithm::ES256,
    Algorithm::ES384,
    Algorithm::EdDSA,
];

/// The allowed clock skew between the issuer and the cluster.
const LEEWAY_SECONDS: f64 = 60.0;

/// The reasons for which [`verify`] rejects a token whose signature, issuer and audience are right.
pub(super) const EXPIRED: &str = "it has expired";
pub(super) const NOT_YET_VALID: &str = "it is not valid yet";

/// A verified token from an external issuer.
pub struct IssuedToken {
    pub claims: Value,
    /// The expiry time, in seconds since the Unix epoch.
    pub until_s: u64,
}

/// Checks that `token` is signed by one of `keys`, is valid at `now_s`, and has the issuer,
/// audience and claims that `trust` requires.
pub fn verify(
    token: &str,
    trust: &CiTrust,
    keys: &JwkSet,
    now_s: u64,
) -> Result<IssuedToken, Denied> {
    let unverified = Denied::Token("it could not be verified as coming from a trusted issuer");
    let Ok(header) = jsonwebtoken::decode_header(token) else {
        return Err(unverified);
    };
    if !ALGORITHMS.contains(&header.alg) {
        return Err(Denied::Token("its signing algorithm is not supported"));
    }
    let key = match header.kid.as_deref() {
        Some(kid) => keys.find(kid),
        None if keys.keys.len() == 1 => keys.keys.first(),
        None => None,
    };
    let Some(key) = key.and_then(|key| DecodingKey::from_jwk(key).ok()) else {
        return Err(Denied::Token(
            "its signing key is not among the issuer's keys",
        ));
    };
    let mut validation = Validation::new(header.alg);
    validation.set_audience(&[&trust.audience]);
    validation.set_issuer(&[&trust.issuer]);
    validation.set_required_spec_claims(&["exp", "aud", "iss"]);
    // Expiry is checked below against the cluster's clock instead of this machine's.
    validation.validate_exp = false;
    let claims = jsonwebtoken::decode::<Value>(token, &key, &validation);
    let claims = claims.map_err(|error| match error.kind() {
        jsonwebtoken::errors::ErrorKind::InvalidAudience => {
            Denied::Token("it was issued for another audience")
        }
        _ => unverified,
    })?;
    let (mut claims, now) = (claims.claims, now_s as f64);
    // RFC 7519 allows fractional timestamps.
    let expires_s = claims["exp"].as_f64().unwrap_or_default();
    if expires_s + LEEWAY_SECONDS <= now {
        return Err(Denied::Token(EXPIRED));
    }
    let not_before_s = claims["nbf"].as_f64();
    if not_before_s.is_some_and(|not_before_s| not_before_s > now + LEEWAY_SECONDS) {
        return Err(Denied::Token(NOT_YET_VALID));
    }
    remove_unverified_email(&mut claims);
    if has_claims(&claims, &trust.claims) {
        Ok(IssuedToken {
            claims,
            until_s: expires_s as u64,
        })
    } else {
        Err(Denied::Token("its claims do not match the required claims"))
    }
}

/// Returns the token's claims without verifying the token.
pub fn unverified_claims(token: &str) -> Option<Value> {
    let decoded = jsonwebtoken::dangerous::insecure_decode::<Value>(token);
    Some(decoded.ok()?.claims)
}

#[cfg(any(fuzzing, test))]
pub mod fuzzing {
    use super::*;
    use crate::auth::claims::matches;

    /// Feeds arbitrary text to the CI token parser and the claim matcher.
    pub fn claims_of_ci(text: &str) {
        let _ = unverified_claims(text);
        let no_keys = JwkSet { keys: Vec::new() };
        assert!(verify(text, &CiTrust::default(), &no_keys, 0).is_err());
        assert!(matches("*", text) && matches(text, text) || text.contains('*'));
    }
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::rand::SystemRandom;
    use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
    use base64::Engine;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;
    use jsonwebtoken::{EncodingKey, Header};
    use serde_json::json;

    use super::*;

    #[test]
    fn verifies_issuer_audience_time_claims_and_key() {
        let pkcs8 = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).unwrap();
        let key = EncodingKey::from_ed_der(pkcs8.as_ref());
        let pair = Ed25519KeyPair::from_pkcs8(pkcs8.as_ref()).unwrap();
        let x = URL_SAFE_NO_PAD.encode(pair.public_key().as_ref());
        let jwk = json!({"kty": "OKP", "crv": "Ed25519", "x": x, "kid": "k1"});
        let keys: JwkSet = serde_json::from_value(json!({"keys": [jwk]})).unwrap();
        let token = |claims: &Value, kid: &str| {
            let header = Header {
                kid: Some(kid.to_owned()),
                ..Header::new(Algorithm::EdDSA)
            };
            jsonwebtoken::encode(&header, claims, &key).unwrap()
        };
        let (now, exp) = (5_000_000_000, 5_000_000_060_u64);
        let valid = json!({"iss": "https://ci.example", "aud": "registry", "exp": exp, "repository": "acme/app", "protected": true, "email": "ci@acme.example", "kubernetes.io": {"namespace": "ci"}});
        let required = [
            ("repository", "acme/*"),
            ("protected", "true"),
            ("email", "*@acme.example"),
            ("/kubernetes.io/namespace", "ci"),
        ];
        let trust = CiTrust {
            issuer: "https://ci.example".to_owned(),
            audience: "registry".to_owned(),
            claims: required.map(|(k, v)| (k.to_owned(), v.to_owned())).into(),
            jwks: String::new(),
        };
        let verified = verify(&token(&valid, "k1"), &trust, &keys, now).unwrap();
        assert_eq!(verified.until_s, exp);
        let with_claim = |name: &str, value: Value| {
            let mut claims = valid.clone();
            claims[name] = value;
            token(&claims, "k1")
        };
        let listed = with_claim("repository", json!(["evil/app", "acme/app"]));
        assert!(verify(&listed, &trust, &keys, now).is_ok());
        for bad in [
            with_claim("iss", json!("https://other.example")),
            with_claim("aud", json!("other")),
            with_claim("exp", json!(exp - 1000)),
            with_claim("nbf", json!(exp + 1000)),
            with_claim("kubernetes.io", json!({"namespace": "prod"})),
            with_claim("repository", json!("evil/app")),
            with_claim("protected", json!(false)),
            with_claim("repository", json!(["evil/app"])),
            with_claim("email_verified", json!(false)),
            token(&valid, "k2"),
            "x".to_owned(),
        ] {
            assert!(verify(&bad, &trust, &keys, now).is_err());
        }
        let secret = EncodingKey::from_secret(b"k").unwrap();
        let header = Header {
            kid: Some("k1".to_owned()),
            ..Header::new(Algorithm::HS256)
        };
        let hmac_token = jsonwebtoken::encode(&header, &valid, &secret).unwrap();
        assert!(verify(&hmac_token, &trust, &keys, now).is_err());
    }
}
