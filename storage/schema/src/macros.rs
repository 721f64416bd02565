//! The notation in which messages are declared.

/// Declares a message (or record) and the structs nested in it, each once.
///
/// ```text
/// schema! {
///     /// Doc.
///     message Name = KEY, versions MIN..=MAX, flexible FIRST {   // or: flexible never
///         /// Doc.
///         field: Type [since(1).until(3).nullable_since(2).tag(0).ignorable()] = default,
///     }
///     /// Doc.
///     struct Nested { ... }
/// }
/// ```
///
/// Types: `bool`, `i8`, `i16`, `u16`, `i32`, `u32`, `i64`, `f64`, `Uuid`, `String`, `StrBytes`, `Bytes`, `Vec` of any,
/// a nested struct, and `Option` of the last five. The brackets are calls on
/// [`FieldSpec`](crate::FieldSpec) and may be left out, as may the default (the type's own).
/// Each struct also gets `unknown_tags`, what a newer release added.
///
/// A field that a version lacks takes its default when read. When written it must hold its default, or
/// be `ignorable`.
#[macro_export]
macro_rules! schema {
    (
        $( #[$doc:meta] )*
        message $name:ident = $key:expr, versions $min:literal ..= $max:literal, flexible $flexible:tt
        { $($fields:tt)* }
        $($rest:tt)*
    ) => {
        $crate::schema! { @struct [$( #[$doc] )*] $name { $($fields)* } }

        impl $crate::Message for $name {
            const NAME: &'static str = stringify!($name);
            const KEY: i16 = $key;
            const VERSION_MIN: i16 = $min;
            const VERSION_MAX: i16 = $max;
            const FLEXIBLE_SINCE: i16 = $crate::schema!(@flexible $flexible);
        }

        $crate::schema! { $($rest)* }
    };

    ( $( #[$doc:meta] )* struct $name:ident { $($fields:tt)* } $($rest:tt)* ) => {
        $crate::schema! { @struct [$( #[$doc] )*] $name { $($fields)* } }
        $crate::schema! { $($rest)* }
    };

    () => {};

    (@flexible never) => { $crate::NEVER };
    (@flexible $first:literal) => { $first };

    // Most fields have no brackets. They get less code, which shortens the build.
    (@if [] $with:tt else $without:tt) => { $without };
    (@if [$($spec:tt)+] $with:tt else $without:tt) => { $with };

    (@default) => { ::core::default::Default::default() };
    (@default $default:expr) => { $default };

    (
        @struct [$( #[$doc:meta] )*] $name:ident {
            $(
                $( #[$field_doc:meta] )*
                $field:ident : $type:ty $( [ $($spec:tt)+ ] )? $( = $default:expr )?
            ),* $(,)?
        }
    ) => {
        $( #[$doc] )*
        #[derive(Clone, PartialEq, Debug)]
        pub struct $name {
            $( $( #[$field_doc] )* pub $field: $type, )*
            /// Tagged fields of newer releases.
            pub unknown_tags: $crate::UnknownTags,
        }

        impl ::core::default::Default for $name {
            #[inline]
            fn default() -> Self {
                Self {
                    $( $field: $crate::schema!(@default $($default)?), )*
                    unknown_tags: ::core::default::Default::default(),
                }
            }
        }

        #[allow(
            unused,
            non_upper_case_globals,
            clippy::float_cmp,
            reason = "a struct may have no fields, no tags, or rates that are compared with their default"
        )]
        const _: () = {
            /// Has one constant for each field.
            struct Specs;

            impl Specs {
                $( const $field: $crate::FieldSpec =
                    $crate::FieldSpec::named(concat!(stringify!($name), ".", stringify!($field))) $( . $($spec)+ )?; )*
            }

            impl $crate::Field for $name {
                #[inline]
                fn len_min(encoding: $crate::Encoding) -> usize {
                    let mut len = usize::from(encoding.flexible); // The count of tagged fields.
                    $( if Specs::$field.is_placed_in(encoding.version) {
                        len += <$type as $crate::Field>::len_min(encoding);
                    } )*
                    len
                }

                fn write(
                    &self,
                    encoding: $crate::Encoding,
                    out: &mut $crate::Writer,
                ) -> ::core::result::Result<(), $crate::EncodeError> {
                    let mut tags = $crate::__private::Vec::new();
                    $( $crate::schema!(@if [$($($spec)+)?] {
                        if Specs::$field.is_placed_in(encoding.version) {
                            Specs::$field.write(&self.$field, encoding, out)?;
                        } else if Specs::$field.is_compared() {
                            let default: $type = $crate::schema!(@default $($default)?);
                            if self.$field != default {
                                Specs::$field.write_tagged(&self.$field, encoding, &mut tags)?;
                            }
                        }
                    } else {
                        $crate::Field::write(&self.$field, encoding, out)?;
                    }); )*
                    if encoding.flexible {
                        $crate::write_tags(tags, &self.unknown_tags, out);
                    }
                    Ok(())
                }

                fn read(
                    encoding: $crate::Encoding,
                    reader: &mut $crate::Reader<'_>,
                ) -> ::core::result::Result<Self, $crate::DecodeError> {
                    let mut message = Self {
                        $( $field: $crate::schema!(@if [$($($spec)+)?] {
                            if Specs::$field.is_placed_in(encoding.version) {
                                Specs::$field.read(encoding, reader)?
                            } else {
                                $crate::schema!(@default $($default)?)
                            }
                        } else {
                            Specs::$field.read(encoding, reader)?
                        }), )*
                        unknown_tags: ::core::default::Default::default(),
                    };
                    if encoding.flexible && !reader.take_no_tags() {
                        message.unknown_tags = $crate::read_tags(reader, &mut |tag, value| {
                            $( $crate::schema!(@if [$($($spec)+)?] {
                                if Specs::$field.tag_number() == Some(tag) {
                                    message.$field = Specs::$field.read(encoding, value)?;
                                    return Ok(true);
                                }
                            } else {}); )*
                            Ok(false)
                        })
                        .map_err(|error| error.within(stringify!($name)))?;
                    }
                    Ok(message)
                }

                #[inline] // Only the tools compile it.
                fn view(&self) -> $crate::View<'_> {
                    let fields = [$( (stringify!($field), $crate::Field::view(&self.$field)) ),*];
                    $crate::View::Struct(fields.into(), &self.unknown_tags)
                }

                #[inline] // Only tests compile it.
                fn example(version: i16, draw: &mut dyn FnMut() -> u64) -> Self {
                    let mut message = Self::default();
                    $( Specs::$field.example(&mut message.$field, version, draw); )*
                    message
                }
            }
        };

        impl $crate::Nullable for $name {
            #[inline]
            fn null_len(_: $crate::Encoding) -> usize {
                1
            }

            #[inline]
            fn write_null(_: $crate::Encoding, out: &mut $crate::Writer) {
                out.put(&[0xff]); // -1
            }

            #[inline]
            fn write_some(
                &self,
                encoding: $crate::Encoding,
                out: &mut $crate::Writer,
            ) -> ::core::result::Result<(), $crate::EncodeError> {
                out.put(&[1]);
                $crate::Field::write(self, encoding, out)
            }

            #[inline]
            fn read_nullable(
                encoding: $crate::Encoding,
                reader: &mut $crate::Reader<'_>,
            ) -> ::core::result::Result<::core::option::Option<Self>, $crate::DecodeError> {
                let [present] = reader.array()?;
                (present < 0x80).then(|| $crate::Field::read(encoding, reader)).transpose()
            }
        }
    };
}
