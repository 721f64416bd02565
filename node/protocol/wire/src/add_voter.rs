//! Version 1 of the AddRaftVoter request, which kafka-protocol does not support. It is version 0 with one more flag before the
//! tagged fields: AckWhenCommitted.
//!
//! The message type has no field for the flag. If it is off, the message has a tag that cannot occur on the wire.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kafka_protocol::messages::AddRaftVoterRequest;
use kafka_protocol::protocol::{Decodable, Encodable};

use crate::{Api, shape};

/// The shape of the fields before the flag.
const BEFORE_FLAG: &str = "S44u(SS2T)";
/// The tag that stands for a flag that is off.
const ACKS_EARLY: i32 = -1;

/// Whether the request is answered once the new voters are committed, or once they are in the leader's log.
pub fn acks_when_committed(request: &AddRaftVoterRequest) -> bool {
    !request.unknown_tagged_fields.contains_key(&ACKS_EARLY)
}

/// Decodes a body of version 1, whose shape was checked.
pub(crate) fn read(body: &mut Bytes) -> Result<AddRaftVoterRequest, String> {
    let len_of = |shape| shape::walk(shape, body).map_err(|error| error.to_string());
    let (flag, end) = (len_of(BEFORE_FLAG)?, len_of(Api::AddRaftVoter.row().shape(1))?);
    let mut without = Bytes::from([&body[..flag], &body[flag + 1..end]].concat());
    let mut request =
        AddRaftVoterRequest::decode(&mut without, 0).map_err(|error| format!("{error:#}"))?;
    if body[flag] == 0 {
        request.unknown_tagged_fields.insert(ACKS_EARLY, Bytes::new());
    }
    body.advance(end);
    Ok(request)
}

/// Encodes a body of either version.
pub(crate) fn put(
    request: &AddRaftVoterRequest,
    version: i16,
    buffer: &mut BytesMut,
) -> Result<(), String> {
    let (mut plain, mut without) = (request.clone(), BytesMut::new());
    plain.unknown_tagged_fields.remove(&ACKS_EARLY);
    plain.encode(&mut without, 0).map_err(|error| format!("{error:#}"))?;
    let flag = shape::walk(BEFORE_FLAG, &without).map_err(|error| error.to_string())?;
    buffer.put_slice(&without[..flag]);
    if version >= 1 {
        buffer.put_u8(u8::from(acks_when_committed(request)));
    }
    buffer.put_slice(&without[flag..]);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flag_is_kept_and_version_0_has_none() {
        for flag in [0, 1] {
            let fields = [&[0, 0, 0, 0, 9, 0, 0, 0, 7][..], &[3; 16], &[1]].concat();
            let sent = Bytes::from([&fields[..], &[flag, 0]].concat());
            let request = read(&mut sent.clone()).unwrap();
            assert_eq!((request.voter_id, acks_when_committed(&request)), (7, flag == 1));
            let written = |version| {
                let mut buffer = BytesMut::new();
                put(&request, version, &mut buffer).unwrap();
                buffer.freeze()
            };
            assert_eq!(written(1), sent);
            assert_eq!(written(0), [&fields[..], &[0]].concat());
        }
    }
}
