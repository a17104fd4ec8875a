//! Lists of images that people keep for other tools, read as they are: those of `skopeo sync` and regsync, and the part
//! `sync` of zot's configuration. What is not understood is named, with its line.

mod order;
mod regsync;
mod skopeo;
mod zot;

use super::error::TransferError;
use order::parse;
use serde::Deserialize;
use std::path::Path;

pub use order::Order;

/// Which of the three it is.
#[derive(Deserialize)]
struct Kind {
    sync: Option<serde::de::IgnoredAny>,
    extensions: Option<serde::de::IgnoredAny>,
}

/// `prefix` stands before all names at the target.
pub fn read(path: &Path, prefix: &str) -> Result<Vec<Order>, TransferError> {
    let text = std::fs::read_to_string(path);
    let text = text.map_err(|error| TransferError::file(path, &error))?;
    let text = text.trim_start_matches('\u{feff}');
    let dir = path.parent().unwrap_or(Path::new("."));
    let read = || match parse(text)? {
        Kind { sync: Some(_), .. } => regsync::orders(parse(text)?, prefix),
        Kind {
            extensions: Some(_),
            ..
        } => zot::orders(text, dir, prefix),
        _ => skopeo::orders(parse(text)?, prefix),
    };
    read().map_err(|why| TransferError::File(path.display().to_string(), why))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn orders(name: &str, text: &str) -> Result<Vec<Order>, String> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        read(&path, "old").map_err(|error| error.to_string())
    }

    /// What becomes of each image, or that it does not come.
    #[track_caller]
    fn check(orders: &[Order], registry: &str, images: &[(&str, &str, Option<&str>)]) {
        let order = orders.iter().find(|order| order.registry == registry);
        let choice = &order.unwrap().choice;
        for (repository, tag, expected) in images {
            let named = choice.name_of(repository, tag);
            assert_eq!(named.as_deref(), *expected, "{repository}:{tag}");
        }
    }

    #[test]
    fn a_list_of_skopeo_sync() {
        let text = "\u{feff}registry.example.com:\r\n  images:\r\n    busybox: []\r\n    redis:\r\n      - \"1.0\"\r\n      - 2.0\r\n  \
            images-by-tag-regex:\r\n    nginx: ^1\\.13\\.[12]-alpine$\r\n  images-by-semver:\r\n    alpine: \">= 3.12.0\"\r\n  \
            credentials:\r\n    username: john\r\n    password: this is a secret\r\nquay.io:\r\n  tls-verify: false\r\n  images:\r\n    \
            coreos/etcd:\r\n      - latest\r\n";
        let orders = orders("sync.yml", text).unwrap();
        let images = [
            ("busybox", "x", Some("old/busybox")),
            ("redis", "1.0", Some("old/redis")),
            ("redis", "2.0", Some("old/redis")),
            ("redis", "3.0", None),
            ("nginx", "1.13.1-alpine", Some("old/nginx")),
            ("nginx", "1.14.1-alpine", None),
            ("alpine", "3.13", Some("old/alpine")),
            ("alpine", "3.11", None),
            ("other", "x", None),
        ];
        check(&orders, "registry.example.com", &images);
        check(
            &orders,
            "http://quay.io",
            &[("coreos/etcd", "latest", Some("old/coreos/etcd"))],
        );
        let login = orders.iter().find_map(|order| order.login.as_ref());
        assert_eq!(login.unwrap().0, "john");
    }

    #[test]
    fn a_list_of_regsync() {
        let text = "version: 1
creds:
  - registry: localhost:5000
    tls: disabled
    user: '{{env \"HOME\"}}'
    pass: x
defaults:
  interval: 60m
sync:
  - source: busybox:latest
    target: registry:5000/library/busybox:latest
    type: image
  - source: localhost:5000/team/app
    target: registry:5000/app
    type: repository
    tags:
      allow: ['v\\d+.*']
      deny: ['.*-rc']
      semverRange: ['>=1.0.0 <3.0.0']
  - source: localhost:5000
    target: registry:5000/all
    type: registry
    repos: {deny: ['team/.*']}
";
        let orders = orders("regsync.yml", text).unwrap();
        let busybox = [
            ("library/busybox", "latest", Some("old/library/busybox")),
            ("library/busybox", "other", None),
        ];
        check(&orders, "docker.io", &busybox);
        let images = [
            ("team/app", "v1.2", Some("old/app")),
            ("team/app", "v4", None),
            ("team/app", "v1-rc", None),
            ("team/other", "v1", None),
            ("x/y", "z", Some("old/all/x/y")),
        ];
        check(&orders, "http://localhost:5000", &images);
        let home = std::env::var("HOME").unwrap_or_default();
        let login = orders.iter().find_map(|order| order.login.as_ref());
        assert_eq!(login.unwrap().0, home);
    }

    #[test]
    fn the_sync_of_zot() {
        let text = r#"{"distSpecVersion": "1.1.0", "storage": {"rootDirectory": "/tmp/zot"}, "extensions": {"sync": {"registries": [
            {"urls": ["https://one.example:5000"], "pollInterval": "6h", "onDemand": true, "content": [
                {"prefix": "/repo1/repo", "tags": {"regex": "4.*", "semver": true}},
                {"prefix": "/repo2/*", "destination": "/two", "stripPrefix": true},
                {"prefix": "/repo3/**"}]}]}}}"#;
        let orders = orders("config.json", text).unwrap();
        let images = [
            ("repo1/repo", "4.1", Some("old/repo1/repo")),
            ("repo1/repo", "5.1", None),
            ("repo2/a", "x", Some("old/two/a")),
            ("repo2/a/b", "x", None),
            ("repo3/a/b", "x", Some("old/repo3/a/b")),
            ("other", "x", None),
        ];
        check(&orders, "https://one.example:5000", &images);
    }

    #[test]
    fn what_is_not_understood_is_named_with_its_line() {
        let text = "sync:\n  - source: a.example/x\n    target: b.example/x\n    type: repository\n    platform: linux/amd64\n";
        let told = orders("regsync.yml", text).err().unwrap();
        assert!(
            told.contains("platform") && told.contains("line 5"),
            "{told}"
        );
        let told = orders("sync.yml", "a.example:\n  imagse: {}\n")
            .err()
            .unwrap();
        assert!(told.contains("imagse") && told.contains("line 2"), "{told}");
        let zot = |keys: &str| {
            format!(
                "{{\"extensions\": {{\"sync\": {{\"registries\": [\n\n{{\"urls\": [\"a\"], {keys}}}]}}}}}}"
            )
        };
        for text in [
            "a.example:\n  images-by-tag-regex:\n    app: (\n",
            "a.example:\n  images-by-semver:\n    app: new\n",
            "version: 1\nsync:\n  - source: a.example/x\n    type: chart\n",
            "sync: [{source: a.example, type: registry}]\ncreds:\n  - {registry: a.example, tls: insecure}\n",
            &zot(r#""onlySigned": true"#),
            &zot(r#""content": [{"prefix": "a", "tags": {"regex": "("}}]"#),
        ] {
            let told = orders("list.yml", text).err().unwrap();
            assert!(told.contains("line 3: "), "{told}");
        }
        let read = orders("config.json", &zot("\n\"contnet\": [{\"prefix\": \"a\"}]")).unwrap();
        assert_eq!(read[0].unread, ["line 4: \"contnet\" has no effect here"]);
    }
}
