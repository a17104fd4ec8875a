//! An open blob or staging file that async code may drop.
//!
//! Closing a deleted file frees its blocks. That is a write, which can be slow and hangs on a
//! stalled volume, so the volume's cleanup thread does it.

use std::fs::File;
use std::ops::Deref;
use std::os::unix::fs::MetadataExt;

use crate::util::volume::Volume;

/// A file that is closed in the background if it has been deleted.
pub(in crate::blobs) struct OpenFile {
    /// `None` only while the value is dropped.
    file: Option<File>,
    volume: Volume,
}

impl OpenFile {
    pub fn new(file: File, volume: &Volume) -> OpenFile {
        let (file, volume) = (Some(file), volume.clone());
        OpenFile { file, volume }
    }

    pub fn volume(&self) -> &Volume {
        &self.volume
    }
}

impl Deref for OpenFile {
    type Target = File;

    fn deref(&self) -> &File {
        self.file.as_ref().expect("taken only on drop")
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        // Other files are closed here, so that reads do not accumulate descriptors during a stall.
        let is_deleted = |file: &File| file.metadata().is_ok_and(|file| file.nlink() == 0);
        if let Some(file) = self.file.take().filter(is_deleted) {
            self.volume.clean_up(move || drop(file));
        }
    }
}
