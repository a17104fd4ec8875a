//! Tracks a node's spawned tasks, so that shutdown can signal them and wait for all of them.

use std::any::Any;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::runtime::Handle;
use tokio::task::{JoinError, JoinHandle};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::util::loop_panics::LoopPanics;
use crate::util::request_id;

/// Futures are boxed so that Tokio's task code is not monomorphized for every future type.
type BoxedFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

tokio::task_local! {
    /// Set during [`forward_blocking_panics`].
    static FORWARDS_PANICS: ();
}

/// Spawns and tracks tasks. Use it instead of `tokio::spawn`, which Clippy rejects. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Tasks {
    tracker: TaskTracker,
    stop: CancellationToken,
    loop_panics: LoopPanics,
}

impl Tasks {
    pub fn new() -> Tasks {
        Tasks::default()
    }

    /// Spawns a task that inherits the caller's request ID, if there is one.
    pub fn spawn<F>(&self, future: F) -> JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        let future: BoxedFuture<F::Output> = Box::pin(future);
        self.tracker.spawn(request_id::propagate(future))
    }

    /// Spawns a task that is canceled at its next await point when the node stops.
    ///
    /// Nothing reports a panic of the task, so a background loop must use `util::loops` instead.
    pub(crate) fn spawn_until_stop<F>(&self, work: F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.spawn_boxed_until_stop(Box::pin(work));
    }

    fn spawn_boxed_until_stop(&self, work: BoxedFuture<()>) {
        let stop = self.stop_token();
        self.spawn(async move {
            tokio::select! {
                () = stop.cancelled() => {}
                () = work => {}
            }
        });
    }

    /// Wraps `future` so that it completes even if the caller is canceled.
    ///
    /// It runs inline while it is awaited, and is spawned as a task only if it is dropped early.
    pub(crate) fn run_to_completion<F>(&self, future: F) -> RunToCompletion<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        RunToCompletion {
            work: Some(Box::pin(request_id::propagate(future))),
            tracker: self.tracker.clone(),
        }
    }

    /// Runs blocking work, such as file or sled I/O, on a blocking thread.
    pub fn spawn_blocking<F, T>(&self, work: F) -> JoinHandle<T>
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
        self.tracker.spawn_blocking(work)
    }

    /// Completes when shutdown begins.
    pub async fn stopped(&self) {
        self.stop.cancelled().await;
    }

    pub fn stop_token(&self) -> CancellationToken {
        self.stop.clone()
    }

    /// Returns the panics of the background loops among these tasks.
    pub(crate) fn loop_panics(&self) -> &LoopPanics {
        &self.loop_panics
    }

    /// Signals every task to stop, and waits until all have finished.
    pub async fn stop_and_wait(&self) {
        self.stop.cancel();
        self.tracker.close();
        self.tracker.wait().await;
    }
}

/// Runs blocking disk I/O on a blocking thread and returns its result.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send> = Box::new(|| Box::new(work()));
    let result = tokio::task::spawn_blocking(work)
        .await
        .map_err(join_error)?;
    *result.downcast().expect("the type that was boxed")
}

/// Runs `work`, in which [`join_error`] continues the panics of blocking threads.
pub(crate) async fn forward_blocking_panics(work: BoxedFuture<()>) {
    FORWARDS_PANICS.scope((), work).await;
}

/// Converts the failure of a blocking thread to the error that a request reports.
///
/// A background loop panics instead. It would retry after an error, on state that the thread may
/// have left half-changed.
pub(crate) fn join_error(error: JoinError) -> io::Error {
    if error.is_panic() && FORWARDS_PANICS.try_with(|()| ()).is_ok() {
        std::panic::resume_unwind(error.into_panic());
    }
    io::Error::other(error)
}

/// The future returned by [`Tasks::run_to_completion`].
pub struct RunToCompletion<T: Send + 'static> {
    work: Option<BoxedFuture<T>>,
    tracker: TaskTracker,
}

impl<T: Send + 'static> Future for RunToCompletion<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        // Taken out while polling, so that `drop` does not spawn a future that panicked.
        let mut work = self.work.take().expect("not polled after its end");
        let polled = work.as_mut().poll(context);
        if polled.is_pending() {
            self.work = Some(work);
        }
        polled
    }
}

impl<T: Send + 'static> Drop for RunToCompletion<T> {
    fn drop(&mut self) {
        if let Some(work) = self.work.take()
            && let Ok(runtime) = Handle::try_current()
        {
            self.tracker.spawn_on(work, &runtime);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn completes_after_caller_is_dropped() {
        let tasks = Tasks::new();
        assert_eq!(tasks.run_to_completion(async { 1 }).await, 1);
        let (start_tx, start_rx) = oneshot::channel::<()>();
        let (done, mut done_rx) = oneshot::channel();
        let mut abandoned = tasks.run_to_completion(async move {
            start_rx.await.unwrap();
            done.send(2).unwrap();
        });
        assert!(futures_util::poll!(&mut abandoned).is_pending());
        drop(abandoned);
        assert!(done_rx.try_recv().is_err());
        start_tx.send(()).unwrap();
        tasks.stop_and_wait().await;
        assert_eq!(done_rx.await, Ok(2));
    }
}
