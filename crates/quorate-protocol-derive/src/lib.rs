//! An internal crate, whose API can change in any release: depend on `quorate-protocol` instead.
//!
//! Kafka's messages exist in many versions, and a handwritten codec for each version would be
//! repetitive and easy to get wrong. The derive macros `Message`, `Fields` and `ToJson` generate
//! the codecs for `quorate-protocol`.
//!
//! Write a plain struct with its fields in wire order, and describe the differences between
//! versions with attributes.
//!
//! - Derive `Message` for a complete message. The macro implements the traits `Message`, `Wire` and
//!   `Default`.
//! - Derive `Fields` for a nested struct. The macro implements the traits `Nullable`, `Wire` and
//!   `Default`.
//! - Derive `ToJson` in addition to either macro. The JSON uses camel-case names, and omits tagged
//!   fields that have their default value.
//!
//! The generated `Default` uses the default value of each field.
//!
//! Attributes of the struct, only with `Message`:
//!
//! | `#[message(…)]` | meaning |
//! |---|---|
//! | `versions = 0..=3` | the versions; required |
//! | `key = 19` | the API key or the record key |
//! | `flexible = 2` | the first flexible version; by default, no version is flexible |
//!
//! Attributes of a field:
//!
//! | `#[field(…)]` | meaning |
//! |---|---|
//! | `since = 1` | the first version with the field |
//! | `until = 4` | the last version with the field |
//! | `tag = 0` | a tagged field, which is omitted if it has its default value |
//! | `nullable = 7` | the first version in which the `Option` may be null (default: all versions) |
//! | `default = -1` | the default value (default: the type's default) |
//! | `ignorable` | the value is dropped silently in versions without the field |
//! | `non_flexible` | the field is encoded as in a version that is not flexible |
//!
//! Every struct with flexible versions has a field named `unknown_tags`, which holds the unknown
//! tagged fields.
//!
//! The module `quorate_protocol::codec` has an example.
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
