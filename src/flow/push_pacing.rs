//! Gives pulls priority over uploads when the CPU is short.
//!
//! Without a limit, every upload keeps a hashing thread and a decrypting task runnable, and each
//! step of a pull waits behind all of them. Uploads therefore share one permit per core. The
//! permits alone would still keep every core busy, so an upload also pauses if pulls ran while it
//! waited.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};

/// How long an upload steps aside for pulls before each batch.
const PAUSE: Duration = Duration::from_millis(2);

static CORES: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(std::thread::available_parallelism().map_or(1, usize::from)));
static PULLS: AtomicU64 = AtomicU64::new(0);

/// Records that a pull has used the CPU.
pub(crate) fn record_pull() {
    PULLS.fetch_add(1, Ordering::Relaxed);
}

/// Waits for the right to hash one batch of an upload. An upload that finds a free core never pauses.
pub(crate) async fn hashing_turn() -> Option<SemaphorePermit<'static>> {
    if let Ok(turn) = CORES.try_acquire() {
        return Some(turn);
    }
    let pulls = PULLS.load(Ordering::Relaxed);
    let turn = CORES.acquire().await.ok();
    if PULLS.load(Ordering::Relaxed) != pulls {
        tokio::time::sleep(PAUSE).await;
    }
    turn
}
