//! Tests that reading an archive or OCI layout yields all of its images, or an explanatory error,
//! and that an interrupted copy to a layout resumes.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use serde_json::{Value, json};

use crate::model::oci::{Algorithm, Digest, OCI_IMAGE, OCI_INDEX, Reference};
use crate::transfer::counts::Counts;
use crate::transfer::run::Transfer;
use crate::transfer::selector::{ImageSelector, Rule};
use crate::transfer::source::Source;
use crate::transfer::target::Target;

/// A layout in the subdirectory `app` of a temporary directory.
struct Fixture(tempfile::TempDir);

fn digest(descriptor: &Value) -> Digest {
    descriptor["digest"].as_str().unwrap().parse().unwrap()
}

/// Returns the path of the descriptor's blob, relative to the layout.
fn blob_path(descriptor: &Value) -> String {
    format!("./blobs/sha256/{}", digest(descriptor).hex())
}

/// Returns an `index.json` entry that lists the descriptor under `name`.
fn named_entry(descriptor: &Value, name: &str) -> Value {
    json!({"digest": descriptor["digest"], "annotations": {"org.opencontainers.image.ref.name": name}})
}

impl Fixture {
    fn new() -> Fixture {
        let fixture = Fixture(tempfile::tempdir().unwrap());
        fs::create_dir_all(fixture.path("blobs/sha256")).unwrap();
        fixture
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join("app").join(name)
    }

    /// Writes JSON with a byte order mark and CRLF line endings, as Windows tools do.
    fn write(&self, name: &str, value: Value) {
        let text = format!("\u{feff}{value:#}").replace('\n', "\r\n");
        fs::write(self.path(name), text).unwrap();
    }

    fn blob(&self, media_type: &str, bytes: impl AsRef<[u8]>) -> Value {
        let bytes = bytes.as_ref();
        let digest = Digest::of(Algorithm::Sha256, bytes).to_string();
        let descriptor = json!({"mediaType": media_type, "digest": digest, "size": bytes.len()});
        fs::write(self.path(&blob_path(&descriptor)), bytes).unwrap();
        descriptor
    }

    fn config(&self, author: &str, layers: usize) -> Value {
        let diff_ids = vec![Digest::of(Algorithm::Sha256, b"tar").to_string(); layers];
        let config = json!({"author": author, "rootfs": {"diff_ids": diff_ids}});
        self.blob(
            "application/vnd.oci.image.config.v1+json",
            config.to_string(),
        )
    }

    fn image(&self, author: &str, subject: Option<&Value>) -> Value {
        let manifest = json!({
            "schemaVersion": 2, "mediaType": OCI_IMAGE, "config": self.config(author, 0), "layers": [], "subject": subject,
        });
        self.blob(OCI_IMAGE, manifest.to_string())
    }

    /// Packs the layout into a tar archive and opens that as a source.
    async fn archive(&self) -> Result<Source, String> {
        let path = self.0.path().join("app.tar");
        let mut archive = tar::Builder::new(fs::File::create(&path).unwrap());
        archive.append_dir_all(".", self.path("")).unwrap();
        archive.finish().unwrap();
        Source::path(&path).await.map_err(|error| error.to_string())
    }
}

/// Lists the source's images as `REPOSITORY:TAG`.
async fn images(source: &Source) -> Vec<String> {
    let mut images = Vec::new();
    for name in source.repositories(None).await.unwrap().0 {
        let tags = source.tags(&name).await.unwrap();
        images.extend(tags.iter().map(|tag| format!("{name}:{tag}")));
    }
    images
}

#[tokio::test]
async fn detects_digest_and_type_of_docker_archive_layers() {
    let fixture = Fixture::new();
    let layers = [
        ("", &b"tar"[..]),
        ("+gzip", b"\x1f\x8b.."),
        ("+zstd", b"\x28\xb5\x2f\xfd.."),
    ]
    .map(|(suffix, bytes)| {
        let media_type = format!("application/vnd.oci.image.layer.v1.tar{suffix}");
        fixture.blob(&media_type, bytes)
    });
    let (config, files) = (
        blob_path(&fixture.config("a", 3)),
        layers.each_ref().map(blob_path),
    );
    fixture.write("index.json", json!({"manifests": null}));
    let saved = json!([{"Config": config, "RepoTags": null, "Layers": files}]);
    fixture.write("manifest.json", saved);
    let source = fixture.archive().await.unwrap();
    let tag = Reference::Tag("latest".parse().unwrap());
    let latest = source.digest("", &tag).await.unwrap();
    let manifest: Value =
        serde_json::from_slice(&source.manifest("", &latest).await.unwrap().bytes).unwrap();
    assert_eq!(manifest["layers"], json!(layers));
    for (bytes, cause) in [
        (&b"\x1f\x8b!!"[..], "corrupt"),
        (b"\xfd7zXZ\0", "xz or bzip2"),
    ] {
        fs::write(fixture.path(&files[1]), bytes).unwrap();
        assert!(fixture.archive().await.err().unwrap().contains(cause));
    }
}

#[tokio::test]
async fn lists_untagged_image_by_digest() {
    let fixture = Fixture::new();
    let image = fixture.image("a", None);
    fixture.write("index.json", json!({"manifests": [image]}));
    let source = Source::path(fixture.0.path()).await.unwrap();
    assert_eq!(images(&source).await, [format!("app:{}", digest(&image))]);
}

#[tokio::test]
async fn the_only_image_of_an_archive_keeps_its_name_by_digest() {
    let fixture = Fixture::new();
    let image = fixture.image("a", None);
    let name = format!("old.example.com/vendor/db@{}", digest(&image));
    let entry =
        json!({"digest": image["digest"], "annotations": {"io.containerd.image.name": name}});
    fixture.write("index.json", json!({"manifests": [entry]}));
    let source = fixture.archive().await.unwrap();
    assert_eq!(
        images(&source).await,
        [format!("vendor/db:{}", digest(&image))]
    );
}

#[tokio::test]
async fn lists_every_image_in_archive() {
    let fixture = Fixture::new();
    let (a, b) = (fixture.image("a", None), fixture.image("b", None));
    let signature = fixture.image("signature", Some(&a));
    let index = json!({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": [a]});
    let index = fixture.blob(OCI_INDEX, index.to_string());
    let read = async |manifests: Value| {
        fixture.write("index.json", json!({"manifests": manifests}));
        fixture.archive().await
    };
    let source = read(json!([a, signature])).await.unwrap();
    assert_eq!(images(&source).await, [":latest"]);
    assert_eq!(images(&read(json!([a, b])).await.unwrap()).await.len(), 2);
    let source = read(json!([named_entry(&index, "app:v1"), a, signature]))
        .await
        .unwrap();
    assert_eq!(images(&source).await, ["app:v1"]);
    let referrers = source.referrers("app", &digest(&a)).await.unwrap();
    assert_eq!(referrers, [digest(&signature)]);
    for (manifests, cause) in [
        (json!([]), "no images"),
        (
            json!([named_entry(&a, "v1+build"), b]),
            "invalid image name",
        ),
        (
            json!([
                named_entry(&a, "a.example/app:v1"),
                named_entry(&b, "b.example/app:v1")
            ]),
            "two images",
        ),
    ] {
        assert!(read(manifests).await.err().unwrap().contains(cause));
    }
    // Docker 25 lists an untagged image only in manifest.json.
    let saved = ["a", "b"].map(|author| json!({"Config": blob_path(&fixture.config(author, 0))}));
    fixture.write("manifest.json", json!(saved));
    let source = read(json!([named_entry(&a, "app:v1")])).await.unwrap();
    assert_eq!(images(&source).await.len(), 2);
}

#[tokio::test]
async fn the_manifests_of_a_repository_are_scanned_once_for_referrers() {
    let fixture = Fixture::new();
    let image = fixture.image("a", None);
    let signature = fixture.image("signature", Some(&image));
    let manifests = json!([named_entry(&image, "v1"), signature]);
    fixture.write("index.json", json!({"manifests": manifests}));
    let source = Source::path(fixture.0.path()).await.unwrap();
    let subject = digest(&image);
    let referrers = async |name: &str| source.referrers(name, &subject).await.unwrap();
    assert_eq!(referrers("app").await, [digest(&signature)]);
    assert!(referrers("other").await.is_empty());
    // Another scan would no longer find the signature.
    fs::remove_file(fixture.path(&blob_path(&signature))).unwrap();
    assert_eq!(referrers("app").await, [digest(&signature)]);
}

#[tokio::test]
async fn an_export_lists_the_manifests_that_an_interrupted_one_has_stored() {
    let (fixture, out) = (Fixture::new(), tempfile::tempdir().unwrap());
    let platform = fixture.image("platform", None);
    let index = json!({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": [platform]});
    let index = fixture.blob(OCI_INDEX, index.to_string());
    let sbom = fixture.image("sbom", Some(&platform));
    let signature = fixture.image("signature", Some(&index));
    let manifests = json!([named_entry(&index, "v1"), sbom, signature]);
    fixture.write("index.json", json!({"manifests": manifests}));
    // Returns the images that were up to date, the images that were copied, and the blob bytes.
    let export = async || {
        let source = Source::path(fixture.0.path()).await.unwrap();
        let selector = ImageSelector::from(vec![Rule::default()]);
        let counts = Arc::new(Counts::default());
        let target = Target::directory(out.path());
        let transfer = Transfer::new(source, target, selector, counts.clone());
        transfer.run().await.unwrap();
        assert!(
            counts.differences().is_empty(),
            "{:?}",
            counts.differences()
        );
        [&counts.same, &counts.copied, &counts.bytes].map(|count| count.load(Ordering::Relaxed))
    };
    assert_eq!(export().await[..2], [0, 1]);
    let path = out.path().join("app/index.json");
    let complete = fs::read_to_string(&path).unwrap();
    for manifest in [&index, &platform, &sbom, &signature] {
        assert!(complete.contains(digest(manifest).hex()), "{complete}");
    }
    // An export that is killed before it writes the index leaves only the content.
    fs::remove_file(&path).unwrap();
    assert_eq!(export().await, [0, 1, 0]);
    assert_eq!(fs::read_to_string(&path).unwrap(), complete);
    assert_eq!(export().await, [1, 0, 0]);
}
