//! A message as a tree of named values, for tools that show records of any type.

use crate::UnknownTags;
use alloc::vec::Vec;
use bytes::Bytes;
use flowstone_types::Uuid;

/// The value of a field, or of a whole message. See [`Field::view`](crate::Field::view).
#[derive(Clone, PartialEq, Debug)]
pub enum View<'a> {
    /// Null.
    Null,
    /// A boolean.
    Bool(bool),
    /// An integer of any width.
    Integer(i64),
    /// A floating-point number.
    Float(f64),
    /// An id.
    Uuid(Uuid),
    /// A string.
    Text(&'a str),
    /// Bytes.
    Bytes(&'a Bytes),
    /// An array.
    List(Vec<Self>),
    /// The fields of a struct in the order of their declaration, and its unknown tagged fields.
    Struct(Vec<(&'static str, Self)>, &'a UnknownTags),
}
