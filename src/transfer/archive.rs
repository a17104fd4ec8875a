//! Packs exported OCI layouts into one OCI archive. Images are listed under their full names, and
//! blobs that several repositories share are stored once.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufWriter, Read};
use std::path::Path;
use std::{fs, io};

use serde_json::{Value, json};

use crate::transfer::layout_writer::blob_path;
use crate::transfer::layouts::{INDEX_FILE, NAME_ANNOTATION, TAG_ANNOTATION, find_layouts};
use crate::util::{durability, input_file};

/// Adds a regular file to the archive.
fn append(
    archive: &mut tar::Builder<BufWriter<File>>,
    name: &Path,
    size: u64,
    bytes: impl Read,
) -> io::Result<()> {
    let mut header = tar::Header::new_gnu();
    header.set_size(size);
    header.set_mode(0o644);
    archive.append_data(&mut header, name, bytes)
}

/// Returns the index entries for the tags and referrers of one layout, with `repository` added to
/// their names so that they are unique in the archive.
fn index_entries(layout: &Path, repository: &str) -> io::Result<Vec<Value>> {
    let read = |name: &str| {
        io::Result::<Value>::Ok(serde_json::from_slice(&input_file::read(
            layout.join(name),
        )?)?)
    };
    let mut manifests = Vec::new();
    for mut entry in serde_json::from_value::<Vec<Value>>(read(INDEX_FILE)?["manifests"].take())? {
        let digest = entry["digest"]
            .as_str()
            .unwrap_or_default()
            .parse()
            .map_err(io::Error::other)?;
        let name = match entry["annotations"][TAG_ANNOTATION].as_str() {
            Some(tag) => format!("{repository}:{tag}"),
            None if read(&blob_path(&digest))?["subject"].is_null() => continue,
            None => format!("{repository}@{digest}"),
        };
        entry["annotations"] =
            json!({TAG_ANNOTATION: name, NAME_ANNOTATION: format!("localhost/{name}")});
        manifests.push(entry);
    }
    Ok(manifests)
}

/// Packs the layouts in `dir` into an archive, deleting their blobs, and atomically moves it to
/// `to`. Both paths must be on the same file system.
pub fn pack(dir: &Path, to: &Path) -> io::Result<()> {
    let (mut manifests, mut blobs) = (Vec::new(), BTreeMap::new());
    for repository in find_layouts(dir)? {
        let layout = dir.join(&repository);
        manifests.extend(index_entries(&layout, &repository)?);
        let blob_dirs = ["blobs/sha256", "blobs/sha512"].map(Path::new);
        for blob_dir in blob_dirs
            .iter()
            .filter(|blob_dir| layout.join(blob_dir).is_dir())
        {
            for blob in fs::read_dir(layout.join(blob_dir))? {
                let blob = blob?;
                blobs.insert(blob_dir.join(blob.file_name()), blob.path());
            }
        }
    }
    let packed = dir.join(".packed");
    let mut archive = tar::Builder::new(BufWriter::with_capacity(1 << 20, File::create(&packed)?));
    for (name, text) in [
        ("oci-layout", json!({"imageLayoutVersion": "1.0.0"})),
        (
            INDEX_FILE,
            json!({"schemaVersion": 2, "manifests": manifests}),
        ),
    ] {
        let text = text.to_string();
        append(
            &mut archive,
            name.as_ref(),
            text.len() as u64,
            text.as_bytes(),
        )?;
    }
    for (name, path) in blobs {
        let file = File::open(&path)?;
        append(&mut archive, &name, file.metadata()?.len(), file)?;
        // Delete each blob right away, so that the export does not need twice its size on disk.
        fs::remove_file(path)?;
    }
    archive.into_inner()?.into_inner()?.sync_all()?;
    fs::rename(packed, to)?;
    durability::sync_dir(&dir.join(".."))
}
