//! Decides how many images an import copies concurrently.
//!
//! Every image starts in one of a few *lanes*. A large image is limited by bandwidth, and keeps its
//! lane. A small image mostly waits for round trips between the cluster's regions, so it exchanges
//! its lane for a share of a byte budget, and the next image starts. An import therefore reads ahead
//! only while it finds small images.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};

/// The number of images that a transfer copies concurrently, whatever their size.
pub(super) const LANES: usize = 6;
/// The number of blobs that an image in a lane copies concurrently. Other images copy one at a time.
pub(super) const BLOBS_PER_LANE: usize = 3;
/// The most blob bytes that an image outside a lane sends.
const MAX_SMALL_IMAGE_BYTES: u32 = 4 << 20;
/// The most blob bytes of all images outside the lanes. A slow link between regions must replicate
/// them before their manifest pushes time out.
const MAX_BUDGET_BYTES: u32 = 16 << 20;

/// The lanes and the byte budget of one transfer.
pub(super) struct Lanes {
    free: Arc<Semaphore>,
    /// One permit for each byte.
    budget: Arc<Semaphore>,
    is_throttled: AtomicBool,
}

impl Lanes {
    /// Creates the lanes. With a bandwidth limit other than 0, the budget is at most one second of it.
    pub fn new(bytes_per_second: u64) -> Lanes {
        let budget: u64 = match bytes_per_second {
            0 => MAX_BUDGET_BYTES.into(),
            rate => rate.min(MAX_BUDGET_BYTES.into()),
        };
        Lanes {
            free: Arc::new(Semaphore::new(LANES)),
            budget: Arc::new(Semaphore::new(budget as usize)),
            is_throttled: AtomicBool::new(false),
        }
    }

    /// Makes every image keep its lane from now on.
    pub fn throttle(&self) {
        self.is_throttled.store(true, Ordering::Relaxed);
    }

    async fn lane(&self) -> Permit {
        let permit = self.free.clone().acquire_owned().await;
        Permit::Lane {
            _lane: permit.expect("the semaphore is never closed"),
        }
    }

    fn share(&self, bytes: u64) -> Option<Permit> {
        let bytes = u32::try_from(bytes).ok();
        let bytes = bytes.filter(|bytes| *bytes <= MAX_SMALL_IMAGE_BYTES)?;
        let permit = self.budget.clone().try_acquire_many_owned(bytes).ok()?;
        Some(Permit::Share { _bytes: permit })
    }

    /// Waits for a lane. Images get theirs in the order of their calls.
    pub async fn enter(self: Arc<Lanes>) -> Ticket {
        let permit = Some(self.lane().await);
        Ticket {
            lanes: self,
            state: Mutex::new(State { permit, bytes: 0 }),
        }
    }
}

enum Permit {
    Lane { _lane: OwnedSemaphorePermit },
    Share { _bytes: OwnedSemaphorePermit },
}

struct State {
    /// `None` while the image waits for a lane.
    permit: Option<Permit>,
    /// The blob bytes of the image's manifests so far.
    bytes: u64,
}

/// The lane or the share of one image, which is released on drop.
pub(super) struct Ticket {
    lanes: Arc<Lanes>,
    state: Mutex<State>,
}

impl Ticket {
    /// Adds `bytes` to the size of the image. A small image leaves its lane, and one that has outgrown
    /// its share waits for a lane. Returns how many blobs the image may copy concurrently.
    pub async fn reserve(&self, bytes: u64) -> usize {
        let (lanes, mut state) = (&self.lanes, self.state.lock().await);
        state.bytes = state.bytes.saturating_add(bytes);
        if matches!(state.permit, Some(Permit::Lane { .. })) {
            // While a lane is free, no image waits for this one.
            if lanes.free.available_permits() == 0
                && !lanes.is_throttled.load(Ordering::Relaxed)
                && let Some(share) = lanes.share(state.bytes)
            {
                state.permit = Some(share);
            }
        } else {
            state.permit = None;
            let permit = match lanes.share(state.bytes) {
                Some(share) => share,
                None => lanes.lane().await,
            };
            state.permit = Some(permit);
        }
        match state.permit {
            Some(Permit::Lane { .. }) => BLOBS_PER_LANE,
            _ => 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    /// Starts images of `bytes` each, until one has to wait or 100 have started.
    fn start(lanes: &Arc<Lanes>, bytes: u64) -> Vec<Ticket> {
        let mut tickets = Vec::new();
        while tickets.len() < 100
            && let Some(ticket) = lanes.clone().enter().now_or_never()
        {
            ticket.reserve(bytes).now_or_never().unwrap();
            tickets.push(ticket);
        }
        tickets
    }

    #[test]
    fn the_number_of_concurrent_images_depends_on_their_size_and_the_bandwidth() {
        for (rate, bytes, images) in [
            (0, 20_000, 100),
            (0, 1 << 20, LANES + 16),
            (0, 5 << 20, LANES),
            (0, u64::MAX, LANES),
            (100_000, 20_000, LANES + 5),
            (2000, 20_000, LANES),
        ] {
            let tickets = start(&Arc::new(Lanes::new(rate)), bytes);
            assert_eq!(tickets.len(), images, "{bytes} bytes at {rate}");
        }
    }

    #[test]
    fn small_images_keep_their_lanes_after_a_rate_limit() {
        let lanes = Arc::new(Lanes::new(0));
        lanes.throttle();
        assert_eq!(start(&lanes, 1).len(), LANES);
    }

    #[test]
    fn an_image_that_outgrows_its_share_waits_for_a_lane() {
        let lanes = Arc::new(Lanes::new(0));
        let mut tickets = start(&lanes, 1 << 20);
        let (in_lane, small) = (tickets.pop().unwrap(), tickets.pop().unwrap());
        assert_eq!(small.reserve(0).now_or_never(), Some(1));
        let mut growing = Box::pin(small.reserve(1 << 30));
        assert_eq!(growing.as_mut().now_or_never(), None);
        drop(in_lane);
        assert_eq!(growing.now_or_never(), Some(BLOBS_PER_LANE));
    }
}
