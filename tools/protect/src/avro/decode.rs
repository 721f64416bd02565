//! An Avro value as JSON. A union is written as its value. The branch is named only if `--encode` would choose another.

use flowstone_formats::avro::{Items, Schema, TypeId, Value};

use super::logical::{text_of_bytes, text_of_integer};
use super::{Input, text};
use crate::Cause;
use crate::json_text::JsonText;

pub(crate) fn decode<'a>(
    value: &[u8],
    super::Schema(schema): &'a super::Schema,
    out: &mut JsonText<'a>,
) -> Result<(), Cause> {
    if schema.is_bare_bytes() {
        out.base64(value);
        return Ok(());
    }
    let mut decoder = Decoder { input: Input::new(schema, value), schema, out };
    decoder.value(schema.root(), 0)?;
    // Confluent's deserializers ignore such bytes. Kafka Streams puts the start of a window there.
    let rest = decoder.input.rest().len();
    if rest > 0 {
        out.warn(|| format!("{rest} bytes after the Avro value are not shown"));
    }
    Ok(())
}

struct Decoder<'a, 'b> {
    input: Input<'a, 'b>,
    schema: &'a Schema,
    out: &'b mut JsonText<'a>,
}

impl Decoder<'_, '_> {
    /// Each value adds to the text, so the limit of the text also ends an endless array of nulls.
    fn value(&mut self, id: TypeId, depth: usize) -> Result<(), Cause> {
        self.out.check(depth)?;
        let schema = self.schema;
        let logical = schema[id].logical;
        match self.input.value(id)? {
            Value::Null => self.out.raw("null"),
            Value::Boolean(value) => self.out.raw(value),
            Value::Integer(number) => match logical.and_then(|it| text_of_integer(it, number)) {
                Some(text) => self.out.string(&text),
                None => self.out.raw(number),
            },
            Value::Float(number) => self.out.float(number),
            Value::Double(number) => self.out.float(number),
            Value::String(bytes) => self.out.string(text(bytes)?),
            Value::Bytes(bytes) | Value::Fixed(bytes) => {
                match logical.and_then(|it| text_of_bytes(it, bytes)) {
                    Some(text) => self.out.string(&text),
                    None => self.out.base64(bytes),
                }
            }
            Value::Symbol(symbol) => self.out.string(symbol),
            Value::Branch { index, branches } => {
                let branch = branches[index];
                if let Some(name) = schema[branch].record_name()
                    && branches
                        .iter()
                        .any(|it| *it != branch && schema[*it].record_name().is_some())
                {
                    self.out.types.insert(name);
                }
                let start = self.out.len();
                self.value(branch, depth + 1)?;
                if schema.needs_name(id, index, self.out.since(start)) {
                    self.out.name_branch(start, schema[branch].full_name());
                }
            }
            Value::Array(of) => {
                self.out.raw('[');
                let mut items = Items::default();
                while self.input.next_item(&mut items)? {
                    self.out.comma();
                    self.value(of, depth + 1)?;
                }
                self.out.raw(']');
            }
            Value::Map(of) => {
                self.out.raw('{');
                let mut items = Items::default();
                while self.input.next_item(&mut items)? {
                    self.out.name(text(self.input.string()?)?);
                    self.value(of, depth + 1)?;
                }
                self.out.raw('}');
            }
            Value::Record(fields) => {
                self.out.raw('{');
                for field in fields {
                    let outer = self.out.enter(&field.name);
                    self.value(field.of, depth + 1)?;
                    self.out.field = outer;
                }
                self.out.raw('}');
            }
        }
        Ok(())
    }
}
