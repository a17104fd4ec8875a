//! The audit log: JSON lines in rotated files under `DATA_DIR/audit/`.
//!
//! Pushes have their own files and their own share of each read, so they cannot displace other
//! entries. An entry never contains a secret, and is written (but not synced) before the response
//! is sent. A failed write is logged as an error and does not fail the request. While the disk
//! hangs, a limited number of entries wait in memory, and the number of dropped ones is logged.
//!
//! With `log.audit`, each entry also goes to the node's log stream, even while the disk hangs.

use std::io;
use std::ops::ControlFlow;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::audit::reverse_lines;
use crate::audit::rotated_log::RotatedLog;
use crate::model::access::Principal;
use crate::util::disk_io::WriterThread;
use crate::util::log_writer::{self, Share};
use crate::util::terminal::escape_json;

const FILE: &str = "audit.log";
const PUSH_FILE: &str = "push.log";
/// The action of a manifest push.
pub(crate) const PUSH: &str = "push";
/// A response of the API has at most this many push events, and as many other events.
pub(crate) const MAX_EVENTS: usize = 10_000;
/// Ends the details of a change whose client disconnected.
pub(crate) const CANCELED_NOTE: &str = "(request canceled; it may still take effect)";
/// The size at which a file is rotated.
const MAX_FILE_BYTES: u64 = 32 << 20;
/// The number of characters to which client-supplied text is truncated.
const MAX_TEXT_CHARS: usize = 300;
/// The limit for the details of a change, which holds the longest rule.
const MAX_CHANGE_CHARS: usize = 64_000;
/// A request stops waiting for its entry when a write takes this long.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    Done,
    /// The caller lacked permission or failed to authenticate.
    Denied,
    /// The operation was invalid or could not be completed at the time.
    Failed,
}

/// An audit log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Event {
    /// Time the entry was written, in RFC 3339 format (UTC).
    #[serde(default)]
    pub at: String,
    #[serde(default)]
    pub region: String,
    /// The account name, or the name given in a failed login; `anonymous` for unauthenticated requests.
    pub who: String,
    /// The client's IP address; absent for requests on the node's admin socket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// The action, for example `login`, `pull`, `delete-tag` or `user-add`.
    pub action: String,
    /// The target of the action, such as a repository, account or prefix.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub target: String,
    pub outcome: Outcome,
    /// The reason for a denial or failure, or the details of a change.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
    /// The Raft log index of the change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub index: Option<u64>,
    /// The request ID, as it appears in the node's log.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub request: String,
    /// The `sub` claim of the CI or service account token that the client logged in with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
}

impl Event {
    pub fn new(who: &str, action: &str, target: impl ToString, outcome: Outcome) -> Event {
        Event {
            at: String::new(),
            region: String::new(),
            who: truncate(who),
            from: None,
            action: action.to_owned(),
            target: truncate(&target.to_string()),
            outcome,
            detail: String::new(),
            index: None,
            request: String::new(),
            subject: None,
        }
    }

    /// Sets the client's IP address.
    pub fn from(mut self, client: Option<std::net::IpAddr>) -> Event {
        self.from = client.map(|client| client.to_string());
        self
    }

    /// Sets the reason for a denial or failure, or the details of a change.
    pub(crate) fn with_detail(mut self, detail: impl ToString) -> Event {
        let limit = match self.outcome {
            Outcome::Done => MAX_CHANGE_CHARS,
            _ => MAX_TEXT_CHARS,
        };
        self.detail = detail.to_string().chars().take(limit).collect();
        self
    }

    /// Sets the Raft log index of the change.
    pub(crate) fn at_index(mut self, index: u64) -> Event {
        self.index = Some(index);
        self
    }

    /// Returns whether the entry belongs to the separate series of pushes.
    fn is_push(&self) -> bool {
        self.action == PUSH && self.outcome != Outcome::Denied
    }

    fn to_line(&self) -> io::Result<String> {
        let json = serde_json::to_string(self).map_err(io::Error::other)?;
        Ok(format!("{}\n", escape_json(&json)))
    }

    /// Writes the entry to the log stream, in the envelope of the log's JSON format.
    fn write_to_log_stream(&self) {
        let line = serde_json::json!({
            "timestamp": self.at, "level": "INFO", "target": "audit", "audit": self,
        });
        let share = match self.is_push() {
            true => Share::AuditedPushes,
            false => Share::Audit,
        };
        log_writer::write_line(
            share,
            format!("{}\n", escape_json(&line.to_string())).as_bytes(),
        );
    }
}

fn truncate(text: &str) -> String {
    text.chars().take(MAX_TEXT_CHARS).collect()
}

/// A handle to the audit log. Cheap to clone.
#[derive(Clone)]
pub struct Audit {
    inner: Arc<Inner>,
    subject: Option<String>,
}

struct Inner {
    region: String,
    max_file_bytes: u64,
    general: RotatedLog,
    pushes: RotatedLog,
    writer: WriterThread,
    /// The number of entries that were dropped since the last write.
    dropped: AtomicU64,
    is_in_log_stream: AtomicBool,
}

impl Inner {
    fn append(&self, event: &Event) {
        let log = if event.is_push() {
            &self.pushes
        } else {
            &self.general
        };
        let line = event.to_line();
        if let Err(error) = line.and_then(|line| log.append(&line, self.max_file_bytes)) {
            tracing::error!(%error, file = %log.path.display(), "failed to write the audit log");
        }
        let dropped = self.dropped.swap(0, Ordering::Relaxed);
        if dropped > 0 {
            tracing::error!(
                dropped,
                "failed to write audit log entries while the disk was stalled"
            );
        }
    }
}

/// Returns the newest `limit` selected entries written at or after `since`, with their times.
/// Reads backward, and stops as soon as it has them.
fn read_newest(
    log: &RotatedLog,
    since: Timestamp,
    limit: usize,
    select: &impl Fn(Event) -> Option<Event>,
) -> io::Result<Vec<(Timestamp, Event)>> {
    let mut entries = Vec::new();
    // All files are open before the first is read, so a rotation meanwhile repeats none of them.
    let modified_since = since.try_into().map_err(io::Error::other)?;
    for file in log.open_files(modified_since)?.iter().rev() {
        if entries.len() == limit {
            break;
        }
        reverse_lines::visit_lines(file, |line| {
            if let Ok(event) = serde_json::from_slice::<Event>(line)
                && let Ok(at) = event.at.parse::<Timestamp>()
                && at >= since
                && let Some(mut event) = select(event)
            {
                // A reader who may not see the address may not see the subject either.
                event.subject = event.subject.filter(|_| event.from.is_some());
                entries.push((at, event));
            }
            if entries.len() == limit {
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        })?;
    }
    entries.reverse();
    Ok(entries)
}

/// Writes an entry when it is dropped, unless `event` has been cleared.
struct CancelGuard<'a, F: FnOnce() -> Event> {
    audit: &'a Audit,
    event: Option<F>,
}

impl<F: FnOnce() -> Event> Drop for CancelGuard<'_, F> {
    fn drop(&mut self) {
        if let Some(event) = self.event.take() {
            let mut event = event();
            let detail = format!("{} {CANCELED_NOTE}", event.detail);
            event.detail = detail.trim_start().to_owned();
            self.audit.write(event);
        }
    }
}

impl Audit {
    /// Opens the audit log in `dir`, creating the directory if necessary.
    pub fn open(dir: &Path, region: &str) -> io::Result<Audit> {
        Audit::with_max_file_bytes(dir, region, MAX_FILE_BYTES)
    }

    fn with_max_file_bytes(dir: &Path, region: &str, max_file_bytes: u64) -> io::Result<Audit> {
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(dir)?;
        Ok(Audit {
            subject: None,
            inner: Arc::new(Inner {
                region: region.to_owned(),
                max_file_bytes,
                general: RotatedLog::new(dir.join(FILE))?,
                pushes: RotatedLog::new(dir.join(PUSH_FILE))?,
                writer: WriterThread::start("audit log", WRITE_TIMEOUT)?,
                dropped: AtomicU64::default(),
                is_in_log_stream: AtomicBool::default(),
            }),
        })
    }

    /// Also writes all later entries to the node's log stream.
    pub(crate) fn copy_to_log_stream(&self) {
        self.inner.is_in_log_stream.store(true, Ordering::Relaxed);
    }

    /// Returns a handle whose entries name the subject of the caller's token.
    pub(crate) fn of(&self, caller: &Principal) -> Audit {
        Audit {
            inner: self.inner.clone(),
            subject: caller.ci_login().subject,
        }
    }

    /// Appends `event`, filling in the time, region and request ID.
    pub fn write(&self, event: Event) {
        self.count_if_dropped(self.inner.writer.run_eventually(self.job(event)));
    }

    /// Like [`Self::write`], for frequent events: the thread serves other requests meanwhile.
    pub(crate) async fn write_async(&self, event: Event) {
        self.count_if_dropped(self.inner.writer.run_async(self.job(event)).await);
    }

    fn job(&self, mut event: Event) -> impl FnOnce() + Send + use<> {
        event.at = Timestamp::now().to_string();
        event.region.clone_from(&self.inner.region);
        if let Some(request) = crate::util::request_id::RequestId::current() {
            event.request = request.to_string();
        }
        let Audit { inner, subject } = self.clone();
        event.subject = subject;
        if inner.is_in_log_stream.load(Ordering::Relaxed) {
            event.write_to_log_stream();
        }
        move || inner.append(&event)
    }

    fn count_if_dropped(&self, queued: io::Result<()>) {
        if queued.is_err() {
            self.inner.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Runs `write`, and records `event` only if the future is dropped first. A proposed change can
    /// be committed after its client disconnects, and must not go unrecorded.
    pub(crate) async fn if_canceled<T>(
        &self,
        event: impl FnOnce() -> Event,
        write: impl Future<Output = T>,
    ) -> T {
        let mut guard = CancelGuard {
            audit: self,
            event: Some(event),
        };
        let result = write.await;
        guard.event = None;
        result
    }

    /// Returns up to `limit` pushes and up to `limit` other entries: the newest ones written at or
    /// after `since`, sorted oldest first. Skips damaged lines. Blocks on file I/O.
    ///
    /// `select` drops or edits each entry before the limit applies.
    pub(crate) fn read(
        &self,
        since: Timestamp,
        limit: usize,
        select: impl Fn(Event) -> Option<Event>,
    ) -> io::Result<Vec<Event>> {
        let mut entries = read_newest(&self.inner.general, since, limit, &select)?;
        entries.extend(read_newest(&self.inner.pushes, since, limit, &select)?);
        entries.sort_by_key(|(at, _)| *at);
        Ok(entries.into_iter().map(|(_, event)| event).collect())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn stored_line_is_unchanged() {
        let line = concat!(
            r#"{"at":"2026-01-02T03:04:05.00678Z","region":"r1","who":"ci","from":"192.0.2.7","#,
            r#""action":"push","target":"app:v1","outcome":"done","detail":"d","index":7,"#,
            r#""request":"a1","subject":"repo:team/app"}"#,
            "\n"
        );
        let event: Event = serde_json::from_str(line).unwrap();
        assert_eq!(event.to_line().unwrap(), line);
        assert_eq!(event.at.parse::<Timestamp>().unwrap().to_string(), event.at);
    }

    #[test]
    fn rotation_deletes_oldest_entries() {
        let dir = tempfile::tempdir().unwrap();
        let audit_dir = dir.path().join("audit");
        let audit = Audit::with_max_file_bytes(&audit_dir, "r1", 1000).unwrap();
        let before = Timestamp::now();
        for i in 0..200 {
            let event = Event::new("ann", "delete-tag", format!("team/app:{i}"), Outcome::Done);
            audit.write(event.at_index(i));
        }
        let events = audit.read(before, usize::MAX, Some).unwrap();
        assert!(events.len() > 20 && events.len() < 100, "{}", events.len());
        let indexes: Vec<u64> = events.iter().filter_map(|event| event.index).collect();
        assert!(
            indexes.is_sorted() && indexes.last() == Some(&199),
            "{indexes:?}"
        );
        assert_eq!(events[0].region, "r1");
        assert_eq!(audit.read(before, 5, Some).unwrap().len(), 5);
        assert!(audit.read(Timestamp::now(), 5, Some).unwrap().is_empty());
        let metadata = std::fs::metadata(audit_dir.join(FILE)).unwrap();
        assert_eq!(metadata.permissions().mode() & 0o777, 0o600);
        drop(audit);
        let reopened = Audit::open(&audit_dir, "r1").unwrap();
        assert_eq!(reopened.read(before, usize::MAX, Some).unwrap(), events);
    }

    #[test]
    fn pushes_do_not_displace_other_entries() {
        let dir = tempfile::tempdir().unwrap();
        let audit = Audit::with_max_file_bytes(dir.path(), "r1", 1000).unwrap();
        audit.write(Event::new("eve", PUSH, "team/app:v1", Outcome::Denied));
        for n in 0..200 {
            audit.write(Event::new("ci", PUSH, n, Outcome::Done));
        }
        audit.write(Event::new("eve", "login", "last", Outcome::Denied));
        let events = audit.read(Timestamp::UNIX_EPOCH, 2, Some).unwrap();
        let targets: Vec<&str> = events.iter().map(|event| event.target.as_str()).collect();
        assert_eq!(targets, ["team/app:v1", "198", "199", "last"]);
        assert!(dir.path().join("push.log.10").exists());
    }

    #[test]
    fn entries_are_selected_before_the_limit_applies() {
        let dir = tempfile::tempdir().unwrap();
        let audit = Audit::open(dir.path(), "r1").unwrap();
        for who in ["ann", "eve", "eve"] {
            audit.write(Event::new(who, PUSH, "app:v1", Outcome::Done));
            audit.write(Event::new(who, "delete-tag", "app:v1", Outcome::Done));
        }
        let select = |event: Event| (event.who == "ann").then_some(event);
        let events = audit.read(Timestamp::UNIX_EPOCH, 1, select);
        assert_eq!(events.unwrap().len(), 2);
    }

    #[test]
    fn a_read_stops_once_it_has_the_newest_entries() {
        let dir = tempfile::tempdir().unwrap();
        let audit = Audit::with_max_file_bytes(dir.path(), "r1", 1000).unwrap();
        for n in 0..50 {
            audit.write(Event::new("ci", PUSH, n, Outcome::Done));
        }
        // The newest 20 entries span several files.
        assert!(dir.path().join("push.log.4").exists());
        let parsed = std::cell::Cell::new(0);
        let select = |event: Event| {
            parsed.set(parsed.get() + 1);
            Some(event)
        };
        let entries = audit.read(Timestamp::UNIX_EPOCH, 20, select);
        let targets = Vec::from_iter(entries.unwrap().into_iter().map(|event| event.target));
        assert_eq!(targets, Vec::from_iter((30..50).map(|n| n.to_string())));
        assert_eq!(parsed.get(), 20);
    }

    #[test]
    fn a_canceled_write_is_recorded() {
        use futures_util::FutureExt;
        let dir = tempfile::tempdir().unwrap();
        let audit = Audit::open(dir.path(), "r1").unwrap();
        let event = |target: &'static str| move || Event::new("ann", PUSH, target, Outcome::Failed);
        let finished = audit.if_canceled(event("finished"), async {});
        assert_eq!(finished.now_or_never(), Some(()));
        let canceled = audit.if_canceled(event("canceled"), std::future::pending::<()>());
        assert_eq!(canceled.now_or_never(), None);
        let events = audit.read(Timestamp::UNIX_EPOCH, 10, Some).unwrap();
        assert_eq!(events.len(), 1);
        assert_eq!(events[0].target, "canceled");
        assert!(events[0].detail.contains("may still take effect"));
    }

    #[test]
    fn entries_wait_in_memory_while_the_disk_hangs() {
        let dir = tempfile::tempdir().unwrap();
        let audit = Audit::open(dir.path(), "r1").unwrap();
        let read = || audit.read(Timestamp::UNIX_EPOCH, 1000, Some).unwrap();
        let hung = audit.inner.general.hang();
        (0..100).for_each(|n| audit.write(Event::new("ann", "login", n, Outcome::Done)));
        assert_eq!(read(), []);
        drop(hung);
        let (done, drained) = std::sync::mpsc::channel();
        let last = move || done.send(()).unwrap();
        audit.inner.writer.run_eventually(last).unwrap();
        drained.recv().unwrap();
        assert_eq!(read().len(), 100);
    }

    #[test]
    fn keeps_writing_after_file_is_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let audit = Audit::with_max_file_bytes(dir.path(), "r1", 300).unwrap();
        let before = Timestamp::now();
        let write = |n| audit.write(Event::new("ann", "delete-tag", n, Outcome::Done));
        write(1);
        std::fs::remove_file(dir.path().join(FILE)).unwrap();
        (2..9).for_each(write);
        let events = audit.read(before, usize::MAX, Some).unwrap();
        assert_eq!(events.last().unwrap().target, "8");
    }

    #[test]
    fn truncates_and_escapes_client_text() {
        let dir = tempfile::tempdir().unwrap();
        let audit = Audit::open(dir.path(), "r1").unwrap();
        let name = format!("a\n{{\"who\":\"admin\"}}{}", "x".repeat(9999));
        audit.write(Event::new(&name, "login", "", Outcome::Denied));
        let text = std::fs::read_to_string(dir.path().join(FILE)).unwrap();
        assert_eq!(text.lines().count(), 1);
        assert!(text.len() < 1000);
    }
}
