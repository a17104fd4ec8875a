//! Writes the metadata and local blobs of a stopped node as a backup, so that images stay reachable
//! when the node can no longer run in its cluster.

use std::io;
use std::path::Path;

use crate::blobs::file_tree;
use crate::blobs::relative_path;
use crate::model::oci::Digest;
use crate::node::backup::error::Error;
use crate::node::backup::generations::{Generation, list_generations};
use crate::node::backup::manifest::{BLOBS_DIR, Manifest};
use crate::node::backup::recover::collect::open_offline_store;
use crate::node::backup::recover::files::refused;
use crate::node::backup::store::Store;
use crate::node::backup::writer::Writer;
use crate::node::backup::{data_dir, snapshot};

/// Adds a generation to the backup in `out`, and returns its manifest. The generation has the
/// newest metadata of this node and `out`. The caller must hold the data directory lock.
pub(crate) async fn export(data_dir: &Path, out: &Path) -> Result<Manifest, Error> {
    let node = open_offline_store(&data_dir.join("meta")).await?;
    let local = node.node().map_err(Error::io("read", data_dir))?;
    let store = Store::in_directory(out);
    let writer = Writer::open(&store).await?;
    let write = async {
        // Otherwise a later restore could select this state instead of the cluster's own backup.
        let generations = list_generations(&store).await?;
        let mut manifests = generations.iter().flat_map(|entry| &entry.manifest);
        if manifests.any(|manifest| manifest.lineage != local.lineage) {
            let reason = format!("{store} contains a backup of another lineage");
            return Err(refused(reason, "export to a new directory"));
        }
        writer.wait_for_pruning(|| ()).await?;
        let (work, metadata) = (data_dir.join(data_dir::WORK_DIR), writer.temp_file());
        let kv = data_dir::create_store(&work).await?;
        // A node can have the blobs of a push whose log entry only another node received.
        let is_newer = |entry: &&Generation| {
            entry
                .manifest
                .as_ref()
                .is_ok_and(|manifest| manifest.index > local.last.1)
        };
        let (source, _download) = match generations.iter().rfind(is_newer) {
            Some(newer) => snapshot::open(&store, newer, &work).await?,
            None => {
                let exported = node.export(&kv, &work);
                (
                    exported
                        .map_err(Error::io("export the metadata in", data_dir))?
                        .file
                        .path,
                    None,
                )
            }
        };
        let copy = async { metadata.fill(file_tree::open_local(&source).await?.1).await };
        copy.await
            .map_err(Error::io("export the metadata in", data_dir))?;
        data_dir::delete_store(kv, &work).await?;

        let mut draft = writer.draft(metadata).await?;
        let fetch = async |digest: &Digest| copy_blob(data_dir, digest, &writer).await;
        draft.manifest.missing = writer
            .copy_blobs(&draft, fetch, |error| error, |_| ())
            .await?;
        draft.manifest.with_blobs = true;
        writer.commit(&draft).await?;
        Ok(draft.manifest)
    };
    let manifest = writer.hold(Box::pin(write)).await;
    writer.close().await;
    node.close().await.map_err(Error::io("close", data_dir))?;
    manifest
}

/// Returns false if the node has no intact file of the blob.
async fn copy_blob(data_dir: &Path, digest: &Digest, writer: &Writer<'_>) -> Result<bool, Error> {
    let path = data_dir.join(BLOBS_DIR).join(relative_path(digest));
    match file_tree::open_local(&path).await {
        Ok((_, chunks)) => writer.write_blob(digest, 0, chunks).await,
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(Error::io("read", &path)(error)),
    }
}
