//! Tests of configuration parsing, precedence, validation and error messages.
//!
//! A `Draft` holds the unvalidated settings, and `check` turns it into a `Config`. There,
//! `entrance` says whether the node bootstraps, joins or is already a member (`Inside`), and
//! `others` holds the addresses from `cluster.join`. `JoinTokenSource::Word` is an inline token.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use crate::model::topology::DeltaMode;
use crate::node::config::*;

fn parse_file(content: &str) -> (Draft, Vec<String>) {
    let mut draft = Draft::default();
    let problems = draft.add_file(Path::new("node.toml"), content.as_bytes());
    (draft, problems.iter().map(Problem::to_string).collect())
}

#[track_caller]
fn assert_first_contains(problems: &[Problem], text: &str) {
    assert!(problems[0].message.contains(text), "{}", problems[0]);
}

#[test]
fn reports_every_error_with_line_and_suggestion() {
    let (_, problems) = parse_file(
        "[node]\nregoin = \"r1\"\ndata_dir = 5\n\n[registy]\nlisten = \":5000\"\n[raft]\nprofile = \"lunar\"\n",
    );
    assert_eq!(
        problems,
        [
            "node.toml:2: unknown key node.regoin; did you mean region?",
            "node.toml:3: node.data_dir must be a quoted string, not a number",
            "node.toml:5: unknown section [registy]; did you mean [registry]?",
            "node.toml:8: raft.profile must be local, continental or global, not \"lunar\"",
        ]
    );
}

#[test]
fn locates_many_unknown_keys_in_a_long_file_quickly() {
    let keys: Vec<String> = (0..5000).map(|n| format!("k{n} = 1")).collect();
    let content = format!("[node]\n{}{}", "\n".repeat(200_000), keys.join("\n"));
    let started_at = std::time::Instant::now();
    let (_, problems) = parse_file(&content);
    assert!(started_at.elapsed().as_secs() < 30);
    assert_eq!(problems.len(), 5000);
    assert!(problems[4999].contains("node.toml:205001"));
}

#[test]
fn reports_invalid_toml_with_line() {
    let (_, problems) = parse_file("[node]\nregion = \n");
    assert_eq!(problems.len(), 1);
    assert!(problems[0].starts_with("node.toml:2: "), "{problems:?}");
}

#[test]
fn accepts_common_file_encodings() {
    let text = "[node]\r\nregion = \"r1\" # Zürich\r\ndata_dir = \"/data\"\r\n";
    let with_bom = format!("\u{feff}{text}");
    let utf16 = |to_bytes: fn(u16) -> [u8; 2]| {
        let units = with_bom.encode_utf16();
        units.flat_map(to_bytes).collect::<Vec<u8>>()
    };
    for saved in [
        text.replace('\r', "").into_bytes(),
        text.as_bytes().to_vec(),
        with_bom.clone().into_bytes(),
        utf16(u16::to_le_bytes),
        utf16(u16::to_be_bytes),
    ] {
        let mut draft = Draft::default();
        assert!(draft.add_file(Path::new("node.toml"), &saved).is_empty());
        assert_eq!(draft.region.unwrap().as_str(), "r1");
    }
    let latin = text.replace('ü', "?").into_bytes();
    let latin: Vec<u8> = latin
        .iter()
        .map(|b| if *b == b'?' { 0xfc } else { *b })
        .collect();
    let problems = Draft::default().add_file(Path::new("node.toml"), &latin);
    assert_eq!(
        problems[0].to_string(),
        "node.toml:2: the file is not valid UTF-8; save it as UTF-8"
    );
}

#[test]
fn the_environment_overrides_the_file() {
    let (mut draft, problems) =
        parse_file("[node]\nregion = \"r1\"\n[cluster]\njoin = [\"a:1\"]\n");
    assert!(problems.is_empty(), "{problems:?}");
    let variables = [
        ("ROADSTEAD_NODE__REGION", "r2"),
        ("ROADSTEAD_CLUSTER__JOIN", "b:2,c:3"),
        ("ROADSTEAD_NODE__ROLL", "voter"),
        ("ROADSTEAD_TEST__TICK", "1"),
        ("ROADSTEAD_SERVER", "http://127.0.0.1:5000"),
    ];
    let variables = variables.map(|(k, v)| (OsString::from(k), OsString::from(v)));
    let problems = draft.add_environment(variables.into_iter());
    assert_eq!(draft.region.unwrap().as_str(), "r2");
    assert_eq!(draft.join.unwrap(), ["b:2", "c:3"]);
    assert_eq!(problems.len(), 1);
    assert_eq!(problems[0].place, "ROADSTEAD_NODE__ROLL");
    assert_first_contains(&problems, "did you mean role?");
}

#[test]
fn delta_mode_is_auto_always_or_off() {
    let parse = |mode: &str| parse_file(&format!("[replication]\ndelta = \"{mode}\"\n"));
    for (text, mode) in [
        ("auto", DeltaMode::Auto),
        ("always", DeltaMode::Always),
        ("off", DeltaMode::Off),
    ] {
        assert_eq!(parse(text).0.delta_mode, Some(mode));
    }
    assert_eq!(
        parse("on").1,
        ["node.toml:2: replication.delta must be auto, always or off, not \"on\""]
    );
}

#[test]
fn an_empty_data_directory_needs_bootstrap_or_join() {
    let dir = tempfile::tempdir().unwrap();
    let draft = |bootstrap, join: &[&str]| Draft {
        data_dir: Some(dir.path().to_owned()),
        region: Some("r1".parse().unwrap()),
        bootstrap,
        join: Some(join.iter().map(|j| (*j).to_owned()).collect()),
        ..Draft::default()
    };
    let refused = draft(None, &[]).check("node.toml").unwrap_err();
    assert_first_contains(&refused, "neither cluster.bootstrap nor cluster.join");
    for join in [&[] as &[&str], &["a:1"]] {
        let config = draft(Some(true), join).check("node.toml").unwrap();
        assert_eq!(config.entrance, JoinMode::Bootstrap);
        assert_eq!(config.others, join);
    }
    let mut with_token = draft(Some(true), &["a:1"]);
    with_token.join_token = Some(JoinTokenSource::Word("token".to_owned()));
    let config = with_token.check("node.toml").unwrap();
    assert_eq!(config.entrance, JoinMode::Join(vec!["a:1".to_owned()]));

    std::fs::create_dir(dir.path().join("meta")).unwrap();
    std::fs::write(dir.path().join("meta/db"), "").unwrap();
    let config = draft(None, &[]).check("node.toml").unwrap();
    assert_eq!(config.entrance, JoinMode::Inside);
}

/// Validates a minimal valid draft after applying `change` to it.
fn config_with(change: impl FnOnce(&mut Draft)) -> Result<Config, Vec<Problem>> {
    let mut draft = Draft {
        data_dir: Some(PathBuf::from("/nowhere")),
        region: Some("r1".parse().unwrap()),
        join: Some(vec!["192.0.2.1:5010".to_owned()]),
        ..Draft::default()
    };
    change(&mut draft);
    draft.check("-")
}

#[test]
fn exposed_peer_listener_requires_certificate_source() {
    let expose_peer_listener =
        |draft: &mut Draft| draft.peer_listen = Some("192.0.2.2:5010".parse().unwrap());
    let problems = startup_problems(&config_with(expose_peer_listener).unwrap());
    assert_eq!(problems.len(), 1);
    assert!(
        problems[0].contains("192.0.2.2:5010") && problems[0].contains("--join-token"),
        "{problems:?}"
    );
    let advertised = config_with(|draft| draft.peer_advertise = Some("r1.example:5010".to_owned()));
    assert_eq!(startup_problems(&advertised.unwrap()).len(), 1);
    let local = config_with(|draft| draft.peer_advertise = Some("localhost:5010".to_owned()));
    assert!(startup_problems(&local.unwrap()).is_empty());
    let registry =
        config_with(|draft| draft.registry_listen = Some("0.0.0.0:5000".parse().unwrap()));
    assert!(startup_problems(&registry.unwrap()).is_empty());
    let with_token = config_with(|draft| {
        expose_peer_listener(draft);
        draft.join_token = Some(JoinTokenSource::Word("rsj_x".to_owned()));
    });
    let with_token = with_token.unwrap();
    assert!(startup_problems(&with_token).is_empty());
    assert!(!format!("{with_token:?}").contains("rsj_x"));
    let bootstrapping = config_with(|draft| {
        expose_peer_listener(draft);
        (draft.bootstrap, draft.join) = (Some(true), None);
    });
    assert!(startup_problems(&bootstrapping.unwrap()).is_empty());
}

#[test]
fn requires_certificate_and_key_together() {
    let problems = config_with(|draft| draft.registry_cert = Some("c".into())).unwrap_err();
    assert_first_contains(&problems, "registry.cert and registry.key");
    let problems = config_with(|draft| draft.peer_ca = Some("c".into())).unwrap_err();
    assert_first_contains(&problems, "peer.ca, peer.cert and peer.key");
}

#[test]
fn every_documented_key_is_known() {
    let (draft, problems) = parse_file(
        r#"
[node]
data_dir = "/d"
region = "r1"
role = "learner"
[cluster]
bootstrap = false
join = ["r1.example:5010"]
join_token_file = "/t"
[registry]
listen = "127.0.0.1:5000"
external_urls = ["https://registry.example"]
connections_per_address = 100
cert = "/c"
key = "/k"
trusted_proxies = ["10.0.0.0/8"]
[peer]
listen = "127.0.0.1:5010"
advertise = "r1.example:5010"
ca = "/a"
cert = "/c"
key = "/k"
[ops]
listen = ":5020"
[raft]
profile = "global"
snapshot_mib_per_second = 20
[meta]
cache_mib = 32
[repair]
mib_per_second = 0
[scrub]
mib_per_second = 8
[cache]
max_gib = 100
[log]
level = "debug"
format = "json"
[drills]
enabled = true
max_seconds = 60
interval = "7d"
"#,
    );
    assert!(problems.is_empty(), "{problems:?}");
    let problems = draft.check("-").unwrap_err();
    assert_eq!(problems.len(), 1, "{problems:?}");
    let message = &problems[0].message;
    assert!(message.starts_with("both a join token and peer.cert"));
}

#[test]
fn the_arbiter_is_a_bucket_url_without_credentials() {
    for setting in [
        "store = '/mnt/arbiter'",
        "store = 'file:///mnt/arbiter'",
        "store = 'https://s3.example.com/third'",
        "store = 's3://key:secret@third'",
        "store = 'az://third?sig=secret'",
        "endpoint = 'https://key:secret@s3.example.com'",
        "endpoint = 'https://s3.example.com?sig=secret'",
    ] {
        let (draft, problems) = parse_file(&format!("[arbiter]\n{setting}"));
        assert_eq!(problems.len(), 1, "{setting}");
        assert!(!format!("{problems:?} {draft:?}").contains(":secret"));
        assert!(!format!("{problems:?} {draft:?}").contains("=secret"));
    }
    let problems = config_with(|draft| draft.arbiter_ca = Some("c".into())).unwrap_err();
    assert_first_contains(&problems, "without arbiter.store");
}

#[test]
fn the_arbiter_is_outside_the_prefix_of_the_blobs() {
    for (arbiter, endpoint, is_valid) in [
        ("s3://images/r1", "", false),
        ("s3://images/r1/", "endpoint = 'https://a'", false),
        ("s3://images/r1/arbiter", "", false),
        ("s3://images/r1", "endpoint = 'https://b'", true),
        ("s3://images/r10", "", true),
        ("gs://images/r1", "", true),
    ] {
        let (draft, problems) = parse_file(&format!(
            "[blobs]\nstore = 's3://images/r1'\nendpoint = 'https://a'\n\
             [arbiter]\nstore = '{arbiter}'\n{endpoint}"
        ));
        assert!(problems.is_empty(), "{problems:?}");
        match draft.with_placeholders().0.check("-") {
            Ok(config) => {
                assert!(is_valid, "{arbiter} {endpoint}");
                let own_endpoint = config.arbiter.unwrap().access.endpoint;
                assert_eq!(own_endpoint.is_none(), endpoint.is_empty());
            }
            Err(problems) => {
                assert!(!is_valid, "{arbiter} {endpoint}");
                assert_first_contains(&problems, "is within blobs.store");
            }
        }
    }
}
