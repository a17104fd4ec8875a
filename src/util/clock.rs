//! The monotonic clock that times the leases under which a node serves reads without asking the
//! leader, and the wall clock.
//!
//! The monotonic clock keeps running while the machine is suspended, so a node that resumes never
//! mistakes an expired lease for a valid one (A9). It is injected so that simulations can drive it.

use std::sync::OnceLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A source of monotonic time.
#[derive(Clone, Copy, Debug)]
pub enum Clock {
    /// `CLOCK_BOOTTIME`.
    System,
    /// Tokio's clock, which a simulation drives, measured from the given instant.
    Simulated(tokio::time::Instant),
}

impl Clock {
    pub fn simulated() -> Clock {
        Clock::Simulated(tokio::time::Instant::now())
    }

    /// Returns the time since an arbitrary, fixed starting point.
    pub fn now(&self) -> Duration {
        match self {
            Clock::System => {
                let t = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
                Duration::new(
                    t.tv_sec.unsigned_abs(),
                    u32::try_from(t.tv_nsec).unwrap_or(0),
                )
            }
            Clock::Simulated(start) => start.elapsed(),
        }
    }
}

/// The test override that is added to the wall clock.
static WALL_OFFSET_MS: OnceLock<u64> = OnceLock::new();

/// Sets the wall clock of the whole process ahead. Only the first call has an effect.
pub(super) fn set_wall_offset(offset_ms: u64) {
    let _ = WALL_OFFSET_MS.set(offset_ms);
}

/// Returns this machine's wall-clock time in milliseconds since the Unix epoch.
///
/// Use it for displayed timestamps and the eviction order of cached copies, not for other
/// decisions. Credential expiry uses `Peers::wall_ms`.
pub fn wall_ms() -> u64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH);
    let now_ms = milliseconds(since_epoch.unwrap_or_default());
    now_ms.saturating_add(WALL_OFFSET_MS.get().copied().unwrap_or(0))
}

/// Converts a duration to whole milliseconds, saturating at `u64::MAX`.
pub(crate) fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
