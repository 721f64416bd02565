//! The messages of a Protobuf schema, from `FileDescriptorProto`s. The numbers are those of `descriptor.proto`.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::wire::{FIXED_32, FIXED_64, Item, LENGTH, VARINT};
use crate::DEPTH_MAX;

/// An index of [`Schema::messages`].
pub(super) type MessageId = usize;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Type {
    /// `string` and `bytes`.
    Text,
    /// A number, a boolean or an enum, with its wire type.
    Number(u8),
    /// `sint32` and `sint64`.
    Zigzag,
    Message(MessageId),
    /// A type that the registry has not given, such as `google.protobuf.Timestamp`.
    Unknown,
}

#[derive(Debug)]
pub(super) struct Field {
    pub name: String,
    pub of: Type,
    pub is_repeated: bool,
    pub is_required: bool,
    type_name: String,
}

#[derive(Debug, Default)]
pub(super) struct Message {
    pub fields: BTreeMap<u64, Field>,
    pub is_map_entry: bool,
    full_name: String,
    nested: Vec<MessageId>,
}

#[derive(Debug, Default)]
pub(crate) struct Schema {
    pub(super) messages: Vec<Message>,
    /// The messages at the top of the schema's own file.
    top: Vec<MessageId>,
    /// Messages and enums, by full names that begin with a dot.
    names: BTreeMap<String, Type>,
}

impl Schema {
    /// The last text is the schema. The others are its imports.
    pub(crate) fn parse(texts: &[String]) -> Result<Self, String> {
        let mut schema = Self::default();
        for text in texts {
            let file = STANDARD.decode(text.trim()).ok();
            schema.top = file.and_then(|file| schema.add_file(&file)).ok_or(
                "it is not a serialized Protobuf descriptor. The registry must support format=serialized",
            )?;
        }
        for message in &mut schema.messages {
            for field in message.fields.values_mut().filter(|field| field.of == Type::Unknown) {
                field.of = resolve(&schema.names, &message.full_name, &field.type_name);
            }
        }
        Ok(schema)
    }

    /// The message that the indexes of the framing name.
    pub(super) fn message(&self, indexes: &[usize]) -> Option<MessageId> {
        let (first, others) = indexes.split_first()?;
        let nested = |id: MessageId, index: &usize| self.messages[id].nested.get(*index).copied();
        let id = others.iter().try_fold(*self.top.get(*first)?, nested)?;
        (!self.messages[id].is_map_entry).then_some(id)
    }

    fn add_file(&mut self, file: &[u8]) -> Option<Vec<MessageId>> {
        let file = Descriptor::read(file)?;
        let scope = match file.text(2)? {
            "" => String::new(),
            package => format!(".{package}"),
        };
        self.add_enums(file.all(5), &scope)?;
        file.all(4).map(|message| self.add_message(message, &scope, 0)).collect()
    }

    fn add_enums<'a>(&mut self, enums: impl Iterator<Item = &'a [u8]>, scope: &str) -> Option<()> {
        for bytes in enums {
            let name = Descriptor::read(bytes)?.text(1)?;
            self.names.insert(format!("{scope}.{name}"), Type::Number(VARINT));
        }
        Some(())
    }

    fn add_message(&mut self, bytes: &[u8], scope: &str, depth: usize) -> Option<MessageId> {
        let descriptor = Descriptor::read(bytes).filter(|_| depth < DEPTH_MAX)?;
        let full_name = format!("{scope}.{}", descriptor.text(1)?);
        self.add_enums(descriptor.all(4), &full_name)?;
        let nested = descriptor.all(3).map(|inner| self.add_message(inner, &full_name, depth + 1));
        let nested = nested.collect::<Option<_>>()?;
        let fields = descriptor.all(2).map(field).collect::<Option<_>>()?;
        let options = Descriptor::read(descriptor.all(7).last().unwrap_or_default())?;
        let id = self.messages.len();
        self.names.insert(full_name.clone(), Type::Message(id));
        self.messages.push(Message {
            fields,
            is_map_entry: options.integer(7) == 1,
            full_name,
            nested,
        });
        Some(id)
    }
}

fn field(bytes: &[u8]) -> Option<(u64, Field)> {
    let descriptor = Descriptor::read(bytes)?;
    let of = match descriptor.integer(5) {
        9 | 12 => Type::Text,
        1 | 6 | 16 => Type::Number(FIXED_64),
        2 | 7 | 15 => Type::Number(FIXED_32),
        3..=5 | 8 | 13 | 14 => Type::Number(VARINT),
        17 | 18 => Type::Zigzag,
        _ => Type::Unknown,
    };
    let (name, type_name) = (descriptor.text(1)?.to_owned(), descriptor.text(6)?.to_owned());
    let label = descriptor.integer(4);
    let field = Field { name, of, is_repeated: label == 3, is_required: label == 2, type_name };
    Some((descriptor.integer(3), field))
}

/// A name without a leading dot is looked for from the innermost scope outwards.
fn resolve(names: &BTreeMap<String, Type>, scope: &str, name: &str) -> Type {
    let outer = scope.rmatch_indices('.').map(|(at, _)| &scope[..at]);
    let mut scopes = [scope].into_iter().chain(outer);
    let found =
        names.get(name).or_else(|| scopes.find_map(|it| names.get(&format!("{it}.{name}"))));
    found.copied().unwrap_or(Type::Unknown)
}

/// The fields of one message of `descriptor.proto`.
struct Descriptor<'a>(Vec<Item<'a>>);

impl<'a> Descriptor<'a> {
    fn read(mut bytes: &'a [u8]) -> Option<Self> {
        let mut items = Vec::new();
        while !bytes.is_empty() {
            items.push(Item::read(&mut bytes)?);
        }
        Some(Self(items))
    }

    fn all(&self, number: u64) -> impl Iterator<Item = &'a [u8]> {
        let items = self.0.iter().filter(move |it| it.number == number && it.wire_type == LENGTH);
        items.map(|item| item.bytes)
    }

    fn text(&self, number: u64) -> Option<&'a str> {
        str::from_utf8(self.all(number).last().unwrap_or_default()).ok()
    }

    fn integer(&self, number: u64) -> u64 {
        self.0.iter().rfind(|item| item.number == number).map_or(0, |item| item.integer())
    }
}
