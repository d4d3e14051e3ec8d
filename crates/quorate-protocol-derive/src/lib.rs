//! An internal crate, whose API can change in any release: depend on `quorate-protocol` instead.
//!
//! The derive macros of quorate-protocol: `Message`, `Fields` and `ToJson`.
//!
//! They implement Kafka's wire format for plain structs with their fields in wire order. Attributes
//! describe the differences between versions. `Message` is for complete messages, `Fields` for
//! nested structs. Both implement `Default` with the defaults of the fields, and `Wire`. `Message`
//! also implements the trait of the same name, and `Fields` implements `Nullable`. `ToJson` is
//! derived in addition to one of them. Its JSON has names in camel case, and omits tagged fields
//! with their default value.
//!
//! Attributes of the struct, only with `Message`:
//!
//! | `#[message(…)]` | meaning |
//! |---|---|
//! | `versions = 0..=3` | the versions; required |
//! | `key = 19` | the API key or the record key |
//! | `flexible = 2` | the first flexible version; by default none is |
//!
//! Attributes of a field:
//!
//! | `#[field(…)]` | meaning |
//! |---|---|
//! | `since = 1` | the first version with the field |
//! | `until = 4` | the last version with the field |
//! | `tag = 0` | a tagged field, which is omitted if it has its default value |
//! | `nullable = 7` | the first version in which the `Option` may be null (default: all versions) |
//! | `default = -1` | the default value (default: that of the type) |
//! | `ignorable` | the value is dropped silently in versions without the field |
//! | `non_flexible` | the field is encoded as in a version that is not flexible |
//!
//! Every struct with flexible versions has a field named `unknown_tags`, which holds the unknown
//! tagged fields.
//!
//! ```
//! use quorate_protocol::codec::{Message, UnknownTags};
//!
//! /// A record of two versions.
//! #[derive(Debug, Clone, PartialEq, Message)]
//! #[message(key = 4, versions = 0..=1, flexible = 0)]
//! pub struct SwitchRecord {
//!     /// The name of the switch.
//!     pub name: String,
//!     /// Whether it is on.
//!     #[field(default = true)]
//!     pub on: bool,
//!     /// The owner of the switch; null if it has none.
//!     #[field(since = 1, tag = 0)]
//!     pub owner: Option<String>,
//!     /// Unknown tagged fields.
//!     pub unknown_tags: UnknownTags,
//! }
//!
//! assert!(SwitchRecord::default().on);
//! assert_eq!(SwitchRecord::default().to_bytes(1)?, &b"\x01\x01\x00"[..]);
//! # Ok::<(), quorate_protocol::codec::EncodeError>(())
//! ```
#![forbid(unsafe_code)]

mod attributes;
mod expand;

use proc_macro::TokenStream;
use syn::DeriveInput;

/// Implements a complete message; see the [crate](self).
#[proc_macro_derive(Message, attributes(message, field))]
pub fn derive_message(input: TokenStream) -> TokenStream {
    expand_derive(input, expand::expand_message)
}

/// Implements a nested struct of a message; see the [crate](self).
#[proc_macro_derive(Fields, attributes(field))]
pub fn derive_fields(input: TokenStream) -> TokenStream {
    expand_derive(input, expand::expand_fields)
}

/// Implements the JSON format of a message or nested struct; see the [crate](self).
#[proc_macro_derive(ToJson, attributes(field))]
pub fn derive_to_json(input: TokenStream) -> TokenStream {
    expand_derive(input, expand::expand_to_json)
}

fn expand_derive(
    input: TokenStream,
    expand: fn(&DeriveInput) -> syn::Result<proc_macro2::TokenStream>,
) -> TokenStream {
    let input = syn::parse_macro_input!(input as DeriveInput);
    expand(&input).unwrap_or_else(|error| error.to_compile_error()).into()
}
