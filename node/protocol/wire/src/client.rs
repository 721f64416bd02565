//! The client side: encodes requests and decodes responses.
//!
//! It does no I/O. Decoding a response allocates no more than a small multiple of the bytes that arrived.

use std::ops::RangeInclusive;

use bytes::{Buf, Bytes};
use flowstone_schema::{self as schema, DecodeError, Limits, Problem, Reader, Writer, read_tags};
pub use flowstone_schema::{Message, Request};

use crate::request::write_header;
use crate::response::EncodeError;
pub use crate::table::each_request;
use crate::{Api, frame};

/// The metadata of a million partitions with three replicas has 7 million array elements.
const RESPONSE_LIMITS: Limits = Limits { elements: 1 << 24, ..Limits::NONE };

/// Code that runs once for each type of request.
pub trait RequestVisitor {
    /// Runs for the request `R`.
    fn visit<R: Request>(&mut self);
}

/// The versions that our client sends, unless the caller names others.
pub fn versions<R: Request>() -> RangeInclusive<i16> {
    let highest = match Api::from_key(R::KEY) {
        // Later versions have topic ids in place of names.
        Some(Api::OffsetCommit | Api::OffsetFetch) => 9,
        Some(Api::TxnOffsetCommit) => 5,
        // Before Kafka 4.4, ApiVersions 5 costs a round trip.
        Some(Api::ApiVersions) => 4,
        _ => R::VERSION_MAX,
    };
    R::VERSION_MIN..=highest
}

/// Encodes a request as a whole frame, with its length prefix.
pub fn encode<R: Request>(
    request: &R,
    version: i16,
    correlation_id: i32,
    client_id: Option<&str>,
) -> Result<Bytes, EncodeError> {
    encode_with::<R>(version, correlation_id, client_id, |out| request.encode_to(version, out))
}

/// The same for an `R` whose body `write` appends.
pub(crate) fn encode_with<R: Request>(
    version: i16,
    correlation_id: i32,
    client_id: Option<&str>,
    write: impl FnOnce(&mut Writer) -> Result<(), schema::EncodeError>,
) -> Result<Bytes, EncodeError> {
    let failed = |reason| EncodeError { what: R::NAME, version, reason };
    let mut out = frame::begin();
    let header_version = frame::request_header_version::<R>(version);
    write_header((R::KEY, version, correlation_id), client_id, header_version, &mut out)
        .map_err(failed)?;
    write(&mut out).map_err(failed)?;
    frame::finish(&mut out).map_err(failed)?;
    Ok(out.into_vec().into())
}

/// Why a response cannot be decoded.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{what} version {version}: {reason}")]
pub struct ResponseError {
    /// The name of the message.
    pub what: &'static str,
    /// The version of the request.
    pub version: i16,
    /// The error.
    pub reason: DecodeError,
}

/// The correlation id of a response, if the frame is long enough. It tells which request this answers, and so
/// how to decode it. `frame` has no length prefix.
pub fn correlation_id(frame: &[u8]) -> Option<i32> {
    frame.first_chunk().map(|bytes| i32::from_be_bytes(*bytes))
}

/// Decodes the response to an `R` that was sent in `version`. `frame` has no length prefix.
pub fn decode<R: Request>(version: i16, frame: Bytes) -> Result<R::Response, ResponseError> {
    decode_with::<R, _>(version, frame, |reader| R::Response::decode_from(version, reader))
}

/// The same, where `read` reads the body.
pub(crate) fn decode_with<R: Request, T>(
    version: i16,
    mut frame: Bytes,
    read: impl FnOnce(&mut Reader<'_>) -> Result<T, DecodeError>,
) -> Result<T, ResponseError> {
    let failed = |reason: DecodeError| ResponseError {
        what: R::NAME,
        version,
        reason: reason.within("the response header"),
    };
    // The caller has already read the correlation id.
    frame.try_get_i32().map_err(|_| failed(Problem::EndsEarly.into()))?;
    let mut reader = Reader::sharing(&frame).within(RESPONSE_LIMITS);
    if frame::response_header_version::<R>(version) >= 1 {
        read_tags(&mut reader, &mut |_, _| Ok(false)).map_err(failed)?;
    }
    read(&mut reader).map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::PREFIX_LEN;
    use crate::messages::{HeartbeatRequest, HeartbeatResponse};
    use crate::{ReplyTo, RequestBody};

    #[test]
    fn both_sides_understand_each_other() {
        for version in 0..=4 {
            let mut request = HeartbeatRequest::default();
            request.generation_id = 3;
            let sent = encode(&request, version, 9, Some("tool")).unwrap();
            let got = crate::decode(sent.slice(PREFIX_LEN..)).unwrap();
            assert_eq!(got.body, RequestBody::Heartbeat(request));
            assert_eq!(got.header.client_id.as_deref(), Some("tool"));

            let mut response = HeartbeatResponse::default();
            response.error_code = 27;
            let mut parts = Vec::new();
            let reply = got.header.reply_to();
            assert_eq!(reply, ReplyTo { api: Api::Heartbeat, version, correlation_id: 9 });
            reply.encode(&response.clone().into(), &mut parts).unwrap();
            let frame = parts[0].slice(PREFIX_LEN..);
            assert_eq!(correlation_id(&frame), Some(9));
            assert_eq!(decode::<HeartbeatRequest>(version, frame), Ok(response));
        }
    }

    #[test]
    fn nonsense_is_an_error() {
        for frame in [&b""[..], b"\x00\x00\x00", b"\x00\x00\x00\x01", b"\x00\x00\x00\x01\x05"] {
            assert!(decode::<HeartbeatRequest>(4, Bytes::from_static(frame)).is_err());
        }
        let long = "x".repeat(40_000);
        assert!(encode(&HeartbeatRequest::default(), 0, 1, Some(&long)).is_err());
    }
}
