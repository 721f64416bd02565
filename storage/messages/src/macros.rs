//! The two macros of the generated files.

/// Includes the file of each API, and pairs its request with its response.
macro_rules! apis {
    ($($api:ident,)+) => { $(
        mod $api;
        pub use $api::*;
        pastey::paste! {
            flowstone_schema::answered!([<$api:camel Request>] by [<$api:camel Response>]);
        }
    )+ };
}

/// Declares one message as `schema!` does, in a module of its name. Each field also gets a method `with_<field>`.
macro_rules! message {
    (
        message $name:ident = $key:literal, versions $min:literal..=$max:literal, flexible $flexible:tt $fields:tt
        $( struct $nested:ident $nested_fields:tt )*
    ) => { pastey::paste! {
        pub use [<$name:snake>]::$name;

        pub mod [<$name:snake>] {
            #[allow(unused_imports, reason = "each message needs some of these types")]
            use {
                crate::{BrokerId, GroupId, ProducerId, TopicName, TransactionalId},
                alloc::vec::Vec,
                bytes::Bytes,
                flowstone_schema::StrBytes,
                flowstone_types::Uuid,
            };

            // The next Kafka release may add fields.
            flowstone_schema::schema! {
                #[non_exhaustive] message $name = $key, versions $min..=$max, flexible $flexible $fields
                $( #[non_exhaustive] struct $nested $nested_fields )*
            }
            message!(@setters $name $fields);
            $( message!(@setters $nested $nested_fields); )*
        }
    } };

    (@setters $name:ident { $( $field:ident: $type:ty $([$($spec:tt)+])? $(= $default:expr)?, )* }) => { pastey::paste! {
        impl $name {
            $(
                #[inline]
                #[must_use]
                pub fn [<with_ $field>](mut self, value: $type) -> Self {
                    self.$field = value;
                    self
                }
            )*

            /// Adds a tagged field that Kafka does not define.
            #[inline]
            #[must_use]
            pub fn with_tag(mut self, tag: u32, value: Bytes) -> Self {
                self.unknown_tags.insert(tag, value);
                self
            }
        }
    } };
}
