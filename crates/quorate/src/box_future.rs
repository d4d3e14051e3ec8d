//! Keeps large futures out of the crates that await them.
//!
//! The body of an `async fn` is compiled in each crate that awaits it, together with everything
//! that the body awaits, spawns or drops. A function without type parameters that returns a
//! [`BoxFuture`] is compiled only here. Each call allocates, so this suits rare work, such as
//! starting and stopping a node.

use std::pin::Pin;

pub(crate) type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;
