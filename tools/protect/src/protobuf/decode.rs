//! A Protobuf value in Protobuf's JSON mapping, with the field names of the `.proto` file.
//!
//! As in every parser, the last of several scalars counts, several messages are merged, and unknown fields are left out.

use std::collections::BTreeMap;

use super::MALFORMED;
use super::schema::{Coding, Declared, Field, KEY, Kind, Message, Schema, Type, VALUE};
use super::wire::{FIXED_32, Item, LENGTH};
use crate::Cause;
use crate::json_text::{JsonText, NANOS_PER_SECOND, date_time, fraction};
use flowstone_formats::varint::unzigzag;

/// It is read as the default of any type.
const ABSENT: Item<'static> = Item { number: 0, wire_type: LENGTH, bytes: &[] };

pub(crate) fn decode<'a>(
    value: &[u8],
    schema: &'a Schema,
    indexes: &[usize],
    out: &mut JsonText<'a>,
) -> Result<(), Cause> {
    let message = &schema.messages[schema.message(indexes)?];
    if schema.top.len() > 1 || indexes.len() > 1 {
        out.types.insert(&message.full_name[1..]);
    }
    Decoder { schema, out }.message(message, &[Item { bytes: value, ..ABSENT }], 0)
}

/// How a message is written. All but the first are for well-known types.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mapping {
    Object,
    Any,
    Timestamp,
    Duration,
    FieldMask,
    /// As its field 1.
    Wrapper,
    /// As the one field that is set.
    Value,
}

impl Mapping {
    fn of(message: &Message) -> Self {
        match message.full_name.strip_prefix(".google.protobuf.") {
            Some("Any") => Self::Any,
            Some("Timestamp") => Self::Timestamp,
            Some("Duration") => Self::Duration,
            Some("FieldMask") => Self::FieldMask,
            Some("Value") => Self::Value,
            Some(
                "Struct" | "ListValue" | "BoolValue" | "BytesValue" | "StringValue" | "FloatValue"
                | "DoubleValue" | "Int32Value" | "Int64Value" | "UInt32Value" | "UInt64Value",
            ) => Self::Wrapper,
            _ => Self::Object,
        }
    }
}

/// The items of the known fields of a message, in the order of the field numbers.
struct Items<'a>(Vec<Item<'a>>);

impl<'a> Items<'a> {
    fn read(message: &Message, parts: &[Item<'a>]) -> Result<Self, Cause> {
        let mut items = Vec::new();
        // For each `oneof`, the field that is set, and the position of its first item that counts.
        let mut chosen = BTreeMap::new();
        for Item { mut bytes, .. } in parts.iter().copied() {
            while !bytes.is_empty() {
                let item = Item::read(&mut bytes).ok_or(MALFORMED)?;
                let field = message.fields.get(&item.number);
                let Some(field) =
                    field.filter(|it| Type::from(it.declared).takes(item, it.is_repeated))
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
        }
        let mut position = 0;
        items.retain(|item| {
            position += 1;
            message.fields[&item.number].oneof.is_none_or(|oneof| position > chosen[&oneof].1)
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
        let field = |number| message.fields.get(&number).ok_or(MALFORMED);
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
            let field = &message.fields[&items[0].number];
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
        match schema.names.get(&format!(".{name}")).copied() {
            Some(Declared::Message(id)) if Mapping::of(&schema.messages[id]) == Mapping::Object => {
                let message = &schema.messages[id];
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
            let entry = &schema.messages[id];
            if entry.kind == Kind::Entry || entry.kind == Kind::LikeEntry && field.is_repeated {
                return self.map(entry, items, depth);
            }
        }
        if !field.is_repeated {
            return self.value(field.declared, items, depth);
        }
        self.out.raw('[');
        for item in items {
            if let (Type::Number(wire_type, _), LENGTH) = (field.declared.into(), item.wire_type) {
                let mut packed = item.bytes;
                while !packed.is_empty() {
                    let item =
                        Item::read_value(item.number, wire_type, &mut packed).ok_or(MALFORMED)?;
                    self.out.comma();
                    self.value(field.declared, &[item], depth)?;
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
        let declared = |number| entry.fields.get(&number).map(|it| it.declared).ok_or(MALFORMED);
        let mut entries = BTreeMap::new();
        for item in items {
            let key = Items::read(entry, &[*item])?.last(KEY);
            let name = match declared(KEY)? {
                Declared::Int(_, coding) => int(key, coding),
                Declared::Long(_, coding) => long(key, coding),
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
            Declared::Message(id) => self.message(&schema.messages[id], items, depth + 1)?,
            Declared::String => self.out.string(text(item)?),
            Declared::Unknown if item.wire_type != LENGTH => self.out.raw(item.integer() as i64),
            Declared::Bytes | Declared::Unknown => self.out.base64(item.bytes),
            Declared::Float(FIXED_32) => self.out.float(f32::from_bits(item.integer() as u32)),
            Declared::Float(_) => self.out.float(f64::from_bits(item.integer())),
            Declared::Int(_, coding) => self.out.raw(int(item, coding)),
            // The mapping has a string, because many readers of JSON round such numbers.
            Declared::Long(_, coding) => self.out.string(&long(item, coding)),
            Declared::Enum(id) if schema.enums[id].full_name == ".google.protobuf.NullValue" => {
                self.out.raw("null");
            }
            Declared::Enum(id) => match schema.enums[id].names.get(&(item.integer() as i32)) {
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

fn int(item: Item<'_>, coding: Coding) -> String {
    let bits = item.integer() as u32;
    match coding {
        Coding::Signed => (bits as i32).to_string(),
        Coding::Unsigned => bits.to_string(),
        Coding::Zigzag => unzigzag(bits.into()).to_string(),
        Coding::Boolean => (item.integer() != 0).to_string(),
    }
}

fn long(item: Item<'_>, coding: Coding) -> String {
    let bits = item.integer();
    match coding {
        Coding::Signed => (bits as i64).to_string(),
        Coding::Unsigned | Coding::Boolean => bits.to_string(),
        Coding::Zigzag => unzigzag(bits).to_string(),
    }
}

fn camel_case(path: &str) -> String {
    let mut words = path.split('_');
    let mut text = words.next().unwrap_or_default().to_owned();
    for word in words {
        let mut letters = word.chars();
        text.extend(letters.next().map(|first| first.to_ascii_uppercase()));
        text.extend(letters);
    }
    text
}
