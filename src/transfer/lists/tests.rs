//! Tests that each list format (skopeo, regsync and zot) selects the images that its own tool would
//! copy.
//!
//! A list is parsed into passes, each of which is one transfer from one registry. A pass's `choice`
//! selects its images, and `unread` holds its warnings about ignored keys.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use crate::transfer::lists::*;

/// Parses `text` as the list file `name`, with `old` as the prefix of all target repositories.
fn read_passes(name: &str, text: &str) -> Result<Vec<SyncPass>, String> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(name);
    std::fs::write(&path, text).unwrap();
    read(&path, "old").map_err(|error| error.to_string())
}

/// Asserts where the passes for `registry` copy each image. An entry of `images` is a source
/// repository, a tag, and the space-separated target repositories (`None` if it is not copied).
#[track_caller]
fn assert_targets(all_passes: &[SyncPass], registry: &str, images: &[(&str, &str, Option<&str>)]) {
    for (repository, tag, expected) in images {
        let passes = all_passes.iter().filter(|pass| pass.registry == registry);
        let names: Vec<String> = passes
            .filter_map(|pass| pass.choice.target_repository(repository, tag))
            .collect();
        let expected = expected.unwrap_or_default();
        assert_eq!(names.join(" "), expected, "{repository}:{tag}");
    }
}

#[test]
fn reads_skopeo_list() {
    let text = "\u{feff}registry.example.com:\r\n  images:\r\n    busybox: []\r\n    redis:\r\n      - \"1.0\"\r\n      - 2.0\r\n  \
            images-by-tag-regex:\r\n    nginx: ^1\\.13\\.[12]-alpine$\r\n  images-by-semver:\r\n    alpine: \">= 3.12.0\"\r\n  \
            credentials:\r\n    username: john\r\n    password: this is a secret\r\nquay.io:\r\n  tls-verify: false\r\n  images:\r\n    \
            coreos/etcd:\r\n      - latest\r\n";
    let passes = read_passes("sync.yml", text).unwrap();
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
    assert_targets(&passes, "registry.example.com", &images);
    let etcd = [("coreos/etcd", "latest", Some("old/coreos/etcd"))];
    assert_targets(&passes, "http://quay.io", &etcd);
    let login = passes.iter().find_map(|pass| pass.login.as_ref());
    assert_eq!(login.unwrap().0, "john");
}

#[test]
fn reads_regsync_list() {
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
    let passes = read_passes("regsync.yml", text).unwrap();
    let busybox = [
        ("library/busybox", "latest", Some("old/library/busybox")),
        ("library/busybox", "other", None),
    ];
    assert_targets(&passes, "docker.io", &busybox);
    let images = [
        ("team/app", "v1.2", Some("old/app")),
        ("team/app", "v4", None),
        ("team/app", "v1-rc", None),
        ("team/other", "v1", None),
        ("x/y", "z", Some("old/all/x/y")),
    ];
    assert_targets(&passes, "http://localhost:5000", &images);
    let home = std::env::var("HOME").unwrap_or_default();
    let login = passes.iter().find_map(|pass| pass.login.as_ref());
    assert_eq!(login.unwrap().0, home);
}

#[test]
fn reads_zot_config() {
    let text = r#"{"distSpecVersion": "1.1.0", "storage": {"rootDirectory": "/tmp/zot"}, "extensions": {"sync": {"registries": [
            {"urls": ["https://one.example:5000"], "pollInterval": "6h", "onDemand": true, "content": [
                {"prefix": "/repo1/repo", "tags": {"regex": "4.*", "semver": true}},
                {"prefix": "/repo2/*", "destination": "/two", "stripPrefix": true},
                {"prefix": "/repo3/**"}]}]}}}"#;
    let passes = read_passes("config.json", text).unwrap();
    let images = [
        ("repo1/repo", "4.1", Some("old/repo1/repo")),
        ("repo1/repo", "5.1", None),
        ("repo2/a", "x", Some("old/two/a")),
        ("repo2/a/b", "x", None),
        ("repo3/a/b", "x", Some("old/repo3/a/b")),
        ("other", "x", None),
    ];
    assert_targets(&passes, "https://one.example:5000", &images);
}

#[test]
fn reports_unsupported_settings_with_line() {
    let text = "sync:\n  - source: a.example/x\n    target: b.example/x\n    type: repository\n    platform: linux/amd64\n";
    for (name, text, key, line) in [
        ("regsync.yml", text, "platform", "line 5"),
        ("sync.yml", "a.example:\n  imagse: {}\n", "imagse", "line 2"),
    ] {
        let error = read_passes(name, text).err().unwrap();
        assert!(error.contains(key) && error.contains(line), "{error}");
    }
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
        "a.example:\n  images:\n    App:\n      - v1\n",
        "a.example:\n  images:\n    app:v1: []\n",
        "a.example:\n  images:\n    app: [a b]\n",
        "a.example:\n\n  cert-dir: /does/not/exist\n",
        "sync: []\n\nsnyc:\n  - a\n",
        "sync:\n\n  - {source: 'ocidir://a', target: b/a, type: image}\n",
        "sync:\n\n  - {source: a.example/team, type: registry}\n",
        &zot(r#""contnet": [{"prefix": "a"}]"#),
        &zot(r#""content": [{"prefix": "{a"}]"#),
        &zot(r#""onlySigned": true"#),
        &zot(r#""content": [{"prefix": "a", "tags": {"regex": "("}}]"#),
    ] {
        let error = read_passes("list.yml", text).err().unwrap();
        assert!(error.contains("line 3: "), "{error}");
    }
    let text = zot("\n\"contnet\": [], \"content\": [{\"prefix\": \"a\"}]");
    let read = read_passes("config.json", &text).unwrap();
    assert_eq!(read[0].unread, ["line 4: \"contnet\" has no effect here"]);
}

#[test]
fn rejects_list_without_images() {
    let zot = "extensions: {sync: {registries: []}}";
    for text in [
        "",
        "\u{feff}# none\r\n",
        "{}",
        "sync: []",
        "sync:",
        "a.example:\n  images:\n",
        zot,
    ] {
        let error = read_passes("list.yml", text).err().unwrap();
        assert!(error.contains("no images"), "{text:?}: {error}");
    }
}

#[test]
fn errors_do_not_quote_passwords() {
    let text = "a.example:\n  credentials: {username: a, password: hunter2}\n  imagse: {}\n";
    let error = read_passes("list.yml", text).err().unwrap();
    assert!(
        error.contains("line 3") && !error.contains("hunter2"),
        "{error}"
    );
}

#[test]
fn names_follow_the_defaults_of_docker() {
    for (name, host, repository) in [
        ("a.example/org/tool", "a.example", "org/tool"),
        ("docker.io/nginx", "docker.io", "library/nginx"),
        ("index.docker.io/org/tool", "docker.io", "org/tool"),
        ("bitnami/redis", "docker.io", "bitnami/redis"),
        ("alpine", "docker.io", "library/alpine"),
    ] {
        let (key, image) = name.rsplit_once('/').unwrap_or(("docker.io", name));
        for text in [
            format!("{key}:\n  images:\n    {image}: [3.10]"),
            format!("sync:\n- source: {name}:3.10\n  target: b/{repository}:3.10\n  type: image"),
        ] {
            let target = format!("old/{repository}");
            let passes = read_passes("list.yml", &text).unwrap();
            assert_targets(&passes, host, &[(repository, "3.10", Some(&target))]);
        }
    }
}

#[test]
fn regsync_copies_to_every_target_and_allows_anchors() {
    let text = "x-app: &app {source: a.example/app, type: repository}
sync:
  - {<<: *app, target: b/a}
  - {<<: *app, target: b/b, tagSets: [{allow: [v1]}, {semverRange: ['>2']}]}";
    let both = Some("old/a old/b");
    let images = [
        ("app", "v1", both),
        ("app", "v2", Some("old/a")),
        ("app", "v2.1", both),
    ];
    let passes = read_passes("list.yml", text).unwrap();
    assert_targets(&passes, "a.example", &images);
}

#[test]
fn a_pattern_does_not_hide_an_explicit_reference() {
    let text = "a.example: {images: {app: [missing]}, images-by-tag-regex: {app: ^v}}";
    let passes = read_passes("list.yml", text).unwrap();
    let tags: Vec<_> = passes.iter().map(|pass| pass.choice.tags("app")).collect();
    assert_eq!(tags, [Some(vec!["missing".to_owned()]), None]);
}

#[test]
fn zot_applies_the_first_matching_glob_and_does_not_copy_a_cache() {
    let zot = |keys: &str| {
        let text = format!("extensions: {{sync: {{registries: [{{urls: [a.example], {keys}}}]}}}}");
        read_passes("zot.yml", &text)
    };
    let content = "content: [{prefix: '{a,b}/**', tags: {regex: ^v, excludeRegex: ''}}, {prefix: '**/x[!0]', destination: d}]";
    let images = [
        ("b/x1", "v1", Some("old/b/x1")),
        ("b/x1", "dev", None),
        ("x1", "dev", Some("old/d/x1")),
        ("c/x0", "dev", None),
    ];
    assert_targets(&zot(content).unwrap(), "a.example", &images);
    for keys in [
        "onDemand: true",
        "onDemand: true, content: [{prefix: '**'}]",
    ] {
        assert!(zot(keys).err().unwrap().contains("upstream add"));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn each_target_gets_the_source_of_its_last_entry(
        entries in prop::collection::vec(("[ab]:[12]", "[xy]:[12]"), 1..6),
        bom in "\u{feff}?",
        newline in "\r?\n",
    ) {
        let (mut text, mut expected) = (format!("{bom}sync:\n"), std::collections::BTreeMap::new());
        for (source, target) in &entries {
            let target = format!("{}{target}", &source[..1]);
            text.push_str(&format!("- source: a.example/{source}\n  target: b/{target}\n  type: image\n"));
            expected.insert(format!("old/{target}"), source.clone());
        }
        let mut copied = std::collections::BTreeMap::new();
        for pass in read_passes("list.yml", &text.replace('\n', &newline)).unwrap() {
            for name in pass.choice.repositories().unwrap() {
                for tag in pass.choice.tags(&name).unwrap() {
                    let from = pass.aliases.get(&(name.clone(), tag.clone())).map_or(tag.clone(), ToString::to_string);
                    copied.insert(format!("{}:{tag}", pass.choice.target_repository(&name, &tag).unwrap()), format!("{name}:{from}"));
                }
            }
        }
        prop_assert_eq!(copied, expected);
    }
}

#[test]
fn quoted_booleans_are_accepted() {
    let text = "a.example:\n  tls-verify: \"false\"\n  images: {app: []}\n";
    let passes = read_passes("list.yml", text).unwrap();
    let images = [("app", "1", Some("old/app"))];
    assert_targets(&passes, "http://a.example", &images);
}
