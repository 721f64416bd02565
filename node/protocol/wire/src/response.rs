//! Encodes responses as byte slices.

use bytes::Bytes;

use crate::frame;
use crate::table::{Api, ResponseBody};

/// What is needed of a request to answer it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReplyTo {
    /// The API of the request.
    pub api: Api,
    /// The version of the response.
    pub version: i16,
    /// The correlation id of the request.
    pub correlation_id: i32,
}

/// A response cannot be encoded in its version. This is our bug: a field that the version does not have, or a
/// text of more than 32 KiB. But a client may be able to trigger it. So it is logged and closes the connection,
/// and does not end the process.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{what} version {version}: {reason}")]
pub struct EncodeError {
    /// The name of the message.
    pub what: &'static str,
    /// The version of the response.
    pub version: i16,
    /// The error.
    pub reason: flowstone_schema::EncodeError,
}

impl ReplyTo {
    /// Appends the whole frame with its length prefix to `parts`, and returns its length in bytes. The records
    /// of a Fetch are separate parts that are not copied. Appends nothing after an error.
    pub fn encode(self, body: &ResponseBody, parts: &mut Vec<Bytes>) -> Result<usize, EncodeError> {
        let before = parts.len();
        self.encode_fetch(body, Vec::new(), parts)?;
        Ok(parts[before..].iter().map(Bytes::len).sum())
    }

    /// The same. `records` has the record slices of a Fetch or ShareFetch response, in the order of its partitions.
    /// Returns the position of each partition's records in the frame.
    pub fn encode_fetch(
        self,
        body: &ResponseBody,
        records: Vec<Vec<Bytes>>,
        parts: &mut Vec<Bytes>,
    ) -> Result<Vec<usize>, EncodeError> {
        assert_eq!(body.api(), self.api, "a response to another request");
        let mut out = frame::begin();
        out.put(&self.correlation_id.to_be_bytes());
        if self.api.response_header_version(self.version) >= 1 {
            out.put(&[0]); // No tagged fields.
        }
        out.replace_byte_fields(records);
        let failed =
            |reason| EncodeError { what: self.api.row().name, version: self.version, reason };
        body.encode(self.version, &mut out).map_err(failed)?;
        frame::finish(&mut out).map_err(failed)?;
        let positions = out.take_replaced_positions();
        if matches!(self.api, Api::Fetch | Api::ShareFetch) {
            out.into_parts(parts);
        } else {
            parts.push(out.into_vec().into());
        }
        Ok(positions)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::{ApiVersionsResponse, HeartbeatResponse};
    use flowstone_schema::Reader;

    #[test]
    fn frames_carry_length_and_number() {
        let mut response = HeartbeatResponse::default();
        response.error_code = 27;
        let want = b"\x00\x00\x00\x06\x00\x00\x00\x07\x00\x1b";
        check(Api::Heartbeat, 0, &response.clone().into(), want);
        // Flexible from version 4 on: response header 1 ends with an empty list of tagged fields.
        let want = b"\x00\x00\x00\x0c\x00\x00\x00\x07\x00\x00\x00\x00\x00\x00\x1b\x00";
        check(Api::Heartbeat, 4, &response.into(), want);
    }

    /// KIP-511: the response header of ApiVersions has no tagged fields in any version.
    #[test]
    fn api_versions_keeps_the_old_header() {
        let want = b"\x00\x00\x00\x0c\x00\x00\x00\x07\x00\x00\x01\x00\x00\x00\x00\x00";
        check(Api::ApiVersions, 3, &ApiVersionsResponse::default().into(), want);
    }

    /// Each response that has a throttle time tells it, or leaves it out in old versions.
    #[test]
    fn every_version_can_be_throttled() {
        for api in Api::ALL {
            let row = api.row();
            // Empty arrays: a count of 0, or of 1 where 0 is null.
            let empty = u8::from(api.response_header_version(row.lowest) >= 1);
            let body = [empty; 256];
            let mut response =
                ResponseBody::decode(*api, row.lowest, &mut Reader::new(&body)).unwrap();
            response.set_throttle_time(0x0707_0707);
            for version in row.lowest..=row.highest {
                let reply = ReplyTo { api: *api, version, correlation_id: 1 };
                let mut parts = vec![];
                assert_eq!(reply.encode(&response, &mut parts).err(), None, "{api:?} {version}");
                let tells = parts.concat().windows(4).any(|bytes| bytes == [7; 4]);
                let without = [
                    Api::SaslHandshake,
                    Api::SaslAuthenticate,
                    Api::DescribeQuorum,
                    Api::WriteTxnMarkers,
                    Api::InitializeShareGroupState,
                    Api::ReadShareGroupState,
                    Api::WriteShareGroupState,
                    Api::DeleteShareGroupState,
                    Api::ReadShareGroupStateSummary,
                ];
                assert!(tells || version < row.highest || without.contains(api), "{api:?}");
            }
        }
    }

    #[test]
    fn what_a_version_lacks_is_an_error() {
        let mut response = crate::messages::FetchResponse::default();
        response.session_id = 9; // Since version 7.
        let reply = ReplyTo { api: Api::Fetch, version: 4, correlation_id: 7 };
        let mut parts = Vec::new();
        let failed = reply.encode(&response.into(), &mut parts).unwrap_err();
        assert_eq!((failed.what, failed.version), ("Fetch", 4));
        assert!(parts.is_empty());
    }

    fn check(api: Api, version: i16, body: &ResponseBody, want: &[u8]) {
        let mut parts = Vec::new();
        let reply = ReplyTo { api, version, correlation_id: 7 };
        assert_eq!(reply.encode(body, &mut parts), Ok(want.len()));
        assert_eq!(parts, [Bytes::copy_from_slice(want)]);
    }
}
