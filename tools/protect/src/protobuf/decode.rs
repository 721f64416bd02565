//! A Protobuf value in Protobuf's JSON mapping, with the field names of the `.proto` file.
//!
//! As in every parser, the last of several scalars counts, several messages are merged, and unknown fields are left out.

use std::collections::BTreeMap;

use flowstone_formats::protobuf::wire::{self, FIXED_32, Item, LENGTH};
use flowstone_formats::protobuf::{Declared, Field, KEY, Mapping, Message, VALUE, camel_case};

use super::MALFORMED;
use super::schema::{Kind, Schema, Type};
use crate::Cause;
use crate::json_text::{JsonText, NANOS_PER_SECOND, date_time, fraction};

/// It is read as the default of any type.
const ABSENT: Item<'static> = Item { number: 0, wire_type: LENGTH, bytes: &[] };

pub(crate) fn decode<'a>(
    value: &[u8],
    schema: &'a Schema,
    indexes: &[usize],
    out: &mut JsonText<'a>,
) -> Result<(), Cause> {
    let message = schema.types.message(schema.message_of(indexes, value)?);
    if schema.types.top().len() > 1 || indexes.len() > 1 {
        out.types.insert(&message.full_name[1..]);
    }
    Decoder { schema, out }.message(message, &[Item { bytes: value, ..ABSENT }], 0)
}

/// The items of the known fields of a message, in the order of the field numbers.
struct Items<'a>(Vec<Item<'a>>);

impl<'a> Items<'a> {
    fn read(message: &Message, parts: &[Item<'a>]) -> Result<Self, Cause> {
        let mut items = Vec::new();
        // For each `oneof`, the field that is set, and the position of its first item that counts.
        let mut chosen = BTreeMap::new();
        for item in parts.iter().flat_map(|part| wire::items(part.bytes)) {
            let item = item.ok_or(MALFORMED)?;
            let field = message.field(item.number);
            let Some(field) =
                field.filter(|it| Type::from(it.declared).takes(item, it.is_repeated()))
            else {
                continue;
            };
            if let Some(oneof) = field.oneof
                && chosen.get(&oneof).is_none_or(|(number, _)| *number != item.number)
            {
                chosen.insert(oneof, (item.number, items.len()));
            }
            items.push(item);
        }
        let mut position = 0;
        items.retain(|item| {
            position += 1;
            let oneof = message.field(item.number).and_then(|it| it.oneof);
            oneof.is_none_or(|oneof| position > chosen[&oneof].1)
        });
        items.sort_by_key(|item| item.number);
        Ok(Self(items))
    }

    fn of(&self, number: u64) -> &[Item<'a>] {
        let start = self.0.partition_point(|item| item.number < number);
        &self.0[start..self.0.partition_point(|item| item.number <= number)]
    }

    fn last(&self, number: u64) -> Item<'a> {
        self.of(number).last().copied().unwrap_or(ABSENT)
    }

    /// The nanoseconds of a `Timestamp` or a `Duration`.
    fn nanos(&self) -> i128 {
        i128::from(self.last(1).integer() as i64) * NANOS_PER_SECOND
            + i128::from(self.last(2).integer() as i32)
    }
}

struct Decoder<'a, 'b> {
    schema: &'a Schema,
    out: &'b mut JsonText<'a>,
}

impl<'a> Decoder<'a, '_> {
    fn message(
        &mut self,
        message: &'a Message,
        parts: &[Item<'_>],
        depth: usize,
    ) -> Result<(), Cause> {
        self.out.check(depth)?;
        let items = Items::read(message, parts)?;
        let field = |number| message.field(number).ok_or(MALFORMED);
        match (Mapping::of(message), items.0.last()) {
            (Mapping::Object, _) | (Mapping::Any, None) => self.object(message, &items, depth)?,
            (Mapping::Any, Some(_)) => self.any(&items, depth)?,
            (Mapping::Timestamp, _) => match date_time(items.nanos()) {
                Some(text) => self.out.string(&(text + "Z")),
                None => self.object(message, &items, depth)?,
            },
            (Mapping::Duration, _) => {
                let sign = if items.nanos() < 0 { "-" } else { "" };
                let nanos = items.nanos().abs();
                let fraction = fraction((nanos % NANOS_PER_SECOND) as u32);
                self.out.string(&format!("{sign}{}{fraction}s", nanos / NANOS_PER_SECOND));
            }
            (Mapping::FieldMask, _) => {
                let paths = items.of(1).iter().map(|item| text(*item).map(camel_case));
                self.out.string(&paths.collect::<Result<Vec<_>, _>>()?.join(","));
            }
            (Mapping::Wrapper, _) => self.field(field(1)?, items.of(1), depth)?,
            (Mapping::Value, Some(set)) => {
                self.field(field(set.number)?, items.of(set.number), depth)?;
            }
            (Mapping::Value, None) => self.out.raw("null"),
        }
        Ok(())
    }

    fn object(
        &mut self,
        message: &'a Message,
        items: &Items<'_>,
        depth: usize,
    ) -> Result<(), Cause> {
        self.out.raw('{');
        self.members(message, items, depth)?;
        self.out.raw('}');
        Ok(())
    }

    fn members(
        &mut self,
        message: &'a Message,
        items: &Items<'_>,
        depth: usize,
    ) -> Result<(), Cause> {
        for items in items.0.chunk_by(|one, other| one.number == other.number) {
            let field = message.field(items[0].number).ok_or(MALFORMED)?;
            let outer = self.out.enter(&field.name);
            self.field(field, items, depth)?;
            self.out.field = outer;
        }
        Ok(())
    }

    /// A message that the schema does not have stays in base64.
    fn any(&mut self, items: &Items<'_>, depth: usize) -> Result<(), Cause> {
        self.out.check(depth + 1)?;
        let schema = self.schema;
        let url = text(items.last(1))?;
        let value = [items.last(2)];
        self.out.raw('{');
        self.out.name("@type");
        self.out.string(url);
        let name = url.rsplit_once('/').map_or(url, |(_, name)| name);
        match schema.types.named(&format!(".{name}")) {
            Some(Declared::Message(id))
                if Mapping::of(schema.types.message(id)) == Mapping::Object =>
            {
                let message = schema.types.message(id);
                self.members(message, &Items::read(message, &value)?, depth + 1)?;
            }
            found => {
                self.out.name("value");
                let message = found.filter(|it| matches!(it, Declared::Message(_)));
                self.value(message.unwrap_or(Declared::Bytes), &value, depth)?;
            }
        }
        self.out.raw('}');
        Ok(())
    }

    fn field(&mut self, field: &Field, items: &[Item<'_>], depth: usize) -> Result<(), Cause> {
        let schema = self.schema;
        if field.declared == Declared::Unknown {
            let Field { name, type_name, .. } = field;
            self.out.warn(|| {
                format!("the registry lacks the type {type_name}, so the field {name} is shown undecoded")
            });
        }
        if let Declared::Message(id) = field.declared {
            let kind = schema.kind(id);
            if kind == Kind::Entry || kind == Kind::LikeEntry && field.is_repeated() {
                return self.map(schema.types.message(id), items, depth);
            }
        }
        if !field.is_repeated() {
            return self.value(field.declared, items, depth);
        }
        self.out.raw('[');
        for item in items {
            if let (Type::Number(wire_type), LENGTH) = (field.declared.into(), item.wire_type) {
                for number in item.unpacked(wire_type) {
                    self.out.comma();
                    self.value(field.declared, &[number.ok_or(MALFORMED)?], depth)?;
                }
            } else {
                self.out.comma();
                self.value(field.declared, &[*item], depth)?;
            }
        }
        self.out.raw(']');
        Ok(())
    }

    fn map(&mut self, entry: &Message, items: &[Item<'_>], depth: usize) -> Result<(), Cause> {
        let declared = |number| entry.field(number).map(|it| it.declared).ok_or(MALFORMED);
        let mut entries = BTreeMap::new();
        for item in items {
            let key = Items::read(entry, &[*item])?.last(KEY);
            let name = match declared(KEY)? {
                of @ (Declared::Int(..) | Declared::Long(..)) => of.integer_text(key.integer()),
                _ => text(key)?.to_owned(),
            };
            entries.insert(name, *item);
        }
        self.out.raw('{');
        for (name, item) in entries {
            self.out.name(&name);
            self.value(declared(VALUE)?, Items::read(entry, &[item])?.of(VALUE), depth)?;
        }
        self.out.raw('}');
        Ok(())
    }

    /// One value of a message at `depth`.
    fn value(&mut self, of: Declared, items: &[Item<'_>], depth: usize) -> Result<(), Cause> {
        self.out.check(depth)?;
        let schema = self.schema;
        let item = items.last().copied().unwrap_or(ABSENT);
        match of {
            Declared::Message(id) => self.message(schema.types.message(id), items, depth + 1)?,
            Declared::String => self.out.string(text(item)?),
            Declared::Unknown if item.wire_type != LENGTH => self.out.raw(item.integer() as i64),
            Declared::Bytes | Declared::Group(_) | Declared::Unknown => self.out.base64(item.bytes),
            Declared::Float(FIXED_32) => self.out.float(f32::from_bits(item.integer() as u32)),
            Declared::Float(_) => self.out.float(f64::from_bits(item.integer())),
            Declared::Int(..) => self.out.raw(of.integer_text(item.integer())),
            // The mapping has a string, because many readers of JSON round such numbers.
            Declared::Long(..) => self.out.string(&of.integer_text(item.integer())),
            Declared::Enum(id) if schema.types.enumeration(id).is_null() => self.out.raw("null"),
            Declared::Enum(id) => match schema.types.enumeration(id).name(item.integer() as i32) {
                Some(name) => self.out.string(name),
                None => self.out.raw(item.integer() as i32),
            },
        }
        Ok(())
    }
}

fn text(item: Item<'_>) -> Result<&str, Cause> {
    str::from_utf8(item.bytes).map_err(|_| MALFORMED)
}
