//! The requests for the arbiter's object, each with a deadline, and the probe of conditional writes.

use std::io;
use std::time::Duration;

use bytes::Bytes;

use crate::consensus::arbiter::record::Record;
use crate::util::conditional_store::{ConditionalStore, Version, WriteError};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// Google Cloud Storage accepts one write a second to an object.
const PROBE_WRITE_INTERVAL: Duration = Duration::from_millis(1100);

/// The reason that the arbiter grants nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Problem {
    #[error("this node lacks the setting `arbiter.store`")]
    NotConfigured,
    #[error("this node has not checked the store yet")]
    Unchecked,
    #[error("a request to the store failed: {0}")]
    Unreachable(String),
    #[error("the object does not exist")]
    Missing,
    #[error("the object is damaged: {0}")]
    Damaged(String),
    #[error("`roadstead recover` has retired the object")]
    Retired,
    #[error("the store accepted a write with an outdated condition")]
    IgnoresConditions,
}

impl From<WriteError> for Problem {
    fn from(error: WriteError) -> Problem {
        Problem::Unreachable(error.to_string())
    }
}

impl From<io::Error> for Problem {
    fn from(error: io::Error) -> Problem {
        Problem::Unreachable(error.to_string())
    }
}

fn name(id: u64) -> String {
    format!("arbiter-{id:016x}.json")
}

async fn with_deadline<T, E: From<io::Error>>(
    request: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    let response = tokio::time::timeout(REQUEST_TIMEOUT, request).await;
    let message = || format!("no response within {REQUEST_TIMEOUT:?}");
    response.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, message()))?
}

/// Reads the object `id`. Fails unless it is intact and in use.
pub(super) async fn read(
    store: &dyn ConditionalStore,
    id: u64,
) -> Result<(Record, Version), Problem> {
    let found = with_deadline(store.read(&name(id))).await?;
    let (content, version) = found.ok_or(Problem::Missing)?;
    // The parser's message could quote the content.
    let record = Record::decode(&content).ok();
    let record = record.filter(|record| record.id == id);
    match record {
        None => Err(Problem::Damaged("it has other content".to_owned())),
        Some(record) if record.is_retired => Err(Problem::Retired),
        Some(record) => Ok((record, version)),
    }
}

/// Replaces the version `expected` of the object, or with `None` creates the object.
pub(super) async fn write(
    store: &dyn ConditionalStore,
    record: &Record,
    expected: Option<Version>,
) -> Result<(), WriteError> {
    with_deadline(store.write(&name(record.id), record.encode(), expected)).await
}

pub(super) async fn delete(store: &dyn ConditionalStore, id: u64) -> io::Result<()> {
    with_deadline(store.delete(&name(id))).await
}

/// Proves on the object `name` that the store accepts a current condition and rejects an outdated one.
pub(super) async fn probe(store: &dyn ConditionalStore, name: &str) -> Result<(), Problem> {
    let write = |expected: Option<Version>| {
        let content = Bytes::from(format!("{:016x}\n", rand::random::<u64>()));
        with_deadline(store.write(name, content, expected))
    };
    let mut found = with_deadline(store.read(name)).await?;
    if found.is_none() {
        write(None).await?;
        tokio::time::sleep(PROBE_WRITE_INTERVAL).await;
        found = with_deadline(store.read(name)).await?;
    }
    let unreadable = || Problem::Unreachable("an object was missing after its creation".to_owned());
    let (_, version) = found.ok_or_else(unreadable)?;
    write(Some(version.clone())).await?;
    tokio::time::sleep(PROBE_WRITE_INTERVAL).await;
    match write(Some(version)).await {
        Err(WriteError::Conflict) => Ok(()),
        Err(error) => Err(error.into()),
        Ok(()) => Err(Problem::IgnoresConditions),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::arbiter::test_store::{Behavior, MemoryStore};

    #[tokio::test(start_paused = true)]
    async fn the_probe_passes_only_if_the_store_rejects_an_outdated_condition() {
        let store = MemoryStore::default();
        assert_eq!(probe(&store, "probe").await, Ok(()));
        assert_eq!(probe(&store, "probe").await, Ok(()), "the object exists");
        store.set_behavior(Behavior::IgnoresConditions);
        for name in ["probe", "new"] {
            assert_eq!(probe(&store, name).await, Err(Problem::IgnoresConditions));
        }
        for behavior in [Behavior::Hangs, Behavior::LosesWriteResponses] {
            store.set_behavior(behavior);
            let result = probe(&store, "probe").await;
            assert!(matches!(result, Err(Problem::Unreachable(_))), "{result:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_missing_damaged_or_foreign_object_is_not_read() {
        let store = MemoryStore::default();
        assert_eq!(read(&store, 1).await, Err(Problem::Missing));
        for (id, content) in [(1, Bytes::from_static(b"{")), (2, Record::new(3).encode())] {
            store.write(&name(id), content, None).await.unwrap();
            let result = read(&store, id).await;
            assert!(matches!(result, Err(Problem::Damaged(_))), "{result:?}");
        }
    }
}
