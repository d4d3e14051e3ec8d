//! Encoding and decoding of messages, independent of any concrete message.
//!
//! A message is a plain struct with its fields in wire order. `#[derive(Message)]` implements
//! [`Wire`] for it from a few attributes, and `#[derive(Fields)]` does so for nested structs. The
//! versions of a message differ in their fields and in whether they are *flexible* (KIP-482):
//! flexible versions encode lengths as varints and end each struct with tagged fields. A
//! [`WireFormat`] contains both.
//!
//! Guarantees:
//! - A [`Reader`] never reads beyond its frame, never panics, and allocates at most a small
//!   multiple of the frame's size. It rejects an element count that the remaining bytes cannot
//!   hold, and it limits the sum of all allocations, because small elements need more memory than
//!   bytes.
//! - Unknown tagged fields are preserved ([`UnknownTags`]).
//! - No value is lost silently: encoding fails if a field has a value and the version does not have
//!   the field, unless the field is `ignorable`.
//!
//! ```
//! use quorate_protocol::codec::{Fields, Message, Reader, UnknownTags};
//!
//! /// Grants a lease.
//! #[derive(Debug, Clone, PartialEq, Message)]
//! #[message(key = 1, versions = 0..=1, flexible = 0)]
//! pub struct LeaseRecord {
//!     /// The lease's holder.
//!     pub holder: Holder,
//!     /// The duration in milliseconds; -1 for no limit.
//!     #[field(since = 1, default = -1)]
//!     pub duration_ms: i64,
//!     /// Unknown tagged fields.
//!     pub unknown_tags: UnknownTags,
//! }
//!
//! /// The holder of a lease.
//! #[derive(Debug, Clone, PartialEq, Fields)]
//! pub struct Holder {
//!     /// The name.
//!     pub name: String,
//!     /// Unknown tagged fields.
//!     pub unknown_tags: UnknownTags,
//! }
//!
//! let holder = Holder { name: "ana".into(), ..Holder::default() };
//! let record = LeaseRecord { holder, ..LeaseRecord::default() };
//! let bytes = record.to_bytes(0)?;
//! assert_eq!(&bytes[..], b"\x04ana\x00\x00");
//! assert_eq!(LeaseRecord::decode(0, &mut Reader::new(&bytes))?, record);
//!
//! let limited = LeaseRecord { duration_ms: 5, ..record };
//! assert!(limited.to_bytes(0).is_err(), "version 0 has no duration");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod error;
mod message;
mod reader;
mod sink;
mod tags;
mod wire;

pub use error::{DecodeError, DecodeErrorKind, EncodeError};
pub use message::Message;
pub use quorate_protocol_derive::{Fields, Message};
pub use reader::Reader;
pub use sink::{Sink, SizeCounter, Writer};
pub use tags::{RawTaggedField, TagWriter, UnknownTags};
pub use wire::{Nullable, Wire, WireFormat};

/// Functions that the code from the derive macro calls. They can change in any release.
#[doc(hidden)]
pub mod __private {
    pub use super::reader::read_unknown_tags;
    pub use super::wire::{read_nullable_since, write_nullable_since};
}
