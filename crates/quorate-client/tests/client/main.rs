//! The client and its connections on real sockets, and its cache of metadata.

mod client;
mod connection;
mod metadata;
