//! A reference-counted pointer that hides the fields of its target from the compiler.
//!
//! To prove that a future is `Send`, the compiler visits every type that the future can reach, and
//! repeats this for each task and handler. A node's handles reach thousands of types. The proof
//! stops at a trait object, so those handles use [`Shared`] instead of `Arc`. For the same
//! reason, large futures with many callers are boxed.

use std::ops::Deref;
use std::sync::Arc;

/// An `Arc<T>` whose `Send` and `Sync` are proven once, in [`share`].
pub(crate) type Shared<T> = Arc<dyn Deref<Target = T> + Send + Sync>;

/// Moves `value` into a new [`Shared`].
pub(crate) fn share<T: Send + Sync + 'static>(value: T) -> Shared<T> {
    Arc::new(Box::new(value))
}
