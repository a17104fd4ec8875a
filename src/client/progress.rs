//! Progress reporting on stderr for long-running commands.
//!
//! On a terminal, a single line is rewritten in place. Otherwise, a line is printed every ten
//! seconds. Work that finishes within a second prints nothing.

use std::io::{IsTerminal, Write};
use std::time::Duration;

use tokio::time::Instant;

use crate::util::terminal::escape_line;

const INITIAL_DELAY: Duration = Duration::from_secs(1);
const NON_TERMINAL_INTERVAL: Duration = Duration::from_secs(10);

/// The progress line of one operation.
pub struct Progress {
    label: String,
    started_at: Instant,
    /// When the line was last printed. `None` if it was never printed or has been cleared.
    last_printed_at: Option<Instant>,
    on_terminal: bool,
    /// The time and remaining amount of the first report, from which the rate is computed.
    baseline: Option<(Instant, u64)>,
}

impl Progress {
    pub fn new(label: &str) -> Progress {
        Progress {
            label: label.to_owned(),
            started_at: Instant::now(),
            last_printed_at: None,
            on_terminal: std::io::stderr().is_terminal(),
            baseline: None,
        }
    }

    /// Shows `message` with an estimate of the time left, based on the average rate so far.
    /// `remaining` may be in any unit, as long as all calls use the same one.
    pub(crate) fn update_with_eta(&mut self, remaining: u64, message: &str) {
        let now = Instant::now();
        let (since, initial) = *self.baseline.get_or_insert((now, remaining));
        match eta(initial, remaining, now - since) {
            Some(eta) => self.update(&format!("{message}, {} left", seconds(eta))),
            None => self.update(message),
        }
    }

    /// Shows `message`, unless the operation has only just started or the next line is not yet due.
    pub fn update(&mut self, message: &str) {
        let interval = if self.on_terminal {
            Duration::ZERO
        } else {
            NON_TERMINAL_INTERVAL
        };
        let is_due = self
            .last_printed_at
            .is_none_or(|last_printed_at| last_printed_at.elapsed() >= interval);
        if self.started_at.elapsed() < INITIAL_DELAY || !is_due {
            return;
        }
        self.last_printed_at = Some(Instant::now());
        let line = format!("{}: {message}", self.label);
        let line = escape_line(&line);
        // If stderr is closed, there is nowhere to report the error.
        let _ = if self.on_terminal {
            write!(std::io::stderr(), "\r\x1b[2K{line}")
        } else {
            writeln!(std::io::stderr(), "{line}")
        };
    }

    /// Clears the progress line from the terminal.
    pub fn finish(&mut self) {
        if self.on_terminal && self.last_printed_at.is_some() {
            let _ = write!(std::io::stderr(), "\r\x1b[2K");
        }
        self.last_printed_at = None;
    }
}

/// Awaits `work`, and shows the elapsed time if stderr is a terminal.
pub async fn with_elapsed_time<T>(label: &str, work: impl Future<Output = T>) -> T {
    let mut progress = Progress::new(label);
    if !progress.on_terminal {
        return work.await;
    }
    let mut ticker = tokio::time::interval(INITIAL_DELAY);
    let mut work = std::pin::pin!(work);
    loop {
        tokio::select! {
            output = &mut work => {
                progress.finish();
                return output;
            }
            _ = ticker.tick() => {
                let elapsed = progress.started_at.elapsed().as_secs();
                progress.update(&format!("{elapsed} s"));
            }
        }
    }
}

/// Estimates the time left. Returns `None` until a tenth is complete, because some callers count
/// only whole blobs, and a small one says nothing about the rate.
fn eta(initial: u64, remaining: u64, elapsed: Duration) -> Option<Duration> {
    let completed = initial
        .checked_sub(remaining)
        .filter(|completed| *completed > initial / 10)?;
    let rate = completed as f64 / elapsed.as_secs_f64().max(0.001);
    Some(Duration::from_secs_f64(remaining as f64 / rate))
}

/// Formats a duration in whole seconds, minutes or hours.
fn seconds(duration: Duration) -> String {
    match duration.as_secs() {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3600),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimates_time_left_from_average_rate() {
        let second = Duration::from_secs(1);
        assert_eq!(eta(100, 100, second), None);
        assert_eq!(eta(12_000_000, 11_999_900, 60 * second), None);
        assert_eq!(eta(100, 75, second), Some(3 * second));
        assert_eq!(eta(100, 120, second), None, "the remaining amount grew");
        assert_eq!(seconds(Duration::from_secs(119)), "119 s");
        assert_eq!(seconds(Duration::from_secs(600)), "10 min");
    }
}
