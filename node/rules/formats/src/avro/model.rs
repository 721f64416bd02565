//! The types of a parsed schema.

use std::ops::{Deref, Index};

use super::Logical;
use crate::json_tree::Json;

/// The place of a type in its [`Schema`]. A record may contain itself, so types refer to each other by index.
pub type TypeId = usize;

/// The members of a JSON object to which the specification gives no meaning, and those of logical types.
pub(super) type Properties = Vec<(String, Json)>;

/// The first types of every schema. All uses of a primitive type without properties share one of them.
pub(super) const PRIMITIVES: [Type; 8] = [
    Type::Null,
    Type::Boolean,
    Type::Int,
    Type::Long,
    Type::Float,
    Type::Double,
    Type::Bytes,
    Type::String,
];

/// A schema with the types of its references. Indexing gives a type.
#[derive(Debug)]
pub struct Schema {
    pub(super) nodes: Vec<Node>,
    pub(super) root: TypeId,
    /// The top-level type of each reference.
    pub(super) references: Vec<TypeId>,
    /// The types before this one belong to the references.
    pub(super) first_own: TypeId,
    /// The first mistake that the parser has passed over, and that the types do not show.
    pub(super) mistake: Option<String>,
    /// The memory outside `nodes`.
    pub(super) heap_bytes: usize,
}

impl Schema {
    /// The type of a whole value.
    pub const fn root(&self) -> TypeId {
        self.root
    }

    /// Whether a value is nothing but its bytes. Confluent's serializers write the schema `bytes` without a length.
    pub fn is_bare_bytes(&self) -> bool {
        let root = &self[self.root];
        matches!(root.kind, Type::Bytes)
            && !matches!(root.logical, Some(Logical::Decimal { .. } | Logical::BigDecimal))
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.nodes.capacity() * size_of::<Node>() + self.heap_bytes
    }
}

impl Index<TypeId> for Schema {
    type Output = Node;

    #[inline]
    fn index(&self, id: TypeId) -> &Node {
        &self.nodes[id]
    }
}

/// A type with its attributes.
#[derive(Debug)]
pub struct Node {
    /// What decides its binary encoding.
    pub kind: Type,
    /// Its logical type, whether or not `kind` allows that one.
    pub logical: Option<Logical>,
    /// Records, enums and fixed types have one.
    pub(super) name: Option<Box<Name>>,
    pub(super) properties: Properties,
}

impl Node {
    pub(super) const fn plain(kind: Type) -> Self {
        Self { kind, logical: None, name: None, properties: Vec::new() }
    }

    /// The full name of a named type, or else the keyword. It tells the branches of a union apart.
    pub fn full_name(&self) -> &str {
        self.name.as_ref().map_or(self.kind.keyword(), |name| &name.full)
    }

    /// The full name of a record.
    pub fn record_name(&self) -> Option<&str> {
        matches!(self.kind, Type::Record(_)).then(|| self.full_name())
    }

    pub(super) fn simple_name(&self) -> &str {
        split_name(self.full_name()).1
    }

    /// The type in a message, such as `int` or `record shop.Order`.
    pub(super) fn title(&self) -> String {
        match &self.name {
            Some(name) => format!("{} {}", self.kind.keyword(), name.full),
            None => self.kind.keyword().to_owned(),
        }
    }
}

/// The types of the specification.
#[derive(Debug)]
#[expect(missing_docs, reason = "the variants have the names of Avro's specification")]
#[repr(u8)] // A plain tag is faster to read than one within a vector's capacity.
pub enum Type {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes,
    String,
    Fixed(usize),
    Enum { symbols: ByName<String>, default: Option<String> },
    Array(TypeId),
    Map(TypeId),
    Union(Vec<TypeId>),
    Record(ByName<Field>),
}

impl Type {
    pub(super) const fn keyword(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Boolean => "boolean",
            Self::Int => "int",
            Self::Long => "long",
            Self::Float => "float",
            Self::Double => "double",
            Self::Bytes => "bytes",
            Self::String => "string",
            Self::Fixed(_) => "fixed",
            Self::Enum { .. } => "enum",
            Self::Array(_) => "array",
            Self::Map(_) => "map",
            Self::Union(_) => "union",
            Self::Record(_) => "record",
        }
    }
}

/// The id of the primitive type with this keyword.
pub(super) fn primitive(keyword: &str) -> Option<TypeId> {
    PRIMITIVES.iter().position(|it| it.keyword() == keyword)
}

#[derive(Default, Debug)]
pub(super) struct Name {
    pub full: String,
    /// Full names.
    pub aliases: Vec<String>,
    pub doc: Option<String>,
    /// The record was declared as an `error`.
    pub is_error: bool,
}

/// The namespace of a full name, which may be empty, and the simple name.
pub(super) fn split_name(full: &str) -> (&str, &str) {
    full.rsplit_once('.').unwrap_or(("", full))
}

/// A field of a record.
#[derive(Debug)]
pub struct Field {
    /// Its name.
    pub name: String,
    /// Its type.
    pub of: TypeId,
    /// Its default, which an old schema may have of another type.
    pub default: Option<Json>,
    pub(super) doc: Option<String>,
    /// `None` is ascending.
    pub(super) order: Option<&'static str>,
    pub(super) aliases: Vec<String>,
    pub(super) properties: Properties,
}

impl AsRef<str> for Field {
    fn as_ref(&self) -> &str {
        &self.name
    }
}

/// Fields or symbols in the order of the schema, with an index of their names.
#[derive(Debug)]
pub struct ByName<T> {
    items: Vec<T>,
    sorted: Vec<usize>,
}

impl<T: AsRef<str>> ByName<T> {
    pub(super) fn new(mut items: Vec<T>) -> Self {
        items.shrink_to_fit();
        let mut sorted: Vec<_> = (0..items.len()).collect();
        sorted.sort_by_key(|at| items[*at].as_ref());
        Self { items, sorted }
    }

    /// The position of the first item with this name.
    pub(super) fn position(&self, name: &str) -> Option<usize> {
        let first = self.sorted.partition_point(|at| self.name(*at) < name);
        self.sorted.get(first).copied().filter(|at| self.name(*at) == name)
    }

    /// For each item, the value of the member with its name.
    pub(super) fn values<'j>(&self, members: &'j [(String, Json)]) -> Vec<Option<&'j Json>> {
        let mut values = vec![None; self.items.len()];
        for (name, value) in members {
            if let Some(at) = self.position(name) {
                values[at] = Some(value);
            }
        }
        values
    }

    /// A name that two items have.
    pub(super) fn duplicate(&self) -> Option<&str> {
        let pair = self.sorted.windows(2).find(|pair| self.name(pair[0]) == self.name(pair[1]))?;
        Some(self.name(pair[0]))
    }

    fn name(&self, at: usize) -> &str {
        self.items[at].as_ref()
    }
}

impl<T> Deref for ByName<T> {
    type Target = [T];

    #[inline]
    fn deref(&self) -> &[T] {
        &self.items
    }
}

/// Where a message points to: a named type, and perhaps one of its fields.
#[derive(Clone, Copy, Default)]
pub(super) struct Place<'a> {
    pub owner: Option<TypeId>,
    pub field: Option<&'a str>,
}

impl Place<'_> {
    /// The message with the place before it.
    pub(super) fn say(self, schema: &Schema, what: &str) -> String {
        match (self.owner.map(|id| schema[id].full_name()), self.field) {
            (Some(owner), Some(field)) => format!("field {field} of {owner}: {what}"),
            (Some(owner), None) => format!("type {owner}: {what}"),
            (None, _) => what.to_owned(),
        }
    }
}
