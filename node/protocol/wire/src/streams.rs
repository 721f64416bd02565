//! The messages of streams groups. They are declared in a crate that the group coordinator shares.

use core::ops::{Deref, DerefMut};

use flowstone_schema::{DecodeError, EncodeError, Encoding, Field, Message, Reader, View};
pub use flowstone_streams_messages as bodies;

use crate::declared::declared;

/// A message of another crate. Only a type of this crate can have the traits of kafka-protocol.
#[derive(Clone, Default, PartialEq, Debug)]
pub struct Imported<M>(pub M);

/// See [`bodies::StreamsGroupHeartbeatRequest`].
pub type StreamsGroupHeartbeatRequest = Imported<bodies::StreamsGroupHeartbeatRequest>;
/// See [`bodies::StreamsGroupHeartbeatResponse`].
pub type StreamsGroupHeartbeatResponse = Imported<bodies::StreamsGroupHeartbeatResponse>;
/// See [`bodies::StreamsGroupDescribeRequest`].
pub type StreamsGroupDescribeRequest = Imported<bodies::StreamsGroupDescribeRequest>;
/// See [`bodies::StreamsGroupDescribeResponse`].
pub type StreamsGroupDescribeResponse = Imported<bodies::StreamsGroupDescribeResponse>;

declared!(
    StreamsGroupHeartbeatRequest => StreamsGroupHeartbeatResponse,
    StreamsGroupDescribeRequest => StreamsGroupDescribeResponse,
);

impl<M> Deref for Imported<M> {
    type Target = M;

    fn deref(&self) -> &M {
        &self.0
    }
}

impl<M> DerefMut for Imported<M> {
    fn deref_mut(&mut self) -> &mut M {
        &mut self.0
    }
}

impl<M: Message> Message for Imported<M> {
    const NAME: &'static str = M::NAME;
    const KEY: i16 = M::KEY;
    const VERSION_MIN: i16 = M::VERSION_MIN;
    const VERSION_MAX: i16 = M::VERSION_MAX;
    const FLEXIBLE_SINCE: i16 = M::FLEXIBLE_SINCE;
}

impl<M: Field> Field for Imported<M> {
    fn len_min(encoding: Encoding) -> usize {
        M::len_min(encoding)
    }

    fn write(&self, encoding: Encoding, out: &mut Vec<u8>) -> Result<(), EncodeError> {
        self.0.write(encoding, out)
    }

    fn read(encoding: Encoding, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        M::read(encoding, reader).map(Self)
    }

    fn view(&self) -> View<'_> {
        self.0.view()
    }

    fn example(version: i16, draw: &mut dyn FnMut() -> u64) -> Self {
        Self(M::example(version, draw))
    }
}
