//! The types of a Protobuf schema, as the field rules see them.

use std::collections::BTreeSet;

use flowstone_formats::protobuf::wire::{Item, LENGTH, VARINT};
use flowstone_formats::protobuf::{Declared, Field, Id, KEY, Mapping, Message, Types, VALUE};

use super::MALFORMED;
use crate::Cause;

/// The type of a field, as far as the field rules depend on it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Type {
    /// `string` and `bytes`.
    Text,
    /// A number, a boolean or an enum, with its wire type.
    Number(u8),
    Message(Id),
    /// A type that the registry has not given, such as `google.protobuf.Timestamp`. Also an `Any`, whose bytes are a message
    /// of any type. A path does not reach into these.
    Unknown,
}

impl From<Declared> for Type {
    fn from(declared: Declared) -> Self {
        match declared {
            Declared::String | Declared::Bytes => Self::Text,
            Declared::Message(id) => Self::Message(id),
            Declared::Group(_) | Declared::Unknown => Self::Unknown,
            number => Self::Number(number.wire_type()),
        }
    }
}

impl Type {
    /// Whether a field of this type may have this item. To every parser, an item with another wire type is an unknown field.
    pub(super) fn takes(self, item: Item<'_>, is_repeated: bool) -> bool {
        let wire_type = match self {
            Self::Text | Self::Message(_) => LENGTH,
            Self::Number(wire_type) => wire_type,
            Self::Unknown => item.wire_type,
        };
        let is_packed = is_repeated && item.wire_type == LENGTH;
        item.wire_type == wire_type || is_packed
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Plain,
    /// The entry of a map.
    Entry,
    /// It has the name and the fields that protoc gives to the entry of a map. Karapace drops the option `map_entry`.
    LikeEntry,
}

#[derive(Debug)]
pub(crate) struct Schema {
    pub(super) types: Box<Types>,
    like_entries: BTreeSet<Id>,
}

impl Schema {
    /// The last text is the schema. The others are its imports.
    pub(crate) fn parse(texts: &[String]) -> Result<Self, String> {
        let types = Box::new(Types::read(texts)?);
        let messages = types.messages();
        if let Some(entry) = messages.iter().find(|it| it.is_entry && !has_scalar_key(it)) {
            let (outer, _) = entry.full_name.rsplit_once('.').unwrap_or_default();
            return Err(format!(
                "the key of a map in {} is not a string, a number or a boolean",
                outer.trim_start_matches('.')
            ));
        }
        let like_entries = messages.iter().flat_map(|it| like_entries(&types, it)).collect();
        Ok(Self { types, like_entries })
    }

    pub(super) fn kind(&self, id: Id) -> Kind {
        if self.types.message(id).is_entry {
            Kind::Entry
        } else if self.like_entries.contains(&id) {
            Kind::LikeEntry
        } else {
            Kind::Plain
        }
    }

    pub(super) fn type_of(&self, field: &Field) -> Type {
        match field.declared {
            Declared::Message(id)
                if id.is_built_in || Mapping::of(self.types.message(id)) == Mapping::Any =>
            {
                Type::Unknown
            }
            Declared::Unknown if field.is_declared_enum => Type::Number(VARINT),
            declared => declared.into(),
        }
    }

    /// The message that the indexes of the framing name.
    pub(super) fn message(&self, indexes: &[usize]) -> Result<Id, Cause> {
        let message = |indexes| self.types.indexed(indexes).next().ok_or(MALFORMED);
        for depth in 1..indexes.len() {
            let outer = self.types.message(message(&indexes[..depth])?);
            // A producer's index may count the entries of the maps, and the wrong message would give fields wrong names.
            if outer.has_implied_entry {
                return Err(Cause::Schema(format!(
                    "the value is a message within {}, and the registry does not tell its position among the maps there. Declare that message at the top of its file",
                    &outer.full_name[1..]
                )));
            }
        }
        message(indexes)
    }

    /// The same for a value. Serializers differ in whether their indexes count maps, so its bytes may name another message.
    pub(super) fn message_of(&self, indexes: &[usize], value: &[u8]) -> Result<Id, Cause> {
        self.message(indexes)?;
        self.types.message_of(indexes, value).ok_or(MALFORMED)
    }

    /// Whether that message can have a field with this path.
    pub(crate) fn has(&self, indexes: &[usize], names: &[Option<String>]) -> bool {
        // `None` is a field without members.
        let mut reached = BTreeSet::from([self.message(indexes).ok()]);
        for name in names {
            for id in std::mem::take(&mut reached).into_iter().flatten() {
                let named =
                    self.types.message(id).fields.iter().filter(|field| match self.kind(id) {
                        Kind::Plain => name.as_ref().is_none_or(|name| *name == field.name),
                        Kind::Entry | Kind::LikeEntry => field.number == VALUE,
                    });
                reached.extend(named.map(|field| match self.type_of(field) {
                    Type::Message(id) => Some(id),
                    Type::Text | Type::Number(_) | Type::Unknown => None,
                }));
            }
        }
        !reached.is_empty()
    }
}

/// A message cannot be the key of a map.
fn has_scalar_key(entry: &Message) -> bool {
    entry.field(KEY).is_some_and(|key| matches!(key.declared.into(), Type::Text | Type::Number(_)))
}

fn like_entries(types: &Types, outer: &Message) -> impl Iterator<Item = Id> {
    let lists = outer.fields.iter().filter(|it| it.is_repeated() && !it.is_declared_message);
    lists.filter_map(|field| {
        let Declared::Message(id) = field.declared else { return None };
        let inner = types.message(id);
        (inner.is_like_entry && has_scalar_key(inner)).then_some(id)
    })
}
