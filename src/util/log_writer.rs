//! Non-blocking log output. A dedicated thread writes to stderr, so a slow or stuck log reader
//! never delays a request.
//!
//! When the buffer is full, whole lines are dropped and their number is reported. Before the
//! process exits, the buffer is flushed with a timeout and new lines are discarded, so that output
//! from other threads cannot bury the reason for the exit.

use std::io;
use std::io::Write;
use std::mem::take;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use crate::util::locks::{Locked, unpoisoned};

/// The capacity of each share of the buffer. The writer thread may hold as many bytes again.
const MAX_BUFFERED_BYTES: usize = 1 << 20;
/// How long the writer thread waits for more lines, so that it wakes once per batch, not per line.
const BATCH_DELAY: Duration = Duration::from_millis(5);
/// How long a normal exit waits for the buffer to drain.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an abort waits for the buffer to drain. Short, because running on may cause damage.
const ABORT_FLUSH_TIMEOUT: Duration = Duration::from_millis(100);

static STDERR: OnceLock<LogWriter> = OnceLock::new();

/// A handle to the log buffer. Each write must consist of whole lines. Cheap to clone.
#[derive(Clone, Default)]
pub struct LogWriter {
    queue: Arc<Queue>,
}

/// A kind of line with its own capacity in the buffer, so that it cannot displace the others.
#[derive(Clone, Copy)]
pub(crate) enum Share {
    Log,
    Audit,
    AuditedPushes,
}

#[derive(Default)]
struct Queue {
    buffer: Mutex<Buffer>,
    changed: Condvar,
}

#[derive(Default)]
struct Buffer {
    bytes: Vec<u8>,
    /// The length of the buffered lines of each [`Share`].
    used: [usize; 3],
    dropped: u64,
    is_writing: bool,
    /// Set by a flush, to skip the batching delay.
    flush_requested: bool,
    /// Set when the process is exiting. New lines are discarded.
    is_closed: bool,
}

/// Returns the process-wide log writer, starting it on the first call.
///
/// `on_dropped` is called with the number of dropped lines. Later calls ignore their argument.
pub fn writer(on_dropped: impl Fn(u64) + Send + 'static) -> io::Result<LogWriter> {
    if let Some(writer) = STDERR.get() {
        return Ok(writer.clone());
    }
    let writer = LogWriter::start(io::stderr(), on_dropped)?;
    Ok(STDERR.get_or_init(|| writer).clone())
}

/// Writes a whole line, regardless of the log's level and format.
pub(crate) fn write_line(share: Share, line: &[u8]) {
    if let Some(writer) = STDERR.get() {
        writer.push_as(share, line);
    }
}

/// Flushes the lines logged so far, and discards all later ones.
pub(crate) fn close() {
    if let Some(writer) = STDERR.get() {
        writer.close();
        writer.flush(FLUSH_TIMEOUT);
    }
}

/// The exit code after which systemd does not restart the node.
pub(crate) const NEEDS_OPERATOR: i32 = 2;

/// Flushes the lines logged so far and exits the process.
pub fn exit(code: i32) -> ! {
    close();
    std::process::exit(code)
}

/// Aborts the process after a very brief attempt to flush the lines logged so far.
pub fn abort() -> ! {
    if let Some(writer) = STDERR.get() {
        writer.close();
        writer.flush(ABORT_FLUSH_TIMEOUT);
    }
    std::process::abort()
}

impl LogWriter {
    fn start(
        mut output: impl Write + Send + 'static,
        on_dropped: impl Fn(u64) + Send + 'static,
    ) -> io::Result<LogWriter> {
        let writer = LogWriter::default();
        let consumer = writer.clone();
        let thread = std::thread::Builder::new().name("stderr".to_owned());
        thread.spawn(move || {
            loop {
                let (bytes, dropped) = consumer.next_batch();
                // A failure to write to stderr cannot be reported anywhere.
                let _ = output.write_all(&bytes).and_then(|()| output.flush());
                if dropped > 0 {
                    on_dropped(dropped);
                }
            }
        })?;
        Ok(writer)
    }

    fn buffer(&self) -> MutexGuard<'_, Buffer> {
        self.queue.buffer.locked()
    }

    /// Blocks until there is output, and returns it with the number of dropped lines.
    fn next_batch(&self) -> (Vec<u8>, u64) {
        let (mut buffer, changed) = (self.buffer(), &self.queue.changed);
        buffer.is_writing = false;
        changed.notify_all();
        let woken = changed.wait_while(buffer, |buffer| buffer.bytes.is_empty());
        let buffer = unpoisoned(woken);
        let keep_batching = |buffer: &mut Buffer| !buffer.flush_requested;
        let batched = changed.wait_timeout_while(buffer, BATCH_DELAY, keep_batching);
        let mut buffer = unpoisoned(batched).0;
        buffer.is_writing = true;
        buffer.flush_requested = false;
        buffer.used.fill(0);
        (take(&mut buffer.bytes), take(&mut buffer.dropped))
    }

    fn push(&self, line: &[u8]) {
        self.push_as(Share::Log, line);
    }

    fn push_as(&self, share: Share, line: &[u8]) {
        let mut buffer = self.buffer();
        if buffer.is_closed {
            return;
        }
        if buffer.used[share as usize] + line.len() > MAX_BUFFERED_BYTES {
            buffer.dropped += 1;
            return;
        }
        buffer.used[share as usize] += line.len();
        let is_first = buffer.bytes.is_empty();
        buffer.bytes.extend_from_slice(line);
        if is_first {
            self.queue.changed.notify_all();
        }
    }

    /// Discards all further lines.
    fn close(&self) {
        self.buffer().is_closed = true;
    }

    fn flush(&self, timeout: Duration) {
        let is_busy = |buffer: &mut Buffer| buffer.is_writing || !buffer.bytes.is_empty();
        let (mut buffer, changed) = (self.buffer(), &self.queue.changed);
        buffer.flush_requested = true;
        changed.notify_all();
        drop(changed.wait_timeout_while(buffer, timeout, is_busy));
    }
}

impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Instant;

    use super::*;

    /// A log reader that accepts one write per permit.
    struct Reader {
        permits: mpsc::Receiver<()>,
        received: Arc<Mutex<Vec<u8>>>,
    }

    impl Write for Reader {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.permits.recv().map_err(io::Error::other)?;
            self.received.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_flood_of_one_kind_of_line_displaces_no_other() {
        let writer = LogWriter::default();
        for _ in 0..3000 {
            writer.push_as(Share::AuditedPushes, &[b'p'; 1024]);
        }
        writer.push_as(Share::Audit, b"audit\n");
        writer.push(b"log\n");
        let (bytes, dropped) = writer.next_batch();
        assert!(bytes.ends_with(b"paudit\nlog\n"));
        assert_eq!(dropped, 3000 - 1024);
    }

    #[test]
    fn stuck_reader_drops_lines_without_blocking() {
        let (permit_tx, permits) = mpsc::channel();
        let received = Arc::new(Mutex::new(Vec::new()));
        let (dropped_tx, dropped_rx) = mpsc::channel();
        let reader = Reader {
            permits,
            received: received.clone(),
        };
        let writer =
            LogWriter::start(reader, move |dropped| dropped_tx.send(dropped).unwrap()).unwrap();
        let line = |n: u64| format!("{n:0>1023}\n").into_bytes();
        writer.push(b"the first\n");
        // Wait until the writer thread is blocked on the reader.
        while !writer.buffer().is_writing {
            std::thread::yield_now();
        }
        for n in 0..3000 {
            writer.push(&line(n));
        }
        let start = Instant::now();
        writer.flush(Duration::from_millis(50));
        assert!(
            start.elapsed() < Duration::from_secs(10),
            "flush did not time out"
        );
        for _ in 0..2 {
            permit_tx.send(()).unwrap();
        }
        let dropped = dropped_rx.recv().unwrap();
        let text = String::from_utf8(received.lock().unwrap().clone()).unwrap();
        assert!(text.starts_with("the first\n") && text.ends_with('\n'));
        assert_eq!(text.lines().count() as u64 + dropped, 3001);
        assert!(dropped > 0 && text.len() <= 2 * MAX_BUFFERED_BYTES);

        writer.push(b"the last\n");
        permit_tx.send(()).unwrap();
        writer.close();
        writer.push(b"after the end\n");
        writer.flush(Duration::from_secs(60));
        assert!(received.lock().unwrap().ends_with(b"the last\n"));
    }
}
