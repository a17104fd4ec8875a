//! Tests of upstreams, the registries that the pull-through cache reads from: address parsing, name
//! mapping, selection and tag revalidation intervals.

use crate::model::oci::RepositoryName;
use crate::model::proto::state::v1::{Pin, UpstreamRecord};
use crate::model::upstream::selection::UnknownUpstream;
use crate::model::upstream::*;

fn upstream(name: &str, address: &str) -> Upstream {
    let (address, host) = parse_address(address).unwrap();
    let settings = UpstreamRecord {
        prefix: name.to_owned(),
        address,
        host,
        mirrors: vec![format!("{name}.example.com")],
        ..UpstreamRecord::default()
    };
    Upstream::from_record(name, settings).unwrap()
}

fn name(text: &str) -> RepositoryName {
    text.parse().unwrap()
}

#[test]
fn normalizes_addresses() {
    let hub = (DOCKER_HUB_ADDRESS.to_owned(), "docker.io".to_owned());
    for text in ["docker.io", "https://index.docker.io/v2/", " Docker.IO "] {
        assert_eq!(parse_address(text).unwrap(), hub, "{text}");
    }
    let (address, host) = parse_address("http://127.0.0.1:5000/").unwrap();
    assert_eq!(address, "http://127.0.0.1:5000");
    assert_eq!(host, "127.0.0.1:5000");
    for bad in [
        "",
        "ftp://x",
        "a b",
        "user@host",
        "host/path",
        "host:x",
        "https://",
    ] {
        assert!(parse_address(bad).is_err(), "{bad}");
    }
    let error = parse_address("https://me:hunter2@quay.io").unwrap_err();
    assert!(!error.to_string().contains("hunter2"), "{error}");
}

#[test]
fn a_name_has_two_readings_only_if_its_kind_is_unknown() {
    use NameKind::{Local, Upstream};
    let (hub, acme) = (
        upstream("hub", "docker.io"),
        upstream("acme", "acme.example"),
    );
    for (upstream, requested, kind, expected) in [
        (&acme, "web", None, "acme/web"),
        (&acme, "acme/web", None, "acme/web acme/acme/web"),
        (&acme, "acme/web", Some(Local), "acme/web"),
        (&acme, "acme/web", Some(Upstream), "acme/acme/web"),
        (&acme, "acme", None, "acme/acme"),
        (&acme, "acmeside/web", None, "acme/acmeside/web"),
        (&acme, "web", Some(Local), ""),
        (&hub, "nginx", Some(Upstream), "hub/library/nginx"),
        (&hub, "library/nginx", None, "hub/library/nginx"),
        (&hub, "hub/nginx", None, "hub/library/nginx hub/hub/nginx"),
        (&hub, "hub/library/nginx", None, "hub/library/nginx"),
    ] {
        let readings = upstream.readings(&name(requested), kind);
        let readings = Vec::from_iter(readings.iter().map(RepositoryName::as_str));
        assert_eq!(readings.join(" "), expected, "{requested} {kind:?}");
    }
    assert_eq!(acme.remote_name(&name("acme/acme/web")), Some("acme/web"));
    let upstreams = [hub, acme];
    for (local, expected) in [
        ("hub/nginx", "hub/library/nginx"),
        ("acme/acme/web", "acme/acme/web"),
        ("own", "own"),
    ] {
        assert_eq!(canonical_name(&upstreams, &name(local)), name(expected));
    }
}

/// A pin names an upstream image that stays cached even if nobody pulls it.
#[test]
fn pin_requires_canonical_name() {
    let hub = upstream("hub", "docker.io");
    let pin = |image: &str, platform: &str| {
        let mut settings = hub.settings.clone();
        settings.pins = vec![Pin {
            image: image.to_owned(),
            platforms: vec![platform.to_owned()],
        }];
        let parsed = Upstream::from_record("hub", settings);
        parsed.map(|parsed| parsed.pins().next().unwrap())
    };
    let pinned = pin("library/nginx:1.29", "linux/arm64/v8").unwrap();
    assert_eq!(pinned.repository, name("hub/library/nginx"));
    assert_eq!(pinned.tag.as_str(), "1.29");
    assert_eq!(
        pin("hub/x:1", "linux/amd64").unwrap().repository,
        name("hub/hub/x")
    );
    for bad in ["nginx:1", "library/nginx", "library/nginx:", ":1", "A/b:1"] {
        assert!(pin(bad, "linux/amd64").is_err(), "{bad}");
    }
    assert!(pin("library/nginx:1", "amd64").is_err());
}

/// A request selects an upstream by containerd's `ns` query parameter, by the path before `/v2/`,
/// or by the host name.
#[test]
fn selects_only_configured_upstreams() {
    let upstreams = [upstream("hub", "docker.io"), upstream("quay", "quay.io")];
    let select = |selector: UpstreamSelector| {
        select_upstream(&upstreams, &selector).map(|found| found.map(|u| u.name.as_str()))
    };
    let ns = |ns| UpstreamSelector {
        ns: Some(ns),
        is_own: ns == "registry.example.com",
        ..UpstreamSelector::default()
    };
    assert_eq!(select(ns("docker.io")), Ok(Some("hub")));
    assert_eq!(select(ns("index.docker.io")), Ok(Some("hub")));
    assert_eq!(select(ns("Quay.io")), Ok(Some("quay")));
    assert_eq!(select(ns("registry.example.com")), Ok(None));
    assert_eq!(select(ns("127.0.0.1:5010")), Err(UnknownUpstream));
    let path = |path| UpstreamSelector {
        path: Some(path),
        ..UpstreamSelector::default()
    };
    for known in ["hub", "repository/hub", "artifactory/api/docker/hub"] {
        assert_eq!(select(path(known)), Ok(Some("hub")), "{known}");
    }
    assert_eq!(select(path("other")), Err(UnknownUpstream));
    let host = |host| UpstreamSelector {
        host: Some(host),
        ..UpstreamSelector::default()
    };
    assert_eq!(select(host("quay.example.com:443")), Ok(Some("quay")));
    assert_eq!(select(host("registry.example.com")), Ok(None));
    let selected = select_upstream(&[], &ns("docker.io")).unwrap();
    assert!(selected.is_none(), "`ns` is ignored without upstreams");
}

#[test]
fn all_tags_have_the_same_ttl() {
    let mut hub = upstream("hub", "docker.io");
    for (tag_age_ms, seconds) in [(0, 2), (600_000, 600)] {
        hub.settings.tag_age_ms = tag_age_ms;
        for tag in ["1.29", "1.4.0-SNAPSHOT", "latest"] {
            assert_eq!(
                hub.tag_ttl(&tag.parse().unwrap()).as_secs(),
                seconds,
                "{tag}"
            );
        }
    }
}

/// Such an upstream covers every repository, so it must be `open`, which means it allows pushes.
#[test]
fn upstream_without_prefix_is_fallback() {
    let mut old = upstream("old", "old.example").settings;
    old.prefix = String::new();
    assert!(
        Upstream::from_record("old", old.clone()).is_err(),
        "an empty prefix requires `open`"
    );
    old.open = true;
    let old = Upstream::from_record("old", old).unwrap();
    let upstreams = [old.clone(), upstream("hub", "docker.io")];
    assert_eq!(upstreams[0].conflict_with(&upstreams[1]), None);
    assert_eq!(upstreams[1].conflict_with(&upstreams[0]), None);
    let owner_of = |requested: &str| owner(&upstreams, &name(requested)).unwrap().name.clone();
    assert_eq!(owner_of("team/app"), "old");
    assert_eq!(owner_of("hub/library/nginx"), "hub");
    assert_eq!(old.readings(&name("team/app"), None), [name("team/app")]);
    assert!(owner(&upstreams[1..], &name("team/app")).is_none());
}

#[test]
fn detects_conflicting_upstreams() {
    let hub = upstream("hub", "docker.io");
    assert!(hub.conflict_with(&upstream("quay", "quay.io")).is_none());
    let same_registry = upstream("mirror", "docker.io");
    assert!(hub.conflict_with(&same_registry).is_some());
    let mut inside = upstream("other", "other.example");
    inside.prefix = "hub/inside".to_owned();
    assert!(hub.conflict_with(&inside).is_some() && inside.conflict_with(&hub).is_some());
}
