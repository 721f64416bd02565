//! The client side: encodes requests and decodes responses.
//!
//! It does no I/O. It supports every message of kafka-protocol, because a tool may talk to other brokers than
//! Flowstone. Decoding a response allocates no more than a small multiple of the bytes that arrived.

mod shapes;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kafka_protocol::protocol::{Decodable, HeaderVersion};
pub use kafka_protocol::protocol::{Message, Request};

pub(crate) use shapes::response_shape;
pub use shapes::{RequestVisitor, each_request};

use crate::frame::PREFIX_LEN;
use crate::messages::ProduceRequest;
use crate::response::EncodeError;
use crate::{Malformed, shape};

/// Maximum number of array elements and tagged fields in one response. The metadata of a million partitions with
/// three replicas has 7 million.
pub const RESPONSE_ELEMENTS_MAX: u32 = 1 << 24;
/// The length prefix and the header of a request, without the text of the client id.
const HEADER_BYTES_MAX: usize = PREFIX_LEN + 2 + 2 + 4 + 2 + 1;

/// Encodes a request as a whole frame, with its length prefix.
pub fn encode<R: Request>(
    request: &R,
    version: i16,
    correlation_id: i32,
    client_id: Option<&str>,
) -> Result<Bytes, EncodeError> {
    let failed = |reason: String| EncodeError { what: name::<R>(), version, reason };
    // A buffer that grows would copy the records of a Produce request again.
    let body_bytes =
        if R::KEY == ProduceRequest::KEY { request.compute_size(version).unwrap_or(0) } else { 0 };
    let mut buffer =
        BytesMut::with_capacity(HEADER_BYTES_MAX + client_id.map_or(0, str::len) + body_bytes);
    buffer.put_i32(0); // A placeholder for the length.
    buffer.put_i16(R::KEY);
    buffer.put_i16(version);
    buffer.put_i32(correlation_id);
    match client_id.map(|id| i16::try_from(id.len()).map(|length| (length, id))) {
        None => buffer.put_i16(-1),
        Some(Ok((length, id))) => {
            buffer.put_i16(length);
            buffer.put_slice(id.as_bytes());
        }
        Some(Err(_)) => return Err(failed("the client id is longer than 32 KiB".to_owned())),
    }
    if R::header_version(version) >= 2 {
        buffer.put_u8(0); // No tagged fields.
    }
    request.encode(&mut buffer, version).map_err(|error| failed(format!("{error:#}")))?;
    patch_length(&mut buffer, 0).map_err(failed)?;
    Ok(buffer.freeze())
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
    pub reason: String,
}

/// The correlation id of a response, if the frame is long enough. It tells which request this answers, and so
/// how to decode it. `frame` has no length prefix.
pub fn correlation_id(frame: &[u8]) -> Option<i32> {
    frame.first_chunk().map(|bytes| i32::from_be_bytes(*bytes))
}

/// Decodes the response to an `R` that was sent in `version`. `frame` has no length prefix.
pub fn decode<R: Request>(version: i16, mut frame: Bytes) -> Result<R::Response, ResponseError> {
    let failed = |reason: String| ResponseError { what: name::<R>(), version, reason };
    if frame.len() < 4 {
        return Err(failed(format!("response of {} bytes", frame.len())));
    }
    frame.advance(4); // The caller has already read the correlation id.
    if R::Response::header_version(version) >= 1 {
        let tags = shape::walk("T", &frame).map_err(|error| failed(error.to_string()))?;
        frame.advance(tags);
    }
    let body =
        response_shape(R::KEY, version).ok_or_else(|| failed("unknown version".to_owned()))?;
    // In a response, an array may follow records, and a shape does not tell those from a name.
    let limits = shape::Limits { elements: RESPONSE_ELEMENTS_MAX, repeated_bytes: u64::MAX };
    shape::walk_within(body, &frame, limits).map_err(|error| match error {
        Malformed::TooManyElements => failed(format!("more than {RESPONSE_ELEMENTS_MAX} elements")),
        other => failed(other.to_string()),
    })?;
    R::Response::decode(&mut frame, version).map_err(|error| failed(format!("{error:#}")))
}

/// Writes the length of a frame into the first four bytes of `buffer`. The frame has the bytes of `buffer` and
/// `more` others.
pub(crate) fn patch_length(buffer: &mut BytesMut, more: usize) -> Result<(), String> {
    let bytes = buffer.len() - PREFIX_LEN + more;
    let length =
        i32::try_from(bytes).map_err(|_| format!("{bytes} bytes are not a valid frame"))?;
    buffer[..PREFIX_LEN].copy_from_slice(&length.to_be_bytes());
    Ok(())
}

fn name<R>() -> &'static str {
    core::any::type_name::<R>().rsplit("::").next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::{HeartbeatRequest, HeartbeatResponse};
    use crate::{Api, ReplyTo, RequestBody};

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
