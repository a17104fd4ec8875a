//! Simulated broken and slow links for drills.
//!
//! A fault affects the direct connections that this node dials, in both directions of data, so a
//! drill sets it on both ends of a link. Every fault expires, and none survives a restart.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

use crate::model::topology::NodeId;
use crate::net::peers::connect::Io;
use crate::util::locks::Locked;

/// How often a blocked connection checks whether its link is still broken.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A slow link sends this much of its traffic in one burst. Timers are too coarse to pace each
/// write.
const BURST_DURATION: Duration = Duration::from_millis(20);

/// A simulated fault of the direct link to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkFault {
    /// No data passes, and connection attempts hang.
    Broken,
    /// All connections share this rate, in each direction.
    Slow { bytes_per_second: u64 },
}

/// The simulated faults of this node's links. Cheap to clone.
#[derive(Clone, Default)]
pub struct LinkFaults {
    faults: Arc<Mutex<BTreeMap<NodeId, ActiveFault>>>,
}

struct ActiveFault {
    fault: LinkFault,
    until: Instant,
    /// For each [`Direction`], when a slow link will have carried the bytes admitted so far.
    busy_until: [Instant; 2],
}

#[derive(Clone, Copy)]
enum Direction {
    Read,
    Write,
}

impl LinkFaults {
    /// Applies `fault` to the links to `peers` until the given time. Replaces their earlier faults.
    pub fn set(&self, peers: &[NodeId], fault: LinkFault, until: Instant) {
        let mut faults = self.faults.locked();
        faults.retain(|_, active| Instant::now() < active.until);
        for peer in peers {
            // A renewal keeps the backlog of a slow link.
            let earlier = faults.get(peer).filter(|earlier| earlier.fault == fault);
            let busy_until = earlier.map_or([Instant::now(); 2], |earlier| earlier.busy_until);
            let active = ActiveFault {
                fault,
                until,
                busy_until,
            };
            faults.insert(*peer, active);
        }
    }

    /// Ends all faults.
    pub fn clear(&self) {
        self.faults.locked().clear();
    }

    /// Runs `connect` once the link to `peer` is not broken, and subjects the stream to that link's
    /// faults.
    pub(super) async fn apply(
        &self,
        peer: NodeId,
        connect: impl Future<Output = io::Result<Box<dyn Io>>>,
    ) -> io::Result<Box<dyn Io>> {
        while self.fault(peer) == Some(LinkFault::Broken) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(Box::new(FaultyStream {
            inner: connect.await?,
            faults: self.clone(),
            peer,
            delays: [None, None],
        }))
    }

    fn fault(&self, peer: NodeId) -> Option<LinkFault> {
        let faults = self.faults.locked();
        let active = faults.get(&peer)?;
        (Instant::now() < active.until).then_some(active.fault)
    }

    /// Charges `bytes` to a slow link. Returns the time until which the connection must pause.
    fn charge(&self, peer: NodeId, direction: Direction, bytes: usize) -> Option<Instant> {
        let mut faults = self.faults.locked();
        let active = faults.get_mut(&peer)?;
        let LinkFault::Slow { bytes_per_second } = active.fault else {
            return None;
        };
        let now = Instant::now();
        let cost = Duration::from_secs_f64(bytes as f64 / bytes_per_second.max(1) as f64);
        let busy_until = &mut active.busy_until[direction as usize];
        *busy_until = now.max(*busy_until) + cost;
        let resume_at = active.until.min(*busy_until);
        (resume_at > now + BURST_DURATION).then(|| resume_at - BURST_DURATION)
    }
}

/// A direct connection to `peer` that obeys the link's current fault.
struct FaultyStream {
    inner: Box<dyn Io>,
    faults: LinkFaults,
    peer: NodeId,
    /// For each [`Direction`], the pause before the next transfer.
    delays: [Option<Pin<Box<Sleep>>>; 2],
}

impl FaultyStream {
    /// Waits until data may pass. Returns the maximum number of bytes if the link is slow.
    fn poll_admit(&mut self, cx: &mut Context<'_>, direction: Direction) -> Poll<Option<usize>> {
        let delay = &mut self.delays[direction as usize];
        loop {
            if let Some(sleep) = delay {
                ready!(sleep.as_mut().poll(cx));
                *delay = None;
            }
            match self.faults.fault(self.peer) {
                None => return Poll::Ready(None),
                Some(LinkFault::Slow { bytes_per_second }) => {
                    let burst = bytes_per_second as f64 * BURST_DURATION.as_secs_f64();
                    return Poll::Ready(Some((burst as usize).max(1)));
                }
                Some(LinkFault::Broken) => {
                    *delay = Some(Box::pin(tokio::time::sleep(POLL_INTERVAL)));
                }
            }
        }
    }

    fn charge(&mut self, direction: Direction, bytes: usize) {
        let resume_at = self.faults.charge(self.peer, direction, bytes);
        self.delays[direction as usize] =
            resume_at.map(|at| Box::pin(tokio::time::sleep_until(at)));
    }
}

impl AsyncRead for FaultyStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Some(limit) = ready!(self.poll_admit(cx, Direction::Read)) else {
            return Pin::new(&mut self.inner).poll_read(cx, buf);
        };
        let mut limited = ReadBuf::new(buf.initialize_unfilled_to(limit.min(buf.remaining())));
        ready!(Pin::new(&mut self.inner).poll_read(cx, &mut limited))?;
        let read = limited.filled().len();
        buf.advance(read);
        self.charge(Direction::Read, read);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for FaultyStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Some(limit) = ready!(self.poll_admit(cx, Direction::Write)) else {
            return Pin::new(&mut self.inner).poll_write_vectored(cx, bufs);
        };
        let first = bufs.iter().find(|buf| !buf.is_empty());
        let limited = first.map_or(&[][..], |buf| &buf[..limit.min(buf.len())]);
        let written = ready!(Pin::new(&mut self.inner).poll_write(cx, limited))?;
        self.charge(Direction::Write, written);
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

    use super::*;

    const PEER: NodeId = NodeId(2);
    const SECOND: Duration = Duration::from_secs(1);

    async fn connect(faults: &LinkFaults, peer: NodeId) -> (Box<dyn Io>, DuplexStream) {
        let (near, far) = tokio::io::duplex(1 << 20);
        let near = faults.apply(peer, async { Ok(Box::new(near) as Box<dyn Io>) });
        (near.await.unwrap(), far)
    }

    #[tokio::test(start_paused = true)]
    async fn broken_link_blocks_data_and_dials_until_it_expires() {
        let (faults, start) = (LinkFaults::default(), Instant::now());
        let (mut near, mut far) = connect(&faults, PEER).await;
        far.write_u8(1).await.unwrap();
        faults.set(&[PEER], LinkFault::Broken, start + 5 * SECOND);
        connect(&faults, NodeId(3)).await;
        assert_eq!(start.elapsed(), Duration::ZERO, "other links work");
        assert_eq!(near.read_u8().await.unwrap(), 1);
        assert_eq!(start.elapsed().as_secs(), 5);
        faults.set(&[PEER], LinkFault::Broken, start + 8 * SECOND);
        near.write_u8(2).await.unwrap();
        assert_eq!(start.elapsed().as_secs(), 8);
        faults.set(&[PEER], LinkFault::Broken, start + 11 * SECOND);
        connect(&faults, PEER).await;
        assert_eq!(start.elapsed().as_secs(), 11);
        faults.set(&[PEER], LinkFault::Broken, start + 60 * SECOND);
        faults.clear();
        near.write_u8(3).await.unwrap();
        assert_eq!(start.elapsed().as_secs(), 11);
    }

    #[tokio::test(start_paused = true)]
    async fn connections_share_a_slow_link_in_each_direction() {
        let (faults, start) = (LinkFaults::default(), Instant::now());
        let bytes_per_second = 100_000;
        let slow = LinkFault::Slow { bytes_per_second };
        faults.set(&[PEER], slow, start + 60 * SECOND);
        let data = vec![7; 200_000];
        let echo = || async {
            let (mut near, mut far) = connect(&faults, PEER).await;
            near.write_all(&data).await.unwrap();
            far.write_all(&data).await.unwrap();
            let mut received = vec![0; data.len()];
            near.read_exact(&mut received).await.unwrap();
            assert_eq!(received, data);
        };
        tokio::join!(echo(), echo());
        let seconds = start.elapsed().as_secs_f64();
        assert!((7.5..8.5).contains(&seconds), "{seconds}");
    }
}
