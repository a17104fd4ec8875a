//! Lists the generations (restore points) of a backup location.
//!
//! Each generation has a directory with a metadata snapshot and a manifest (`backup.json`). The
//! newest one is also copied to the top level of the location, where older releases expect it.
//!
//! A top-level `backup.json` that matches no generation was written by a release without
//! generations, or copied on its own. It counts as the newest generation.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;

use crate::node::backup::error::Error;
use crate::node::backup::layout::{GENERATIONS, generation_key};
use crate::node::backup::manifest::{MANIFEST_FILE, Manifest};
use crate::node::backup::store::Store;

const TIME_FORMAT: &str = "%Y%m%dT%H%M%S%.3fZ";
/// A manifest lists every missing blob, so it can be large.
const MAX_MANIFEST_BYTES: usize = 256 << 20;

/// A restore point in a backup location.
#[derive(Clone, Debug)]
pub(crate) struct Generation {
    /// `TIME-SUFFIX`. IDs sort from oldest to newest.
    pub id: String,
    /// The manifest, or the reason that it is unreadable.
    pub manifest: Result<Manifest, String>,
    /// Whether the generation has its own directory, instead of only the top-level files.
    pub(super) has_directory: bool,
    /// Whether the top-level files contain this generation.
    pub(super) is_top_level: bool,
}

impl Generation {
    /// Returns whether the generation included every referenced blob when it was created.
    pub fn is_complete(&self) -> bool {
        let manifest = self.manifest.as_ref();
        manifest.is_ok_and(|manifest| manifest.with_blobs && manifest.missing.is_empty())
    }

    /// Returns the ID of the key that encrypts the secrets.
    pub fn secrets_key(&self) -> Option<&String> {
        self.manifest.as_ref().ok()?.secrets_key.as_ref()
    }

    /// Returns whether blobs are missing, but only those that no region had.
    pub fn lacks_only_lost(&self) -> bool {
        let manifest = self.manifest.as_ref();
        manifest.is_ok_and(|manifest| manifest.lacks_only_lost)
    }

    /// Returns the key of this generation's `file` in the backup location.
    pub(super) fn key(&self, file: &str) -> String {
        if self.has_directory {
            generation_key(&self.id, file)
        } else {
            file.to_owned()
        }
    }

    /// Returns the manifest, or an error if it is unreadable.
    pub fn require_manifest(&self, store: &Store) -> Result<&Manifest, Error> {
        self.manifest.as_ref().map_err(|reason| Error::Damaged {
            path: store.path(&self.key(MANIFEST_FILE)),
            why: reason.clone(),
        })
    }

    /// Fails if the generation was deleted after it was listed. Pruning deletes the manifest
    /// first, so no blob was pruned if the manifest still exists.
    pub(super) async fn check_not_pruned(&self, store: &Store) -> Result<(), Error> {
        if store.exists(&self.key(MANIFEST_FILE)).await? {
            Ok(())
        } else {
            Err(Error::Refused {
                why: format!("generation {} was pruned while it was being read", self.id),
                next: "choose another generation from `roadstead backup list`",
            })
        }
    }
}

/// Returns the time in a generation ID in milliseconds, or `None` if `id` is not one.
pub(super) fn time_of(id: &str) -> Option<i64> {
    let time = DateTime::strptime(TIME_FORMAT, id.split_once('-')?.0).ok()?;
    Some(Offset::UTC.to_timestamp(time).ok()?.as_millisecond())
}

/// Returns an ID that sorts after all of `earlier`, even if the clock was set back.
/// `suffix` separates concurrent runs.
pub(super) fn next_id(earlier: &[Generation], manifest: &Manifest, suffix: &str) -> String {
    let newest = earlier
        .last()
        .and_then(|generation| time_of(&generation.id));
    let taken = manifest.taken_at_ms.cast_signed();
    let ms = newest.map_or(taken, |newest| taken.max(newest + 1));
    let time = Timestamp::from_millisecond(ms).unwrap_or_default();
    format!("{}-{suffix}", time.strftime(TIME_FORMAT))
}

/// Returns all generations, oldest first.
pub(crate) async fn list_generations(store: &Store) -> Result<Vec<Generation>, Error> {
    // The top-level copy is written after its generation, so it must be read before the listing.
    let mut top_level = None;
    if store.has_child("", MANIFEST_FILE).await? {
        let text = store.read_all(MANIFEST_FILE, MAX_MANIFEST_BYTES).await?;
        top_level = Some(Manifest::parse(&text));
    }
    let mut generations = Vec::new();
    for file in store.list(GENERATIONS).await? {
        let id = file.key.split('/').nth(1).unwrap_or_default();
        if time_of(id).is_none() || file.key != generation_key(id, MANIFEST_FILE) {
            continue;
        }
        let manifest = match store.read_all(&file.key, MAX_MANIFEST_BYTES).await {
            Ok(text) => Manifest::parse(&text),
            Err(Error::Io { source, .. }) => Err(format!("{MANIFEST_FILE}: {source}")),
            Err(error) => return Err(error),
        };
        generations.push(Generation {
            id: id.to_owned(),
            is_top_level: manifest.is_ok() && top_level.as_ref() == Some(&manifest),
            manifest,
            has_directory: true,
        });
    }
    generations.sort_by(|a, b| a.id.cmp(&b.id));
    match top_level {
        Some(Ok(manifest)) if !generations.iter().any(|generation| generation.is_top_level) => {
            generations.push(Generation {
                id: next_id(&generations, &manifest, "000000"),
                manifest: Ok(manifest),
                has_directory: false,
                is_top_level: true,
            });
        }
        Some(Err(reason)) if generations.is_empty() => {
            let path = store.path("");
            return Err(Error::NotABackup { path, why: reason });
        }
        _ => {}
    }
    Ok(generations)
}

/// Returns the generation `id`, or the newest one.
pub(crate) async fn select_generation(
    store: &Store,
    id: Option<&str>,
) -> Result<Generation, Error> {
    let mut generations = list_generations(store).await?;
    let Some(id) = id else {
        return generations.pop().ok_or_else(|| Error::NotABackup {
            path: store.path(""),
            why: "it contains no finished backup".to_owned(),
        });
    };
    let found = generations
        .into_iter()
        .find(|generation| generation.id == id);
    found.ok_or_else(|| Error::Refused {
        why: format!("{store} has no generation {id:?}"),
        next: "list the generations with `roadstead backup list`",
    })
}

#[test]
fn an_id_has_three_fractional_digits() {
    for (text, ms) in [
        ("20240229T010203.000Z", 1_709_168_523_000),
        ("20240229T010203.050Z", 1_709_168_523_050),
    ] {
        let time = Timestamp::from_millisecond(ms).unwrap();
        assert_eq!(time.strftime(TIME_FORMAT).to_string(), text);
        assert_eq!(time_of(&format!("{text}-0a1b2c")), Some(ms));
    }
    for other in ["20240229T010203.050Z", "20240229-0a1b2c", "my-notes"] {
        assert_eq!(time_of(other), None, "{other}");
    }
}
