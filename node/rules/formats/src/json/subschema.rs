//! A place in a compiled schema, for code that reads its keywords: the comparison, and the field rules of a mirror.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use super::Schema;
use super::compile::{Check, Members};
use super::pattern::Pattern;
use super::resolve::Draft;
use super::tape::{Id, Kind, Value, hash_of};
use crate::json_tree::Json;

/// A schema within a schema or its references. Two are equal if they are the same place.
#[derive(Clone, Copy, Debug)]
pub struct Subschema<'a> {
    pub(super) schema: &'a Schema,
    pub(super) id: Id,
}

impl PartialEq for Subschema<'_> {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self.schema, other.schema) && self.id == other.id
    }
}

impl Eq for Subschema<'_> {}

impl Hash for Subschema<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.id.hash(state);
    }
}

impl<'a> Subschema<'a> {
    /// The subschema of a keyword such as `not`.
    pub fn get(self, keyword: &str) -> Option<Self> {
        self.keyword(keyword).map(|it| self.schema.at(it.id))
    }

    /// The subschemas of a keyword such as `allOf` or `properties`.
    pub fn list(self, keyword: &str) -> Vec<Self> {
        let all = self.keyword(keyword).into_iter();
        let all = all.flat_map(|it| it.members().map(|(_, it)| it).chain(it.elements()));
        all.map(|it| self.schema.at(it.id)).collect()
    }

    /// A copy of what a JSON pointer names, such as `/enum/0`.
    pub fn json(self, pointer: &str) -> Option<Json> {
        self.value().pointer(pointer).map(Json::of)
    }

    /// Whether it is an object, and not `true` or `false`.
    pub fn is_object(self) -> bool {
        self.value().kind() == Kind::Object
    }

    /// What `$ref` names.
    pub fn referred(self) -> Option<Self> {
        self.schema.node(self.id)?.referred.map(|id| self.schema.at(id))
    }

    /// The names in `required`.
    pub fn required(self) -> impl Iterator<Item = &'a str> {
        self.keyword("required").into_iter().flat_map(Value::elements).filter_map(Value::as_str)
    }

    /// The subschemas of one member of an object.
    pub fn member(self, name: &str) -> Vec<Self> {
        let Some(Members { properties, patterns, other }) = self.members() else {
            return Vec::new();
        };
        let matching = patterns.iter().filter(|(it, _)| it.is_found_soon(name)).map(|(_, id)| *id);
        let named = properties.find(hash_of(name.as_bytes()), name.as_bytes()).map(|it| it.schema);
        let mut all: Vec<_> = matching.chain(named).map(|id| self.schema.at(id)).collect();
        all.extend(other.filter(|_| all.is_empty()).map(|id| self.schema.at(id)));
        all
    }

    /// The subschema of one element of an array.
    pub fn element(self, index: usize) -> Option<Self> {
        self.checks().iter().find_map(|check| {
            let Check::Elements { first, rest } = check else { return None };
            let own = first.and_then(|id| self.schema.tape.at(id).element(index));
            own.map(|it| it.id).or(*rest).map(|id| self.schema.at(id))
        })
    }

    /// Whether `type` is missing, or has this name.
    pub fn allows_type(self, name: &str) -> bool {
        self.keyword("type")
            .is_none_or(|types| types.elements().chain([types]).any(|it| it.text() == name))
    }

    pub(super) const fn value(self) -> Value<'a> {
        self.schema.tape.at(self.id)
    }

    pub(super) fn keyword(self, keyword: &str) -> Option<Value<'a>> {
        self.draft().keyword(self.value(), keyword)
    }

    pub(super) fn draft(self) -> Draft {
        self.schema.node(self.id).map_or(Draft::Mixed, |it| it.draft)
    }

    pub(super) fn checks(self) -> &'a [Check] {
        self.schema.node(self.id).map_or(&[], |it| &it.checks)
    }

    pub(super) fn patterns(self) -> &'a [(Arc<Pattern>, Id)] {
        self.members().map_or(&[], |it| &it.patterns)
    }

    fn members(self) -> Option<&'a Members> {
        self.checks()
            .iter()
            .find_map(|it| if let Check::Members(it) = it { Some(it) } else { None })
    }
}
