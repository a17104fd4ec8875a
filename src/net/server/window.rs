//! Sizes the HTTP/2 receive window of a client connection by the transfer budget.

use std::time::Duration;

use crate::flow::transfer_budget::{Reservation, TRANSFERS};

/// The window of a nearby client, and of a connection whose distance is unknown.
const DEFAULT_WINDOW_BYTES: u64 = 1 << 20;
/// The window that needs no reservation.
const MIN_WINDOW_BYTES: u64 = 128 << 10;
const MAX_WINDOW_BYTES: u64 = 16 << 20;
/// The upload rate for which a window is sized.
const WINDOW_BYTES_PER_MS: u64 = 200_000;

/// An HTTP/2 receive window, which limits an upload to its size per round trip. hyper fixes the size
/// when the connection starts.
pub(super) struct Window {
    size: u64,
    reservation: Option<Reservation>,
}

impl Default for Window {
    fn default() -> Window {
        Window {
            size: DEFAULT_WINDOW_BYTES,
            reservation: None,
        }
    }
}

impl Window {
    /// Reserves a window for a client with this round-trip time. A distant client takes at most an
    /// eighth of the free budget, to leave enough for later ones.
    pub fn for_round_trip(round_trip: Duration) -> Window {
        let wanted = (round_trip.as_millis() as u64 * WINDOW_BYTES_PER_MS).min(MAX_WINDOW_BYTES);
        let bytes = wanted.min(TRANSFERS.windows.free_bytes() as u64 / 8);
        let reservation = (bytes > DEFAULT_WINDOW_BYTES)
            .then(|| TRANSFERS.windows.try_reserve(bytes))
            .flatten()
            .or_else(|| TRANSFERS.near_windows.try_reserve(DEFAULT_WINDOW_BYTES));
        let reserved = reservation.as_ref().map(Reservation::num_permits);
        Window {
            size: reserved.map_or(MIN_WINDOW_BYTES, |bytes| bytes as u64),
            reservation,
        }
    }

    pub fn size(&self) -> u32 {
        self.size as u32
    }

    /// Returns whether other clients get smaller windows because of this one.
    pub fn is_contended(&self) -> bool {
        match self.reservation {
            None => false,
            Some(_) if self.size > DEFAULT_WINDOW_BYTES => TRANSFERS.windows.is_half_full(),
            Some(_) => TRANSFERS.near_windows.is_half_full(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn windows_follow_the_distance_within_the_budget() {
        let window = |ms| Window::for_round_trip(Duration::from_millis(ms));
        assert_eq!(
            [2, 40, 500].map(|ms| window(ms).size()),
            [1 << 20, 8_000_000, 16 << 20]
        );
        let many = [500; 200].map(window);
        assert_eq!(
            [&many[50], &many[199]].map(Window::size),
            [1 << 20, 128 << 10]
        );
        assert!(many[0].is_contended() && many[50].is_contended() && !many[199].is_contended());
        drop(many);
        assert_eq!(window(500).size(), 16 << 20);
    }
}
