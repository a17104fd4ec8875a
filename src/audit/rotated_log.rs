//! A series of log files that only their owner can read. The oldest file is deleted when a new one starts.

use std::fs::File;
use std::io;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use crate::util::locks::Locked;

/// The margin for file systems that record modification times coarsely.
const MTIME_SLACK: Duration = Duration::from_secs(60);
/// The number of rotated files to retain in each series. The oldest is deleted first.
const MAX_ROTATED_FILES: usize = 10;

/// One series of rotated files.
pub(super) struct RotatedLog {
    pub path: PathBuf,
    open: Mutex<OpenFile>,
}

/// The current file of a series and its size in bytes.
struct OpenFile {
    file: File,
    size: u64,
}

fn open(path: &Path) -> io::Result<OpenFile> {
    let file = File::options()
        .create(true)
        .append(true)
        .mode(0o600)
        .open(path)?;
    let size = file.metadata()?.len();
    Ok(OpenFile { file, size })
}

impl RotatedLog {
    pub fn new(path: PathBuf) -> io::Result<RotatedLog> {
        let open = Mutex::new(open(&path)?);
        Ok(RotatedLog { path, open })
    }

    /// Returns the paths of all files, oldest first. Any of them may be missing.
    fn files(&self) -> Vec<PathBuf> {
        let rotated = (1..=MAX_ROTATED_FILES).rev();
        let rotated = rotated.map(|number| self.path.with_extension(format!("log.{number}")));
        rotated.chain([self.path.clone()]).collect()
    }

    fn rotate(&self) -> io::Result<OpenFile> {
        for pair in self.files().windows(2) {
            match std::fs::rename(&pair[1], &pair[0]) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        open(&self.path)
    }

    /// Appends `line`, which ends with a line break. Starts a new file first if the line does not fit.
    pub fn append(&self, line: &str, max_file_bytes: u64) -> io::Result<()> {
        let mut open = self.open.locked();
        if open.size > 0 && open.size + line.len() as u64 > max_file_bytes {
            *open = self.rotate()?;
        }
        // A single write keeps the line intact.
        open.file.write_all(line.as_bytes())?;
        open.size += line.len() as u64;
        Ok(())
    }

    /// Blocks every append until the result is dropped, as a hung disk does.
    #[cfg(test)]
    pub fn hang(&self) -> impl Drop {
        self.open.locked()
    }

    /// Opens the files that may have lines written at or after `since`, oldest first.
    pub fn open_files(&self, since: SystemTime) -> io::Result<Vec<File>> {
        let mut files = Vec::new();
        for path in self.files() {
            let file = match File::open(&path) {
                Ok(file) => file,
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => return Err(error),
            };
            if file.metadata()?.modified()? + MTIME_SLACK >= since {
                files.push(file);
            }
        }
        Ok(files)
    }
}
