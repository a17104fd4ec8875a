//! Removes the credentials of a request from its error response, before object_store reads it.
//!
//! Stores and proxies quote requests in their errors. `store_error.rs` drops text that looks like a
//! credential, but a short or lowercase one looks like any word. Here, the exact values are known.
//!
//! An error that a proxy sends as a successful listing gets an error status, and is filtered too.

use std::sync::LazyLock;

use futures_util::future::BoxFuture;
use http::header::AUTHORIZATION;
use http::{Method, StatusCode};
use object_store::client::{HttpClient, HttpError, HttpRequest, HttpResponse, HttpService};
use regex::{Captures, Regex};

/// The endings of the names of headers and query parameters that hold a credential: session tokens,
/// encryption keys and signatures.
const CREDENTIAL_NAMES: [&str; 5] = [
    "token",
    "-customer-key",
    "encryption-key",
    "sig",
    "signature",
];
/// Shorter runs of letters and digits occur inside ordinary words, and identify no credential there.
const MIN_DISTINCT_BYTES: usize = 8;
const REDACTED: &str = "[redacted]";

/// Wraps the HTTP client of a bucket.
#[derive(Debug)]
pub(super) struct EchoFilter(pub HttpClient);

impl HttpService for EchoFilter {
    // This is the signature that `async_trait` generates.
    fn call<'a, 'future>(
        &'a self,
        request: HttpRequest,
    ) -> BoxFuture<'future, Result<HttpResponse, HttpError>>
    where
        'a: 'future,
        Self: 'future,
    {
        Box::pin(async move {
            let (credentials, is_post) = (credentials(&request), request.method() == Method::POST);
            let is_listing = is_listing(&request);
            let response = self.0.execute(request).await?;
            if response.status().is_success() && !is_post && !is_listing {
                return Ok(response);
            }
            let (mut head, body) = response.into_parts();
            let body = body.bytes().await?;
            let text = String::from_utf8_lossy(&body);
            // object_store would read any XML document as an empty listing, and so as "nothing is stored".
            if is_listing && head.status.is_success() && is_error_document(&text) {
                head.status = StatusCode::FAILED_DEPENDENCY;
            }
            let filtered = if head.status.is_success() {
                redact_messages(&text, &credentials)
            } else {
                redact(&text, &credentials)
            };
            Ok(HttpResponse::from_parts(head, filtered.into()))
        })
    }
}

fn is_listing(request: &HttpRequest) -> bool {
    let mut parameters = request.uri().query().unwrap_or_default().split('&');
    parameters.any(|parameter| ["list-type=2", "comp=list"].contains(&parameter))
}

/// Returns whether the root element of `body` is that of a store's error or of a web page. The root of
/// a real listing differs between stores.
fn is_error_document(body: &str) -> bool {
    let mut tags = body.split('<').skip(1);
    let root = tags.find(|tag| !tag.starts_with(['?', '!']));
    let name = root.and_then(|tag| tag.split(['>', ' ']).next());
    name.is_some_and(|name| name == "Error" || name.eq_ignore_ascii_case("html"))
}

/// Returns the credentials that `request` sends.
fn credentials(request: &HttpRequest) -> Vec<String> {
    let is_credential = |name: &str| {
        let name = name.to_ascii_lowercase();
        CREDENTIAL_NAMES.iter().any(|ending| name.ends_with(ending))
    };
    let mut found = Vec::new();
    for (name, value) in request.headers() {
        let value = value.to_str().unwrap_or_default();
        if name == AUTHORIZATION {
            // S3 sends `… Credential=KEY_ID/SCOPE, … Signature=SIGNATURE`, Azure
            // `SharedKey ACCOUNT:SIGNATURE`, and the others `Bearer TOKEN`.
            let scope = value.split_once("Credential=").map(|(_, scope)| scope);
            found.extend(scope.and_then(|it| it.split('/').next()).map(str::to_owned));
            let last = value.rsplit([' ', ':']).next().unwrap_or_default();
            found.push(last.trim_start_matches("Signature=").to_owned());
        } else if is_credential(name.as_str()) {
            found.push(value.to_owned());
        }
    }
    let query = form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes());
    found.extend(
        query
            .filter(|(name, _)| is_credential(name))
            .map(|(_, value)| value.into_owned()),
    );
    found.retain(|credential| !credential.is_empty());
    found
}

/// Returns the runs of letters and digits in `text`, each between two spaces. Stores escape the other
/// characters for URLs, XML or JSON, so this form is the same however a credential is quoted.
fn runs(text: &str) -> String {
    static SEPARATORS: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(
            r"(%(25)*[[:xdigit:]]{2}|&(amp;)*#?[[:alnum:]]+;|\\u[[:xdigit:]]{4}|[^[:alnum:]])+",
        )
        .expect("a valid pattern")
    });
    SEPARATORS
        .replace_all(&format!(" {text} "), " ")
        .into_owned()
}

/// Replaces each word of `text` that quotes one of the `credentials`, or a distinct part of one.
fn redact(text: &str, credentials: &[String]) -> String {
    static WORD: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"[^ \t\r\n<>]+").expect("a valid pattern"));
    let mut quotes = Vec::new();
    for credential in credentials.iter().map(|it| runs(it)) {
        let parts = credential
            .split(' ')
            .filter(|run| run.len() >= MIN_DISTINCT_BYTES);
        quotes.extend(parts.map(str::to_owned));
        // A single short run keeps its spaces, so that it matches only where it stands alone.
        let has_several_runs = credential.trim().contains(' ');
        quotes.push(if has_several_runs {
            credential.trim().to_owned()
        } else {
            credential
        });
    }
    quotes.retain(|quote| !quote.trim().is_empty());
    let redact_word = |word: &Captures| {
        let runs = runs(&word[0]);
        let is_quote = quotes.iter().any(|quote| runs.contains(quote.as_str()));
        if is_quote { REDACTED } else { &word[0] }.to_owned()
    };
    WORD.replace_all(text, redact_word).into_owned()
}

/// Redacts only the `Message` elements of `xml`. S3 reports the errors of a bulk delete and of the
/// completion of an upload inside a successful response, whose object names must stay intact.
fn redact_messages(xml: &str, credentials: &[String]) -> String {
    let mut parts = xml.split("<Message>");
    let mut redacted = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (message, rest) = part.split_at(part.find("</Message>").unwrap_or(part.len()));
        redacted.extend(["<Message>", &redact(message, credentials), rest]);
    }
    redacted
}

#[cfg(test)]
mod tests {
    use object_store::client::HttpRequestBody;

    use super::*;

    fn sent(uri: &str, headers: &[(&str, &str)]) -> Vec<String> {
        let request = http::Request::get(uri);
        let request = headers.iter().fold(request, |request, (name, value)| {
            request.header(*name, *value)
        });
        credentials(&request.body(HttpRequestBody::empty()).unwrap())
    }

    #[test]
    fn finds_the_credentials_of_each_store() {
        let s3 = "AWS4-HMAC-SHA256 Credential=minio/20270101/eu/s3/aws4_request, \
                  SignedHeaders=host, Signature=0a1b";
        let headers = [
            ("authorization", s3),
            ("x-amz-security-token", "session"),
            ("range", "0-1"),
        ];
        assert_eq!(
            sent("/b/key?prefix=a", &headers),
            ["minio", "0a1b", "session"]
        );
        assert_eq!(sent("/", &[("authorization", "Bearer ya29.a")]), ["ya29.a"]);
        assert_eq!(
            sent("/", &[("authorization", "SharedKey account:c2ln=")]),
            ["c2ln="]
        );
        assert_eq!(sent("/c/blob?sv=2024&sig=a%2Bb", &[]), ["a+b"]);
    }

    #[test]
    fn only_errors_and_web_pages_are_rejected_as_listings() {
        for (body, is_error) in [
            (
                r#"<?xml version="1.0"?><Error><Code>SlowDown</Code></Error>"#,
                true,
            ),
            (r#"<!DOCTYPE html><HTML lang="en">Sign in</HTML>"#, true),
            (
                "<ListBucketResult><Key>Error</Key></ListBucketResult>",
                false,
            ),
            ("<ListObjectsV2Output/>", false),
        ] {
            assert_eq!(is_error_document(body), is_error, "{body}");
        }
    }

    #[test]
    fn removes_a_credential_however_it_is_escaped() {
        let credentials = ["tk+n/9z", "minio", "FwoGZXIvYXdz/end="].map(str::to_owned);
        for (case, quote) in [
            ("verbatim", "tk+n/9z"),
            ("inside a word", "tokentk+n/9zx"),
            ("in a URL", "tok%3Dtk%2Bn%2F9z"),
            ("in a URL, twice", "tk%252Bn%252F9z"),
            ("a short key in a URL", "key%3Dminio%26a"),
            ("in JSON", r#""tk\u002bn\/9z""#),
            ("in XML", "tk&#43;n&#x2F;9z"),
            ("truncated", "FwoGZXIvYXdz..."),
        ] {
            let redacted = redact(&format!("<M>bad {quote} here</M>"), &credentials);
            assert_eq!(redacted, "<M>bad [redacted] here</M>", "{case}");
        }
    }

    #[test]
    fn keeps_the_words_and_object_names_around_a_credential() {
        let credentials = ["long-token".to_owned(), "Key".to_owned()];
        assert_eq!(
            redact("NoSuchKey for Key", &credentials),
            "NoSuchKey for [redacted]"
        );
        let xml = |message| format!("<Key>long-token</Key><Message>{message}</Message><Key/>");
        assert_eq!(
            redact_messages(&xml("long-token"), &credentials),
            xml(REDACTED)
        );
    }
}
