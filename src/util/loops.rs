//! Runs the background loops of a node, so that none can end unnoticed.
//!
//! Each loop has a name and one of two kinds:
//!
//! - [`Loop::restarting`] is for a loop that only reads, or whose pass is safe to repeat. After a
//!   panic it starts again with a backoff, from a new copy of its initial state.
//! - [`Loop::stopping`] is for any other, above all one that deletes data. A panic may have left
//!   its state half-changed, so it stays stopped until the node restarts.
//!
//! Either way, the status and the metric `loop_panicked` name the loop. A panic never ends the
//! process: its cause may be replicated, and every region would then stop at the same time.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::{Instant, sleep};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::util::backoff::Backoff;
use crate::util::loop_panics::{AfterPanic, LoopPanics};
use crate::util::tasks::{Tasks, forward_blocking_panics};

const RESTART_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
/// The shortest time between two log messages about a pass that keeps failing.
const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// A queue or a socket that outlives the panics of the loop that reads it.
pub(crate) type Source<T> = OwnedMutexGuard<T>;

/// One pass of a periodic loop over its state.
type Pass<S> = fn(&mut S) -> BoxFuture<'_, anyhow::Result<()>>;

/// Starts a loop's body, at first and after each panic.
type Start = Box<dyn FnMut() -> BoxFuture<'static, ()> + Send>;

/// A background loop that has not started yet.
#[must_use = "`every`, `run` or `consume` starts the loop"]
pub(crate) struct Loop {
    tasks: Tasks,
    name: String,
    after_panic: AfterPanic,
    /// Resolves to whether the loop should start.
    ready: BoxFuture<'static, bool>,
    stop: CancellationToken,
    /// Whether `stop` cancels the body at its next await point.
    is_cancelable: bool,
    delays_first_pass: bool,
}

impl Loop {
    /// Declares a loop that restarts after a panic.
    pub fn restarting(tasks: &Tasks, name: &str) -> Loop {
        Loop::new(tasks, name, AfterPanic::Restarted)
    }

    /// Declares a loop that stays stopped after a panic.
    pub fn stopping(tasks: &Tasks, name: &str) -> Loop {
        Loop::new(tasks, name, AfterPanic::Stopped)
    }

    fn new(tasks: &Tasks, name: &str, after_panic: AfterPanic) -> Loop {
        Loop {
            tasks: tasks.clone(),
            name: name.to_owned(),
            after_panic,
            ready: std::future::ready(true).boxed(),
            stop: tasks.stop_token(),
            is_cancelable: true,
            delays_first_pass: true,
        }
    }

    /// Starts the loop once `ready` returns `true`, and never if it returns `false`.
    pub fn after(mut self, ready: impl Future<Output = bool> + Send + 'static) -> Loop {
        self.ready = ready.boxed();
        self
    }

    /// Makes [`Self::every`] run its first pass without waiting for the interval.
    pub fn starting_now(mut self) -> Loop {
        self.delays_first_pass = false;
        self
    }

    /// Ends the loop with `stop`, which must be a child of the node's stop token, without canceling
    /// its body. [`Self::every`] completes the current pass. Any other body must watch `stop` itself.
    pub fn finishing_on(mut self, stop: &CancellationToken) -> Loop {
        (self.stop, self.is_cancelable) = (stop.clone(), false);
        self
    }

    /// Returns the loop, and a guard that cancels it when it is dropped.
    pub fn with_guard(mut self) -> (Loop, DropGuard) {
        self.stop = self.stop.child_token();
        let guard = self.stop.clone().drop_guard();
        (self, guard)
    }

    /// Calls `pass` repeatedly, and waits for `interval` between two calls. The passes share one copy
    /// of `state`. A failed pass is logged, and the next one retries.
    pub fn every<S: Clone + Send + 'static>(self, interval: Duration, state: S, pass: Pass<S>) {
        self.every_with(interval, move || state.clone(), pass);
    }

    /// Like [`Self::every`], for a `pass` that never waits. Its state is what it has captured.
    pub fn every_sync<P>(self, interval: Duration, pass: P)
    where
        P: FnMut() -> anyhow::Result<()> + Clone + Send + 'static,
    {
        self.every(interval, pass, |pass| std::future::ready(pass()).boxed());
    }

    /// Like [`Self::every`], but calls `create` for the state, at first and after each panic.
    pub fn every_with<S: Send + 'static>(
        self,
        interval: Duration,
        create: impl Fn() -> S + Send + 'static,
        pass: Pass<S>,
    ) {
        let first_delay = self.delays_first_pass.then_some(interval);
        let handles = (self.name.clone(), self.stop.clone());
        self.run(handles, move |(name, stop)| {
            let mut state = create();
            async move {
                let (mut delay, mut log) = (first_delay, FailureLog::default());
                loop {
                    if let Some(delay) = delay.replace(interval)
                        && stop.run_until_cancelled(sleep(delay)).await.is_none()
                    {
                        return;
                    }
                    log.record(&name, pass(&mut state).await);
                }
            }
        });
    }

    /// Runs `body`, a loop with its own schedule, on a copy of `state`.
    pub fn run<S, F>(self, state: S, body: impl Fn(S) -> F + Send + 'static)
    where
        S: Clone + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let tasks = self.tasks.clone();
        tasks.spawn(self.supervise(Box::new(move || body(state.clone()).boxed())));
    }

    /// Like [`Self::run`], for a `body` that reads from `source`.
    pub fn consume<S, T, F>(self, state: S, source: T, body: fn(S, Source<T>) -> F)
    where
        S: Clone + Send + 'static,
        T: Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let source = Arc::new(Mutex::new(source));
        self.run((state, source), move |(state, source)| async move {
            body(state, source.lock_owned().await).await;
        });
    }

    /// Returns a future that runs the loop until its body returns, it stays stopped, or it is canceled.
    fn supervise(self, mut start: Start) -> BoxFuture<'static, ()> {
        let (name, after_panic, ready, stop) = (self.name, self.after_panic, self.ready, self.stop);
        let (panics, cancel) = (self.tasks.loop_panics().clone(), stop.clone());
        let run = async move {
            if stop.run_until_cancelled(ready).await == Some(false) {
                return;
            }
            loop {
                let body = async {
                    assert!(!panics.is_injected(&name, after_panic), "injected fault");
                    forward_blocking_panics(start()).await;
                };
                // The body's own state is dropped, and a lock that it held stays poisoned.
                if AssertUnwindSafe(body).catch_unwind().await.is_ok() {
                    return;
                }
                let delay = RESTART_BACKOFF.delay(report_panic(&panics, &name, after_panic));
                if after_panic == AfterPanic::Stopped
                    || stop.run_until_cancelled(sleep(delay)).await.is_none()
                {
                    return;
                }
            }
        };
        if self.is_cancelable {
            cancel.run_until_cancelled_owned(run).map(drop).boxed()
        } else {
            run.boxed()
        }
    }
}

/// Runs `body`, a blocking loop that stays stopped after a panic, on a new thread. Shutdown does not
/// wait for the thread, which may hang on a disk.
pub(crate) fn spawn_thread(
    tasks: &Tasks,
    name: &'static str,
    body: impl FnOnce() + Send + 'static,
) {
    let panics = tasks.loop_panics().clone();
    let run = move || {
        let body = || {
            assert!(
                !panics.is_injected(name, AfterPanic::Stopped),
                "injected fault"
            );
            body();
        };
        if catch_unwind(AssertUnwindSafe(body)).is_err() {
            report_panic(&panics, name, AfterPanic::Stopped);
        }
    };
    let thread = std::thread::Builder::new().name(name.to_owned());
    thread.spawn(run).expect("the process can start a thread");
}

/// Records and logs a panic, whose message the panic hook has printed. Returns the number of recent
/// panics of the loop.
fn report_panic(panics: &LoopPanics, name: &str, after_panic: AfterPanic) -> u32 {
    let outcome = match after_panic {
        AfterPanic::Restarted => "restarting it",
        AfterPanic::Stopped => "it stays stopped until this node restarts",
    };
    tracing::error!(name, "background loop panicked; {outcome}");
    panics.record(name, after_panic)
}

/// Logs the failed passes of one loop without flooding the log.
#[derive(Default)]
struct FailureLog {
    /// The number of consecutive failures.
    failures: u64,
    logged_at: Option<Instant>,
}

impl FailureLog {
    /// Returns whether it logged a failure.
    fn record(&mut self, name: &str, result: anyhow::Result<()>) -> bool {
        let Err(error) = result else {
            if std::mem::take(self).failures > 0 {
                tracing::info!(name, "background loop works again");
            }
            return false;
        };
        self.failures += 1;
        let logged_at = self.logged_at;
        let is_due = logged_at.is_none_or(|at| at.elapsed() >= FAILURE_LOG_INTERVAL);
        if is_due {
            self.logged_at = Some(Instant::now());
            let (failures, error) = (self.failures, format!("{error:#}"));
            tracing::warn!(name, failures, error, "background loop failed; will retry");
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use tokio::sync::mpsc;

    use super::*;
    use crate::util::loop_panics::REPORT_PERIOD;
    use crate::util::tasks::blocking;

    const SECOND: Duration = Duration::from_secs(1);

    fn reported(tasks: &Tasks) -> Vec<(String, AfterPanic, u32)> {
        let current = tasks.loop_panics().current().into_iter();
        current.map(|it| (it.name, it.state, it.panics)).collect()
    }

    /// Starts `declared` with a pass that sends its number, and panics in its third call.
    fn count_passes(declared: Loop) -> mpsc::UnboundedReceiver<u32> {
        let (sender, passes) = mpsc::unbounded_channel();
        let state = (0, Arc::new(AtomicU32::new(0)), sender);
        declared.every(SECOND, state, |(pass, calls, sender)| {
            *pass += 1;
            assert_ne!(calls.fetch_add(1, Ordering::Relaxed), 2, "injected fault");
            async { Ok(sender.send(*pass)?) }.boxed()
        });
        passes
    }

    #[tokio::test(start_paused = true)]
    async fn restarting_loop_resumes_from_its_initial_state() {
        let tasks = Tasks::new();
        let mut passes = count_passes(Loop::restarting(&tasks, "gauges"));
        for expected in [1, 2, 1, 2, 3] {
            assert_eq!(passes.recv().await, Some(expected));
        }
        let restarted = ("gauges".to_owned(), AfterPanic::Restarted, 1);
        assert_eq!(reported(&tasks), [restarted]);
        sleep(REPORT_PERIOD).await;
        assert_eq!(reported(&tasks), []);
        tasks.stop_and_wait().await;
    }

    #[tokio::test(start_paused = true)]
    async fn stopping_loop_stays_stopped_and_reported() {
        let tasks = Tasks::new();
        let mut passes = count_passes(Loop::stopping(&tasks, "gc"));
        for expected in [Some(1), Some(2), None] {
            assert_eq!(passes.recv().await, expected);
        }
        sleep(2 * REPORT_PERIOD).await;
        assert_eq!(
            reported(&tasks),
            [("gc".to_owned(), AfterPanic::Stopped, 1)]
        );
        assert!(tasks.loop_panics().is_stopped("gc"));
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_panics_back_off_and_do_not_delay_shutdown() {
        let (tasks, started) = (Tasks::new(), Instant::now());
        let (sender, mut starts) = mpsc::unbounded_channel();
        let declared = Loop::restarting(&tasks, "repair").finishing_on(&tasks.stop_token());
        declared.run(sender, move |sender| async move {
            sender.send(started.elapsed().as_secs()).unwrap();
            panic!("injected fault");
        });
        for expected in [0, 1, 3, 7, 15, 31, 63, 123, 183] {
            assert_eq!(starts.recv().await, Some(expected));
        }
        tasks.stop_and_wait().await;
        assert_eq!(started.elapsed().as_secs(), 183);
        assert_eq!(reported(&tasks)[0].2, 9);
    }

    #[tokio::test(start_paused = true)]
    async fn queue_outlives_a_panic_of_its_consumer() {
        let tasks = Tasks::new();
        let ((requests, queue), (done, mut results)) = (mpsc::channel(4), mpsc::channel(4));
        Loop::restarting(&tasks, "queue").consume(done, queue, |done, mut queue| async move {
            while let Some(divisor) = queue.recv().await {
                done.send(12_u32 / divisor).await.unwrap();
            }
        });
        for divisor in [3_u32, 0, 4] {
            requests.send(divisor).await.unwrap();
        }
        assert_eq!(
            [results.recv().await, results.recv().await],
            [Some(4), Some(3)]
        );
    }

    #[tokio::test]
    async fn panic_on_a_blocking_thread_stops_the_loop_that_waits_for_it() {
        let tasks = Tasks::new();
        let (sender, mut continued) = mpsc::unbounded_channel();
        let delete = || blocking::<()>(|| panic!("injected fault"));
        Loop::stopping(&tasks, "gc").run(sender, move |sender| async move {
            sender.send(delete().await.is_ok()).unwrap();
        });
        assert_eq!(continued.recv().await, None);
        assert!(tasks.loop_panics().is_stopped("gc"));
        assert!(delete().await.is_err(), "a request gets an error");
    }

    #[tokio::test(start_paused = true)]
    async fn guard_and_readiness_limit_a_loop() {
        let tasks = Tasks::new();
        let mut passes = count_passes(Loop::restarting(&tasks, "a").after(async { false }));
        assert_eq!(passes.recv().await, None);

        let (declared, guard) = Loop::restarting(&tasks, "b").starting_now().with_guard();
        let (mut passes, started) = (count_passes(declared), Instant::now());
        assert_eq!(passes.recv().await, Some(1));
        assert_eq!(started.elapsed(), Duration::ZERO);
        drop(guard);
        assert_eq!(passes.recv().await, None);
        assert_eq!(reported(&tasks), []);
    }

    #[tokio::test(start_paused = true)]
    async fn lasting_failure_is_logged_once_a_minute() {
        let mut log = FailureLog::default();
        let mut is_logged = |result| log.record("a", result);
        let failure = || Err(anyhow::anyhow!("injected fault"));
        assert!(is_logged(failure()) && !is_logged(failure()));
        sleep(FAILURE_LOG_INTERVAL).await;
        assert!(is_logged(failure()) && !is_logged(failure()));
        assert!(!is_logged(Ok(())) && is_logged(failure()));
    }
}
