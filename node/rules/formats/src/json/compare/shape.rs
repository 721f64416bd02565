//! A subschema as Confluent's registry sees it in a comparison.
//!
//! There, each schema has one class. Keywords of several classes make an `allOf` of parts, and a list of types makes an `anyOf`.
//! So `{"type": "string", "enum": ["a"]}` is the `allOf` of an enum and a string. The verdicts depend on this.

use crate::json::Subschema;
use crate::json::resolve::Draft;
use crate::json::tape::{Kind, Value};

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Class {
    Empty,
    False,
    Null,
    Boolean,
    Integer,
    Number,
    String,
    Array,
    Object,
    Enum,
    Const,
    Not,
    Conditional,
    Ref,
    /// The keyword `allOf`, `anyOf` or `oneOf`.
    List(&'static str),
    /// A list in `type`.
    Types,
    /// Several classes.
    Parts,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Shape<'a> {
    pub of: Subschema<'a>,
    pub class: Class,
    /// Only the whole subschema has its annotations, and a part does not.
    pub is_whole: bool,
}

impl Class {
    fn of_type(name: &str) -> Self {
        match name {
            "null" => Self::Null,
            "boolean" => Self::Boolean,
            "integer" => Self::Integer,
            "number" => Self::Number,
            "string" => Self::String,
            "array" => Self::Array,
            "object" => Self::Object,
            _ => Self::Empty,
        }
    }

    /// The keywords that make a part of this class.
    #[rustfmt::skip]
    pub(super) fn keywords(self, draft: Draft) -> &'static [&'static str] {
        match self {
            Self::Integer | Self::Number => &["minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf"],
            Self::String if draft <= Draft::V7 => &["minLength", "maxLength", "pattern", "format"],
            Self::String => &["minLength", "maxLength", "pattern"],
            Self::Array => &[
                "items", "prefixItems", "additionalItems", "minItems", "maxItems", "uniqueItems", "contains", "unevaluatedItems",
            ],
            Self::Object => &[
                "properties", "required", "minProperties", "maxProperties", "dependencies", "dependentRequired", "dependentSchemas",
                "patternProperties", "additionalProperties", "propertyNames", "unevaluatedProperties",
            ],
            Self::Enum => &["enum"],
            Self::Const => &["const"],
            Self::Not => &["not"],
            Self::Conditional => &["if", "then", "else"],
            Self::Ref => &["$ref"],
            Self::List("allOf") => &["allOf"],
            Self::List("anyOf") => &["anyOf"],
            Self::List(_) => &["oneOf"],
            Self::Types => &["type"],
            Self::Empty | Self::False | Self::Null | Self::Boolean | Self::Parts => &[],
        }
    }

    /// How it combines its branches, if it has any.
    pub(super) const fn criterion(self) -> Option<&'static str> {
        match self {
            Self::List(keyword) => Some(keyword),
            Self::Types => Some("anyOf"),
            Self::Parts => Some("allOf"),
            _ => None,
        }
    }
}

impl<'a> Shape<'a> {
    pub(super) fn of(of: Subschema<'a>) -> Self {
        let class = match parts(of)[..] {
            [] if of.value().as_bool() == Some(false) => Class::False,
            [] => Class::Empty,
            [class] => class,
            _ => Class::Parts,
        };
        Self { of, class, is_whole: true }
    }

    pub(super) fn branches(self) -> Vec<Self> {
        let part = |class| Self { class, is_whole: false, ..self };
        match self.class {
            Class::Parts => parts(self.of).into_iter().map(part).collect(),
            Class::Types => types(self.of).map(part).collect(),
            Class::List(keyword) => {
                let all = self.of.list(keyword).into_iter().map(Self::of);
                // From draft 2019-09 on, the parts of a branch count as branches.
                let is_flat = |it: &Self| it.class == Class::Parts && it.of.draft() > Draft::V7;
                all.flat_map(|it| if is_flat(&it) { it.branches() } else { vec![it] }).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Appends bytes that are equal for equal branches. Returns the steps that this took.
    pub(super) fn write_key(self, key: &mut Vec<u8>) -> usize {
        if self.is_whole || self.class == Class::Types {
            return self.of.value().write_key(key);
        }
        let keywords = self.class.keywords(self.of.draft()).iter();
        let members = keywords.filter_map(|it| self.of.value().member(it));
        members.map(|(name, value)| name.write_key(key) + value.write_key(key)).sum()
    }

    /// Kafka Connect's bytes have had several JSON types.
    pub(super) fn is_connect_bytes(self) -> bool {
        self.is_whole && self.of.keyword("connect.type").and_then(Value::as_str) == Some("bytes")
    }
}

fn parts(of: Subschema<'_>) -> Vec<Class> {
    let has = |class: &Class| class.keywords(of.draft()).iter().any(|it| of.keyword(it).is_some());
    if of.draft() <= Draft::V7 && has(&Class::Ref) {
        return vec![Class::Ref];
    }
    let lists = ["allOf", "anyOf", "oneOf"].map(Class::List);
    let others = [Class::Enum, Class::Not, Class::Const, Class::Ref, Class::Conditional];
    let mut parts: Vec<_> = others.into_iter().chain(lists).filter(has).collect();
    parts.extend(of.keyword("type").map(|it| it.as_str().map_or(Class::Types, Class::of_type)));
    // A type takes the keywords of its class.
    let is_taken =
        |class| types(of).any(|it| it == class || (it, class) == (Class::Integer, Class::Number));
    let typed = [Class::Array, Class::Object, Class::Number, Class::String];
    parts.extend(typed.into_iter().filter(|class| !is_taken(*class) && has(class)));
    parts
}

fn types(of: Subschema<'_>) -> impl Iterator<Item = Class> {
    let names = of.keyword("type").into_iter().flat_map(|it| it.elements().chain([it]));
    names.filter(|it| it.kind() == Kind::String).map(|it| Class::of_type(it.text()))
}
