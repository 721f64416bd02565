//! Lets a row of the API table name messages that `schema!` declares. That is for APIs whose newest versions
//! kafka-protocol lacks. `messages.rs` then exports them in place of that crate's.

use flowstone_schema::{Message, Reader};
use kafka_protocol::protocol::buf::{ByteBuf, ByteBufMut};

/// Gives requests and their responses the traits of kafka-protocol: `declared!(Request => Response, ...)`.
macro_rules! declared {
    ($($request:ident => $response:ident),+ $(,)?) => { $(
        flowstone_schema::answered!($request by $response);
        impl kafka_protocol::protocol::Request for $request {
            const KEY: i16 = <Self as flowstone_schema::Message>::KEY;
            type Response = $response;
        }
        $crate::declared::declared!(@message $request, header 1);
        $crate::declared::declared!(@message $response, header 0);
    )+ };
    (@message $message:ident, header $header:literal) => {
        impl kafka_protocol::protocol::Message for $message {
            const VERSIONS: kafka_protocol::protocol::VersionRange =
                kafka_protocol::protocol::VersionRange {
                    min: <Self as flowstone_schema::Message>::VERSION_MIN,
                    max: <Self as flowstone_schema::Message>::VERSION_MAX,
                };
            const DEPRECATED_VERSIONS: Option<kafka_protocol::protocol::VersionRange> = None;
        }

        impl kafka_protocol::protocol::HeaderVersion for $message {
            fn header_version(version: i16) -> i16 {
                let flexible = <Self as flowstone_schema::Message>::FLEXIBLE_SINCE;
                if version >= flexible { $header + 1 } else { $header }
            }
        }

        impl kafka_protocol::protocol::Decodable for $message {
            fn decode<B>(buffer: &mut B, version: i16) -> anyhow::Result<Self>
            where
                B: kafka_protocol::protocol::buf::ByteBuf,
            {
                $crate::declared::read(buffer, version)
            }
        }

        impl kafka_protocol::protocol::Encodable for $message {
            fn encode<B>(&self, buffer: &mut B, version: i16) -> anyhow::Result<()>
            where
                B: kafka_protocol::protocol::buf::ByteBufMut,
            {
                $crate::declared::write(self, buffer, version)
            }

            fn compute_size(&self, version: i16) -> anyhow::Result<usize> {
                Ok(flowstone_schema::Message::to_vec(self, version)?.len())
            }
        }
    };
}
pub(crate) use declared;

/// The bytes of `buffer` must be contiguous, as those of a frame are.
pub(crate) fn read<M: Message>(buffer: &mut impl ByteBuf, version: i16) -> anyhow::Result<M> {
    let mut reader = Reader::new(buffer.chunk());
    let message = M::decode_from(version, &mut reader)?;
    let length = buffer.chunk().len() - reader.remaining();
    buffer.advance(length);
    Ok(message)
}

pub(crate) fn write(
    message: &impl Message,
    buffer: &mut impl ByteBufMut,
    version: i16,
) -> anyhow::Result<()> {
    buffer.put_slice(&message.to_vec(version)?);
    Ok(())
}
