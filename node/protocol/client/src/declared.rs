//! Calls with the messages that `flowstone_schema` declares: those between nodes, and those of the metadata quorum.

use bytes::{Buf, Bytes};
use flowstone_schema::{DecodeError, EncodeError, Message, Reader, Request, read_tags};

use crate::{Connection, Error, Socket};

/// Room for the length prefix, the header without the client id, and a small request.
const FRAME_BYTES: usize = 272;

impl<S: Socket> Connection<S> {
    /// Sends a request in the highest version that both sides support, and waits for its response.
    pub async fn call_declared<R: Request>(&self, request: &R) -> Result<R::Response, Error> {
        let address = || self.address().to_owned();
        let version = self.highest(R::KEY, R::VERSION_MIN..=R::VERSION_MAX);
        let version =
            version.ok_or_else(|| Error::Unsupported { address: address(), api: R::NAME })?;
        let frame = self.exchange(|correlation| {
            encode(request, version, correlation, &self.client_id)
                .map_err(|why| Error::Invalid(why.to_string()))
        });
        decode::<R>(frame.await?, version)
            .map_err(|why| Error::Malformed { address: address(), cause: why.to_string() })
    }
}

/// A request as a frame with its length prefix.
fn encode<R: Request>(
    request: &R,
    version: i16,
    correlation: i32,
    client_id: &str,
) -> Result<Bytes, EncodeError> {
    let mut frame = Vec::with_capacity(FRAME_BYTES + client_id.len());
    frame.extend([0; 4]); // The length comes last.
    frame.extend(R::KEY.to_be_bytes());
    frame.extend(version.to_be_bytes());
    frame.extend(correlation.to_be_bytes());
    frame.extend((client_id.len() as i16).to_be_bytes());
    frame.extend(client_id.as_bytes());
    if version >= R::FLEXIBLE_SINCE {
        frame.push(0); // No tagged fields.
    }
    request.encode(version, &mut frame)?;
    let length = i32::try_from(frame.len() - 4);
    let length = length.map_err(|_| EncodeError::TooLong { len: frame.len() })?;
    frame[..4].copy_from_slice(&length.to_be_bytes());
    Ok(frame.into())
}

/// Reads the response to a request of this version. The connection has checked its correlation id.
fn decode<R: Request>(mut frame: Bytes, version: i16) -> Result<R::Response, DecodeError> {
    let mut header = Reader::new(&frame);
    header.array::<4>()?;
    if version >= R::FLEXIBLE_SINCE {
        read_tags(&mut header, |_, _| Ok(false))?;
    }
    let body = frame.len() - header.remaining();
    frame.advance(body);
    R::Response::decode_sharing(version, &frame)
}
