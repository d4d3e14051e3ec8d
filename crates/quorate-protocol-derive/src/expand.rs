//! Generates the code of the macros.

use proc_macro2::TokenStream;
use quote::quote;
use syn::{DeriveInput, Expr, ExprLit, Lit};

use crate::attributes::{MessageAttributes, WireField, parse_wire_fields};

/// Implements `Default`, `Wire` and `Message`.
pub fn expand_message(input: &DeriveInput) -> syn::Result<TokenStream> {
    let attributes = MessageAttributes::parse(input)?;
    let default_and_wire = expand_default_and_wire(input)?;
    let ident = &input.ident;
    let name = ident.to_string();
    let key = option_tokens(attributes.key);
    let (min, max) = attributes.versions;
    let flexible = option_tokens(attributes.flexible_from);
    Ok(quote! {
        #default_and_wire

        #[automatically_derived]
        impl ::quorate_protocol::codec::Message for #ident {
            const KEY: ::core::option::Option<i16> = #key;
            const NAME: &str = #name;
            const VERSIONS: ::quorate_protocol::types::VersionRange =
                ::quorate_protocol::types::VersionRange { min: #min, max: #max };
            const FLEXIBLE_FROM: ::core::option::Option<i16> = #flexible;

            // The trait's default methods do the same, but are compiled in each calling crate.
            fn encode(
                &self,
                version: i16,
                writer: &mut ::quorate_protocol::codec::Writer,
            ) -> ::core::result::Result<(), ::quorate_protocol::codec::EncodeError> {
                let format = <Self as ::quorate_protocol::codec::Message>::wire_format(version)?;
                ::quorate_protocol::codec::Wire::write(self, format, writer)
            }

            fn size(
                &self,
                version: i16,
            ) -> ::core::result::Result<usize, ::quorate_protocol::codec::EncodeError> {
                let format = <Self as ::quorate_protocol::codec::Message>::wire_format(version)?;
                let mut counter: ::quorate_protocol::codec::SizeCounter =
                    ::core::default::Default::default();
                ::quorate_protocol::codec::Wire::write(self, format, &mut counter)?;
                ::core::result::Result::Ok(counter.size())
            }
        }
    })
}

/// Implements `Default`, `Wire` and `Nullable`.
pub fn expand_fields(input: &DeriveInput) -> syn::Result<TokenStream> {
    let default_and_wire = expand_default_and_wire(input)?;
    let ident = &input.ident;
    Ok(quote! {
        #default_and_wire

        #[automatically_derived]
        impl ::quorate_protocol::codec::Nullable for #ident {
            fn min_nullable_size(_: ::quorate_protocol::codec::WireFormat) -> usize {
                1
            }

            fn write_nullable<S: ::quorate_protocol::codec::Sink>(
                value: ::core::option::Option<&Self>,
                format: ::quorate_protocol::codec::WireFormat,
                sink: &mut S,
            ) -> ::core::result::Result<(), ::quorate_protocol::codec::EncodeError> {
                match value {
                    ::core::option::Option::Some(value) => {
                        sink.put_i8(1);
                        ::quorate_protocol::codec::Wire::write(value, format, sink)
                    }
                    ::core::option::Option::None => {
                        sink.put_i8(-1);
                        ::core::result::Result::Ok(())
                    }
                }
            }

            fn read_nullable(
                format: ::quorate_protocol::codec::WireFormat,
                reader: &mut ::quorate_protocol::codec::Reader<'_>,
            ) -> ::core::result::Result<
                ::core::option::Option<Self>,
                ::quorate_protocol::codec::DecodeError,
            > {
                match reader.read_i8()? {
                    1 => ::quorate_protocol::codec::Wire::read(format, reader)
                        .map(::core::option::Option::Some),
                    -1 => ::core::result::Result::Ok(::core::option::Option::None),
                    byte => ::core::result::Result::Err(reader.error(
                        ::quorate_protocol::codec::DecodeErrorKind::InvalidPresence { byte },
                    )),
                }
            }
        }
    })
}

/// Implements `ToJson`.
pub fn expand_to_json(input: &DeriveInput) -> syn::Result<TokenStream> {
    let ident = &input.ident;
    let (fields, _) = parse_wire_fields(input)?;
    let entries = fields.iter().map(|field| {
        let field_ident = field.ident;
        let name = json_field_name(field.ident);
        let entry = quote! {
            map.serialize_entry(
                #name,
                &::quorate_protocol::json::Versioned(&self.#field_ident, format.version),
            )?;
        };
        let set = field.tag.map(|_| not_default_condition(field));
        let conditions: Vec<_> = version_condition(field).into_iter().chain(set).collect();
        if conditions.is_empty() { entry } else { quote!(if #(#conditions)&&* { #entry }) }
    });

    Ok(quote! {
        #[automatically_derived]
        #[allow(clippy::all, unused_variables)]
        impl ::quorate_protocol::json::ToJson for #ident {
            fn serialize<S: ::quorate_protocol::json::serde_core::Serializer>(
                &self,
                version: i16,
                serializer: S,
            ) -> ::core::result::Result<S::Ok, S::Error> {
                use ::quorate_protocol::json::serde_core::ser::SerializeMap;
                let format = ::quorate_protocol::codec::WireFormat::new(version, true);
                let mut map = serializer.serialize_map(::core::option::Option::None)?;
                #(#entries)*
                map.end()
            }
        }
    })
}

/// `broker_id` becomes `brokerId`. Like in Kafka, `kraft` becomes `kRaft`.
fn json_field_name(ident: &syn::Ident) -> String {
    let mut name = String::new();
    for word in ident.to_string().split('_') {
        match word.split_at(1) {
            _ if word == "kraft" => name += "kRaft",
            _ if name.is_empty() => name += word,
            (first, rest) => name += &(first.to_uppercase() + rest),
        }
    }
    name
}

/// Implements `Default` and `Wire`.
fn expand_default_and_wire(input: &DeriveInput) -> syn::Result<TokenStream> {
    let ident = &input.ident;
    let (fields, has_unknown_tags) = parse_wire_fields(input)?;
    let defaults = fields.iter().map(|field| {
        let name = field.ident;
        let default = default_value(field);
        quote!(#name: #default,)
    });
    let no_tags =
        has_unknown_tags.then(|| quote!(unknown_tags: ::core::default::Default::default(),));
    let min_size = expand_min_size(&fields, has_unknown_tags);
    let write = expand_write(ident, &fields, has_unknown_tags);
    let read = expand_read(ident, &fields, has_unknown_tags);
    Ok(quote! {
        #[automatically_derived]
        impl ::core::default::Default for #ident {
            fn default() -> Self {
                #ident { #(#defaults)* #no_tags }
            }
        }

        #[automatically_derived]
        #[allow(clippy::all, unused_variables)]
        impl ::quorate_protocol::codec::Wire for #ident {
            fn min_size(format: ::quorate_protocol::codec::WireFormat) -> usize {
                #min_size
            }

            fn write<S: ::quorate_protocol::codec::Sink>(
                &self,
                format: ::quorate_protocol::codec::WireFormat,
                sink: &mut S,
            ) -> ::core::result::Result<(), ::quorate_protocol::codec::EncodeError> {
                #write
                ::core::result::Result::Ok(())
            }

            fn read(
                format: ::quorate_protocol::codec::WireFormat,
                reader: &mut ::quorate_protocol::codec::Reader<'_>,
            ) -> ::core::result::Result<Self, ::quorate_protocol::codec::DecodeError> {
                #read
            }
        }
    })
}

fn expand_min_size(fields: &[WireField<'_>], has_unknown_tags: bool) -> TokenStream {
    let sizes = fields.iter().filter(|field| field.tag.is_none()).map(|field| {
        let ty = field.ty;
        let format = field_format(field);
        let size = quote!(<#ty as ::quorate_protocol::codec::Wire>::min_size(#format));
        match version_condition(field) {
            None => quote!(+ #size),
            Some(in_version) => quote!(+ if #in_version { #size } else { 0 }),
        }
    });
    let tags = has_unknown_tags.then(|| quote!(+ usize::from(format.flexible)));
    quote!(0 #(#sizes)* #tags)
}

fn expand_write(
    ident: &syn::Ident,
    fields: &[WireField<'_>],
    has_unknown_tags: bool,
) -> TokenStream {
    let plain = fields.iter().filter(|field| field.tag.is_none()).map(|field| {
        let qualified_name = qualified_field_name(ident, field);
        let name = field.ident;
        let format = field_format(field);
        let write = match field.nullable_since {
            None => {
                quote!(::quorate_protocol::codec::Wire::write(&self.#name, #format, sink)?;)
            }
            Some(since) => quote! {
                ::quorate_protocol::codec::__private::write_nullable_since(
                    &self.#name, #since, #qualified_name, #format, sink,
                )?;
            },
        };
        match version_condition(field) {
            None => write,
            Some(in_version) => {
                let lost_value_check = lost_value_check(&qualified_name, field);
                quote!(if #in_version { #write } #lost_value_check)
            }
        }
    });

    let tags = has_unknown_tags.then(|| expand_write_tags(ident, fields));
    quote!(#(#plain)* #tags)
}

fn expand_write_tags(ident: &syn::Ident, fields: &[WireField<'_>]) -> TokenStream {
    let tagged = tagged_fields(fields);
    let flags: Vec<_> =
        tagged.iter().map(|(tag, _)| quote::format_ident!("writes_{tag}")).collect();
    let conditions = tagged.iter().map(|(_, field)| {
        let set = not_default_condition(field);
        match version_condition(field) {
            None => quote!(format.flexible && #set),
            Some(in_version) => quote!(format.flexible && #in_version && #set),
        }
    });

    let checks = tagged.iter().zip(&flags).filter(|((_, field), _)| !field.ignorable).map(
        |((_, field), flag)| {
            let qualified_name = qualified_field_name(ident, field);
            let set = not_default_condition(field);
            quote! {
                if !#flag && #set {
                    return ::core::result::Result::Err(
                        ::quorate_protocol::codec::EncodeError::FieldNotInVersion {
                            field: #qualified_name,
                            version: format.version,
                        },
                    );
                }
            }
        },
    );

    let writes = tagged.iter().zip(&flags).map(|((tag, field), flag)| {
        let name = field.ident;
        quote!(if #flag { tags.write_known(#tag, &self.#name, format, sink)?; })
    });

    let unknown = format!("{ident}.unknown_tags");
    // Only a struct with known tagged fields needs a mutable writer.
    let binding = if tagged.is_empty() { quote!(tags) } else { quote!(mut tags) };
    quote! {
        #(let #flags = #conditions;)*
        #(#checks)*
        if format.flexible {
            let #binding = ::quorate_protocol::codec::TagWriter::begin(
                0 #(+ u32::from(#flags))*,
                &self.unknown_tags,
                sink,
            );
            #(#writes)*
            tags.finish(sink);
        } else if !self.unknown_tags.is_empty() {
            return ::core::result::Result::Err(
                ::quorate_protocol::codec::EncodeError::FieldNotInVersion {
                    field: #unknown,
                    version: format.version,
                },
            );
        }
    }
}

fn expand_read(
    ident: &syn::Ident,
    fields: &[WireField<'_>],
    has_unknown_tags: bool,
) -> TokenStream {
    let values = fields.iter().map(|field| {
        let name = field.ident;
        let default = default_value(field);
        let read = expand_read_field(ident, field);
        match (field.tag, version_condition(field)) {
            (Some(_), _) => quote!(#name: #default,),
            (None, None) => quote!(#name: #read,),
            (None, Some(in_version)) => quote!(#name: if #in_version { #read } else { #default },),
        }
    });
    if !has_unknown_tags {
        return quote!(::core::result::Result::Ok(#ident { #(#values)* }));
    }

    let read_tags = expand_read_tags(ident, fields);
    quote! {
        let mut value = #ident {
            #(#values)*
            unknown_tags: ::core::default::Default::default(),
        };
        if format.flexible {
            value.unknown_tags = #read_tags?;
        }
        ::core::result::Result::Ok(value)
    }
}

fn expand_read_tags(ident: &syn::Ident, fields: &[WireField<'_>]) -> TokenStream {
    let tagged = tagged_fields(fields);
    if tagged.is_empty() {
        return quote!(::quorate_protocol::codec::__private::read_unknown_tags(reader));
    }

    let arms = tagged.into_iter().map(|(tag, field)| {
        let name = field.ident;
        let read = expand_read_field(ident, field);
        let guard = version_condition(field).map(|in_version| quote!(if #in_version));
        quote!(#tag #guard => value.#name = #read,)
    });
    quote! {
        reader.read_tags(|tag, reader| {
            match tag {
                #(#arms)*
                _ => return ::core::result::Result::Ok(false),
            }
            ::core::result::Result::Ok(true)
        })
    }
}

fn expand_read_field(ident: &syn::Ident, field: &WireField<'_>) -> TokenStream {
    let ty = field.ty;
    let qualified_name = qualified_field_name(ident, field);
    let format = field_format(field);
    let read = match field.nullable_since {
        None => quote!(<#ty as ::quorate_protocol::codec::Wire>::read(#format, reader)),
        Some(since) => {
            quote!(::quorate_protocol::codec::__private::read_nullable_since(#since, #format, reader))
        }
    };

    // `map_err` would be compiled once for each field of each message.
    quote! {
        match #read {
            ::core::result::Result::Ok(value) => value,
            ::core::result::Result::Err(error) => {
                return ::core::result::Result::Err(error.in_field(#qualified_name));
            }
        }
    }
}

/// The tagged fields in ascending order of their tags.
fn tagged_fields<'a, 'b>(fields: &'a [WireField<'b>]) -> Vec<(u32, &'a WireField<'b>)> {
    let mut tagged: Vec<_> =
        fields.iter().filter_map(|field| field.tag.map(|tag| (tag, field))).collect();
    tagged.sort_by_key(|(tag, _)| *tag);
    tagged
}

/// The wire format of the field.
fn field_format(field: &WireField<'_>) -> TokenStream {
    if field.non_flexible { quote!(format.non_flexible()) } else { quote!(format) }
}

/// The condition under which a version has the field; `None` for all versions.
fn version_condition(field: &WireField<'_>) -> Option<TokenStream> {
    match (field.since, field.until) {
        (None, None) => None,
        (Some(since), None) => Some(quote!(format.version >= #since)),
        (None, Some(until)) => Some(quote!(format.version <= #until)),
        (Some(since), Some(until)) => Some(quote!((#since..=#until).contains(&format.version))),
    }
}

/// The error for a value that the version cannot encode.
fn lost_value_check(qualified_name: &str, field: &WireField<'_>) -> Option<TokenStream> {
    if field.ignorable {
        return None;
    }
    let set = not_default_condition(field);
    Some(quote! {
        else if #set {
            return ::core::result::Result::Err(
                ::quorate_protocol::codec::EncodeError::FieldNotInVersion {
                    field: #qualified_name,
                    version: format.version,
                },
            );
        }
    })
}

fn not_default_condition(field: &WireField<'_>) -> TokenStream {
    let name = field.ident;
    let ty = field.ty;
    let default = default_value(field);
    quote!((self.#name != { let default: #ty = #default; default }))
}

fn default_value(field: &WireField<'_>) -> TokenStream {
    match &field.default {
        None => quote!(::core::default::Default::default()),
        Some(Expr::Lit(ExprLit { lit: Lit::Str(text), .. })) => {
            quote!(::std::string::String::from(#text))
        }
        Some(value) => quote!(#value),
    }
}

fn qualified_field_name(ident: &syn::Ident, field: &WireField<'_>) -> String {
    format!("{ident}.{}", field.ident)
}

fn option_tokens(value: Option<i16>) -> TokenStream {
    match value {
        Some(value) => quote!(::core::option::Option::Some(#value)),
        None => quote!(::core::option::Option::None),
    }
}
