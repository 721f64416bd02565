//! The length prefix of a frame, and the checks on it.
//!
//! Separate because the daemon, the tools and the simulator read frames from different sources, but must refuse
//! the same ones. A frame is an `i32` length, followed by that many bytes.

use flowstone_schema::{EncodeError, Message, Writer};

use crate::Api;

/// Bytes of the length prefix.
pub const PREFIX_LEN: usize = 4;

/// The first fields of a request: `api_key`, `api_version` and the correlation id. The size limit of its API is
/// known after them.
pub const FIXED_HEADER_LEN: usize = 8;

/// Maximum size of a request before authentication, like Kafka's `sasl.server.max.receive.size`. An
/// unauthenticated client must not make the broker hold 100 MiB.
pub const UNAUTHENTICATED_BYTES_MAX: usize = 512 * 1024;

/// The length is not valid for a request. The connection is closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FrameError {
    /// Zero, negative, or shorter than the fixed part of the header.
    #[error("frame of {length} bytes: a request has at least {FIXED_HEADER_LEN}")]
    TooShort {
        /// The length in the prefix.
        length: i32,
    },
    /// More than `limit` bytes.
    #[error("request of {length} bytes: the limit is {limit}")]
    TooLarge {
        /// The length in the prefix.
        length: i32,
        /// `socket.request.max.bytes`, the limit before authentication, or the API's own limit.
        limit: usize,
    },
    /// The first bytes belong to another protocol.
    #[error("these bytes look like {protocol}, not like Kafka's protocol on a plaintext listener")]
    Foreign {
        /// The name of the protocol.
        protocol: &'static str,
    },
}

/// The number of bytes that follow this prefix. `limit` is the maximum for this connection.
pub fn body_len(prefix: [u8; PREFIX_LEN], limit: usize) -> Result<usize, FrameError> {
    let length = i32::from_be_bytes(prefix);
    let bytes = usize::try_from(length).map_err(|_| FrameError::TooShort { length })?;
    if bytes > limit {
        return Err(match foreign(prefix) {
            Some(protocol) => FrameError::Foreign { protocol },
            None => FrameError::TooLarge { length, limit },
        });
    }
    if bytes < FIXED_HEADER_LEN {
        return Err(FrameError::TooShort { length });
    }
    Ok(bytes)
}

/// Checks the size of a request against the limit of its API, before memory for the rest is allocated. An
/// unknown API passes; [`crate::decode`] reports it.
pub fn check_api_limit(header: [u8; 2], bytes: usize) -> Result<(), FrameError> {
    match Api::from_key(i16::from_be_bytes(header)).map(|api| api.row().request_bytes_max) {
        Some(limit) if bytes > limit => Err(FrameError::TooLarge { length: bytes as i32, limit }),
        _ => Ok(()),
    }
}

/// Names a protocol that was sent to a plaintext listener by mistake, for the log line.
fn foreign(prefix: [u8; PREFIX_LEN]) -> Option<&'static str> {
    match &prefix {
        [0x16, 0x03, ..] => Some("a TLS hello"),
        b"GET " | b"POST" | b"PUT " | b"HEAD" | b"OPTI" | b"DELE" | b"PATC" | b"CONN" => {
            Some("an HTTP request")
        }
        b"PRI " => Some("an HTTP/2 preface"),
        b"SSH-" => Some("an SSH greeting"),
        _ => None,
    }
}

/// 1, or 2 if the header has tagged fields.
pub(crate) const fn request_header_version<M: Message>(version: i16) -> i16 {
    if version >= M::FLEXIBLE_SINCE { 2 } else { 1 }
}

/// 0, or 1 if the header has tagged fields. That of ApiVersions never has, so that a client can read it in any version (KIP-511).
pub(crate) const fn response_header_version<M: Message>(version: i16) -> i16 {
    if version >= M::FLEXIBLE_SINCE && M::KEY != Api::ApiVersions as i16 { 1 } else { 0 }
}

/// Begins a frame, with a placeholder for its length.
pub(crate) fn begin() -> Writer {
    /// Most frames are smaller, and need one allocation.
    const USUAL_BYTES: usize = 256;
    begin_with(USUAL_BYTES)
}

/// The same for a frame of about this size.
pub(crate) fn begin_with(bytes: usize) -> Writer {
    let mut frame = Writer::new(Vec::with_capacity(bytes));
    frame.put(&[0; PREFIX_LEN]);
    frame
}

/// Writes the length prefix. Returns the length of the whole frame.
pub(crate) fn finish(frame: &mut Writer) -> Result<usize, EncodeError> {
    let len = frame.written();
    let body = i32::try_from(len - PREFIX_LEN).map_err(|_| EncodeError::TooLong { len })?;
    frame.set_prefix(&body.to_be_bytes());
    Ok(len)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: usize = 104_857_600;

    #[test]
    fn lengths_are_believed_only_in_range() {
        assert_eq!(body_len(8i32.to_be_bytes(), LIMIT), Ok(8));
        assert_eq!(body_len((LIMIT as i32).to_be_bytes(), LIMIT), Ok(LIMIT));
        for length in [0, 1, 7, -1, i32::MIN] {
            let refused = body_len(length.to_be_bytes(), LIMIT);
            assert_eq!(refused, Err(FrameError::TooShort { length }));
        }
        for length in [LIMIT as i32 + 1, i32::MAX] {
            let refused = body_len(length.to_be_bytes(), LIMIT);
            assert_eq!(refused, Err(FrameError::TooLarge { length, limit: LIMIT }));
        }
    }

    #[test]
    fn other_protocols_are_named() {
        for (prefix, name) in [
            (*b"GET ", "an HTTP request"),
            ([0x16, 3, 1, 2], "a TLS hello"),
            (*b"PRI ", "an HTTP/2 preface"),
        ] {
            assert_eq!(body_len(prefix, LIMIT), Err(FrameError::Foreign { protocol: name }));
        }
    }

    #[test]
    fn an_api_has_its_own_limit() {
        let heartbeat = (Api::Heartbeat as i16).to_be_bytes();
        let limit = Api::Heartbeat.row().request_bytes_max;
        assert_eq!(check_api_limit(heartbeat, limit), Ok(()));
        assert!(check_api_limit(heartbeat, limit + 1).is_err());
        assert_eq!(check_api_limit((Api::Produce as i16).to_be_bytes(), LIMIT), Ok(()));
        assert_eq!(check_api_limit(999i16.to_be_bytes(), LIMIT), Ok(()));
    }
}
