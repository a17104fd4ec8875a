//! Parses the `Authorization` header (RFC 9110, 11.4; RFC 7617; RFC 6750).

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::HeaderMap;
use http::header::AUTHORIZATION;
use secrecy::SecretString;

use crate::auth::error::Denied;

/// Bounds the cost of hashing a password.
const MAX_PASSWORD_BYTES: usize = 8 << 10;

/// The unverified credentials of a request.
#[derive(Clone, Debug)]
pub enum Credentials {
    /// No header, or Basic credentials with an empty name and password.
    Nothing,
    Basic {
        name: String,
        password: SecretString,
    },
    Bearer(SecretString),
}

impl Credentials {
    /// Parses the `Authorization` header. Fails if it is malformed or repeated.
    pub fn in_headers(headers: &HeaderMap) -> Result<Credentials, Denied> {
        let mut values = headers.get_all(AUTHORIZATION).iter();
        let Some(header) = values.next() else {
            return Ok(Credentials::Nothing);
        };
        if values.next().is_some() {
            return Err(Denied::Malformed("it appears more than once"));
        }
        let text = header
            .to_str()
            .map_err(|_| Denied::Malformed("it is not ASCII"))?;
        let (scheme, rest) = text.trim().split_once(' ').unwrap_or((text.trim(), ""));
        let rest = rest.trim();
        if scheme.eq_ignore_ascii_case("basic") {
            return parse_basic(rest);
        }
        if scheme.eq_ignore_ascii_case("bearer") {
            return match rest {
                "" => Err(Denied::Malformed("the Bearer token is missing")),
                token => Ok(Credentials::Bearer(token.to_owned().into())),
            };
        }
        Err(Denied::Malformed("the scheme must be Basic or Bearer"))
    }

    pub(crate) fn secret(&self) -> Option<&SecretString> {
        match self {
            Credentials::Basic {
                password: secret, ..
            }
            | Credentials::Bearer(secret) => Some(secret),
            Credentials::Nothing => None,
        }
    }

    /// Returns the username of Basic credentials.
    pub fn name(&self) -> Option<&str> {
        match self {
            Credentials::Basic { name, .. } => Some(name),
            _ => None,
        }
    }
}

/// Decodes Basic credentials. The name ends at the first colon, so the password may contain colons.
fn parse_basic(encoded: &str) -> Result<Credentials, Denied> {
    let bytes = STANDARD.decode(encoded);
    let bytes =
        bytes.map_err(|_| Denied::Malformed("the Basic credentials are not valid Base64"))?;
    let text = String::from_utf8(bytes)
        .map_err(|_| Denied::Malformed("the Basic credentials are not valid UTF-8"))?;
    let Some((name, password)) = text.split_once(':') else {
        return Err(Denied::Malformed(
            "the colon between username and password is missing",
        ));
    };
    if password.len() > MAX_PASSWORD_BYTES {
        return Err(Denied::Malformed("the password is too long"));
    }
    match (name, password) {
        ("", "") => Ok(Credentials::Nothing),
        _ => Ok(Credentials::Basic {
            name: name.to_owned(),
            password: password.to_owned().into(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;
    use proptest::prelude::{any, proptest};
    use secrecy::ExposeSecret;

    use super::*;

    fn parse_header(value: &[u8]) -> Result<Credentials, Denied> {
        let value = HeaderValue::from_bytes(value).unwrap();
        Credentials::in_headers(&[(AUTHORIZATION, value)].into_iter().collect())
    }

    fn parse_pair(text: &str) -> Option<(String, String)> {
        let header = format!("bAsIc {}", STANDARD.encode(text));
        match parse_header(header.as_bytes()).ok()? {
            Credentials::Basic { name, password } => {
                Some((name, password.expose_secret().to_owned()))
            }
            _ => None,
        }
    }

    #[test]
    fn password_may_contain_colons_and_any_utf8() {
        let expected = |name: &str, password: &str| Some((name.to_owned(), password.to_owned()));
        assert_eq!(parse_pair("a:b"), expected("a", "b"));
        assert_eq!(parse_pair("a:b:c:"), expected("a", "b:c:"));
        assert_eq!(parse_pair("a:"), expected("a", ""));
        assert_eq!(parse_pair("ä:ö\u{0}"), expected("ä", "ö\u{0}"));
        assert_eq!(parse_pair("nobody"), None);
        assert!(parse_header(b"Basic !!!").is_err());
        let not_utf8 = format!("Basic {}", STANDARD.encode([0xff, b':']));
        assert!(parse_header(not_utf8.as_bytes()).is_err());
        assert!(parse_header(b"Basic \xff").is_err());
        let long = format!("a:{}", "x".repeat(MAX_PASSWORD_BYTES + 1));
        assert_eq!(parse_pair(&long), None);
    }

    #[test]
    fn distinguishes_invalid_headers_from_missing_header() {
        let missing = Credentials::in_headers(&HeaderMap::new());
        assert!(matches!(missing, Ok(Credentials::Nothing)));
        let bearer = parse_header(b"bearer x");
        assert!(matches!(bearer, Ok(Credentials::Bearer(_))));
        for bad in ["", "Bearer", "Bearer ", "Digest x", "Negotiate", "Basic"] {
            assert!(parse_header(bad.as_bytes()).is_err(), "{bad}");
        }
        let mut twice = HeaderMap::new();
        twice.append(AUTHORIZATION, HeaderValue::from_static("Bearer a"));
        twice.append(AUTHORIZATION, HeaderValue::from_static("Bearer b"));
        assert!(Credentials::in_headers(&twice).is_err());
    }

    #[test]
    fn debug_output_hides_password() {
        let credentials =
            parse_header(format!("Basic {}", STANDARD.encode("me:hunter2")).as_bytes()).unwrap();
        assert!(!format!("{credentials:?}").contains("hunter2"));
    }

    proptest! {
        #[test]
        fn no_header_panics(value in any::<Vec<u8>>()) {
            if let Ok(value) = HeaderValue::from_bytes(&value) {
                let _ = Credentials::in_headers(&[(AUTHORIZATION, value)].into_iter().collect());
            }
        }
    }
}
