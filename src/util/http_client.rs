//! Builds outbound HTTP clients with the common rules for certificates and proxies, and reads their
//! responses.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use reqwest::{Body, Client, ClientBuilder, Response, redirect};

use crate::util::request_failure::RequestFailure;
pub use crate::util::tls_trust::SystemRoots;
use crate::util::{proxy, tls_trust};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts a client for an external service. `ca` is a PEM bundle, or empty for the system roots.
pub fn external(ca: &str, roots: SystemRoots) -> anyhow::Result<ClientBuilder> {
    let builder = Client::builder()
        .user_agent(concat!("roadstead/", env!("CARGO_PKG_VERSION")))
        .redirect(redirect::Policy::none());
    let builder = proxy::configure(builder);
    if ca.is_empty() {
        return Ok(builder);
    }
    let mut tls = tls_trust::client_config(ca, roots)?;
    tls.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(builder.tls_backend_preconfigured(tls))
}

/// Starts a client for plain HTTP to Roadstead itself. It needs no proxy and no system roots.
pub fn direct() -> ClientBuilder {
    Client::builder().no_proxy().tls_certs_only([])
}

/// Builds the client for an identity provider, a webhook receiver or a scanner.
pub fn client(ca: &str, timeout: Duration) -> Result<Client, String> {
    let builder = external(ca, SystemRoots::Replaced);
    let builder = builder.map_err(|error| format!("{error:#}"))?;
    let builder = builder.connect_timeout(CONNECT_TIMEOUT).timeout(timeout);
    builder.build().map_err(describe_error)
}

/// Reads the body of `response`. Returns `None` as soon as it exceeds `max_bytes`.
pub async fn read_body(response: Response, max_bytes: usize) -> reqwest::Result<Option<Bytes>> {
    match Limited::new(Body::from(response), max_bytes)
        .collect()
        .await
    {
        Ok(body) => Ok(Some(body.to_bytes())),
        Err(error) => match error.downcast::<reqwest::Error>() {
            Ok(error) => Err(*error),
            // The only error that `Limited` adds is that of its limit.
            Err(_) => Ok(None),
        },
    }
}

/// Formats `error` and each of its causes, separated by colons.
pub fn describe_chain(error: &reqwest::Error) -> String {
    let causes = anyhow::Chain::new(error).map(|cause| cause.to_string());
    causes.collect::<Vec<_>>().join(": ")
}

/// Returns the cause of `error` in plain words, then the library's root cause and the proxy. It omits the
/// URL, which may contain a secret.
pub fn describe_error(error: reqwest::Error) -> String {
    let route = proxy::describe_route(&error);
    if error.is_timeout() {
        return format!("the request timed out{route}");
    }
    let error = error.without_url();
    let cause = anyhow::Chain::new(&error)
        .last()
        .map(ToString::to_string)
        .unwrap_or_default();
    match plain_cause(RequestFailure::of(&error)) {
        Some(plain) => format!("{plain}: {cause}{route}"),
        None => format!("{cause}{route}"),
    }
}

/// Returns the status of an error response, and names the proxy if that may have sent it.
pub fn describe_status(response: &Response) -> String {
    let route = proxy::describe_response_route(response);
    format!("{}{route}", response.status())
}

fn plain_cause(failure: RequestFailure) -> Option<&'static str> {
    Some(match failure {
        RequestFailure::InvalidProxy => "the request was not sent",
        RequestFailure::ConnectionRefused => "nothing accepts connections at the address",
        RequestFailure::UnknownHost => "the host name cannot be resolved",
        RequestFailure::NoTls => "the server does not use TLS",
        RequestFailure::UnexpectedTls => "the server appears to use TLS",
        RequestFailure::UnknownCa => "no trusted CA has signed the server's certificate",
        RequestFailure::SelfSigned | RequestFailure::InvalidCertificate => {
            "the server's certificate was rejected"
        }
        RequestFailure::Closed => "the server closed the connection",
        RequestFailure::PermissionDenied | RequestFailure::NotConnected => "the connection failed",
        RequestFailure::Timeout | RequestFailure::Other => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_oversized_body_differs_from_a_broken_one() {
        let read = |body: Body| read_body(http::Response::new(body).into(), 4);
        assert_eq!(read("four".into()).await.unwrap().unwrap(), "four");
        assert_eq!(read("five!".into()).await.unwrap(), None);
        let timeout = Err::<Bytes, _>(std::io::Error::from(std::io::ErrorKind::TimedOut));
        let broken = Body::wrap_stream(futures_util::stream::iter([timeout]));
        assert!(read(broken).await.unwrap_err().is_timeout());
    }

    #[tokio::test]
    async fn plain_words_precede_the_library_text() {
        let (closed, _socket) = crate::util::closed_port::closed_port();
        let request = direct()
            .build()
            .unwrap()
            .get(format!("http://{closed}/?secret"));
        let text = describe_error(request.send().await.unwrap_err());
        assert!(
            text.starts_with("nothing accepts connections at the address: Connection refused"),
            "{text}"
        );
    }
}
