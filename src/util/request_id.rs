//! Request IDs, which correlate all work done for one client request.
//!
//! The ID is returned to the client, added to every log line and sent with every peer call. A task
//! that is spawned through `Tasks` inherits the ID of its parent.

use std::fmt;
use std::str::FromStr;

use http::HeaderMap;
use tokio::task::futures::TaskLocalFuture;
use tracing::instrument::Instrumented;
use tracing::{Instrument, Span};

use crate::util::traces;

/// A random request ID. Clients, logs and peers see it as 16 hex digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RequestId(u64);

tokio::task_local! {
    static CURRENT: Option<RequestId>;
}

impl RequestId {
    pub fn random() -> RequestId {
        RequestId(rand::random())
    }

    /// Returns the ID of the request that the current task serves, or `None` in background work.
    pub fn current() -> Option<RequestId> {
        CURRENT.try_with(|id| *id).ok().flatten()
    }

    /// Creates the request's span. `from` is the calling client or node, and `headers` may carry
    /// its trace context.
    pub fn span(self, from: &str, headers: &HeaderMap) -> Span {
        // Error level, so that no filter drops the ID from a line that is logged.
        let span = tracing::error_span!("request", id = %self, from);
        // Continues the caller's distributed trace, if it sent one.
        traces::go_on(&span, headers);
        span
    }

    /// Runs `future` inside `span`, with this ID as the current request ID.
    pub fn scope<F: Future>(
        self,
        span: Span,
        future: F,
    ) -> Instrumented<TaskLocalFuture<Option<RequestId>, F>> {
        CURRENT.scope(Some(self), future).instrument(span)
    }
}

/// Wraps `future` so that it inherits the caller's request ID and span.
pub(crate) fn propagate<F: Future>(
    future: F,
) -> Instrumented<TaskLocalFuture<Option<RequestId>, F>> {
    CURRENT
        .scope(RequestId::current(), future)
        .in_current_span()
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for RequestId {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<RequestId, Self::Err> {
        u64::from_str_radix(text, 16).map(RequestId)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::util::tasks::Tasks;

    #[tokio::test]
    async fn spawned_task_inherits_request_id() {
        assert_eq!(RequestId::current(), None);
        let (id, tasks) = (RequestId::random(), Tasks::new());
        let span = id.span("client", &HeaderMap::new());
        let spawned = id.scope(span, async {
            assert_eq!(RequestId::current(), Some(id));
            tasks.spawn(async { RequestId::current() }).await.unwrap()
        });
        assert_eq!(spawned.await, Some(id));
        let unscoped = tasks.spawn(async { RequestId::current() }).await.unwrap();
        assert_eq!(unscoped, None);
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!(id.to_string().len(), 16);
    }
}
