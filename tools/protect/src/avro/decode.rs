//! An Avro value as JSON. A union is written as its value, without the name of the branch.

use super::Schema;
use super::input::Input;
use super::schema::{Type, TypeId, UUID_MASK};
use crate::Cause;
use crate::json_text::JsonText;

pub(crate) fn decode<'a>(
    value: &[u8],
    schema: &'a Schema,
    out: &mut JsonText<'a>,
) -> Result<(), Cause> {
    // Confluent's serializers write the schema `bytes` without a length.
    if matches!(schema.types[schema.root], Type::Bytes) {
        out.base64(value);
        return Ok(());
    }
    let mut decoder = Decoder { input: Input { rest: value }, schema, out };
    decoder.value(schema.root, 0)?;
    // Confluent's deserializers ignore such bytes. Kafka Streams puts the start of a window there.
    let rest = decoder.input.rest.len();
    if rest > 0 {
        out.warn(|| format!("{rest} bytes after the Avro value are not shown"));
    }
    Ok(())
}

struct Decoder<'a, 'b> {
    input: Input<'b>,
    schema: &'a Schema,
    out: &'b mut JsonText<'a>,
}

impl Decoder<'_, '_> {
    /// Each value adds to the text, so the limit of the text also ends an endless array of nulls.
    fn value(&mut self, id: TypeId, depth: usize) -> Result<(), Cause> {
        self.out.check(depth)?;
        let schema = self.schema;
        match &schema.types[id] {
            Type::Null => self.out.raw("null"),
            Type::Boolean => self.out.raw(self.input.take(1)? != [0]),
            Type::Integer => {
                let number = self.input.long()?;
                match schema.logical.get(&id).and_then(|it| it.text_of_integer(number)) {
                    Some(text) => self.out.string(&text),
                    None => self.out.raw(number),
                }
            }
            Type::Float => self.out.float(f32::from_le_bytes(self.input.array()?)),
            Type::Double => self.out.float(f64::from_le_bytes(self.input.array()?)),
            Type::String | Type::Logical(UUID_MASK) => self.out.string(self.input.string()?),
            Type::Bytes | Type::Logical(_) => {
                let bytes = self.input.bytes()?;
                self.bytes(id, bytes);
            }
            Type::Fixed(size) => {
                let bytes = self.input.take(*size)?;
                self.bytes(id, bytes);
            }
            Type::Enum(symbols) => self.out.raw(&symbols[self.input.index(symbols.len())?]),
            Type::Union(branches) => {
                let branch = branches[self.input.index(branches.len())?];
                if schema.choices.contains(&id) {
                    self.out.types.extend(schema.records.get(&branch).map(String::as_str));
                }
                self.value(branch, depth + 1)?;
            }
            Type::Array(of) => {
                self.out.raw('[');
                while let Some(count) = self.input.block()? {
                    for _ in 0..count {
                        self.out.comma();
                        self.value(*of, depth + 1)?;
                    }
                }
                self.out.raw(']');
            }
            Type::Map(of) => {
                self.out.raw('{');
                while let Some(count) = self.input.block()? {
                    for _ in 0..count {
                        self.out.name(self.input.string()?);
                        self.value(*of, depth + 1)?;
                    }
                }
                self.out.raw('}');
            }
            Type::Record(fields) => {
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

    fn bytes(&mut self, id: TypeId, bytes: &[u8]) {
        match self.schema.logical.get(&id).and_then(|it| it.text_of_bytes(bytes)) {
            Some(text) => self.out.string(&text),
            None => self.out.base64(bytes),
        }
    }
}
