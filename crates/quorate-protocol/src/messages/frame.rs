//! Frames: a header and a message, without the size prefix.

use bytes::Bytes;

use super::{ApiKey, Request, RequestHeader, Response, ResponseHeader};
use crate::codec::{
    DecodeError, DecodeErrorKind, EncodeError, Message, Reader, SizeCounter, Writer,
};

/// Encodes a request in the version of its header.
pub fn encode_request<M: Message>(header: &RequestHeader, body: &M) -> Result<Bytes, EncodeError> {
    let mut writer = begin_request(header, body.size(header.api_version)?)?;
    body.encode(header.api_version, &mut writer)?;
    Ok(writer.freeze())
}

/// A buffer with the header, and with room for the body. All APIs share one copy of this code.
#[inline(never)]
fn begin_request(header: &RequestHeader, body_size: usize) -> Result<Writer, EncodeError> {
    let mut counter = SizeCounter::default();
    header.write_to(&mut counter)?;
    let mut writer = Writer::with_capacity(counter.size() + body_size);
    header.write_to(&mut writer)?;
    Ok(writer)
}

/// Decodes a request. Like in Kafka, trailing bytes are ignored.
pub fn decode_request(frame: &Bytes) -> Result<(RequestHeader, Request), DecodeError> {
    let mut reader = Reader::from_shared(frame);
    let header = RequestHeader::read_from(&mut reader)?;
    let request = Request::decode(header.api_key, header.api_version, &mut reader)?;
    Ok((header, request))
}

/// Encodes the response to a request of that API, version and correlation id.
pub fn encode_response<M: Message>(
    key: impl Into<ApiKey>,
    version: i16,
    correlation_id: i32,
    body: &M,
) -> Result<Bytes, EncodeError> {
    let mut writer = begin_response(key.into(), version, correlation_id, body.size(version)?)?;
    body.encode(version, &mut writer)?;
    Ok(writer.freeze())
}

/// Like [`begin_request`], for a response.
#[inline(never)]
fn begin_response(
    key: ApiKey,
    version: i16,
    correlation_id: i32,
    body_size: usize,
) -> Result<Writer, EncodeError> {
    let header = ResponseHeader::new(correlation_id);
    let header_version = key.response_header_version(version);
    let mut writer = Writer::with_capacity(header.size(header_version)? + body_size);
    header.encode(header_version, &mut writer)?;
    Ok(writer)
}

/// Decodes the response to a request of that version. Like in Kafka, trailing bytes are ignored.
pub fn decode_response<M: Message>(
    version: i16,
    frame: &Bytes,
) -> Result<(ResponseHeader, M), DecodeError> {
    let mut reader = Reader::from_shared(frame).for_response();
    let key = M::KEY.map(ApiKey::from_code).ok_or_else(|| {
        reader.error(DecodeErrorKind::Invalid { reason: "the message is not a response of an API" })
    })?;
    let header = ResponseHeader::decode(key.response_header_version(version), &mut reader)?;
    Ok((header, M::decode(version, &mut reader)?))
}

impl Response {
    /// Decodes the response to the request with this API, version and correlation id.
    pub fn from_frame(
        api: ApiKey,
        version: i16,
        correlation_id: i32,
        frame: &Bytes,
    ) -> Result<Response, DecodeError> {
        let mut reader = Reader::from_shared(frame).for_response();
        let header = ResponseHeader::decode(api.response_header_version(version), &mut reader)?;
        if header.correlation_id != correlation_id {
            let reason = "the correlation id is that of another request";
            return Err(reader.error(DecodeErrorKind::Invalid { reason }));
        }
        // A server that does not support our version of ApiVersions responds in version 0.
        let is_unsupported = frame.get(reader.position()..reader.position() + 2) == Some(&[0, 35]);
        let version = match api {
            ApiKey::ApiVersions if is_unsupported => 0,
            _ => version,
        };
        let response = Response::decode(api, version, &mut reader)?;
        reader.finish()?;
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::{ApiVersionsRequest, ApiVersionsResponse, VoteResponse};
    use quorate_types::ErrorCode;

    #[test]
    fn api_versions_responses_have_header_version_0() {
        let body = ApiVersionsResponse {
            error_code: ErrorCode::UnsupportedVersion,
            ..ApiVersionsResponse::default()
        };
        let frame = encode_response(ApiKey::ApiVersions, 4, 9, &body).unwrap();
        assert_eq!(frame[..6], [0, 0, 0, 9, 0, 35]);
        let (header, read) = decode_response::<ApiVersionsResponse>(4, &frame).unwrap();
        assert_eq!((header.correlation_id, read), (9, body));
    }

    #[test]
    fn headers_of_flexible_responses_have_tagged_fields() {
        let frame = encode_response(ApiKey::Vote, 2, 9, &VoteResponse::default()).unwrap();
        assert_eq!(frame[..5], [0, 0, 0, 9, 0]);
    }

    #[test]
    fn the_header_of_an_unsupported_version_is_readable() {
        let header = RequestHeader {
            api_key: ApiKey::ApiVersions.code(),
            api_version: 99,
            correlation_id: 1,
            ..RequestHeader::default()
        };
        assert_eq!(header.header_version(), 2);
        assert!(encode_request(&header, &ApiVersionsRequest::default()).is_err());
        let mut writer = Writer::default();
        header.write_to(&mut writer).unwrap();
        let frame = writer.freeze();
        assert_eq!(RequestHeader::read_from(&mut Reader::from_shared(&frame)), Ok(header));
        assert_eq!(
            decode_request(&frame).unwrap_err().kind(),
            DecodeErrorKind::UnsupportedVersion { message: "ApiVersionsRequest", version: 99 }
        );
    }

    #[test]
    fn the_error_for_an_unknown_api_has_its_key() {
        let frame = Bytes::from_static(&[0x7f, 0, 0, 0, 0, 0, 0, 1, 0xff, 0xff]);
        assert_eq!(
            decode_request(&frame).unwrap_err().kind(),
            DecodeErrorKind::UnknownApiKey { key: 0x7f00 }
        );
    }
}
