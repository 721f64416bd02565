//! An Avro value as JSON. A union is written as its value. The branch is named only if `--encode` would choose another.

use flowstone_formats::avro::{Schema, Type, TypeId};

use super::input::Input;
use super::logical::{text_of_bytes, text_of_integer};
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
    let mut decoder = Decoder { input: Input { rest: value }, schema, out };
    decoder.value(schema.root(), 0)?;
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
        match &schema[id].kind {
            Type::Null => self.out.raw("null"),
            Type::Boolean => self.out.raw(self.input.take(1)? != [0]),
            Type::Int | Type::Long => {
                let number = self.input.long()?;
                match schema[id].logical.and_then(|it| text_of_integer(it, number)) {
                    Some(text) => self.out.string(&text),
                    None => self.out.raw(number),
                }
            }
            Type::Float => self.out.float(f32::from_le_bytes(self.input.array()?)),
            Type::Double => self.out.float(f64::from_le_bytes(self.input.array()?)),
            Type::String => self.out.string(self.input.string()?),
            Type::Bytes => {
                let bytes = self.input.bytes()?;
                self.bytes(id, bytes);
            }
            Type::Fixed(size) => {
                let bytes = self.input.take(*size)?;
                self.bytes(id, bytes);
            }
            Type::Enum { symbols, .. } => {
                self.out.string(&symbols[self.input.index(symbols.len())?]);
            }
            Type::Union(branches) => {
                let index = self.input.index(branches.len())?;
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
                for field in fields.iter() {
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
        match self.schema[id].logical.and_then(|it| text_of_bytes(it, bytes)) {
            Some(text) => self.out.string(&text),
            None => self.out.base64(bytes),
        }
    }
}
