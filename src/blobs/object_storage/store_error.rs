//! Classifies the errors of object storage requests, and reduces them to text that is safe to show.
//!
//! A failure is either `NotFound`, when the store itself reports that the object does not exist, or
//! `HostUnreachable`. Error responses can echo access key IDs, session tokens and signed URLs, so
//! only their code and message are kept.
//!
//! object_store does not export the type that holds a response's status and body, so both are
//! parsed from its text.

use std::error::Error;
use std::io;

/// Precedes the status and the body in the text of an object_store error.
const STATUS_PREFIX: &str = "Server returned non-2xx status code: ";
/// Precedes the method and the URL.
const REQUEST_PREFIX: &str = "Error performing ";
/// Part of the URL of a listing in S3 and Google Cloud Storage.
const LISTING_PARAMETER: &str = "list-type=2";
/// Precedes the error of the parser of a response.
const MALFORMED_PREFIX: &str = "Got invalid ";
/// The error codes with which S3, Google and Azure report a missing object or upload.
const MISSING_CODES: [&str; 3] = ["NoSuchKey", "NoSuchUpload", "BlobNotFound"];
/// The error codes with which S3, Google and Azure report that a write lost to another one.
const CONFLICT_CODES: [&str; 4] = [
    "PreconditionFailed",
    "ConditionalRequestConflict",
    "ConditionNotMet",
    "BlobAlreadyExists",
];
const MAX_MESSAGE_CHARS: usize = 400;
const MAX_CODE_CHARS: usize = 64;

/// A failed request to the store. Contains no credentials.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("bucket is unavailable: {message}")]
pub(crate) struct StoreError {
    /// The store's error code, the HTTP status, `Timeout`, `RequestFailed` or `MalformedResponse`.
    /// Always alphanumeric.
    pub code: String,
    pub message: String,
}

impl StoreError {
    pub(in crate::blobs) fn new(code: &str, message: impl Into<String>) -> StoreError {
        StoreError {
            code: code.to_owned(),
            message: message.into(),
        }
    }

    /// Returns the store's error inside `error`, or None for a local error or a missing object.
    pub(crate) fn of(error: &io::Error) -> Option<&StoreError> {
        error.get_ref()?.downcast_ref()
    }
}

impl From<StoreError> for io::Error {
    fn from(error: StoreError) -> io::Error {
        io::Error::new(io::ErrorKind::HostUnreachable, error)
    }
}

/// Converts an error of object_store to `NotFound` or to a [`StoreError`].
pub(crate) fn classify(error: &object_store::Error) -> io::Error {
    let text = error.to_string();
    if matches!(error, object_store::Error::NotFound { .. }) && is_missing_object(&text) {
        return io::ErrorKind::NotFound.into();
    }
    describe(error, &text).into()
}

/// Returns whether a conditional write failed because the object has changed or was deleted.
///
/// object_store uses the same variants for a missing bucket, a lease and a retention policy.
pub(super) fn is_failed_condition(error: &object_store::Error) -> bool {
    let text = error.to_string();
    let Some((status, body)) = parse_response(&text) else {
        return false;
    };
    match xml_element(body, "Code") {
        Some(code) => CONFLICT_CODES.contains(&code) || MISSING_CODES.contains(&code),
        None => status.starts_with("412"),
    }
}

/// Returns the status, such as `404 Not Found`, and the body of an error response.
fn parse_response(text: &str) -> Option<(&str, &str)> {
    let (_, rest) = text.split_once(STATUS_PREFIX)?;
    Some(rest.split_once(": ").unwrap_or((rest, "")))
}

/// Returns the method of the failed request and, unless the URL is withheld, its host.
fn parse_request(text: &str) -> Option<(&str, Option<String>)> {
    let (head, _) = text.split_once(STATUS_PREFIX).unwrap_or((text, ""));
    let mut words = head.rsplit_once(REQUEST_PREFIX)?.1.split(' ');
    let method = words.next()?;
    let url = words.next().and_then(|url| reqwest::Url::parse(url).ok());
    let host = url.and_then(|url| {
        let (host, port) = (url.host_str()?, url.port_or_known_default()?);
        Some(format!("{host}:{port}"))
    });
    Some((method, host))
}

/// Distinguishes a missing object from a missing bucket, or from a proxy that has lost its route.
fn is_missing_object(text: &str) -> bool {
    // The listing of an unused prefix succeeds. A 404 means that it did not reach the bucket.
    if text.contains(LISTING_PARAMETER) {
        return false;
    }
    let Some((_, body)) = parse_response(text) else {
        return true;
    };
    // A response to HEAD has no body with an error code.
    let is_head = parse_request(text).is_some_and(|(method, _)| method == "HEAD");
    is_head || MISSING_CODES.iter().any(|code| body.contains(code))
}

/// Returns the text of the first XML element called `name`.
fn xml_element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    Some(rest.split_once(&format!("</{name}>"))?.0.trim())
}

fn is_valid_code(code: &&str) -> bool {
    (1..=MAX_CODE_CHARS).contains(&code.len()) && code.chars().all(|c| c.is_ascii_alphanumeric())
}

/// Extracts an error code and a redacted message from `error`, whose display text is `text`.
fn describe(error: &object_store::Error, text: &str) -> StoreError {
    let response = parse_response(text);
    // A parser's error quotes the successful response that it could not read.
    if response.is_none() && text.contains(MALFORMED_PREFIX) {
        return StoreError::new(
            "MalformedResponse",
            "the store's response is malformed; check the endpoint",
        );
    }
    let status = response.map(|(status, _)| status);
    if let Some(code) = xml_element(text, "Code").filter(is_valid_code) {
        let message = xml_element(text, "Message").and_then(|message| message.lines().next());
        let parts: Vec<&str> = [status, Some(code), message]
            .into_iter()
            .flatten()
            .collect();
        return StoreError::new(code, redact(&parts.join(": ")));
    }
    let host = parse_request(text).and_then(|(_, host)| host);
    let host_suffix = host.map_or(String::new(), |host| format!(" ({host})"));
    if let Some((status, body)) = response {
        let code = status.split(' ').next().filter(is_valid_code);
        let json = json_message(body);
        let line = json.as_deref().unwrap_or(body).lines().next();
        // A page of HTML or an unknown XML document may contain anything.
        let line = line.filter(|line| !line.contains('<') && line.trim() != "{");
        let message = match line.filter(|line| !line.is_empty()) {
            Some(line) => redact(&format!("{status}: {line}")),
            None => redact(status),
        };
        return StoreError::new(code.unwrap_or("RequestFailed"), message + &host_suffix);
    }
    let mut cause: &dyn Error = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    let cause = cause.to_string();
    // `DeleteObjects` reports the error of each key inside a successful response.
    let code = cause.rsplit_once("(code: ");
    let code = code.and_then(|(_, code)| code.strip_suffix(')'));
    let code = code.filter(is_valid_code).unwrap_or("RequestFailed");
    StoreError::new(code, redact(&cause) + &host_suffix)
}

/// Returns the message of an error in the JSON format of Google's APIs, or of OAuth.
fn json_message(body: &str) -> Option<String> {
    let mut documents = serde_json::Deserializer::from_str(body).into_iter::<serde_json::Value>();
    let document = documents.next()?.ok()?;
    let message = document["error"]["message"].as_str();
    let message = message.or(document["error_description"].as_str());
    message.map(str::to_owned)
}

/// Removes URLs, query parameters and words that look like keys or tokens, and limits the length.
fn redact(text: &str) -> String {
    let is_token = |run: &str| {
        let is_key_id = run.len() >= 16 && !run.contains(|c: char| c.is_ascii_lowercase());
        is_key_id || (run.len() >= 32 && run.contains(|c: char| c.is_ascii_digit()))
    };
    let is_sensitive = |word: &str| {
        let mut runs = word.split(|c: char| !c.is_ascii_alphanumeric() && !"+/".contains(c));
        // The path of an object in an ARN is long too, and explains a denial.
        word.contains("://") || word.contains('=') || (!word.contains("arn:") && runs.any(is_token))
    };
    let words = text.split_whitespace().map(|word| {
        if is_sensitive(word) {
            "[redacted]"
        } else {
            word
        }
    });
    let text = words.collect::<Vec<_>>().join(" ");
    let printable = text.chars().filter(|c| !c.is_control());
    printable.take(MAX_MESSAGE_CHARS).collect()
}

#[test]
fn an_indented_json_error_shows_its_message() {
    let source = std::io::Error::other("unused").into();
    let error = object_store::Error::Generic {
        store: "GCS",
        source,
    };
    for (body, expected) in [
        (
            "{\n  \"error\": {\n    \"message\": \"Access is denied.\"\n  }\n}\n",
            "400 Bad Request: Access is denied.",
        ),
        ("{\n  \"other\": 1\n}", "400 Bad Request"),
    ] {
        let text = format!("{STATUS_PREFIX}400 Bad Request: {body}");
        assert_eq!(describe(&error, &text).message, expected);
    }
}
