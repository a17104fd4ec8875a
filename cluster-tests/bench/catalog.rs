//! Generates any number of distinct ten-layer images from a fixed pool of small blobs.
//!
//! Image `n` has the tag `vN` and a manifest of about 1.9 KB. The pool has a separate stripe for each
//! layer position, so the layers of an image are distinct. Each repository uses part of each stripe.

use bytes::Bytes;
use roadstead::model::oci::Digest;

use crate::connection::{Connection, Endpoint};
use crate::harness::client::{IMAGE_MEDIA_TYPE, Image, random_bytes, sha256};
use crate::load::{Until, WRITERS, run_clients};

const LAYERS: usize = 10;
const LAYER_SIZE: usize = 2048;
/// The minimum number of blobs that a repository uses at each layer position.
const MIN_VARIANTS: usize = 10;

struct Blob {
    digest: Digest,
    bytes: Bytes,
    /// The descriptor as JSON, which makes building a manifest a concatenation.
    descriptor: String,
}

impl Blob {
    fn new(media_type: &str, bytes: Bytes) -> Blob {
        let (digest, size) = (sha256(&bytes), bytes.len());
        Blob {
            descriptor: format!(
                r#"{{"mediaType":"{media_type}","digest":"{digest}","size":{size}}}"#
            ),
            digest,
            bytes,
        }
    }
}

pub struct Catalog {
    repositories: usize,
    /// The number of prefixes below `bench` that the repositories are spread over, if any.
    prefixes: Option<usize>,
    /// The number of blobs that a repository uses at each layer position.
    variants: usize,
    config: Blob,
    pool: Vec<Blob>,
}

impl Catalog {
    pub fn new(repositories: usize, pool_size: usize) -> Catalog {
        let config = Bytes::from_static(br#"{"architecture":"amd64","os":"linux"}"#);
        let layer = |seed: usize| {
            let bytes = random_bytes(seed as u64, LAYER_SIZE);
            Blob::new("application/vnd.oci.image.layer.v1.tar+gzip", bytes)
        };
        Catalog {
            repositories,
            prefixes: None,
            variants: (pool_size / LAYERS / repositories).max(MIN_VARIANTS),
            config: Blob::new("application/vnd.oci.image.config.v1+json", config),
            pool: (0..pool_size).map(layer).collect(),
        }
    }

    /// Spreads the repositories over the prefixes `bench/team0`, `bench/team1` and so on.
    pub fn with_prefixes(mut self, count: usize) -> Catalog {
        self.prefixes = Some(count);
        self
    }

    /// Returns the repository of image `n`.
    pub fn repository(&self, n: usize) -> String {
        let number = n % self.repositories;
        match self.prefixes {
            Some(count) => format!("bench/team{}/app{number}", number % count),
            None => format!("bench/app{number}"),
        }
    }

    /// Returns one of the blobs that the repository of image `n` uses at `position`.
    fn layer(&self, n: usize, position: usize, variant: usize) -> &Blob {
        let stripe = self.pool.len() / LAYERS;
        let offset = (n % self.repositories) * self.variants + variant % self.variants;
        &self.pool[position * stripe + offset % stripe]
    }

    /// Returns the layers of image `n`. In a repository, each run of `variants` images uses every
    /// blob once, in different combinations than the previous run.
    fn layers(&self, n: usize) -> [&Blob; LAYERS] {
        let build = n / self.repositories;
        let mut rng = fastrand::Rng::with_seed((build / self.variants) as u64);
        std::array::from_fn(|position| self.layer(n, position, build + rng.usize(..self.variants)))
    }

    fn manifest(&self, n: usize) -> String {
        let layers = self.layers(n).map(|layer| layer.descriptor.as_str());
        let (config, layers) = (&self.config.descriptor, layers.join(","));
        format!(
            r#"{{"schemaVersion":2,"mediaType":"{IMAGE_MEDIA_TYPE}","config":{config},"layers":[{layers}],"annotations":{{"org.opencontainers.image.revision":"{n:040x}"}}}}"#
        )
    }

    pub fn image(&self, n: usize) -> Image {
        let blobs = [&self.config].into_iter().chain(self.layers(n));
        let blobs = blobs.map(|blob| (blob.digest.clone(), blob.bytes.clone()));
        let manifest = Bytes::from(self.manifest(n));
        Image {
            blobs: blobs.collect(),
            digest: sha256(&manifest),
            manifest,
        }
    }

    /// Uploads to each repository the blobs that its images use.
    pub fn push_blobs(&self, endpoint: &Endpoint) {
        let layers = LAYERS * self.variants;
        let until = Until::Count((layers + 1) * self.repositories);
        run_clients(endpoint, WRITERS, until, |connection, n| {
            let i = n / self.repositories;
            let blob = if i < layers {
                self.layer(n, i % LAYERS, i / LAYERS)
            } else {
                &self.config
            };
            connection.push_blob(&self.repository(n), &blob.digest, blob.bytes[..].into());
        });
    }

    /// Pushes the manifests of the images from `first` on, and returns the pushes per second.
    pub fn push_manifests(&self, endpoint: &Endpoint, first: usize, until: Until) -> f64 {
        let push = |connection: &mut Connection, i: usize| {
            let n = first + i;
            let (repository, manifest) = (self.repository(n), self.manifest(n));
            connection.put_manifest(&repository, &format!("v{n}"), manifest.as_bytes());
        };
        run_clients(endpoint, WRITERS, until, push)
    }
}
