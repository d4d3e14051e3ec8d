//! Kafka's binary formats: RPC messages, metadata and control records, record batches, snapshots.
//!
//! A program that talks to Kafka, or reads Kafka's metadata log, must encode and decode many
//! message types in many versions. Use this crate for that job if you write a client, broker, proxy
//! or inspection tool.
//!
//! Every message is a plain struct with public fields in wire order. The crate works with Kafka 4.0
//! to 4.4: it has the message versions of Kafka 4.2, plus the few additions of 4.3 and 4.4 that a
//! controller needs. It produces the same bytes as Kafka, does no I/O and reads no clock.
//!
//! - [`codec`]: encoding and decoding, and the derive macros, which you can also use for your own
//!   records;
//! - [`messages`]: the requests, responses, headers and frames of 53 Kafka APIs, and of one
//!   additional API that carries requests to user-defined managers;
//! - [`records`]: Kafka's 27 metadata records, one additional record for user-defined tables, and
//!   the frame that prefixes a record with its type and version;
//! - [`control`]: Raft's control records;
//! - [`extensions`]: what quorate adds to Kafka's messages;
//! - [`batch`]: record batches, version 2;
//! - [`snapshot`]: snapshot files;
//! - `json` (feature `json`): records as JSON.
//!
//! Malformed input never causes a panic, and decoding allocates at most eight times the input's
//! size plus 16 KiB, or 16 times for a response. Unknown error codes, enum values and tagged fields
//! are preserved.
//!
//! # Example
//!
//! A node asks a peer which API versions the peer supports, and decodes the response:
//!
//! ```
//! use quorate_protocol::messages::{
//!     ApiKey, ApiVersionsRequest, ApiVersionsResponse, RequestHeader, api_versions::ApiVersion,
//!     decode_response, encode_request, encode_response,
//! };
//! use quorate_protocol::types::ErrorCode;
//!
//! let header = RequestHeader {
//!     api_key: ApiKey::ApiVersions.code(),
//!     api_version: 4,
//!     correlation_id: 1,
//!     client_id: Some("raft-client-1".into()),
//!     ..Default::default()
//! };
//! let body = ApiVersionsRequest {
//!     client_software_name: "quorate".into(),
//!     client_software_version: "0.1.0".into(),
//!     ..Default::default()
//! };
//! let frame = encode_request(&header, &body)?;
//! assert_eq!(frame[..8], [0, 18, 0, 4, 0, 0, 0, 1]);
//!
//! let vote = ApiVersion { api_key: 52, min_version: 0, max_version: 2, ..Default::default() };
//! let response = ApiVersionsResponse { api_keys: vec![vote], ..Default::default() };
//! let frame = encode_response(ApiKey::ApiVersions, 4, 1, &response)?;
//! let (header, read) = decode_response::<ApiVersionsResponse>(4, &frame)?;
//! assert_eq!((header.correlation_id, read.error_code), (1, ErrorCode::None));
//! assert_eq!(read, response);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Defaults
//!
//! `Default` sets every field to Kafka's default, with one exception: nullable strings and byte
//! strings always default to null, whereas Kafka defaults some of them to an empty value.
#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

// The generated code refers to this crate by its external name, also inside it.
extern crate self as quorate_protocol;

pub mod batch;
pub mod codec;
pub mod control;
pub mod extensions;
#[cfg(feature = "json")]
pub mod json;
pub mod messages;
pub mod records;
pub mod snapshot;

mod principal;

pub use principal::DefaultPrincipalData;

/// The basic types of [`quorate_types`].
pub use quorate_types as types;

/// Runs the code in the README as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
