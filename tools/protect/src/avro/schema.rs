//! What the field rules ask of an Avro schema.

use std::collections::BTreeSet;

use flowstone_formats::Reference;
use flowstone_formats::avro::{self, Field, Logical, Node, Type};
use flowstone_formats::json_tree::Json;

#[derive(Debug)]
pub(crate) struct Schema(pub(super) avro::Schema);

impl Schema {
    /// The last text is the schema. The others define names that it uses.
    pub(crate) fn parse(texts: &[String]) -> Result<Self, String> {
        let (text, others) = texts.split_last().ok_or("it is empty")?;
        let references: Vec<_> =
            others.iter().map(|text| Reference { name: "of the schema", text }).collect();
        avro::Schema::compile(text, &references).map(Self).map_err(|why| why.0)
    }

    /// Whether a value can have a field with this path.
    pub(crate) fn has(&self, names: &[Option<String>]) -> bool {
        let mut reached = BTreeSet::from([self.0.root()]);
        for name in names {
            let mut outer = std::mem::take(&mut reached);
            while let Some(id) = outer.pop_last() {
                match &self.0[id].kind {
                    Type::Array(of) => _ = outer.insert(*of),
                    Type::Union(branches) => outer.extend(branches),
                    Type::Map(of) => _ = reached.insert(*of),
                    Type::Record(fields) => {
                        let is_named =
                            |it: &&Field| name.as_ref().is_none_or(|name| *name == it.name);
                        reached.extend(fields.iter().filter(is_named).map(|field| field.of));
                    }
                    _ => {}
                }
            }
        }
        !reached.is_empty()
    }

    /// Appends what stands for an omitted field: null, or else its default. False if it has neither.
    pub(super) fn put_omitted(&self, field: &Field, out: &mut Vec<u8>) -> bool {
        let mut values = [Some(&Json::Null), field.default.as_ref()].into_iter().flatten();
        values.any(|value| self.0.put_default(field.of, value, out))
    }
}

/// The value that masks a string or bytes with a logical type, which readers parse.
pub(super) const fn logical_mask(of: &Node) -> Option<&'static [u8]> {
    match (&of.kind, of.logical) {
        (Type::String, Some(Logical::Uuid)) => Some(b"00000000-0000-0000-0000-000000000000"),
        (Type::Bytes, Some(Logical::Decimal { .. })) => Some(&[0]),
        (Type::Bytes, Some(Logical::BigDecimal)) => Some(&[2, 0, 0]),
        _ => None,
    }
}
