//! Checks that the region's own Gateway leads each external URL to the region.

use std::net::SocketAddr;

use futures_util::future::{join, join_all};
use reqwest::Url;

use crate::model::rollout_checks::{Check, Outcome, Results};
use crate::net::probe::{ProbeFailure, Step, URL_TIMEOUT, UrlChecker};

/// Returns the last of `urls` that has the region's name, or else the last one.
pub(super) fn regional_url<'a>(urls: &'a [String], region: &str) -> Option<&'a str> {
    let named = urls.iter().rfind(|url| url.contains(region));
    named.or(urls.last()).map(|url| url.trim_end_matches('/'))
}

/// Returns `urls` without the regional one.
pub(super) fn other_urls(urls: &[String], region: &str) -> Vec<String> {
    let all = urls.iter().map(|url| url.trim_end_matches('/'));
    let others = all.filter(|url| Some(*url) != regional_url(urls, region));
    others.map(str::to_owned).collect()
}

/// Checks the route and the certificate of each URL. The DNS record of a shared name leads to a
/// region that works, so its request goes to the address of the regional URL instead.
pub(super) async fn check_urls(urls: &[String], region: &str) -> Results {
    let Some(own) = regional_url(urls, region) else {
        return Results::new();
    };
    let check_others = async {
        let gateway = resolve(own).await;
        let check = async |url: String| {
            let checks = [
                Check::OtherUrl(url.clone()),
                Check::OtherCertificate(url.clone()),
            ];
            let outcomes = if gateway.is_empty() {
                vec![Outcome::NotTested(format!(
                    "{url}: the address of {own} is unknown"
                ))]
            } else {
                check_url(&url, region, &gateway).await
            };
            Vec::from_iter(checks.into_iter().zip(outcomes))
        };
        join_all(other_urls(urls, region).into_iter().map(check)).await
    };
    let (outcomes, others) = join(check_url(own, region, &[]), check_others).await;
    let own = [Check::Url, Check::Certificate].into_iter().zip(outcomes);
    own.chain(others.into_iter().flatten()).collect()
}

/// Returns the addresses of the host of `url`, with port 0, so that each request keeps its own port.
async fn resolve(url: &str) -> Vec<SocketAddr> {
    let url = Url::parse(url).ok();
    let host = url.as_ref().and_then(Url::host_str).unwrap_or_default();
    let lookup = tokio::net::lookup_host((host.trim_matches(['[', ']']), 0));
    let found = tokio::time::timeout(URL_TIMEOUT, lookup).await;
    found.into_iter().flatten().flatten().collect()
}

/// Returns the outcome for the route, and then that for the certificate if the route works. The
/// certificate is a separate check, because the node may not know the CA that clients trust.
async fn check_url(url: &str, region: &str, gateway: &[SocketAddr]) -> Vec<Outcome> {
    let place = if gateway.is_empty() {
        ""
    } else {
        " at the region's own Gateway"
    };
    let describe = |error: &str| format!("{url} does not reach the registry{place}: {error}");
    let parsed = Url::parse(url).ok();
    let host = parsed.as_ref().and_then(Url::host_str);
    let route = host.filter(|_| !gateway.is_empty()).zip(Some(gateway));
    let request = async |checker: Result<UrlChecker, ProbeFailure>| checker?.request(url).await;
    let (response, certificate) = match request(UrlChecker::verifying(route)).await {
        Ok(response) => (response, Outcome::Passed),
        Err(strict) => match request(UrlChecker::trusting(route)).await {
            Err(error) => return vec![Outcome::Pending(describe(&error.to_string()))],
            Ok(response) if strict.step == Step::Tls => {
                let problem = format!("the certificate of {url}{place} is not trusted: {strict}");
                (response, Outcome::Failed(problem))
            }
            // The route may have started to work between the two requests.
            Ok(response) => (response, Outcome::Pending(describe(&strict.to_string()))),
        },
    };
    let status = response.status;
    let problem = describe(&format!("status {status}"));
    // The region's name shows that Roadstead responded and not a gateway, so a 401 is a success.
    match response.region {
        // A gateway responds in this way until it has registered the Pod.
        _ if status.is_server_error() => vec![Outcome::Pending(problem)],
        None => vec![Outcome::Failed(problem)],
        Some(name) if name == region => vec![Outcome::Passed, certificate],
        Some(_) => vec![Outcome::NotTested(format!("{url} leads to another region"))],
    }
}

#[cfg(test)]
mod tests {
    use axum::http::{HeaderMap, StatusCode};
    use axum::response::IntoResponse;

    use super::*;

    #[tokio::test]
    async fn every_name_is_requested_at_the_regional_address() {
        let gateway = axum::Router::new().fallback(async |headers: HeaderMap| {
            let registry = |region| (StatusCode::UNAUTHORIZED, [("roadstead-region", region)]);
            match headers["host"].to_str().unwrap().split('.').next().unwrap() {
                "127" | "shared" => registry("r1").into_response(),
                "elsewhere" => registry("r2").into_response(),
                "starting" => StatusCode::SERVICE_UNAVAILABLE.into_response(),
                _ => StatusCode::NOT_FOUND.into_response(),
            }
        });
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let tasks = crate::util::tasks::Tasks::new();
        tasks.spawn(async { axum::serve(listener, gateway).await.unwrap() });
        let url = |name: &str| format!("http://{name}.localhost:{}", address.port());
        let mut urls = ["shared", "elsewhere", "starting", "typo"]
            .map(url)
            .to_vec();
        urls.push(format!("http://{address}"));
        let results = check_urls(&urls, "r1").await;
        let of = |name: &str| &results[&Check::OtherUrl(url(name))];
        assert_eq!([&results[&Check::Url], of("shared")], [&Outcome::Passed; 2]);
        assert!(
            matches!(of("elsewhere"), Outcome::NotTested(_)),
            "{results:?}"
        );
        assert!(matches!(of("starting"), Outcome::Pending(_)), "{results:?}");
        assert!(matches!(of("typo"), Outcome::Failed(_)), "{results:?}");
    }
}
