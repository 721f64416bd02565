//! The messages and enums of a file and of its imports, with resolved names. Everything that reads or writes values uses them.

use std::collections::{BTreeMap, HashMap};

use super::tree::{Label, NAME_BYTES_MAX};
use super::wire::{FIXED_32, FIXED_64, GROUP_START, LENGTH, VARINT};
use crate::varint::unzigzag;

/// The number of the key in the entry of a map.
pub const KEY: u64 = 1;
/// The number of the value in the entry of a map.
pub const VALUE: u64 = 2;

/// By full names, which begin with a dot.
pub(super) type Named<T> = HashMap<String, T, foldhash::fast::RandomState>;

/// A message or an enum of [`Types`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Id {
    /// Neither the schema nor its references declare the type. Every serializer has it.
    pub is_built_in: bool,
    pub(super) index: u32,
}

/// What the bits of an integer mean.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Coding {
    /// Two's complement.
    Signed,
    /// No sign.
    Unsigned,
    /// The lowest bit is the sign.
    Zigzag,
    /// Zero is false.
    Boolean,
}

/// The type of a field.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Declared {
    /// `string`.
    String,
    /// `bytes`.
    Bytes,
    /// `float` or `double`, with its wire type.
    Float(u8),
    /// An integer of at most 32 bits or a boolean, with its wire type.
    Int(u8, Coding),
    /// An integer of 64 bits, with its wire type.
    Long(u8, Coding),
    /// An enum.
    Enum(Id),
    /// A message, or the entry of a map.
    Message(Id),
    /// A group of proto2.
    Group(Id),
    /// No file declares the type.
    Unknown,
}

/// Each scalar type with its name in a text and its number in a descriptor.
pub(super) const SCALARS: [(&str, u8, Declared); 15] = [
    ("double", 1, Declared::Float(FIXED_64)),
    ("float", 2, Declared::Float(FIXED_32)),
    ("int64", 3, Declared::Long(VARINT, Coding::Signed)),
    ("uint64", 4, Declared::Long(VARINT, Coding::Unsigned)),
    ("int32", 5, Declared::Int(VARINT, Coding::Signed)),
    ("fixed64", 6, Declared::Long(FIXED_64, Coding::Unsigned)),
    ("fixed32", 7, Declared::Int(FIXED_32, Coding::Unsigned)),
    ("bool", 8, Declared::Int(VARINT, Coding::Boolean)),
    ("string", 9, Declared::String),
    ("bytes", 12, Declared::Bytes),
    ("uint32", 13, Declared::Int(VARINT, Coding::Unsigned)),
    ("sfixed32", 15, Declared::Int(FIXED_32, Coding::Signed)),
    ("sfixed64", 16, Declared::Long(FIXED_64, Coding::Signed)),
    ("sint32", 17, Declared::Int(VARINT, Coding::Zigzag)),
    ("sint64", 18, Declared::Long(VARINT, Coding::Zigzag)),
];

impl Declared {
    /// The wire type of one value.
    #[inline]
    pub const fn wire_type(self) -> u8 {
        match self {
            Self::Float(wire_type) | Self::Int(wire_type, _) | Self::Long(wire_type, _) => {
                wire_type
            }
            Self::Enum(_) => VARINT,
            Self::Group(_) => GROUP_START,
            Self::String | Self::Bytes | Self::Message(_) | Self::Unknown => LENGTH,
        }
    }

    /// Whether a list of this type may be packed.
    #[inline]
    pub const fn is_number(self) -> bool {
        matches!(self, Self::Float(_) | Self::Int(..) | Self::Long(..) | Self::Enum(_))
    }

    /// The value of an integer or a boolean with these bits.
    pub fn integer_text(self, bits: u64) -> String {
        match self {
            Self::Int(_, Coding::Boolean) => (bits != 0).to_string(),
            Self::Int(_, Coding::Unsigned) => (bits as u32).to_string(),
            Self::Int(_, Coding::Zigzag) => unzigzag((bits as u32).into()).to_string(),
            Self::Long(_, Coding::Signed) => (bits as i64).to_string(),
            Self::Long(_, Coding::Zigzag) => unzigzag(bits).to_string(),
            Self::Long(..) => bits.to_string(),
            _ => (bits as i32).to_string(),
        }
    }

    /// The bits of an integer, unless it is outside the range of the type.
    pub(super) fn integer_bits(self, value: i128) -> Option<u64> {
        let (width, coding) = match self {
            Self::Int(_, coding) => (32, coding),
            Self::Long(_, coding) => (64, coding),
            Self::Enum(_) => (32, Coding::Signed),
            _ => return None,
        };
        let half = 1_i128 << (width - 1);
        let range = match coding {
            Coding::Boolean => 0..2,
            Coding::Unsigned => 0..2 * half,
            Coding::Signed | Coding::Zigzag => -half..half,
        };
        let bits = if coding == Coding::Zigzag { (value << 1) ^ (value >> 127) } else { value };
        range.contains(&value).then_some(bits as u64)
    }

    /// The bits of a `float` or a `double` with these digits.
    pub(super) fn float_bits(self, digits: &str) -> Option<u64> {
        match self {
            Self::Float(FIXED_32) => digits.parse().ok().map(|it: f32| it.to_bits().into()),
            _ => digits.parse().ok().map(f64::to_bits),
        }
    }
}

/// A field of a message, or an extension.
#[derive(Debug)]
pub struct Field {
    /// Its number.
    pub number: u64,
    /// Its type.
    pub declared: Declared,
    /// Its label.
    pub label: Label,
    /// Its name. An extension has its full name in brackets.
    pub name: String,
    /// The name of its type, as the file has it.
    pub type_name: String,
    /// A descriptor says that its type is a message. protoc does so, and also marks the entries of maps. Karapace does neither.
    pub is_declared_message: bool,
    /// A descriptor says that its type is an enum.
    pub is_declared_enum: bool,
    /// The fields of one `oneof` have the same number here.
    pub oneof: Option<usize>,
    pub(super) json_name: String,
    /// Its place in the declaration of its message.
    pub(super) position: usize,
    /// Its place among the required fields of its message.
    pub(super) required_at: Option<usize>,
    pub(super) is_packed: bool,
    /// A serializer writes nothing for the zero of its type.
    pub(super) omits_zero: bool,
}

impl Field {
    /// Whether it is a list or a map.
    #[inline]
    pub fn is_repeated(&self) -> bool {
        self.label == Label::Repeated
    }
}

/// The messages at the top of a file, or within a message.
#[derive(Clone, Default, Debug)]
pub(super) struct Nested {
    /// In the order of a descriptor.
    pub all: Vec<Id>,
    pub without_entries: Vec<Id>,
}

/// A message, a group, or the entry of a map.
#[derive(Default, Debug)]
pub struct Message {
    /// It begins with a dot.
    pub full_name: String,
    /// In the order of their numbers.
    pub fields: Vec<Field>,
    /// Whether it is the entry of a map.
    pub is_entry: bool,
    /// Whether it only has the name, the fields and the use that protoc gives to an entry. Karapace drops the option `map_entry`.
    pub is_like_entry: bool,
    /// Whether a field is written as `map<K, V>`. Another registry may have moved that field among the nested messages.
    pub has_implied_entry: bool,
    pub(super) is_group: bool,
    /// The length of the package in `full_name`.
    pub(super) package_bytes: usize,
    pub(super) nested: Nested,
    pub(super) oneofs: Vec<String>,
    pub(super) required_count: usize,
    /// Indexes of `fields`, in the order of their names.
    pub(super) by_name: Vec<usize>,
    pub(super) by_json_name: Vec<usize>,
}

impl Message {
    /// The field with this number.
    #[inline]
    pub fn field(&self, number: u64) -> Option<&Field> {
        // Most messages number their fields from 1 without gaps.
        let guess = self.fields.get(number.wrapping_sub(1) as usize);
        guess.filter(|it| it.number == number).or_else(|| {
            Some(&self.fields[self.fields.binary_search_by_key(&number, |it| it.number).ok()?])
        })
    }

    /// The field with this name in the file, or else in JSON.
    pub(super) fn field_named(&self, name: &str) -> Option<&Field> {
        let find = |order: &[usize], key: fn(&Field) -> &str| {
            let found = order.binary_search_by_key(&name, |at| key(&self.fields[*at]));
            Some(&self.fields[order[found.ok()?]])
        };
        find(&self.by_name, |it| &it.name).or_else(|| find(&self.by_json_name, |it| &it.json_name))
    }
}

/// An enum.
#[derive(Debug)]
pub struct Enum {
    /// It begins with a dot.
    pub full_name: String,
    /// In the order of their numbers.
    pub(super) values: Vec<(i32, String)>,
    /// Indexes of `values`, in the order of their names.
    pub(super) by_name: Vec<usize>,
    /// An enum of proto2 has no other values.
    pub(super) is_closed: bool,
}

impl Enum {
    /// The first name of a number.
    pub fn name(&self, number: i32) -> Option<&str> {
        let first = self.values.get(self.values.partition_point(|it| it.0 < number))?;
        (first.0 == number).then_some(&first.1)
    }

    /// Whether JSON has `null` for its value.
    pub fn is_null(&self) -> bool {
        self.full_name == ".google.protobuf.NullValue"
    }

    pub(super) fn number(&self, name: &str) -> Option<i32> {
        let found = self.by_name.binary_search_by_key(&name, |at| &self.values[*at].1);
        Some(self.values[self.by_name[found.ok()?]].0)
    }
}

/// The types of a file and of its imports. A type of theirs hides a built-in type of the same name.
#[derive(Default, Debug)]
pub struct Types {
    pub(super) built_in: Option<&'static Types>,
    pub(super) messages: Vec<Message>,
    pub(super) enums: Vec<Enum>,
    pub(super) names: Named<Declared>,
    /// A bit for each length in `names`. It spares most of the scopes that a search tries from being hashed.
    pub(super) name_lengths: [u64; NAME_BYTES_MAX / 64 + 1],
    /// By the extended message and the number.
    pub(super) extensions: Named<BTreeMap<u64, Field>>,
    pub(super) extension_names: Named<(String, u64)>,
    pub(super) top: Nested,
}

impl Types {
    /// The messages that are not built in.
    pub fn messages(&self) -> &[Message] {
        &self.messages
    }

    /// The messages at the top of the schema's own file.
    pub fn top(&self) -> &[Id] {
        &self.top.all
    }

    /// The message with this id.
    #[inline]
    pub fn message(&self, id: Id) -> &Message {
        &self.owner(id).messages[id.index as usize]
    }

    /// The enum with this id.
    #[inline]
    pub fn enumeration(&self, id: Id) -> &Enum {
        &self.owner(id).enums[id.index as usize]
    }

    #[inline]
    fn owner(&self, id: Id) -> &Self {
        self.built_in.filter(|_| id.is_built_in).unwrap_or(self)
    }

    /// The message or the enum with this full name.
    pub fn named(&self, full_name: &str) -> Option<Declared> {
        let word = full_name.len() / 64;
        let bit = full_name.len() % 64;
        let may_exist = self.name_lengths.get(word).is_some_and(|it| it & (1 << bit) != 0);
        may_exist
            .then(|| self.names.get(full_name).copied())
            .flatten()
            .or_else(|| self.built_in?.named(full_name))
    }

    /// The messages that the indexes of a record may mean. There are two only after a map within the same message.
    ///
    /// Python's and Go's serializers count the entries of maps, and JavaScript's does not. Java's counts them unless it
    /// normalizes, or takes the schema from the registry.
    pub fn indexed(&self, indexes: &[usize]) -> impl Iterator<Item = Id> + use<> {
        let follow = |list: fn(&Nested) -> &[Id]| {
            let (first, others) = indexes.split_first()?;
            let top = *list(&self.top).get(*first)?;
            let inner = |id, index: &usize| list(&self.message(id).nested).get(*index).copied();
            others.iter().try_fold(top, inner).filter(|id| !self.message(*id).is_entry)
        };
        let with = follow(|it| &it.all);
        let without = follow(|it| &it.without_entries);
        with.into_iter().chain(without.filter(|_| with != without))
    }

    /// The type that a field within `scope` names.
    pub(super) fn resolve(&self, scope: &str, name: &str) -> Declared {
        let scalar = SCALARS.iter().find(|it| it.0 == name).map(|it| it.2);
        scalar.or_else(|| search(scope, name, |it| self.named(it))).unwrap_or(Declared::Unknown)
    }

    /// The name of a type that means the same in every scope.
    pub(super) fn qualified<'a>(&'a self, scope: &str, name: &'a str) -> &'a str {
        match self.resolve(scope, name) {
            Declared::Message(id) => &self.message(id).full_name,
            Declared::Enum(id) => &self.enumeration(id).full_name,
            _ => name,
        }
    }

    pub(super) fn extension(&self, of: &Message, number: u64) -> Option<&Field> {
        let own = self.extensions.get(&of.full_name).and_then(|it| it.get(&number));
        own.or_else(|| self.built_in?.extension(of, number))
    }

    /// A field, or an extension whose name is in parentheses or brackets.
    pub(super) fn member<'a>(
        &'a self,
        scope: &str,
        of: &'a Message,
        name: &str,
    ) -> Option<&'a Field> {
        let Some(name) = name.strip_prefix(['(', '[']) else { return of.field_named(name) };
        let number = search(scope, name.strip_suffix([')', ']'])?, |name| {
            let mut layers = [self].into_iter().chain(self.built_in);
            let (extendee, number) = layers.find_map(|it| it.extension_names.get(name))?;
            (*extendee == of.full_name).then_some(*number)
        });
        self.extension(of, number?)
    }

    /// An estimate that is not too low. It allows for spare capacity and for the allocator's rounding.
    pub(super) fn memory_bytes(&self) -> usize {
        const EACH: usize = 128;
        let field = |it: &Field| {
            size_of::<Field>() + EACH + it.name.len() + it.json_name.len() + it.type_name.len()
        };
        let messages = self.messages.iter().map(|it| {
            let oneofs = it.oneofs.iter().map(|it| EACH + it.len());
            let members = it.fields.iter().map(field).chain(oneofs).sum::<usize>();
            2 * (size_of::<Message>() + EACH + 2 * it.full_name.len()) + members
        });
        let enums = self.enums.iter().map(|it| {
            let values = it.values.iter().map(|it| EACH + it.1.len()).sum::<usize>();
            2 * (size_of::<Enum>() + EACH + 2 * it.full_name.len()) + values
        });
        let extensions = self.extensions.iter().map(|(extendee, fields)| {
            // A node of the map has room for 11 fields.
            let fields = fields.values().map(|it| 3 * field(it) + extendee.len());
            12 * size_of::<Field>() + extendee.len() + fields.sum::<usize>()
        });
        size_of::<Self>() + 4 * EACH + messages.chain(enums).chain(extensions).sum::<usize>()
    }
}

/// A name without a leading dot is looked for from the innermost scope outwards.
fn search<T>(scope: &str, name: &str, find: impl Fn(&str) -> Option<T>) -> Option<T> {
    if name.starts_with('.') || name.len() > NAME_BYTES_MAX {
        return find(name);
    }
    let mut full_name = scope.to_owned();
    let outer = scope.rmatch_indices('.').map(|(at, _)| at);
    [scope.len()].into_iter().chain(outer).find_map(|end| {
        full_name.truncate(end);
        full_name.extend([".", name]);
        find(&full_name)
    })
}

/// How a message is written in JSON. All but the first are for well-known types.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mapping {
    /// An object of its fields.
    Object,
    /// The message that it holds, with the member `@type`.
    Any,
    /// A string of RFC 3339.
    Timestamp,
    /// A string such as `1.5s`.
    Duration,
    /// A string of paths with commas.
    FieldMask,
    /// As its field 1.
    Wrapper,
    /// As the one field that is set.
    Value,
}

impl Mapping {
    /// The mapping of a message.
    pub fn of(message: &Message) -> Self {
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
