//! The keywords `properties` and `required` as one table, so that each member of a value needs one search.

use std::collections::BTreeSet;

use super::tape::{Id, Value, find_member};

#[derive(Debug)]
pub(super) struct Properties {
    /// Sorted as the members of a tape: by the hash, and then by the name.
    all: Box<[Property]>,
    /// The array of `required`, and the number of its different names.
    pub required: Option<(Id, usize)>,
}

#[derive(Debug)]
pub(super) struct Property {
    hash: u32,
    pub name: Box<str>,
    pub schema: Id,
    pub is_required: bool,
}

impl Properties {
    pub fn new(named: Option<Value<'_>>, required: Option<Value<'_>>) -> Self {
        let names: BTreeSet<&str> =
            required.into_iter().flat_map(Value::elements).filter_map(Value::as_str).collect();
        let members = named.into_iter().flat_map(|it| it.members().zip(it.name_hashes()));
        let all = members.map(|((name, schema), hash)| {
            let name = name.text();
            let schema = schema.id;
            Property { hash, name: name.into(), schema, is_required: names.contains(name) }
        });
        Self { all: all.collect(), required: required.map(|it| (it.id, names.len())) }
    }

    /// `hash` is that of the name in its tape.
    #[inline]
    pub fn find(&self, hash: u32, name: &[u8]) -> Option<&Property> {
        find_member(&self.all, (hash, name), |it| it.hash, |it| it.name.as_bytes())
    }

    pub fn memory_bytes(&self) -> usize {
        self.all.iter().map(|it| size_of::<Property>() + it.name.len().next_multiple_of(8)).sum()
    }
}
