//! Finds settings with which a node starts, but that are probably wrong, such as those that remain
//! from a copy of another region's file.

use std::net::SocketAddr;

use reqwest::Url;

use crate::model::topology::RegionName;
use crate::node::config::node::{Config, ListedNode};
use crate::util::proxy::is_loopback;

/// Returns a warning for each likely mistake.
pub(crate) fn likely_mistakes(config: &Config) -> Vec<String> {
    let urls = Vec::from_iter(config.external_urls.iter().flat_map(|url| Url::parse(url)));
    let mut warnings = Vec::from_iter(urls.iter().filter_map(|url| wrong_scheme(config, url)));
    if let Some(region) = &config.region
        && !config.listed_nodes.is_empty()
    {
        warnings.extend(unlisted_node(config, region, &config.listed_nodes));
        warnings.extend(foreign_url(&urls, region, &config.listed_nodes));
    }
    warnings
}

/// Reports a node whose region and address are not an entry of `cluster.regions`.
fn unlisted_node(config: &Config, region: &RegionName, listed: &[ListedNode]) -> Option<String> {
    if !listed.iter().any(|node| node.region == *region) {
        return Some(format!(
            "node.region is {region}, which is not in cluster.regions; a new node waits until it is listed"
        ));
    }
    let (listen, advertise) = (
        config.peer_listen.to_string(),
        config.peer_advertise.as_ref(),
    );
    for (key, address) in [
        ("peer.listen", Some(&listen)),
        ("peer.advertise", advertise),
    ] {
        let owner = listed.iter().find(|node| Some(&node.address) == address);
        if let Some(ListedNode {
            region: other,
            address,
        }) = owner.filter(|it| it.region != *region)
        {
            return Some(format!(
                "{key} is {address}, which cluster.regions lists for {other}, but node.region is {region}; correct one of them"
            ));
        }
    }
    let port_differs = |node: &&ListedNode| {
        let address = node.address.parse::<SocketAddr>();
        Some(&node.address) == advertise
            && address
                .is_ok_and(|it| it.ip() == config.peer_listen.ip() && it != config.peer_listen)
    };
    if let Some(own) = listed.iter().find(port_differs) {
        return Some(format!(
            "peer.listen is {listen}, but the other nodes connect to {}",
            own.address
        ));
    }
    let address = advertise.filter(|own| !listed.iter().any(|node| node.address == **own))?;
    Some(format!(
        "peer.advertise is {address}, but cluster.regions lists another address for {region}; a new node waits until they match"
    ))
}

/// Reports an external URL of another region, unless the node has a URL of its own too.
fn foreign_url(urls: &[Url], region: &RegionName, listed: &[ListedNode]) -> Option<String> {
    let is_named_by = |url: &Url, node: &ListedNode| {
        let host = url.host_str().unwrap_or_default();
        host.split('.').any(|label| label == node.region.as_str())
            || node
                .address
                .rsplit_once(':')
                .is_some_and(|(listed, _)| listed == host)
    };
    let mut named = urls.iter().flat_map(|url| {
        let nodes = listed.iter().filter(move |node| is_named_by(url, node));
        nodes.map(move |node| (url, &node.region))
    });
    let (url, other) = named.clone().next()?;
    named.all(|(_, name)| name != region).then(|| {
        format!(
            "registry.external_urls has {}, which appears to be an address of {other}, but node.region is {region}",
            url.origin().ascii_serialization()
        )
    })
}

/// Reports an external URL whose scheme the listener does not serve, unless a proxy seems to be in between.
fn wrong_scheme(config: &Config, url: &Url) -> Option<String> {
    if !config.trusted_proxies.is_empty() {
        return None;
    }
    let (listen, origin) = (config.registry_listen, url.origin().ascii_serialization());
    let is_direct = url.port_or_known_default() == Some(listen.port())
        && (is_loopback(url) || !listen.ip().is_loopback());
    match (url.scheme(), &config.registry_tls) {
        ("http", Some(_)) => Some(format!(
            "registry.external_urls has {origin}, but registry.cert makes the listener accept only HTTPS; use https://"
        )),
        ("https", None) if is_direct => Some(format!(
            "registry.external_urls has {origin}, but the listener serves plain HTTP on that port; set registry.cert and \
             registry.key, or list the proxy that terminates TLS in registry.trusted_proxies"
        )),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::config::draft::Draft;

    /// The file of r1 in the production guide.
    const FILE: &str = r#"
        [node]
        region = "r1"
        data_dir = "/nonexistent"
        [cluster]
        regions = ["r1=192.0.2.1:5010", "r2=192.0.2.2:5010"]
        join_secret_file = "secret"
        [peer]
        listen = "192.0.2.1:5010"
        [registry]
        listen = "0.0.0.0:5000"
        external_urls = ["https://example.com:5000", "https://r1.example.com:5000"]
        cert = "cert"
        key = "key"
    "#;

    #[test]
    fn finds_the_mistakes_of_a_copied_file() {
        let (listen, no_tls) = (
            r#"listen = "192.0.2.1:5010""#,
            [("cert =", "#"), ("key =", "#")],
        );
        let with_proxy = ("key =", "trusted_proxies = [\"10.0.0.0/8\"]\n#");
        let cases: &[(&[(&str, &str)], &str)] = &[
            (&[], ""),
            (
                &[(r#""r1""#, r#""r9""#), ("//r1.", "//r9.")],
                "not in cluster.regions",
            ),
            (
                &[(listen, r#"listen = "192.0.2.2:5010""#)],
                "peer.listen is 192.0.2.2:5010, which",
            ),
            (
                &[(listen, r#"advertise = "192.0.2.2:5010""#)],
                "lists for r2",
            ),
            (
                &[(listen, r#"advertise = "192.0.2.9:5010""#)],
                "another address for r1",
            ),
            (
                &[(listen, r#"listen = "192.0.2.1:5011""#)],
                "connect to 192.0.2.1:5010",
            ),
            (&[("//r1.", "//r2.")], "an address of r2"),
            (&[("//r1.example.com", "//192.0.2.2")], "an address of r2"),
            (&[("//example", "//r2.example")], ""),
            (&[("https://r1", "http://r1")], "only HTTPS"),
            (&no_tls, "plain HTTP"),
            (&[no_tls[0], with_proxy], ""),
            (&[no_tls[0], no_tls[1], (".com:5000", ".com")], ""),
            (&[no_tls[0], no_tls[1], ("0.0.0.0", "127.0.0.1")], ""),
        ];
        for (edits, expected) in cases {
            let file = edits
                .iter()
                .fold(FILE.to_owned(), |file, (old, new)| file.replace(old, new));
            let mut draft = Draft::default();
            assert!(
                draft.add_file("test".as_ref(), file.as_bytes()).is_empty(),
                "{file}"
            );
            let found = likely_mistakes(&draft.check("test").unwrap());
            assert_eq!(
                found.is_empty(),
                expected.is_empty(),
                "{edits:?}: {found:?}"
            );
            assert!(
                found.iter().all(|it| it.contains(expected)),
                "{edits:?}: {found:?}"
            );
        }
    }
}
