//! Tests of manifest classification. Signatures and SBOMs must be recognized as attachments, which
//! pull policies exempt. No choice of media types ("labels") may earn runnable content an
//! exemption: it must be classified as an image, or as `Disguised`.

use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

use crate::model::oci::digest::{Algorithm, Digest};
use crate::model::oci::manifest::kind::{Inspection, Kind, has_rootfs, is_archive};
use crate::model::oci::manifest::media_type::{DOCKER_IMAGE, OCI_IMAGE, OCI_INDEX};
use crate::model::oci::manifest::parse::Manifest;

const IMAGE_CONFIG: &str = "application/vnd.oci.image.config.v1+json";
const EMPTY: &str = "application/vnd.oci.empty.v1+json";
const HELM_CONFIG: &str = "application/vnd.cncf.helm.config.v1+json";
const HELM_CHART: &str = "application/vnd.cncf.helm.chart.content.v1.tar+gzip";
const TAR: &str = "application/vnd.oci.image.layer.v1.tar";
const COSIGN: &str = "application/vnd.dev.cosign.simplesigning.v1+json";
const SPDX: &str = "application/spdx+json";
const LABELS: [&str; 11] = [
    IMAGE_CONFIG,
    EMPTY,
    HELM_CONFIG,
    HELM_CHART,
    TAR,
    COSIGN,
    SPDX,
    "application/cose",
    "application/vnd.in-toto+json",
    "application/vnd.oci.image.layer.v1.tar+json",
    "",
];
const ROOTFS: &[u8] = br#"{"rootfs": {"type": "layers", "diff_ids": []}}"#;
const GZIP: &[u8] = b"\x1f\x8b\x08\0";
const TEXT: &[u8] = br#"{"critical": {}}"#;

/// A media type and the content that it labels.
type Blob<'a> = (&'a str, &'a [u8]);

fn descriptor((media_type, content): Blob) -> Value {
    let digest = Digest::of(Algorithm::Sha256, content).to_string();
    json!({"mediaType": media_type, "digest": digest, "size": content.len()})
}

/// Classifies a manifest with the `extra` fields, reading only the blobs that it asks for.
fn classify(config: Blob, layers: &[Blob], extra: Value) -> Kind {
    let descriptors: Vec<Value> = layers.iter().copied().map(descriptor).collect();
    let mut json =
        json!({"mediaType": OCI_IMAGE, "config": descriptor(config), "layers": descriptors});
    for (name, value) in extra.as_object().unwrap() {
        json[name] = value.clone();
    }
    let bytes = json.to_string().into_bytes();
    let manifest = Manifest::parse(None, &bytes).unwrap();
    let config_has_rootfs = manifest.config_to_inspect().is_some() && has_rootfs(config.1);
    let inspected = manifest.layers_to_inspect(config_has_rootfs).len();
    let inspection = Inspection {
        config_has_rootfs,
        has_archive_layer: layers[..inspected].iter().any(|layer| is_archive(layer.1)),
    };
    let kind = manifest.kind(&bytes, inspection);
    assert_eq!(kind == Kind::Image, manifest.is_container_image());
    kind
}

fn tar(mut header: tar::Header) -> Vec<u8> {
    header.set_size(0);
    let mut archive = tar::Builder::new(Vec::new());
    archive.append_data(&mut header, "{", &[][..]).unwrap();
    archive.into_inner().unwrap()
}

fn archives() -> Vec<Vec<u8>> {
    vec![
        tar(tar::Header::new_old()),
        tar(tar::Header::new_ustar()),
        tar(tar::Header::new_gnu()),
        GZIP.to_vec(),
        b"BZh9".to_vec(),
        b"\xfd7zXZ\0".to_vec(),
        b"\x28\xb5\x2f\xfd".to_vec(),
        b"\x5a\x2a\x4d\x18".to_vec(),
        vec![0; 1024],
    ]
}

#[test]
fn checksum_of_zero_makes_a_tar_header_only_if_it_is_a_number() {
    // With the checksum field read as spaces, the signed bytes add up to zero.
    let mut block = [0; 512];
    block[..2].fill(0x80);
    assert!(is_archive(&block));
    block[148..156].fill(b'x');
    assert!(!is_archive(&block));
}

#[test]
fn real_signatures_and_sboms_are_attachments() {
    let notation = "application/vnd.cncf.notary.signature";
    let indented = format!("{{{}\"a\": 1}}", " ".repeat(600));
    let attachments: [(Blob, Blob); 6] = [
        ((EMPTY, b"{}"), ("spdx+json", TEXT)),
        ((IMAGE_CONFIG, ROOTFS), (COSIGN, TEXT)),
        ((notation, b"{}"), ("application/cose", b"\xd2\x84")),
        ((EMPTY, b"{}"), ("application/vnd.cyclonedx+xml", b"<bom/>")),
        ((EMPTY, b"{}"), (SPDX, indented.as_bytes())),
        ((SPDX, b"{}"), (TAR, TEXT)),
    ];
    for (config, layer) in attachments {
        let kind = classify(config, &[layer], json!({}));
        assert_eq!(kind, Kind::Attachment, "{}", layer.0);
    }
}

#[test]
fn charts_and_unknown_types_are_artifacts() {
    let artifacts: [(Blob, Blob); 4] = [
        ((HELM_CONFIG, br#"{"name": "app"}"#), (HELM_CHART, GZIP)),
        ((EMPTY, b"{}"), ("application/vnd.example+json", TEXT)),
        ((EMPTY, b"{}"), (SPDX, GZIP)),
        ((SPDX, b"{}"), ("application/wasm", b"\0asm")),
    ];
    for (config, layer) in artifacts {
        let kind = classify(config, &[layer], json!({}));
        assert_eq!(kind, Kind::Artifact, "{}", layer.0);
    }
}

#[test]
fn a_layer_type_that_ends_in_json_is_still_an_image() {
    let layer = ("application/vnd.oci.image.layer.v1.tar+json", GZIP);
    let kind = classify((IMAGE_CONFIG, ROOTFS), &[layer], json!({}));
    assert_eq!(kind, Kind::Image);
}

#[test]
fn content_that_bypasses_inspection_is_disguised() {
    let mut layer = descriptor((COSIGN, TEXT));
    layer["annotations"] = json!({"io.github.containers.zstd-chunked.manifest-position": "9"});
    let extra = json!({"layers": [layer]});
    let kind = classify((IMAGE_CONFIG, ROOTFS), &[(COSIGN, TEXT)], extra);
    assert_eq!(kind, Kind::Disguised);

    for (field, value, expected) in [
        ("annotations", json!({}), Kind::Index),
        ("data", json!("e30="), Kind::Disguised),
        ("urls", json!(["https://example.com"]), Kind::Disguised),
    ] {
        let mut child = descriptor((OCI_IMAGE, b"{}"));
        child[field] = value;
        let index = json!({"mediaType": OCI_INDEX, "manifests": [child]}).to_string();
        let parsed = Manifest::parse(None, index.as_bytes()).unwrap();
        let kind = parsed.kind(index.as_bytes(), Inspection::default());
        assert_eq!(kind, expected, "{field}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 1000, ..ProptestConfig::default() })]

    #[test]
    fn no_label_exempts_runnable_content(
        manifest_type in select(vec![OCI_IMAGE, DOCKER_IMAGE]),
        labels in proptest::array::uniform4(select(LABELS.to_vec())),
        config in select(vec![ROOTFS, br#"{"RootF\u017f": {}}"#, b" {\"rootfs\": {}, \"\xff\": 1}", b"{}"]),
        archive in select(archives()),
        has_text_layer: bool,
        has_subject: bool,
    ) {
        let [config_type, layer_type, text_type, artifact_type] = labels;
        let mut layers = vec![(layer_type, &archive[..])];
        if has_text_layer {
            layers.insert(0, (text_type, TEXT));
        }
        let extra = json!({
            "mediaType": manifest_type,
            "artifactType": artifact_type,
            "subject": has_subject.then(|| descriptor((OCI_IMAGE, b"image"))),
            "annotations": {"vnd.docker.reference.type": "attestation-manifest"},
        });
        let kind = classify((config_type, config), &layers, extra);
        if config != b"{}" || config_type == IMAGE_CONFIG || manifest_type == DOCKER_IMAGE {
            prop_assert!(matches!(kind, Kind::Image | Kind::Disguised), "{kind:?}");
        } else {
            prop_assert_eq!(kind, Kind::Artifact);
        }
    }
}
