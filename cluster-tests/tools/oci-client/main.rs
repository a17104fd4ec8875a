//! Pushes an image from an OCI layout with the `oci-client` crate, or pulls it and compares it with
//! the layout.
//!
//! Usage: `oci-client push|pull REFERENCE LAYOUT BLOBS MANIFESTS`. The last two arguments are JSON
//! arrays of descriptors. The last manifest is the tagged one.

use std::error::Error;
use std::path::PathBuf;

use oci_client::client::{ClientConfig, ClientProtocol};
use oci_client::manifest::OciDescriptor;
use oci_client::secrets::RegistryAuth;
use oci_client::{Client, Reference};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

struct Image {
    reference: Reference,
    layout: PathBuf,
    blobs: Vec<OciDescriptor>,
    manifests: Vec<OciDescriptor>,
}

impl Image {
    fn content(&self, descriptor: &OciDescriptor) -> Result<Vec<u8>> {
        let name = descriptor.digest.replace(':', "/");
        Ok(std::fs::read(self.layout.join("blobs").join(name))?)
    }

    /// Returns each manifest with its reference, which is a digest except for the last one.
    fn manifests(&self) -> impl Iterator<Item = (Reference, &OciDescriptor)> {
        self.manifests.iter().enumerate().map(|(i, manifest)| {
            if i + 1 == self.manifests.len() {
                (self.reference.clone(), manifest)
            } else {
                let digest = manifest.digest.clone();
                (self.reference.clone_with_digest(digest), manifest)
            }
        })
    }

    async fn push(&self, client: &Client) -> Result<()> {
        let (to, auth) = (&self.reference, RegistryAuth::Anonymous);
        client.store_auth_if_needed(to.registry(), &auth).await;
        for blob in &self.blobs {
            let bytes = self.content(blob)?;
            client.push_blob(to, bytes, &blob.digest).await?;
        }
        for (to, manifest) in self.manifests() {
            let (bytes, media_type) = (self.content(manifest)?, manifest.media_type.parse()?);
            client.push_manifest_raw(&to, bytes, media_type).await?;
        }
        Ok(())
    }

    async fn pull(&self, client: &Client) -> Result<()> {
        for (from, manifest) in self.manifests() {
            let (auth, accept) = (RegistryAuth::Anonymous, [manifest.media_type.as_str()]);
            let (bytes, digest) = client.pull_manifest_raw(&from, &auth, &accept).await?;
            if digest != manifest.digest || bytes != self.content(manifest)? {
                return Err(format!("unexpected manifest at {from}: {digest}").into());
            }
        }
        for blob in &self.blobs {
            let mut bytes = Vec::new();
            client.pull_blob(&self.reference, blob, &mut bytes).await?;
            if bytes != self.content(blob)? {
                return Err(format!("content of {} differs", blob.digest).into());
            }
        }
        Ok(())
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [command, reference, layout, blobs, manifests] = &args[..] else {
        return Err("usage: oci-client push|pull REFERENCE LAYOUT BLOBS MANIFESTS".into());
    };
    let image = Image {
        reference: reference.parse()?,
        layout: layout.into(),
        blobs: serde_json::from_str(blobs)?,
        manifests: serde_json::from_str(manifests)?,
    };
    let client = Client::new(ClientConfig {
        protocol: ClientProtocol::Http,
        ..Default::default()
    });
    match command.as_str() {
        "push" => image.push(&client).await,
        "pull" => image.pull(&client).await,
        _ => Err(format!("unknown command {command:?}; use push or pull").into()),
    }
}
