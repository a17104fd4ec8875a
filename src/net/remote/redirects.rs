//! Follows redirects without disclosing the Authorization header to another origin.
//!
//! reqwest omits the header only on the hop that changes the origin, and sends it again if the new
//! origin redirects to itself. Its errors also name only the first URL. [`policy`] therefore stops
//! before every change of the origin, and [`send`] continues with a new request without the header.

use reqwest::redirect::{Attempt, Policy};
use reqwest::{Method, RequestBuilder, Response, StatusCode, Url, header};

const MAX_REDIRECTS: usize = 5;

/// Returns the redirect policy of a client whose requests go through [`send`].
pub(super) fn policy(requires_tls: bool) -> Policy {
    Policy::custom(move |next: Attempt| {
        let previous = next.previous();
        if previous.len() > MAX_REDIRECTS {
            return next.error("too many redirects");
        }
        if requires_tls && next.url().scheme() != "https" {
            return next.error("refused a redirect from HTTPS to plain HTTP");
        }
        match previous.last() {
            Some(from) if from.origin() != next.url().origin() => next.stop(),
            _ => next.follow(),
        }
    })
}

/// Sends a request, and follows the redirects at which [`policy`] stops.
pub(super) async fn send(request: RequestBuilder) -> reqwest::Result<Response> {
    let (client, request) = request.build_split();
    let (mut request, mut restarts) = (request?, 0);
    loop {
        let copy = request.try_clone().filter(|_| restarts < MAX_REDIRECTS);
        let response = client.execute(request).await?;
        let (Some(mut next), Some(target)) = (copy, redirect_target(&response)) else {
            return Ok(response);
        };
        if response.url().origin() == target.origin() {
            return Ok(response);
        }
        *next.url_mut() = target;
        next.headers_mut().remove(header::AUTHORIZATION);
        let becomes_get = match response.status() {
            StatusCode::SEE_OTHER => next.method() != Method::HEAD,
            StatusCode::MOVED_PERMANENTLY | StatusCode::FOUND => next.method() == Method::POST,
            _ => false,
        };
        if becomes_get {
            *next.method_mut() = Method::GET;
            *next.body_mut() = None;
            next.headers_mut().remove(header::CONTENT_LENGTH);
            next.headers_mut().remove(header::CONTENT_TYPE);
        }
        (request, restarts) = (next, restarts + 1);
    }
}

fn redirect_target(response: &Response) -> Option<Url> {
    if !matches!(response.status().as_u16(), 301..=303 | 307 | 308) {
        return None;
    }
    let location = response.headers().get(header::LOCATION)?.to_str().ok()?;
    response.url().join(location).ok()
}
