//! Sizes the buffers of a client connection by the transfer budget.

use std::time::Duration;

use socket2::SockRef;
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

use crate::util::transfer_budget::{Reservation, TRANSFERS};

/// The limit of unsent data while the budget is tight. It applies to rustls and to the kernel
/// separately.
const TIGHT_BYTES: u32 = 16 << 10;
/// The limit of unsent data in rustls while the budget is not tight.
const TLS_BYTES: u32 = 64 << 10;
const MIN_WINDOW_BYTES: u64 = 1 << 20;
const MAX_WINDOW_BYTES: u64 = 16 << 20;
/// The upload rate for which a window is sized.
const WINDOW_BYTES_PER_MS: u64 = 200_000;

/// A stream that can limit its unsent data.
pub(super) trait SendBuffer {
    fn set_tight(&mut self, is_tight: bool);
}

impl SendBuffer for TcpStream {
    /// The kernel's buffer counts toward a container's memory limit. Data in flight is not limited.
    fn set_tight(&mut self, is_tight: bool) {
        // Zero selects the system's default, which also stays in place after a failure.
        let _ = SockRef::from(&*self).set_tcp_notsent_lowat(if is_tight { TIGHT_BYTES } else { 0 });
    }
}

impl SendBuffer for TlsStream<TcpStream> {
    fn set_tight(&mut self, is_tight: bool) {
        let (tcp, tls) = self.get_mut();
        tcp.set_tight(is_tight);
        tls.set_buffer_limit(Some(if is_tight { TIGHT_BYTES } else { TLS_BYTES } as usize));
    }
}

/// An HTTP/2 receive window, which limits an upload to its size per round trip. hyper fixes the size
/// when the connection starts.
#[derive(Default)]
pub(super) struct Window(Option<Reservation>);

impl Window {
    /// Reserves a window for a client with this round-trip time. It takes at most an eighth of the
    /// free budget, to leave enough for later clients. The minimum window needs no reservation.
    pub fn for_round_trip(round_trip: Duration) -> Window {
        let wanted = (round_trip.as_millis() as u64 * WINDOW_BYTES_PER_MS).min(MAX_WINDOW_BYTES);
        let bytes = wanted.min(TRANSFERS.windows.free_bytes() as u64 / 8);
        Window(
            (bytes > MIN_WINDOW_BYTES)
                .then(|| TRANSFERS.windows.try_reserve(bytes))
                .flatten(),
        )
    }

    pub fn size(&self) -> u32 {
        self.0.as_ref().map_or(MIN_WINDOW_BYTES as u32, |reserved| {
            reserved.num_permits() as u32
        })
    }

    /// Returns whether other clients get smaller windows because of this one.
    pub fn is_contended(&self) -> bool {
        self.0.is_some() && TRANSFERS.windows.is_half_full()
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
        let many = [500; 100].map(window);
        assert_eq!(many[99].size(), 1 << 20);
        assert!(many[0].is_contended() && !many[99].is_contended());
        drop(many);
        assert_eq!(window(500).size(), 16 << 20);
    }
}
