//! Avro schemas and values.
//!
//! `parse` turns texts into the types of `model`, which the field rules and `flowstone consume --decode` also read. Where the
//! specification leaves room, Java's library decides, because Confluent's registry is built on that library.

mod check;
mod compatibility;
mod encode;
mod logical;
mod model;
mod parse;
mod print;
mod reader;
mod validate;

pub use encode::put_bytes;
pub use logical::{DECIMAL_BYTES_MAX, Logical};
pub use model::{ByName, Field, Node, Schema, Type, TypeId};
pub use reader::{Items, Malformed, Reader, Value};
