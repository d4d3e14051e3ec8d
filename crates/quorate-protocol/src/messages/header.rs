//! The headers of requests and responses.

use super::ApiKey;
use crate::codec::{
    DecodeError, DecodeErrorKind, EncodeError, Message, Reader, Sink, UnknownTags, Wire, WireFormat,
};

/// Kafka defines no tagged field of a header. Headers are decoded before any permission is checked,
/// so that must be fast.
const MAX_HEADER_TAGS: usize = 100;

/// The header of a request.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 1..=2, flexible = 2)]
pub struct RequestHeader {
    /// The API key.
    pub api_key: i16,
    /// The request's version.
    pub api_version: i16,
    /// A number that the response repeats.
    pub correlation_id: i32,
    /// The client's name; null if it has none.
    #[field(non_flexible)]
    pub client_id: Option<String>,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl RequestHeader {
    /// The version of the header, which depends on the API and its version.
    pub fn header_version(&self) -> i16 {
        ApiKey::from_code(self.api_key).request_header_version(self.api_version)
    }

    /// Decodes a header. The API key and version at its start determine the header's version, so
    /// the reader is then at the body, for every API of Kafka 4.4. For other keys the version is 1,
    /// so that an error can name the request. More than 100 tagged fields are an error.
    pub fn read_from(reader: &mut Reader<'_>) -> Result<RequestHeader, DecodeError> {
        let format = WireFormat::new(1, false);
        let mut header = RequestHeader {
            api_key: reader.read_i16()?,
            api_version: reader.read_i16()?,
            correlation_id: reader.read_i32()?,
            client_id: Wire::read(format, reader)
                .map_err(|error| error.in_field("RequestHeader.client_id"))?,
            unknown_tags: UnknownTags::default(),
        };
        if header.header_version() >= 2 {
            let mut count = 0;
            header.unknown_tags = reader.read_tags(|_, reader| {
                count += 1;
                if count > MAX_HEADER_TAGS {
                    let kind = DecodeErrorKind::TooManyEntries { max: MAX_HEADER_TAGS };
                    return Err(reader.error(kind).in_field("RequestHeader.unknown_tags"));
                }
                Ok(false)
            })?;
        }
        Ok(header)
    }

    /// Encodes the header.
    pub fn write_to<S: Sink>(&self, sink: &mut S) -> Result<(), EncodeError> {
        self.write(RequestHeader::wire_format(self.header_version())?, sink)
    }
}

/// The header of a response.
#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(versions = 0..=1, flexible = 1)]
pub struct ResponseHeader {
    /// The request's correlation id.
    pub correlation_id: i32,
    /// Unknown tagged fields.
    pub unknown_tags: UnknownTags,
}

impl ResponseHeader {
    /// The header of the response to a request with that correlation id.
    pub fn new(correlation_id: i32) -> ResponseHeader {
        ResponseHeader { correlation_id, ..ResponseHeader::default() }
    }
}
