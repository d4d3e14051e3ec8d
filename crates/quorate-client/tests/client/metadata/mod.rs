//! Tests of a client's metadata with all kinds of responses.

mod random;
mod scenarios;
mod support;
