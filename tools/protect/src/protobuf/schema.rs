//! The messages of a Protobuf schema. `descriptor` and `text` read the two forms in which a registry gives a file.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::wire::{FIXED_32, FIXED_64, Item, LENGTH, VARINT};
use super::{MALFORMED, descriptor, text};
use crate::Cause;

/// The fields of a map's entry.
pub(super) const KEY: u64 = 1;
pub(super) const VALUE: u64 = 2;

/// The longest full name of a type. Each type has a copy of its scope, and a lookup tries each outer scope.
const NAME_BYTES_MAX: usize = 512;

/// Its bytes are a message of any type, so a path cannot reach into it.
const ANY: &str = ".google.protobuf.Any";

/// The types that a schema imports without a reference, because every serializer has them.
const BUILT_IN: [&str; 3] = [
    include_str!("built_in/google.protobuf.proto"),
    include_str!("built_in/google.type.proto"),
    include_str!("built_in/confluent.type.proto"),
];

/// An index of [`Schema::messages`].
pub(super) type MessageId = usize;

/// The type of a field, as far as the field rules depend on it.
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

/// The type of a field as its file declares it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Declared {
    String,
    Bytes,
    /// With its wire type.
    Float(u8),
    /// An integer of at most 32 bits or a boolean, with its wire type.
    Int(u8, Coding),
    /// An integer of 64 bits, with its wire type.
    Long(u8, Coding),
    /// An index of [`Schema::enums`].
    Enum(usize),
    Message(MessageId),
    /// Neither the registry nor [`BUILT_IN`] has it.
    Unknown,
}

impl Declared {
    /// The type with this name in a `.proto` file, unless that is a message or an enum.
    pub(super) fn scalar(name: &str) -> Option<Self> {
        Some(match name {
            "string" => Self::String,
            "bytes" => Self::Bytes,
            "float" => Self::Float(FIXED_32),
            "double" => Self::Float(FIXED_64),
            "bool" => Self::Int(VARINT, Coding::Boolean),
            "int32" => Self::Int(VARINT, Coding::Signed),
            "uint32" => Self::Int(VARINT, Coding::Unsigned),
            "sint32" => Self::Int(VARINT, Coding::Zigzag),
            "fixed32" => Self::Int(FIXED_32, Coding::Unsigned),
            "sfixed32" => Self::Int(FIXED_32, Coding::Signed),
            "int64" => Self::Long(VARINT, Coding::Signed),
            "uint64" => Self::Long(VARINT, Coding::Unsigned),
            "sint64" => Self::Long(VARINT, Coding::Zigzag),
            "fixed64" => Self::Long(FIXED_64, Coding::Unsigned),
            "sfixed64" => Self::Long(FIXED_64, Coding::Signed),
            _ => return None,
        })
    }
}

impl From<Declared> for Type {
    fn from(declared: Declared) -> Self {
        match declared {
            Declared::String | Declared::Bytes => Self::Text,
            Declared::Float(wire_type) => Self::Number(wire_type, Coding::Signed),
            Declared::Int(wire_type, coding) | Declared::Long(wire_type, coding) => {
                Self::Number(wire_type, coding)
            }
            Declared::Enum(_) => Self::Number(VARINT, Coding::Signed),
            Declared::Message(id) => Self::Message(id),
            Declared::Unknown => Self::Unknown,
        }
    }
}

impl Type {
    /// Whether a field of this type may have this item. To every parser, an item with another wire type is an unknown field.
    pub(super) fn takes(self, item: Item<'_>, is_repeated: bool) -> bool {
        let wire_type = match self {
            Self::Text | Self::Message(_) => LENGTH,
            Self::Number(wire_type, _) => wire_type,
            Self::Unknown => item.wire_type,
        };
        let is_packed = is_repeated && item.wire_type == LENGTH;
        item.wire_type == wire_type || is_packed
    }
}

#[derive(Debug)]
pub(super) struct Field {
    pub name: String,
    pub of: Type,
    pub declared: Declared,
    /// The fields of one `oneof` have the same number here.
    pub oneof: Option<u64>,
    pub is_repeated: bool,
    pub is_required: bool,
    /// A descriptor says that its type is a message. protoc does so, and also marks the entries of maps. Karapace does neither.
    pub is_declared_message: bool,
    /// The type as a `.proto` file names it, if `declared` is not known yet. It may be `map<K, V>`, also in Karapace's descriptors.
    pub type_name: String,
}

impl Field {
    pub(super) fn new(name: &str, type_name: &str) -> Self {
        Self {
            name: name.to_owned(),
            of: Type::Unknown,
            declared: Declared::Unknown,
            oneof: None,
            is_repeated: false,
            is_required: false,
            is_declared_message: false,
            type_name: type_name.to_owned(),
        }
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
    pub full_name: String,
    nested: Vec<MessageId>,
}

impl Message {
    /// A message cannot be the key of a map.
    fn has_scalar_key(&self) -> bool {
        self.fields.get(&KEY).is_some_and(|key| !matches!(key.of, Type::Message(_) | Type::Unknown))
    }
}

#[derive(Debug)]
pub(super) struct Enum {
    pub full_name: String,
    /// The first name of each number.
    pub names: BTreeMap<i32, String>,
}

#[derive(Debug, Default)]
pub(crate) struct Schema {
    pub(super) messages: Vec<Message>,
    pub(super) enums: Vec<Enum>,
    /// The messages at the top of the schema's own file.
    pub(super) top: Vec<MessageId>,
    /// Messages and enums, by full names that begin with a dot.
    pub(super) names: BTreeMap<String, Declared>,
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
        let is_complete = schema.resolve();
        let any = schema.names.get(ANY).copied();
        for field in schema.messages.iter_mut().flat_map(|it| it.fields.values_mut()) {
            if field.of == Type::Unknown && Some(field.declared) != any {
                field.of = field.declared.into();
            }
        }
        let like_entries: Vec<_> =
            schema.messages.iter().flat_map(|it| schema.like_entries(it)).collect();
        for id in like_entries {
            schema.messages[id].kind = Kind::LikeEntry;
        }
        if let Some(entry) =
            schema.messages.iter().find(|it| it.kind == Kind::Entry && !it.has_scalar_key())
        {
            return Err(format!(
                "the key of a map in {} is not a string, a number or a boolean",
                &entry.full_name[1..]
            ));
        }
        // Last, because a path of the field rules does not reach into these types.
        if !is_complete {
            for text in BUILT_IN {
                text::add_file(&mut schema, text).expect("a built-in file is valid");
            }
            schema.resolve();
        }
        Ok(schema)
    }

    /// Looks up the types that fields name. Returns whether all were found.
    fn resolve(&mut self) -> bool {
        let mut is_complete = true;
        for message in &mut self.messages {
            for field in message.fields.values_mut().filter(|it| it.declared == Declared::Unknown) {
                field.declared = resolve(&self.names, &message.full_name, &field.type_name);
                is_complete &= field.declared != Declared::Unknown;
            }
        }
        is_complete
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

    pub(super) fn add_enum(&mut self, full_name: String, values: &[(i32, &str)]) {
        let names = values.iter().rev().map(|(number, name)| (*number, (*name).to_owned()));
        self.names.insert(full_name.clone(), Declared::Enum(self.enums.len()));
        self.enums.push(Enum { full_name, names: names.collect() });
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
            field.declared = Declared::Message(self.messages.len());
            field.of = field.declared.into();
            let full_name = full_name.clone();
            self.messages.push(Message {
                fields,
                kind: Kind::Entry,
                full_name,
                nested: Vec::new(),
            });
        }
        let id = self.messages.len();
        self.names.insert(full_name.clone(), Declared::Message(id));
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
fn resolve(names: &BTreeMap<String, Declared>, scope: &str, name: &str) -> Declared {
    Declared::scalar(name).unwrap_or_else(|| {
        let outer = scope.rmatch_indices('.').map(|(at, _)| &scope[..at]);
        let mut scopes = [scope].into_iter().chain(outer);
        let found =
            names.get(name).or_else(|| scopes.find_map(|it| names.get(&format!("{it}.{name}"))));
        found.copied().unwrap_or(Declared::Unknown)
    })
}
