//! Generates any number of distinct ten-layer images from a fixed pool of small blobs.
//!
//! Image `n` has the tag `vN` and a manifest of about 1.9 KB. The pool has a separate stripe for each
//! layer position, so the layers of an image are distinct. Each repository uses part of each stripe.

use std::borrow::Cow;
use std::ops::Range;

use bytes::Bytes;
use roadstead::model::oci::Digest;

use crate::connection::{Connection, Endpoint};
use crate::harness::client::{IMAGE_MEDIA_TYPE, Image, random_bytes, sha256};
use crate::load::{Until, WRITERS, run_clients};

const LAYERS: usize = 10;
const LAYER_SIZE: usize = 2048;
/// The minimum number of blobs that a repository uses at each layer position.
const MIN_VARIANTS: usize = 10;

#[derive(Clone)]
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
    /// Whether the last layer of each image is distinct, as after a build.
    has_own_layers: bool,
}

fn random_layer(seed: u64) -> Blob {
    let bytes = random_bytes(seed, LAYER_SIZE);
    Blob::new("application/vnd.oci.image.layer.v1.tar+gzip", bytes)
}

impl Catalog {
    pub fn new(repositories: usize, pool_size: usize) -> Catalog {
        let config = Bytes::from_static(br#"{"architecture":"amd64","os":"linux"}"#);
        Catalog {
            repositories,
            prefixes: None,
            variants: (pool_size / LAYERS / repositories).max(MIN_VARIANTS),
            config: Blob::new("application/vnd.oci.image.config.v1+json", config),
            pool: (0..pool_size as u64).map(random_layer).collect(),
            has_own_layers: false,
        }
    }

    /// Spreads the repositories over the prefixes `bench/team0`, `bench/team1` and so on.
    pub fn with_prefixes(mut self, count: usize) -> Catalog {
        self.prefixes = Some(count);
        self
    }

    pub fn with_own_layers(mut self) -> Catalog {
        self.has_own_layers = true;
        self
    }

    fn own_layer(&self, n: usize) -> Option<Blob> {
        self.has_own_layers
            .then(|| random_layer((self.pool.len() + n) as u64))
    }

    /// Uploads the distinct layers of `images`, if they have any.
    pub fn push_own_layers(&self, endpoint: &Endpoint, images: Range<usize>) {
        let until = Until::Count(if self.has_own_layers { images.len() } else { 0 });
        run_clients(endpoint, WRITERS, until, |connection, i| {
            let n = images.start + i;
            if let Some(blob) = self.own_layer(n) {
                connection.push_blob(&self.repository(n), &blob.digest, blob.bytes[..].into());
            }
        });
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
    fn layers(&self, n: usize) -> [Cow<'_, Blob>; LAYERS] {
        let build = n / self.repositories;
        let mut rng = fastrand::Rng::with_seed((build / self.variants) as u64);
        let shared =
            |position| Cow::Borrowed(self.layer(n, position, build + rng.usize(..self.variants)));
        let mut layers: [_; LAYERS] = std::array::from_fn(shared);
        if let Some(own) = self.own_layer(n) {
            layers[LAYERS - 1] = Cow::Owned(own);
        }
        layers
    }

    fn manifest(&self, n: usize) -> String {
        let layers = self.layers(n);
        let layers = layers.each_ref().map(|layer| layer.descriptor.as_str());
        let (config, layers) = (&self.config.descriptor, layers.join(","));
        format!(
            r#"{{"schemaVersion":2,"mediaType":"{IMAGE_MEDIA_TYPE}","config":{config},"layers":[{layers}],"annotations":{{"org.opencontainers.image.revision":"{n:040x}"}}}}"#
        )
    }

    pub fn image(&self, n: usize) -> Image {
        let blobs = [Cow::Borrowed(&self.config)]
            .into_iter()
            .chain(self.layers(n));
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
