//! The types of the fields to which Kafka's definitions give an `entityType`.

use core::fmt;
use core::ops::Deref;
use flowstone_schema::{
    DecodeError, EncodeError, Encoding, Field, Nullable, Reader, StrBytes, View, Writer,
};

macro_rules! entities {
    ($( $(#[$attribute:meta])+ $name:ident($inner:ty); )+) => { $(
        $(#[$attribute])+
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub struct $name(pub $inner);

        impl From<$inner> for $name {
            #[inline]
            fn from(value: $inner) -> Self {
                Self(value)
            }
        }

        impl Deref for $name {
            type Target = $inner;

            #[inline]
            fn deref(&self) -> &$inner {
                &self.0
            }
        }

        impl PartialEq<$inner> for $name {
            fn eq(&self, other: &$inner) -> bool {
                self.0 == *other
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl Field for $name {
            #[inline]
            fn len_min(encoding: Encoding) -> usize {
                <$inner>::len_min(encoding)
            }

            #[inline]
            fn write(&self, encoding: Encoding, out: &mut Writer) -> Result<(), EncodeError> {
                self.0.write(encoding, out)
            }

            #[inline]
            fn read(encoding: Encoding, reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
                Field::read(encoding, reader).map(Self)
            }

            fn view(&self) -> View<'_> {
                self.0.view()
            }

            fn example(version: i16, draw: &mut dyn FnMut() -> u64) -> Self {
                Self(Field::example(version, draw))
            }
        }
    )+ };
}

entities! {
    /// A node id.
    #[derive(Copy)]
    BrokerId(i32);
    /// A producer id.
    #[derive(Copy)]
    ProducerId(i64);
    /// A `group.id`.
    GroupId(StrBytes);
    /// The name of a topic.
    TopicName(StrBytes);
    /// A `transactional.id`.
    TransactionalId(StrBytes);
}

macro_rules! nullable {
    ($($name:ident),+) => { $(
        impl Nullable for $name {
            fn null_len(encoding: Encoding) -> usize {
                StrBytes::null_len(encoding)
            }

            fn write_null(encoding: Encoding, out: &mut Writer) {
                StrBytes::write_null(encoding, out);
            }

            fn read_nullable(encoding: Encoding, reader: &mut Reader<'_>) -> Result<Option<Self>, DecodeError> {
                Ok(StrBytes::read_nullable(encoding, reader)?.map(Self))
            }
        }
    )+ };
}

nullable!(GroupId, TopicName, TransactionalId);
