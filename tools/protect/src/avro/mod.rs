//! Avro values in the binary encoding. The result has the same schema as the value.
//!
//! Every byte is read by the schema, also in a field that is kept whole. The size that a block declares is not trusted.

mod decode;
mod logical;
mod schema;

pub(crate) use decode::decode;
pub(crate) use schema::Schema;
use schema::logical_mask;

use crate::fields::Fields;
use crate::paths::{Action, Node};
use crate::{Cause, DEPTH_MAX, OUTPUT_BYTES_MAX};
use flowstone_formats::avro::{Items, Malformed, TypeId, Value, put_bytes};
use flowstone_formats::varint::put_signed;

const MALFORMED: Cause = Cause::Malformed("Avro");
/// A null takes no bytes, so a few bytes can declare an endless array. These two limit the fields of a value.
const STEPS_PER_BYTE: usize = 64;
const STEPS_ALWAYS: usize = 10_000;

/// Records pass that the broker's validation would refuse, if their consumers can read them.
type Input<'s, 'b> = flowstone_formats::avro::Reader<'s, 'b, false>;

impl From<Malformed> for Cause {
    fn from(_: Malformed) -> Self {
        MALFORMED
    }
}

/// Appends what passes of `value` to `out`.
pub(crate) fn rewrite(
    value: &[u8],
    schema: &Schema,
    root: &Node,
    fields: &mut Fields<'_>,
    out: &mut Vec<u8>,
) -> Result<(), Cause> {
    let steps = STEPS_ALWAYS + STEPS_PER_BYTE * value.len();
    let mut reader = Reader { input: Input::new(&schema.0, value), schema, steps, fields, out };
    match (reader.value(schema.0.root(), root, 0)?, reader.input.rest()) {
        (true, []) => Ok(()),
        (false, []) => Err(Cause::Malformed("Avro with fields")),
        _ => Err(MALFORMED),
    }
}

struct Reader<'a, 'b> {
    input: Input<'a, 'a>,
    schema: &'a Schema,
    steps: usize,
    fields: &'a mut Fields<'b>,
    out: &'a mut Vec<u8>,
}

impl Reader<'_, '_> {
    /// Reads one value. If it is omitted, nothing is written and the result is false.
    fn value(&mut self, id: TypeId, node: &Node, depth: usize) -> Result<bool, Cause> {
        self.steps = self.steps.checked_sub(1).ok_or(MALFORMED)?;
        if depth > DEPTH_MAX {
            return Err(Cause::TooDeep);
        }
        if self.out.len() > OUTPUT_BYTES_MAX {
            return Err(Cause::TooLarge);
        }
        let start = self.out.len();
        let whole = node.on_object();
        let schema = self.schema;
        let is_omitted = whole == Some(Action::Omit);
        let before = self.input.rest();
        let value = self.input.value(id)?;
        let read = &before[..before.len() - self.input.rest().len()];
        let is_written = match value {
            Value::Null => true,
            Value::Branch { index, branches } => {
                put_signed(self.out, index as i64);
                self.value(branches[index], node, depth + 1)?
            }
            Value::Array(of) => {
                self.blocks(|reader| reader.value(of, node, depth + 1))?;
                true
            }
            Value::Record(_) | Value::Map(_)
                if matches!(whole, Some(Action::Token | Action::Encrypt)) =>
            {
                return Err(node.not_text());
            }
            Value::Map(of) => {
                // The names in a map are data, so a mask leaves no entry.
                let is_masked = matches!(whole, Some(Action::Mask | Action::MaskButLastFour));
                self.blocks(|reader| {
                    let name = text(reader.input.string()?)?;
                    put_bytes(reader.out, name.as_bytes());
                    Ok(reader.member(name, of, node, depth)? && !is_masked)
                })?;
                true
            }
            Value::Record(fields) => {
                for field in fields {
                    let is_written = self.member(&field.name, field.of, node, depth)?;
                    if !is_written && !is_omitted && !schema.put_omitted(field, self.out) {
                        return Err(Cause::Required(field.name.clone()));
                    }
                }
                true
            }
            scalar => self.scalar(scalar, read, logical_mask(&schema.0[id]), node)?,
        };
        if is_omitted || !is_written {
            self.out.truncate(start);
            return Ok(false);
        }
        Ok(true)
    }

    fn member(&mut self, name: &str, id: TypeId, node: &Node, depth: usize) -> Result<bool, Cause> {
        let outer = self.fields.enter(name);
        let is_written = self.value(id, node.member(name), depth + 1)?;
        self.fields.leave(outer);
        Ok(is_written)
    }

    /// Reads the blocks of an array or a map, and writes one block with the items that `item` has written.
    fn blocks(&mut self, item: impl Fn(&mut Self) -> Result<bool, Cause>) -> Result<(), Cause> {
        let first = self.out.len();
        let mut written = 0;
        let mut items = Items::default();
        while self.input.next_item(&mut items)? {
            let start = self.out.len();
            if item(self)? {
                written += 1;
            } else {
                self.out.truncate(start);
            }
        }
        if written > 0 {
            let mut count = Vec::new();
            put_signed(&mut count, written);
            self.out.splice(first..first, count);
        }
        put_signed(self.out, 0);
        Ok(())
    }

    /// `read` has the bytes of the `value`. `mask` is that of its logical type.
    fn scalar(
        &mut self,
        value: Value<'_, '_>,
        read: &[u8],
        mask: Option<&[u8]>,
        node: &Node,
    ) -> Result<bool, Cause> {
        let action = node.on_scalar()?;
        if let (Value::String(text) | Value::Bytes(text), None) = (value, mask) {
            let Some(changed) = self.fields.change(action, text)? else { return Ok(false) };
            put_bytes(self.out, &changed);
            return Ok(true);
        }
        match (action, mask) {
            (Action::Omit, _) => return Ok(false),
            (Action::Token | Action::Encrypt, _) => return Err(node.not_text()),
            (Action::Keep | Action::Decrypt, _) => self.out.extend_from_slice(read),
            (Action::Mask | Action::MaskButLastFour, Some(mask)) => put_bytes(self.out, mask),
            (Action::Mask | Action::MaskButLastFour, None) => {
                // The number 0 has one byte. The other scalars have a fixed size.
                let is_number = matches!(value, Value::Integer(_) | Value::Symbol(_));
                let zeros = if is_number { 1 } else { read.len() };
                self.out.resize(self.out.len() + zeros, 0);
            }
        }
        Ok(true)
    }
}

fn text(bytes: &[u8]) -> Result<&str, Cause> {
    str::from_utf8(bytes).map_err(|_| MALFORMED)
}
