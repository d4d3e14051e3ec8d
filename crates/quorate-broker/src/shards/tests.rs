//! The calls and the lease of a worker.
