//! Decodes requests.
//!
//! Separate from responses. An error here closes the connection: a peer that cannot send a valid request could
//! not read an error response either. The only exception is `ApiVersions` of an unknown version (KIP-511).

use bytes::{Buf, Bytes};
use flowstone_schema::{
    self as schema, Encoding, Field, Limits, Reader, StrBytes, Writer, read_tags,
};

use crate::frame::FIXED_HEADER_LEN;
use crate::messages;
use crate::response::{EncodeError, ReplyTo};
use crate::table::{Api, RequestBody};

/// Maximum number of array elements and tagged fields in one request. An element of three bytes may need a few
/// hundred bytes when decoded. This limits the sum for the largest requests (256 Ki elements x 400 bytes = 100
/// MiB). No client comes near it, as it sends one element for each partition.
pub const ELEMENTS_MAX: u32 = 1 << 18;

/// Handlers copy or hash a topic's name or a group's id for each partition. Names of up to 256 bytes cannot reach their limit.
pub(crate) const LIMITS: Limits =
    Limits { elements: ELEMENTS_MAX as u64, repeated_bytes: 256 * ELEMENTS_MAX as u64 };

/// The client id never has the compact notation.
const CLIENT_ID: Encoding = Encoding { version: 0, flexible: false };

/// One request.
#[derive(Clone, PartialEq, Debug)]
pub struct Request {
    /// The API, the version, the correlation id and the client id.
    pub header: RequestHeader,
    /// The content. The records of a Produce are slices of the frame, not copies.
    pub body: RequestBody,
}

/// The header of a request whose API is known.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RequestHeader {
    /// The API.
    pub api: Api,
    /// The version. It is supported, except for `ApiVersions`, where it may be any.
    pub version: i16,
    /// The correlation id. The response has the same.
    pub correlation_id: i32,
    /// `client.id`, if the client sent one.
    pub client_id: Option<StrBytes>,
}

impl RequestHeader {
    /// What is needed to encode the response.
    pub fn reply_to(&self) -> ReplyTo {
        // KIP-511: an ApiVersions request with an unknown version gets a response of version 0.
        let version = if self.api.row().serves(self.version) { self.version } else { 0 };
        ReplyTo { api: self.api, version, correlation_id: self.correlation_id }
    }
}

impl Request {
    /// Encodes the frame of this request, without its length prefix and without tagged fields in its header.
    /// Tools use it to compare our codec with others.
    pub fn encode(&self) -> Result<Bytes, EncodeError> {
        let RequestHeader { api, version, correlation_id, client_id } = &self.header;
        let failed = |reason| EncodeError { what: api.row().name, version: *version, reason };
        let mut frame = Writer::default();
        let header_version = api.request_header_version(*version);
        let ids = (*api as i16, *version, *correlation_id);
        write_header(ids, client_id.as_deref(), header_version, &mut frame).map_err(failed)?;
        self.body.encode(*version, &mut frame).map_err(failed)?;
        Ok(frame.into_vec().into())
    }
}

/// Appends the header of a request, without tagged fields.
pub(crate) fn write_header(
    (key, version, correlation_id): (i16, i16, i32),
    client_id: Option<&str>,
    header_version: i16,
    out: &mut Writer,
) -> Result<(), schema::EncodeError> {
    out.put(&key.to_be_bytes());
    out.put(&version.to_be_bytes());
    out.put(&correlation_id.to_be_bytes());
    let too_long = |id: &str| schema::EncodeError::TooLong { len: id.len() };
    let length =
        client_id.map_or(Ok(-1), |id| i16::try_from(id.len()).map_err(|_| too_long(id)))?;
    out.put(&length.to_be_bytes());
    out.put(client_id.unwrap_or_default().as_bytes());
    if header_version >= 2 {
        out.put(&[0]);
    }
    Ok(())
}

/// The bytes are not a valid request. The connection must be closed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DecodeError {
    /// The frame ends within the header.
    #[error("request of {bytes} bytes ends within its header")]
    NoHeader {
        /// Length of the frame.
        bytes: usize,
    },
    /// The API key is unknown.
    #[error("unknown API key {key} (version {version})")]
    UnknownApi {
        /// The key asked for.
        key: i16,
        /// The version asked for.
        version: i16,
    },
    /// The version is not supported.
    #[error("{api:?} version {version} is not supported, only {} to {}", api.row().lowest, api.row().highest)]
    UnsupportedVersion {
        /// The client id in the header. Empty if there is none.
        client_id: String,
        /// The API asked for.
        api: Api,
        /// The version asked for.
        version: i16,
    },
    /// The API is known, but the content is not valid.
    #[error("{api:?} version {version}: {reason}")]
    Malformed {
        /// The API asked for.
        api: Api,
        /// The version asked for.
        version: i16,
        /// The error.
        reason: schema::DecodeError,
    },
}

/// Decodes a frame without its length prefix. Allocates no more than a small multiple of its size.
pub fn decode(frame: Bytes) -> Result<Request, DecodeError> {
    if frame.len() < FIXED_HEADER_LEN {
        return Err(DecodeError::NoHeader { bytes: frame.len() });
    }
    let mut rest = frame;
    let key = rest.get_i16();
    let version = rest.get_i16();
    let correlation_id = rest.get_i32();
    let Some(api) = Api::from_key(key) else {
        return Err(DecodeError::UnknownApi { key, version });
    };
    if !api.row().serves(version) {
        if api != Api::ApiVersions {
            // Every header continues with the client id, whatever its version.
            let length = usize::try_from(rest.try_get_i16().unwrap_or(0)).unwrap_or(0);
            let client_id =
                String::from_utf8_lossy(rest.get(..length).unwrap_or_default()).into_owned();
            return Err(DecodeError::UnsupportedVersion { client_id, api, version });
        }
        // KIP-511: the rest may have any form in that version, and is not needed.
        let header = RequestHeader { api, version, correlation_id, client_id: None };
        let body = RequestBody::ApiVersions(messages::ApiVersionsRequest::default());
        return Ok(Request { header, body });
    }
    let malformed = |reason| DecodeError::Malformed { api, version, reason };
    let mut reader = Reader::sharing(&rest).within(LIMITS);
    let client_id = client_id(&mut reader, api.request_header_version(version));
    let client_id = client_id.map_err(|error| malformed(error.within("the request header")))?;
    // Bytes after the body are ignored, as in Kafka.
    let body = RequestBody::decode(api, version, &mut reader.within(LIMITS)).map_err(malformed)?;
    Ok(Request { header: RequestHeader { api, version, correlation_id, client_id }, body })
}

/// Reads the end of the header: `client_id`, and tagged fields from header version 2 on.
fn client_id(
    reader: &mut Reader<'_>,
    header_version: i16,
) -> Result<Option<StrBytes>, schema::DecodeError> {
    let client_id = Field::read(CLIENT_ID, reader)?;
    if header_version >= 2 {
        read_tags(reader, &mut |_, _| Ok(false))?;
    }
    Ok(client_id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::{BufMut, BytesMut};
    use flowstone_schema::Problem;

    #[test]
    fn headers_are_read_as_kafka_writes_them() {
        // Kafka's protocol guide: header v1 is key, version, correlation id, client id.
        let v1 = frame(12, 0, b"\x00\x02me", b"\x00\x01g\x00\x00\x00\x07\x00\x01m");
        let request = decode(v1).unwrap();
        assert_eq!(request.header.client_id.as_deref(), Some("me"));
        let RequestBody::Heartbeat(heartbeat) = request.body else { panic!() };
        assert_eq!((heartbeat.generation_id, &*heartbeat.member_id), (7, "m"));
        // Header v2 has tagged fields after the same, not compact, client id.
        let v2 = frame(12, 4, b"\x00\x02me\x01\x05\x01x", b"\x02g\x00\x00\x00\x07\x02m\x00\x00");
        assert_eq!(decode(v2).unwrap().header.client_id.as_deref(), Some("me"));
        let null = frame(12, 0, b"\xff\xff", b"\x00\x01g\x00\x00\x00\x07\x00\x01m");
        assert_eq!(decode(null).unwrap().header.client_id, None);
    }

    #[test]
    fn unknown_keys_and_versions_are_refused() {
        let unknown = DecodeError::UnknownApi { key: 4, version: 1 };
        assert_eq!(decode(frame(4, 1, b"", b"")), Err(unknown));
        for version in [-1, 5, i16::MAX] {
            let refused = DecodeError::UnsupportedVersion {
                client_id: String::new(),
                api: Api::Heartbeat,
                version,
            };
            assert_eq!(decode(frame(12, version, b"", b"")), Err(refused));
        }
        // Advertised from 0, but Kafka 4 refuses what is below 3.
        let refused = DecodeError::UnsupportedVersion {
            client_id: "me".to_owned(),
            api: Api::Produce,
            version: 2,
        };
        assert_eq!(decode(frame(0, 2, b"\x00\x02me", b"")), Err(refused));
        assert_eq!(decode(Bytes::from_static(b"1234567")), Err(DecodeError::NoHeader { bytes: 7 }));
    }

    /// KIP-511: "if the broker does not support the version, it answers with version 0".
    #[test]
    fn api_versions_is_understood_in_any_version() {
        for version in [6, 77, -3] {
            let request = decode(frame(18, version, b"", b"")).unwrap();
            assert_eq!(request.header.version, version);
            assert_eq!(request.header.reply_to().version, 0);
        }
    }

    #[test]
    fn a_bad_client_id_is_malformed() {
        for (id, problem) in [
            (&b"\x00\x02\xff\xff"[..], Problem::NotUtf8),
            (b"\x7f\xff", Problem::EndsEarly),
            (b"\x80\x00", Problem::BadCount { count: -32768, remaining: 0 }),
        ] {
            let reason = schema::DecodeError { place: "the request header", problem };
            let refused = DecodeError::Malformed { api: Api::ListGroups, version: 0, reason };
            assert_eq!(decode(frame(16, 0, id, b"")), Err(refused));
        }
    }

    #[test]
    fn records_are_slices_of_the_frame() {
        let records = vec![7u8; 5000];
        for version in 3..=13 {
            let mut data = messages::produce_request::PartitionProduceData::default();
            data.records = Some(Bytes::from(records.clone()));
            let mut topic = messages::produce_request::TopicProduceData::default();
            topic.partition_data.push(data);
            let mut produce = messages::ProduceRequest::default();
            produce.topic_data.push(topic);
            let sent = crate::client::encode(&produce, version, 1, None).unwrap();
            let frame = sent.slice(4..);
            let inside = frame.as_ptr_range();
            let RequestBody::Produce(got) = decode(frame).unwrap().body else { panic!() };
            let got = got.topic_data[0].partition_data[0].records.clone().unwrap();
            assert_eq!(got, records);
            assert!(inside.contains(&got.as_ptr()), "version {version} copied the records");
        }
    }

    fn frame(key: i16, version: i16, client_id: &[u8], body: &[u8]) -> Bytes {
        let mut frame = BytesMut::new();
        frame.put_i16(key);
        frame.put_i16(version);
        frame.put_i32(77);
        frame.put_slice(client_id);
        frame.put_slice(body);
        frame.freeze()
    }
}
