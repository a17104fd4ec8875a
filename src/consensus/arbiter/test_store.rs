//! A store in memory for the arbiter's tests. An object's ETag depends only on its content, as in S3.

use std::collections::BTreeMap;
use std::io;
use std::sync::Mutex;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::util::conditional_store::{ConditionalStore, Version, WriteError};
use crate::util::locks::Locked;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Behavior {
    #[default]
    Works,
    /// No read gets a response.
    Hangs,
    IgnoresConditions,
    /// A write takes effect, and fails.
    LosesWriteResponses,
    /// A write fails, and arrives with [`MemoryStore::deliver_delayed_write`].
    DelaysWrites,
}

struct Write {
    name: String,
    content: Bytes,
    expected: Option<Version>,
}

#[derive(Default)]
pub(super) struct MemoryStore {
    objects: Mutex<BTreeMap<String, Bytes>>,
    behavior: Mutex<Behavior>,
    delayed: Mutex<Option<Write>>,
}

fn version_of(content: &[u8]) -> Version {
    Version {
        e_tag: Some(hex::encode(content)),
        generation: None,
    }
}

impl MemoryStore {
    pub fn set_behavior(&self, behavior: Behavior) {
        *self.behavior.locked() = behavior;
    }

    fn behavior(&self) -> Behavior {
        *self.behavior.locked()
    }

    pub fn deliver_delayed_write(&self) -> Result<(), WriteError> {
        let write = self.delayed.locked().take();
        self.apply(write.expect("a write was delayed"))
    }

    fn apply(&self, write: Write) -> Result<(), WriteError> {
        let mut objects = self.objects.locked();
        let current = objects.get(&write.name).map(|content| version_of(content));
        if current != write.expected && self.behavior() != Behavior::IgnoresConditions {
            return Err(WriteError::Conflict);
        }
        objects.insert(write.name, write.content);
        Ok(())
    }
}

impl ConditionalStore for MemoryStore {
    fn location(&self) -> String {
        "memory".to_owned()
    }

    fn read<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Option<(Bytes, Version)>>> {
        Box::pin(async move {
            if self.behavior() == Behavior::Hangs {
                std::future::pending::<()>().await;
            }
            let objects = self.objects.locked();
            let found = objects.get(name);
            Ok(found.map(|content| (content.clone(), version_of(content))))
        })
    }

    fn write<'a>(
        &'a self,
        name: &'a str,
        content: Bytes,
        expected: Option<Version>,
    ) -> BoxFuture<'a, Result<(), WriteError>> {
        let write = Write {
            name: name.to_owned(),
            content,
            expected,
        };
        Box::pin(async move {
            match self.behavior() {
                Behavior::LosesWriteResponses => drop(self.apply(write)),
                Behavior::DelaysWrites => *self.delayed.locked() = Some(write),
                _ => return self.apply(write),
            }
            Err(WriteError::Failed(io::ErrorKind::ConnectionReset.into()))
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<()>> {
        self.objects.locked().remove(name);
        Box::pin(std::future::ready(Ok(())))
    }
}
