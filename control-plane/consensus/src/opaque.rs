//! Hides a large type from the compiler's search for `Send` and `Sync`.

use std::borrow::Borrow;
use std::ops::Deref;

/// A `Box<T>` that is known to be `Send` and `Sync` without a look at `T`.
///
/// To prove that a future is `Send`, rustc visits every type that the future can reach. It cannot cache the
/// result within functions that have lifetime bounds, such as those of `async_trait`. For a handle that most
/// futures hold, this search can take half of a crate's compile time.
pub struct Opaque<T>(Box<dyn Borrow<T> + Send + Sync>);

impl<T: Send + Sync + 'static> Opaque<T> {
    /// Moves `value` to the heap.
    pub fn new(value: T) -> Opaque<T> {
        Opaque(Box::new(value))
    }
}

impl<T> Deref for Opaque<T> {
    type Target = T;

    fn deref(&self) -> &T {
        (*self.0).borrow()
    }
}
