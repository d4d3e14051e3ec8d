//! The trait of encodable values, and its implementations for basic types.

use bytes::Bytes;
use quorate_types::{ErrorCode, Uuid};

use super::{DecodeError, DecodeErrorKind, EncodeError, Reader, Sink};

/// The version of a message and whether it is flexible.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WireFormat {
    /// The message's version.
    pub version: i16,
    /// Whether lengths are varints and structs end with tagged fields (KIP-482).
    pub flexible: bool,
}

impl WireFormat {
    /// The format of a version.
    pub const fn new(version: i16, flexible: bool) -> WireFormat {
        WireFormat { version, flexible }
    }

    /// The same version, but not flexible.
    pub const fn non_flexible(self) -> WireFormat {
        WireFormat::new(self.version, false)
    }
}

/// A value that can be encoded and decoded.
pub trait Wire: Sized {
    /// A lower bound of the encoded size in bytes. It limits the element count of an array.
    fn min_size(format: WireFormat) -> usize;

    /// Encodes the value.
    fn write<S: Sink>(&self, format: WireFormat, sink: &mut S) -> Result<(), EncodeError>;

    /// Decodes a value.
    fn read(format: WireFormat, reader: &mut Reader<'_>) -> Result<Self, DecodeError>;
}

/// A value that can be null, so that its `Option` is [`Wire`].
pub trait Nullable: Wire {
    /// A lower bound of the encoded size, including null.
    fn min_nullable_size(format: WireFormat) -> usize;

    /// Encodes a value or null.
    fn write_nullable<S: Sink>(
        value: Option<&Self>,
        format: WireFormat,
        sink: &mut S,
    ) -> Result<(), EncodeError>;

    /// Decodes a value or null.
    fn read_nullable(
        format: WireFormat,
        reader: &mut Reader<'_>,
    ) -> Result<Option<Self>, DecodeError>;
}

impl<T: Nullable> Wire for Option<T> {
    fn min_size(format: WireFormat) -> usize {
        T::min_nullable_size(format)
    }

    fn write<S: Sink>(&self, format: WireFormat, sink: &mut S) -> Result<(), EncodeError> {
        T::write_nullable(self.as_ref(), format, sink)
    }

    fn read(format: WireFormat, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        T::read_nullable(format, reader)
    }
}

/// For the derive macro: a field that is nullable since that version.
pub fn write_nullable_since<T: Nullable, S: Sink>(
    value: &Option<T>,
    since: i16,
    field: &'static str,
    format: WireFormat,
    sink: &mut S,
) -> Result<(), EncodeError> {
    let version = format.version;
    match value {
        _ if version >= since => value.write(format, sink),
        Some(value) => value.write(format, sink),
        None => Err(EncodeError::NullInVersion { field, version }),
    }
}

/// For the derive macro: a field that is nullable since that version.
pub fn read_nullable_since<T: Nullable>(
    since: i16,
    format: WireFormat,
    reader: &mut Reader<'_>,
) -> Result<Option<T>, DecodeError> {
    if format.version >= since {
        T::read_nullable(format, reader)
    } else {
        T::read(format, reader).map(Some)
    }
}

/// Types with a fixed size, and the conversions to and from their bytes.
macro_rules! fixed_size {
    ($($type:ty: $size:literal, $to_bytes:expr, $from_bytes:expr;)*) => {$(
        impl Wire for $type {
            #[inline]
            fn min_size(_: WireFormat) -> usize {
                $size
            }

            #[inline]
            fn write<S: Sink>(&self, _: WireFormat, sink: &mut S) -> Result<(), EncodeError> {
                let to_bytes: fn($type) -> [u8; $size] = $to_bytes;
                sink.put(&to_bytes(*self));
                Ok(())
            }

            #[inline]
            fn read(_: WireFormat, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
                reader.read_fixed::<$size>().map($from_bytes)
            }
        }
    )*};
}

fixed_size! {
    i8: 1, i8::to_be_bytes, i8::from_be_bytes;
    i16: 2, i16::to_be_bytes, i16::from_be_bytes;
    u16: 2, u16::to_be_bytes, u16::from_be_bytes;
    i32: 4, i32::to_be_bytes, i32::from_be_bytes;
    u32: 4, u32::to_be_bytes, u32::from_be_bytes;
    i64: 8, i64::to_be_bytes, i64::from_be_bytes;
    f64: 8, f64::to_be_bytes, f64::from_be_bytes;
    Uuid: 16, |id: Uuid| *id.as_bytes(), Uuid::from_bytes;
    // Like in Kafka, any byte except 0 is true.
    bool: 1, |value| [u8::from(value)], |[byte]| byte != 0;
    // Unknown codes are preserved.
    ErrorCode: 2, |error| error.code().to_be_bytes(), |code| ErrorCode::from_code(i16::from_be_bytes(code));
}

/// Types with a length prefix, where a special length stands for null.
macro_rules! nullable_by_length {
    ([$($generics:tt)*] $type:ty) => {
        impl<$($generics)*> Wire for $type {
            #[inline]
            fn min_size(format: WireFormat) -> usize {
                <$type>::min_nullable_size(format)
            }

            #[inline]
            fn write<S: Sink>(&self, format: WireFormat, sink: &mut S) -> Result<(), EncodeError> {
                <$type>::write_nullable(Some(self), format, sink)
            }

            #[inline]
            fn read(format: WireFormat, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
                let value = <$type>::read_nullable(format, reader)?;
                value.ok_or_else(|| reader.error(DecodeErrorKind::UnexpectedNull))
            }
        }
    };
}

nullable_by_length!([] String);
nullable_by_length!([] Bytes);
nullable_by_length!([T: Wire] Vec<T>);

impl Nullable for String {
    #[inline]
    fn min_nullable_size(format: WireFormat) -> usize {
        if format.flexible { 1 } else { 2 }
    }

    #[inline]
    fn write_nullable<S: Sink>(
        value: Option<&Self>,
        format: WireFormat,
        sink: &mut S,
    ) -> Result<(), EncodeError> {
        sink.put_string_length(format, value.map(String::len))?;
        if let Some(text) = value {
            sink.put(text.as_bytes());
        }
        Ok(())
    }

    #[inline]
    fn read_nullable(
        format: WireFormat,
        reader: &mut Reader<'_>,
    ) -> Result<Option<Self>, DecodeError> {
        let length = reader.read_string_length(format)?;
        length.map(|length| reader.read_string(length)).transpose()
    }
}

impl Nullable for Bytes {
    #[inline]
    fn min_nullable_size(format: WireFormat) -> usize {
        if format.flexible { 1 } else { 4 }
    }

    #[inline]
    fn write_nullable<S: Sink>(
        value: Option<&Self>,
        format: WireFormat,
        sink: &mut S,
    ) -> Result<(), EncodeError> {
        sink.put_length(format, value.map(Bytes::len))?;
        if let Some(bytes) = value {
            sink.put(bytes);
        }
        Ok(())
    }

    #[inline]
    fn read_nullable(
        format: WireFormat,
        reader: &mut Reader<'_>,
    ) -> Result<Option<Self>, DecodeError> {
        let length = reader.read_length(format)?;
        length.map(|length| reader.take_bytes(length)).transpose()
    }
}

impl<T: Wire> Nullable for Vec<T> {
    #[inline]
    fn min_nullable_size(format: WireFormat) -> usize {
        if format.flexible { 1 } else { 4 }
    }

    #[inline]
    fn write_nullable<S: Sink>(
        value: Option<&Self>,
        format: WireFormat,
        sink: &mut S,
    ) -> Result<(), EncodeError> {
        let Some(elements) = value else {
            return sink.put_length(format, None);
        };

        sink.put_length(format, Some(elements.len()))?;
        for element in elements {
            element.write(format, sink)?;
        }
        Ok(())
    }

    #[inline]
    fn read_nullable(
        format: WireFormat,
        reader: &mut Reader<'_>,
    ) -> Result<Option<Self>, DecodeError> {
        match reader.read_length(format)? {
            Some(count) => Ok(Some(reader.read_array(format, count)?)),
            None => Ok(None),
        }
    }
}
