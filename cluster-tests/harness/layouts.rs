//! Synthetic images in the OCI image layout, which most clients can read and write. Platforms,
//! layer count and layer sizes are configurable. Layer N is a tar archive with one file, `data/N`.

use std::fs::File;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::client::random_bytes;

const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const INDEX: &str = "application/vnd.oci.image.index.v1+json";
const MIB: usize = 1 << 20;

/// An OCI layout directory that contains one image or index, tagged `t`.
pub struct Layout {
    pub dir: PathBuf,
    /// The tagged manifest: the index if there are several images, otherwise the only image.
    pub top: Descriptor,
    pub images: Vec<PlatformImage>,
}

pub struct PlatformImage {
    pub architecture: &'static str,
    pub manifest: Descriptor,
    /// The config, then the layers.
    pub blobs: Vec<Descriptor>,
    /// SHA-256 of each `data/N`.
    files: Vec<String>,
}

#[derive(Clone)]
pub struct Descriptor {
    pub digest: String,
    pub media_type: &'static str,
    pub size: usize,
}

impl Descriptor {
    pub fn json(&self) -> Value {
        json!({"mediaType": self.media_type, "digest": self.digest, "size": self.size})
    }
}

/// A writer that hashes and counts the bytes written to it.
struct HashingWriter<W> {
    inner: W,
    hash: Sha256,
    len: usize,
}

impl<W: Write> HashingWriter<W> {
    fn new(inner: W) -> HashingWriter<W> {
        HashingWriter {
            inner,
            hash: Sha256::new(),
            len: 0,
        }
    }

    fn put(&mut self, bytes: &[u8]) {
        self.inner.write_all(bytes).expect("write to a layout");
        self.hash.update(bytes);
        self.len += bytes.len();
    }

    fn hex(self) -> String {
        hex::encode(self.hash.finalize())
    }
}

/// Returns the ustar header for a file of `size` bytes.
fn tar_header(name: &str, size: usize) -> [u8; 512] {
    let mut header = [0; 512];
    let mut put = |offset: usize, text: &str| {
        header[offset..offset + text.len()].copy_from_slice(text.as_bytes())
    };
    put(0, name);
    put(100, "0000644\0");
    put(108, "0000000\0");
    put(116, "0000000\0");
    put(124, &format!("{size:011o}\0"));
    put(136, "00000000000\0");
    put(148, "        ");
    put(156, "0");
    put(257, "ustar\x0000");
    let sum: u32 = header.iter().map(|byte| u32::from(*byte)).sum();
    header[148..156].copy_from_slice(format!("{sum:06o}\0 ").as_bytes());
    header
}

/// Returns the SHA-256 of a file, in hex.
fn hash_file(path: &Path) -> Result<String, String> {
    let mut file = File::open(path).map_err(|e| format!("{}: {e}", path.display()))?;
    let mut hash = HashingWriter::new(std::io::sink());
    let mut buffer = vec![0; MIB];
    loop {
        match file.read(&mut buffer) {
            Ok(0) => return Ok(hash.hex()),
            Ok(n) => hash.put(&buffer[..n]),
            Err(e) => return Err(format!("{}: {e}", path.display())),
        }
    }
}

impl Layout {
    /// Creates a layout with one image per architecture and one layer per size in `layers`. The
    /// content is determined by `name`.
    pub fn new(
        parent: &Path,
        name: &str,
        architectures: &[&'static str],
        layers: &[usize],
    ) -> Layout {
        let layers: Vec<(&str, usize)> = layers.iter().map(|size| (name, *size)).collect();
        Layout::with_layers(parent, name, architectures, &layers)
    }

    /// Creates a layout from named layers. Layouts share a layer that has the same name, position
    /// and size.
    pub fn with_layers(
        parent: &Path,
        name: &str,
        architectures: &[&'static str],
        layers: &[(&str, usize)],
    ) -> Layout {
        let dir = parent.join(name);
        std::fs::create_dir_all(dir.join("blobs/sha256")).expect("create layout");
        let images: Vec<PlatformImage> = architectures
            .iter()
            .map(|architecture| image(&dir, name, architecture, layers))
            .collect();
        let top = match &images[..] {
            [one] => one.manifest.clone(),
            several => {
                let entries: Vec<Value> = several
                    .iter()
                    .map(|image| {
                        let mut entry = image.manifest.json();
                        entry["platform"] =
                            json!({"architecture": image.architecture, "os": "linux"});
                        entry
                    })
                    .collect();
                let index = json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": entries});
                write_json_blob(&dir, INDEX, index)
            }
        };
        let mut entry = top.json();
        entry["annotations"] = json!({"org.opencontainers.image.ref.name": "t"});
        let index = json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": [entry]});
        std::fs::write(dir.join("index.json"), index.to_string()).expect("write layout");
        let version = json!({"imageLayoutVersion": "1.0.0"});
        std::fs::write(dir.join("oci-layout"), version.to_string()).expect("write layout");
        Layout { dir, top, images }
    }

    pub fn is_index(&self) -> bool {
        self.images.len() > 1
    }

    /// Returns the reference that tools accept: `DIR:t`.
    pub fn tagged(&self) -> String {
        format!("{}:t", self.dir.display())
    }

    pub fn blob(&self, digest: &str) -> PathBuf {
        blob(&self.dir, digest)
    }

    /// Checks that `other` contains every blob and manifest of this layout, byte for byte.
    pub fn verify_blobs_in(&self, other: &Path) -> Result<(), String> {
        for entry in std::fs::read_dir(self.dir.join("blobs/sha256")).expect("list layout") {
            let name = entry
                .expect("entry")
                .file_name()
                .into_string()
                .expect("hex");
            let copy = other.join("blobs/sha256").join(&name);
            if hash_file(&copy)? != name {
                return Err(format!("content of {} differs", copy.display()));
            }
        }
        Ok(())
    }
}

impl PlatformImage {
    /// Extracts the layers into `root`, as a container would see them.
    pub fn unpack(&self, layout: &Layout, root: &Path) {
        for layer in &self.blobs[1..] {
            let mut tar = Command::new("tar");
            let extract = tar
                .arg("-C")
                .arg(root)
                .arg("-xf")
                .arg(layout.blob(&layer.digest));
            assert!(extract.status().expect("run tar").success());
        }
    }

    /// Checks that `root` contains every file of the image, byte for byte.
    pub fn verify_files_in(&self, root: &Path) -> Result<(), String> {
        for (i, expected) in self.files.iter().enumerate() {
            let copy = root.join(format!("data/{i}"));
            if hash_file(&copy)? != *expected {
                return Err(format!("content of {} differs", copy.display()));
            }
        }
        Ok(())
    }
}

fn blob(dir: &Path, digest: &str) -> PathBuf {
    let hex = digest.strip_prefix("sha256:").expect("sha256");
    dir.join("blobs/sha256").join(hex)
}

fn write_json_blob(dir: &Path, media_type: &'static str, content: Value) -> Descriptor {
    let bytes = content.to_string();
    let digest = format!("sha256:{}", hex::encode(Sha256::digest(&bytes)));
    std::fs::write(blob(dir, &digest), &bytes).expect("write blob");
    Descriptor {
        digest,
        media_type,
        size: bytes.len(),
    }
}

fn image(
    dir: &Path,
    name: &str,
    architecture: &'static str,
    layers: &[(&str, usize)],
) -> PlatformImage {
    let mut files = Vec::new();
    let mut blobs = Vec::new();
    for (i, (layer, size)) in layers.iter().enumerate() {
        let seed = Sha256::digest(format!("{layer} {architecture} {i}"));
        let mut rng = rand::rngs::StdRng::from_seed(seed.into());
        let path = dir.join("layer");
        let mut tar = HashingWriter::new(File::create(&path).expect("create layer"));
        let mut content = HashingWriter::new(std::io::sink());
        tar.put(&tar_header(&format!("data/{i}"), *size));
        while content.len < *size {
            let chunk = random_bytes(rng.random(), MIB.min(size - content.len));
            tar.put(&chunk);
            content.put(&chunk);
        }
        tar.put(&vec![0; size.next_multiple_of(512) - size + 1024]);
        let layer = Descriptor {
            size: tar.len,
            digest: format!("sha256:{}", tar.hex()),
            media_type: "application/vnd.oci.image.layer.v1.tar",
        };
        std::fs::rename(&path, blob(dir, &layer.digest)).expect("name layer");
        files.push(content.hex());
        blobs.push(layer);
    }
    let config = json!({
        "architecture": architecture,
        "os": "linux",
        "config": {"Cmd": ["/data/0"]},
        "rootfs": {"type": "layers", "diff_ids": blobs.iter().map(|layer| &layer.digest).collect::<Vec<_>>()},
        "history": blobs.iter().map(|_| json!({"created_by": name})).collect::<Vec<_>>(),
    });
    let config = write_json_blob(dir, "application/vnd.oci.image.config.v1+json", config);
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": MANIFEST,
        "config": config.json(),
        "layers": blobs.iter().map(Descriptor::json).collect::<Vec<_>>(),
    });
    blobs.insert(0, config);
    PlatformImage {
        architecture,
        manifest: write_json_blob(dir, MANIFEST, manifest),
        blobs,
        files,
    }
}
