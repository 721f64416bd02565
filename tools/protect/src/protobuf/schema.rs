//! The messages of a Protobuf schema. `descriptor` and `text` read the two forms in which a registry gives a file.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::wire::{FIXED_32, FIXED_64, VARINT};
use super::{MALFORMED, descriptor, text};
use crate::Cause;

/// The fields of a map's entry.
pub(super) const KEY: u64 = 1;
pub(super) const VALUE: u64 = 2;

/// The longest full name of a type. Each type has a copy of its scope, and a lookup tries each outer scope.
const NAME_BYTES_MAX: usize = 512;

/// Its bytes are a message of any type, so a path cannot reach into it.
const ANY: &str = ".google.protobuf.Any";

/// An index of [`Schema::messages`].
pub(super) type MessageId = usize;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Type {
    /// `string` and `bytes`.
    Text,
    /// A number, a boolean or an enum, with its wire type.
    Number(u8, Coding),
    Message(MessageId),
    /// A type that the registry has not given, such as `google.protobuf.Timestamp`.
    Unknown,
}

/// What the bits of a number mean. A path names the key of a map by that value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Coding {
    Signed,
    Unsigned,
    Zigzag,
    Boolean,
}

impl Type {
    /// The type with this name in a `.proto` file, unless that is a message or an enum.
    pub(super) fn scalar(name: &str) -> Option<Self> {
        Some(match name {
            "string" | "bytes" => Self::Text,
            "double" | "sfixed64" => Self::Number(FIXED_64, Coding::Signed),
            "fixed64" => Self::Number(FIXED_64, Coding::Unsigned),
            "float" | "sfixed32" => Self::Number(FIXED_32, Coding::Signed),
            "fixed32" => Self::Number(FIXED_32, Coding::Unsigned),
            "int32" | "int64" => Self::Number(VARINT, Coding::Signed),
            "uint32" | "uint64" => Self::Number(VARINT, Coding::Unsigned),
            "sint32" | "sint64" => Self::Number(VARINT, Coding::Zigzag),
            "bool" => Self::Number(VARINT, Coding::Boolean),
            _ => return None,
        })
    }
}

#[derive(Debug)]
pub(super) struct Field {
    pub name: String,
    pub of: Type,
    pub is_repeated: bool,
    pub is_required: bool,
    /// A descriptor says that its type is a message. protoc does so, and also marks the entries of maps. Karapace does neither.
    pub is_declared_message: bool,
    /// The type as a `.proto` file names it, if `of` is not known yet. It may be `map<K, V>`, also in Karapace's descriptors.
    pub type_name: String,
}

impl Field {
    pub(super) fn new(name: &str, type_name: &str) -> Self {
        let (name, type_name) = (name.to_owned(), type_name.to_owned());
        let (is_repeated, is_required, is_declared_message) = (false, false, false);
        Self { name, of: Type::Unknown, is_repeated, is_required, is_declared_message, type_name }
    }

    /// The types of the key and the value, if it is written as a map.
    fn map_types(&self) -> Option<(&str, &str)> {
        let (key, value) =
            self.type_name.strip_prefix("map<")?.strip_suffix('>')?.split_once(',')?;
        Some((key.trim(), value.trim()))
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
pub(super) struct Message {
    pub fields: BTreeMap<u64, Field>,
    pub kind: Kind,
    full_name: String,
    nested: Vec<MessageId>,
}

impl Message {
    /// A message cannot be the key of a map.
    fn has_scalar_key(&self) -> bool {
        self.fields.get(&KEY).is_some_and(|key| !matches!(key.of, Type::Message(_) | Type::Unknown))
    }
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
            schema.top = match STANDARD.decode(text.trim()) {
                Ok(file) => descriptor::add_file(&mut schema, &file)
                    .ok_or("its Protobuf descriptor is malformed, or has too long a name")?,
                Err(_) => text::add_file(&mut schema, text)?,
            };
        }
        for message in &mut schema.messages {
            for field in message.fields.values_mut().filter(|field| field.of == Type::Unknown) {
                field.of = resolve(&schema.names, &message.full_name, &field.type_name);
            }
        }
        let like_entries: Vec<_> =
            schema.messages.iter().flat_map(|it| schema.like_entries(it)).collect();
        for id in like_entries {
            schema.messages[id].kind = Kind::LikeEntry;
        }
        match schema.messages.iter().find(|it| it.kind == Kind::Entry && !it.has_scalar_key()) {
            Some(entry) => Err(format!(
                "the key of a map in {} is not a string, a number or a boolean",
                &entry.full_name[1..]
            )),
            None => Ok(schema),
        }
    }

    /// The message that the indexes of the framing name.
    pub(super) fn message(&self, indexes: &[usize]) -> Result<MessageId, Cause> {
        let (first, others) = indexes.split_first().ok_or(MALFORMED)?;
        let mut id = *self.top.get(*first).ok_or(MALFORMED)?;
        for index in others {
            let outer = &self.messages[id];
            // A producer's index may count the entries of the maps, and the wrong message would give fields wrong names.
            if outer.fields.values().any(|field| field.map_types().is_some()) {
                return Err(Cause::Schema(format!(
                    "the value is a message within {}, and the registry does not tell its position among the maps there. Declare that message at the top of its file",
                    &outer.full_name[1..]
                )));
            }
            id = *outer.nested.get(*index).ok_or(MALFORMED)?;
        }
        if self.messages[id].kind == Kind::Entry { Err(MALFORMED) } else { Ok(id) }
    }

    /// Whether that message can have a field with this path.
    pub(crate) fn has(&self, indexes: &[usize], names: &[Option<String>]) -> bool {
        // `None` is a field without members.
        let mut reached = BTreeSet::from([self.message(indexes).ok()]);
        for name in names {
            for id in std::mem::take(&mut reached).into_iter().flatten() {
                let Message { fields, kind, .. } = &self.messages[id];
                let named = fields.iter().filter(|(number, field)| match kind {
                    Kind::Plain => name.as_ref().is_none_or(|name| *name == field.name),
                    Kind::Entry | Kind::LikeEntry => **number == VALUE,
                });
                reached.extend(named.map(|(_, field)| match field.of {
                    Type::Message(id) => Some(id),
                    Type::Text | Type::Number(..) | Type::Unknown => None,
                }));
            }
        }
        !reached.is_empty()
    }

    pub(super) fn add_enum(&mut self, full_name: String) {
        self.names.insert(full_name, Type::Number(VARINT, Coding::Signed));
    }

    /// Adds a message, and an entry for each field that is written as a map.
    pub(super) fn add_message(
        &mut self,
        full_name: String,
        kind: Kind,
        mut fields: BTreeMap<u64, Field>,
        nested: Vec<MessageId>,
    ) -> MessageId {
        for field in fields.values_mut() {
            let Some((key, value)) = field.map_types() else { continue };
            let fields =
                [(KEY, Field::new("key", key)), (VALUE, Field::new("value", value))].into();
            field.of = Type::Message(self.messages.len());
            let full_name = full_name.clone();
            self.messages.push(Message {
                fields,
                kind: Kind::Entry,
                full_name,
                nested: Vec::new(),
            });
        }
        let id = self.messages.len();
        let of = if full_name == ANY { Type::Unknown } else { Type::Message(id) };
        self.names.insert(full_name.clone(), of);
        self.messages.push(Message { fields, kind, full_name, nested });
        id
    }

    /// For `map<K, V> unit_prices`, protoc declares `repeated UnitPricesEntry unit_prices` and that message beside it.
    fn like_entries(&self, outer: &Message) -> impl Iterator<Item = MessageId> {
        let lists = outer.fields.values().filter(|it| it.is_repeated && !it.is_declared_message);
        lists.filter_map(|field| {
            let Type::Message(id) = field.of else { return None };
            let inner = &self.messages[id];
            let name = format!("{}.{}Entry", outer.full_name, field.name.replace('_', ""));
            let fields =
                inner.fields.iter().map(|(number, it)| (*number, &*it.name, it.is_repeated));
            let is_like = inner.full_name.eq_ignore_ascii_case(&name)
                && fields.eq([(KEY, "key", false), (VALUE, "value", false)])
                && inner.has_scalar_key();
            (is_like && inner.kind == Kind::Plain).then_some(id)
        })
    }
}

/// The full name of a type. `None` if it is too long.
pub(super) fn full_name(scope: &str, name: &str) -> Option<String> {
    (scope.len() + name.len() < NAME_BYTES_MAX).then(|| format!("{scope}.{name}"))
}

/// A name without a leading dot is looked for from the innermost scope outwards.
fn resolve(names: &BTreeMap<String, Type>, scope: &str, name: &str) -> Type {
    Type::scalar(name).unwrap_or_else(|| {
        let outer = scope.rmatch_indices('.').map(|(at, _)| &scope[..at]);
        let mut scopes = [scope].into_iter().chain(outer);
        let found =
            names.get(name).or_else(|| scopes.find_map(|it| names.get(&format!("{it}.{name}"))));
        found.copied().unwrap_or(Type::Unknown)
    })
}
