//! The trait of complete messages and records, which have a name and versions.

use bytes::Bytes;
use quorate_types::VersionRange;

use super::{
    DecodeError, DecodeErrorKind, EncodeError, Reader, SizeCounter, Wire, WireFormat, Writer,
};

/// A message: request, response, metadata record, or the body of a control record.
///
/// `#[derive(Message)]` implements this trait; see the [module](super) for an example.
pub trait Message: Wire + Default + Clone + PartialEq + std::fmt::Debug {
    /// The API key or the record key; `None` for messages without a key.
    const KEY: Option<i16>;
    /// Kafka's name of the message.
    const NAME: &str;
    /// The supported versions.
    const VERSIONS: VersionRange;
    /// The first flexible version (KIP-482), if any.
    const FLEXIBLE_FROM: Option<i16>;

    /// Whether the version is flexible.
    fn is_flexible(version: i16) -> bool {
        Self::FLEXIBLE_FROM.is_some_and(|first| version >= first)
    }

    /// The wire format of a version to encode.
    fn wire_format(version: i16) -> Result<WireFormat, EncodeError> {
        if Self::VERSIONS.contains(version) {
            Ok(WireFormat::new(version, Self::is_flexible(version)))
        } else {
            Err(EncodeError::UnsupportedVersion { message: Self::NAME, version })
        }
    }

    /// Encodes the message.
    fn encode(&self, version: i16, writer: &mut Writer) -> Result<(), EncodeError> {
        self.write(Self::wire_format(version)?, writer)
    }

    /// The size of the encoded message in bytes.
    fn size(&self, version: i16) -> Result<usize, EncodeError> {
        let mut counter = SizeCounter::default();
        self.write(Self::wire_format(version)?, &mut counter)?;
        Ok(counter.size())
    }

    /// Encodes the message into a buffer of the exact size.
    fn to_bytes(&self, version: i16) -> Result<Bytes, EncodeError> {
        let mut writer = Writer::with_capacity(self.size(version)?);
        self.encode(version, &mut writer)?;
        Ok(writer.freeze())
    }

    /// Decodes a message. The reader keeps the bytes after it; [`Reader::finish`] rejects them.
    fn decode(version: i16, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        if !Self::VERSIONS.contains(version) {
            return Err(
                reader.error(DecodeErrorKind::UnsupportedVersion { message: Self::NAME, version })
            );
        }
        Self::read(WireFormat::new(version, Self::is_flexible(version)), reader)
    }
}
