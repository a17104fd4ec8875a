//! Tests that valid manifests parse, and that ambiguous or malformed ones are rejected.

use proptest::prelude::{any, proptest};
use serde_json::{Value, json};

use crate::model::oci::manifest::descriptor::MAX_DESCRIPTORS;
use crate::model::oci::manifest::media_type::{DOCKER_IMAGE, DOCKER_LIST};
use crate::model::oci::manifest::parse::SCHEMA_1_ERROR;
use crate::model::oci::manifest::strict::ManifestInvalid;
use crate::model::oci::manifest::*;

fn descriptor(c: char, size: i64) -> Value {
    json!({"mediaType": "application/x", "digest": format!("sha256:{}", c.to_string().repeat(64)), "size": size})
}

fn typed(c: char, media_type: &str) -> Value {
    let mut typed = descriptor(c, 1);
    typed["mediaType"] = media_type.into();
    typed
}

/// Returns the first hex digit of each blob's digest.
fn first_digits(blobs: &[Descriptor]) -> String {
    blobs.iter().map(|blob| &blob.digest.hex()[..1]).collect()
}

fn parse(content_type: Option<&str>, value: &Value) -> Result<Manifest, ManifestInvalid> {
    Manifest::parse(content_type, value.to_string().as_bytes())
}

#[test]
fn image_lists_distinct_blobs() {
    let mut foreign = descriptor('f', 9);
    foreign["urls"] = json!(["http://elsewhere"]);
    let image = json!({"schemaVersion": 2, "config": descriptor('a', 1),
        "layers": [descriptor('b', 2), descriptor('b', 2), foreign], "unknown": {"kept": true}, "annotations": null});
    let manifest = parse(Some(OCI_IMAGE), &image).unwrap();
    assert_eq!(manifest.blobs.len(), 3);
    assert!(manifest.blobs.iter().any(Descriptor::is_foreign));
    assert_eq!(manifest.artifact_type.as_deref(), Some("application/x"));
    let with_charset = "application/vnd.oci.image.manifest.v1+json; charset=utf-8";
    for content_type in [None, Some(with_charset)] {
        assert_eq!(parse(content_type, &image).unwrap().media_type, OCI_IMAGE);
    }
}

#[test]
fn only_non_distributable_layers_are_foreign() {
    let image = json!({"schemaVersion": 2, "config": descriptor('a', 1), "layers": [
        typed('b', "application/vnd.oci.image.layer.nondistributable.v1.tar+zstd"),
        typed('c', "application/vnd.docker.image.rootfs.foreign.diff.tar.gzip"),
        typed('d', "application/vnd.acme.foreign.model"),
    ]});
    let mut blobs = parse(None, &image).unwrap().blobs;
    blobs.retain(|blob| !blob.is_foreign());
    assert_eq!(first_digits(&blobs), "ad");
}

#[test]
fn list_may_be_null_but_not_missing() {
    let image =
        json!({"schemaVersion": 2, "config": descriptor('a', 1), "layers": null, "subject": null});
    assert_eq!(parse(None, &image).unwrap().blobs.len(), 1);
    let index = parse(None, &json!({"manifests": null})).unwrap();
    assert!(index.children.is_empty());
    let both = json!({"config": descriptor('a', 1), "layers": [], "manifests": null});
    assert!(!parse(None, &both).unwrap().is_index);
    assert!(parse(Some(OCI_IMAGE), &json!({"config": descriptor('a', 1)})).is_err());
    assert!(parse(Some(OCI_INDEX), &json!({"schemaVersion": 2})).is_err());
}

#[test]
fn accepts_docker_types_and_rejects_unknown_types() {
    let image = json!({"schemaVersion": 2, "config": descriptor('a', 1), "layers": []});
    let list = json!({"schemaVersion": 2, "manifests": []});
    for (mut manifest, kind, is_index) in [
        (image.clone(), DOCKER_IMAGE, false),
        (list, DOCKER_LIST, true),
    ] {
        assert!(parse(None, &manifest).unwrap().media_type != kind);
        assert!(
            parse(Some(kind), &manifest).is_err(),
            "mediaType is required"
        );
        manifest["mediaType"] = kind.into();
        for content_type in [Some(kind), None] {
            let parsed = parse(content_type, &manifest).unwrap();
            assert_eq!(parsed.media_type, kind);
            assert_eq!(parsed.is_index, is_index);
        }
    }
    let error_for = |content_type| parse(Some(content_type), &image).unwrap_err().0;
    assert_eq!(
        error_for("application/vnd.docker.distribution.manifest.v1+prettyjws"),
        SCHEMA_1_ERROR
    );
    let artifact = "application/vnd.oci.artifact.manifest.v1+json";
    assert!(error_for(artifact).contains(artifact));
}

#[test]
fn index_lists_children_and_blobs() {
    let mut untyped = descriptor('f', 1);
    untyped["mediaType"] = Value::Null;
    let index = json!({"schemaVersion": 2, "subject": descriptor('9', 1), "manifests": [
        typed('a', OCI_IMAGE),
        typed('b', OCI_INDEX),
        typed('c', DOCKER_LIST),
        typed('d', "application/vnd.oci.artifact.manifest.v1+json"),
        typed('e', "application/vnd.oci.image.layer.v1.tar+gzip"),
        typed('0', "application/vnd.buildkit.cacheconfig.v0"),
        untyped,
    ]});
    let manifest = parse(None, &index).unwrap();
    assert!(manifest.is_index && manifest.subject.is_some());
    assert!(manifest.artifact_type.is_none());
    assert_eq!(manifest.children.len(), 7);
    assert_eq!(first_digits(&manifest.blobs), "0e");
}

#[test]
fn only_indexes_may_reference_unsupported_digests() {
    let mut other = descriptor('a', 1);
    other["digest"] = json!("blake3:ab12");
    let index = json!({"manifests": [other, descriptor('b', 1)], "subject": other});
    let index = parse(None, &index).unwrap();
    assert_eq!((index.children.len(), index.subject), (1, None));
    let image = json!({"config": descriptor('a', 1), "layers": [other]});
    let error = parse(None, &image).unwrap_err().to_string();
    assert!(error.contains("layers[0].digest"), "{error}");
}

#[test]
fn rejects_ambiguous_and_malformed_manifests() {
    let both =
        json!({"schemaVersion": 2, "config": descriptor('a', 1), "layers": [], "manifests": []});
    for content_type in [None, Some(OCI_IMAGE), Some(OCI_INDEX)] {
        assert!(parse(content_type, &both).is_err(), "{content_type:?}");
    }
    let image = json!({"mediaType": OCI_IMAGE, "config": descriptor('a', 1), "layers": []});
    assert!(parse(Some(OCI_INDEX), &image).is_err());
    let sizes = json!({"config": descriptor('a', 1), "layers": [descriptor('a', 2)]});
    assert!(parse(None, &sizes).is_err());
    for bad in [
        json!([]),
        json!({}),
        json!({"schemaVersion": 1}),
        json!({"schemaVersion": 3, "manifests": []}),
        json!({"config": descriptor('a', -1), "layers": []}),
        json!({"config": {"digest": format!("sha256:{}", "a".repeat(64)), "size": u64::MAX}, "layers": []}),
        json!({"manifests": vec![descriptor('a', 1); MAX_DESCRIPTORS + 1]}),
    ] {
        assert!(parse(None, &bad).is_err(), "{bad}");
    }
    let deep = format!("{{\"x\":{}{}}}", "[".repeat(40), "]".repeat(40));
    assert!(Manifest::parse(None, deep.as_bytes()).is_err());
}

#[test]
fn rejects_duplicate_and_case_variant_fields() {
    let digest = format!("sha256:{}", "a".repeat(64));
    let config = format!(r#"{{"mediaType":"x","digest":"{digest}","size":1}}"#);
    let image =
        |extra: &str| format!(r#"{{"schemaVersion":2,"config":{config},"layers":[]{extra}}}"#);
    assert!(Manifest::parse(None, image("").as_bytes()).is_ok());
    assert!(Manifest::parse(None, image(r#","layer":1,"Unknown":2"#).as_bytes()).is_ok());
    for extra in [
        r#","layers":[]"#,
        r#","Layers":[]"#,
        r#","LAYERS":null"#,
        r#","layer\u017f":[]"#,
        r#","layerſ":[]"#,
        r#","\u006cayers":[]"#,
        r#","schemaVersion":1"#,
        r#","SchemaVersion":1"#,
        r#","mediaType":"a/b","MediaType":"c/d""#,
        r#","Manifests":[]"#,
        r#","Subject":{}"#,
    ] {
        let error = Manifest::parse(None, image(extra).as_bytes());
        assert!(error.is_err(), "{extra}");
    }
    for extra in [
        r#","Digest":"x""#,
        r#","digest":"x""#,
        r#","SIZE":2"#,
        r#","size":1"#,
        r#","URLs":["x"]"#,
    ] {
        let other = config.replacen('}', &format!("{extra}}}"), 1);
        let image = image("").replace(&config, &other);
        let error = Manifest::parse(None, image.as_bytes());
        assert!(error.is_err(), "{extra}");
    }
}

#[test]
fn rejects_invalid_bytes_and_numbers_with_short_errors() {
    let digest = format!("sha256:{}", "a".repeat(64));
    let with_size = |size: &str| {
        format!(
            r#"{{"schemaVersion":2,"config":{{"digest":"{digest}","size":{size}}},"layers":[]}}"#
        )
    };
    assert!(Manifest::parse(None, with_size("9223372036854775807").as_bytes()).is_ok());
    let mut bad: Vec<Vec<u8>> = [
        "9223372036854775808",
        "18446744073709551616",
        "1e400",
        "-1",
        "-0",
        "1.0",
        "1e2",
        "01",
        "0x1",
        "null",
        "\"1\"",
        "[1]",
        "NaN",
    ]
    .iter()
    .map(|size| with_size(size).into_bytes())
    .collect();
    bad.push([b"\xef\xbb\xbf", with_size("1").as_bytes()].concat());
    bad.push([with_size("1").as_bytes(), b"\0"].concat());
    bad.push([with_size("1").as_bytes(), b"{}"].concat());
    bad.push(with_size("1").replace("2,", "2,\"x\":\"\0\",").into_bytes());
    // Invalid UTF-8 in a field that the parser skips.
    let mut broken = with_size("1").replace("2,", "2,\"x\":\"?\",").into_bytes();
    let at = broken.iter().position(|byte| *byte == b'?').unwrap();
    broken[at] = 0xff;
    bad.push(broken);
    let long = "a".repeat(1 << 20);
    bad.push(with_size(&format!("\"{long}\"")).into_bytes());
    bad.push(with_size("1").replace(&digest, &long).into_bytes());
    let long_field = format!("\"{long}\":0,\"LAYERS\"");
    bad.push(with_size("1").replace("\"layers\"", &long_field).into());
    bad.push(format!("{{\"mediaType\":\"{long}\"}}").into_bytes());
    for deep in ["[", "{\"x\":"] {
        bad.push(deep.repeat(1 << 20).into_bytes());
        bad.push(format!("{{\"x\":{}", deep.repeat(1 << 20)).into_bytes());
    }
    for bytes in bad {
        let len = Manifest::parse(None, &bytes).unwrap_err().0.len();
        let excerpt = bytes[..bytes.len().min(200)].escape_ascii();
        assert!(len < 1000, "{excerpt}: {len}");
    }
}

#[test]
fn errors_name_the_field_and_line() {
    let parse_with = |field: &str, value: Value| {
        let mut layer = descriptor('b', 2);
        layer[field] = value;
        let image = json!({"config": descriptor('a', 1), "layers": [descriptor('c', 1), layer]});
        Manifest::parse(None, &serde_json::to_vec_pretty(&image).unwrap())
    };
    for (field, value) in [
        ("annotations", json!({"n": "1"})),
        ("annotations", Value::Null),
        ("data", json!("e30=")),
        (
            "platform",
            json!({"os": "linux", "architecture": "amd64", "os.features": ["x"]}),
        ),
    ] {
        assert!(parse_with(field, value.clone()).is_ok(), "{field}: {value}");
    }
    for (field, value) in [
        ("annotations", json!({"n": 1})),
        ("data", json!("???")),
        ("data", json!({})),
        ("platform", json!("linux/amd64")),
        ("platform", json!({"os.version": 10})),
        ("artifactType", json!(1)),
        ("mediaType", json!(["x"])),
        ("urls", json!("https://elsewhere.example")),
        ("size", json!("2")),
        ("size", json!(-1)),
        ("digest", json!(7)),
    ] {
        let error = parse_with(field, value.clone()).unwrap_err().to_string();
        let path = format!("layers[1].{field}");
        assert!(error.starts_with(&path), "{value}: {error}");
    }
    let error = parse_with("size", json!(-1)).unwrap_err();
    assert_eq!(
        error.to_string(),
        "layers[1].size in line 16: invalid value: integer `-1`, expected u64"
    );
    let error = Manifest::parse(None, "\u{feff}{}".as_bytes()).unwrap_err();
    assert!(error.0.contains("byte-order mark"), "{error}");
}

proptest! {
    #[test]
    fn parsing_never_panics(bytes in any::<Vec<u8>>()) {
        let _ = Manifest::parse(None, &bytes);
    }
}
