//! Distinguishes a bug in the state machine from a fault of this node, and records the entry that
//! triggered the bug.
//!
//! A bug is likely to affect every node, so the node halts and keeps serving. A fault of this node,
//! such as a failing disk, stops it.

use std::cell::RefCell;
use std::io;
use std::panic::{self, AssertUnwindSafe};
use std::path::Path;
use std::sync::Once;

use crate::consensus::state_machine::entries;
use crate::model::halt::Halt;
use crate::model::proto::state::v1 as pb;
use crate::state::machine::commands::{self, Applied, ApplyError};
use crate::state::machine::transaction::Pending;
use crate::util::durability::sync_dir;
use crate::util::tuning::Tuning;

const HALT_FILE: &str = "halted";

thread_local! {
    /// `Some` while [`catch_panic`] runs on this thread. The panic hook stores the location here,
    /// and passes all other panics to the previous hook.
    static PANIC_LOCATION: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Returns the location of a panic in `work`. Its message is not printed, because it may quote a secret.
fn catch_panic<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            match PANIC_LOCATION.try_with(RefCell::take) {
                Ok(Some(_)) => PANIC_LOCATION.set(info.location().map(ToString::to_string)),
                _ => previous(info),
            }
        }));
    });
    PANIC_LOCATION.set(Some(String::new()));
    let result = panic::catch_unwind(AssertUnwindSafe(work));
    let location = PANIC_LOCATION.take();
    result.map_err(|_| location.unwrap_or_default())
}

/// Fails or panics at a push of the tag that a test override names.
fn inject_fault(entry: &pb::Entry, tuning: &Tuning) -> io::Result<()> {
    let Some(pb::command::Body::PutManifest(put)) = entries::body(entry) else {
        return Ok(());
    };
    let has = |tag: &Option<String>| tag.as_ref().is_some_and(|it| put.tags.contains(it));
    assert!(!has(&tuning.panic_apply_tag), "injected fault");
    if has(&tuning.fail_apply_tag) {
        return Err(io::Error::other("injected fault"));
    }
    Ok(())
}

/// Like [`commands::apply`], but returns a panic or an internal error as a [`Halt`]. The outer
/// error is a fault of this node: its release is too old for the entry, or its disk is failing.
pub fn apply(
    before: &Pending,
    entry: &pb::Entry,
    tuning: &Tuning,
) -> Result<Result<Applied, Halt>, ApplyError> {
    let result = catch_panic(|| {
        let applied = commands::apply(before, entry)?;
        inject_fault(entry, tuning)?;
        Ok(applied)
    });
    // An error from the operating system concerns this node alone. Any other I/O error comes from
    // the state machine. Its message may quote the entry, so only its kind is kept.
    let cause = match result {
        Ok(Err(ApplyError::Io(error))) if error.raw_os_error().is_none() => {
            format!("the state machine failed ({})", error.kind())
        }
        Ok(result) => return result.map(Ok),
        Err(location) => format!("panic at {location}"),
    };
    Ok(Err(Halt {
        index: entry.id.unwrap_or_default().index,
        kind: entries::kind(entry),
        cause,
    }))
}

/// Records for `recover` whether the store in `dir` is halted.
pub fn record_halt(dir: &Path, halt: Option<&Halt>) -> io::Result<()> {
    let path = dir.join(HALT_FILE);
    if let Some(halt) = halt {
        std::fs::write(&path, serde_json::to_vec(halt)?)?;
        std::fs::File::open(path)?.sync_all()?;
    } else if path.exists() {
        std::fs::remove_file(path)?;
    }
    sync_dir(dir)
}

/// Returns the halt that [`record_halt`] has stored in `dir`, if it is readable.
pub fn recorded_halt(dir: &Path) -> Option<Halt> {
    serde_json::from_slice(&std::fs::read(dir.join(HALT_FILE)).ok()?).ok()
}
