//! An Avro schema, as far as the binary encoding depends on it.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::logical::Logical;
use crate::DEPTH_MAX;
use flowstone_formats::varint::put_signed;

/// The mask of a UUID, which is the only logical type of a string.
pub(super) const UUID_MASK: &[u8] = b"00000000-0000-0000-0000-000000000000";

/// An index of [`Schema::types`]. A record may contain itself, so types refer to each other by index.
pub(super) type TypeId = usize;

#[derive(Debug)]
pub(super) enum Type {
    Null,
    Boolean,
    /// `int` and `long`.
    Integer,
    Float,
    Double,
    String,
    Bytes,
    /// A string or bytes with a logical type, which readers parse. It has the value that masks it.
    Logical(&'static [u8]),
    Fixed(usize),
    Enum(Vec<Value>),
    Array(TypeId),
    Map(TypeId),
    Union(Vec<TypeId>),
    Record(Vec<Field>),
}

#[derive(Debug)]
pub(super) struct Field {
    pub name: String,
    pub of: TypeId,
    pub default: Option<Value>,
}

#[derive(Debug, Default)]
pub(crate) struct Schema {
    pub(super) types: Vec<Type>,
    pub(super) root: TypeId,
    /// The types that have a logical type.
    pub(super) logical: BTreeMap<TypeId, Logical>,
    /// The full name of each record.
    pub(super) records: BTreeMap<TypeId, String>,
    /// The unions of several records.
    pub(super) choices: BTreeSet<TypeId>,
    /// Records, enums and fixed types, by their full names.
    names: BTreeMap<String, TypeId>,
}

impl Schema {
    /// The last text is the schema. The others define names that it uses.
    pub(crate) fn parse(texts: &[String]) -> Result<Self, String> {
        let mut schema = Self::default();
        for text in texts {
            // serde_json limits the depth, and so the recursion of `add`.
            let json = serde_json::from_str(text).map_err(|why| format!("Avro schema: {why}"))?;
            schema.root = schema.add(&json, "")?;
        }
        if schema.types.is_empty() { Err("it is empty".to_owned()) } else { Ok(schema) }
    }

    fn add(&mut self, json: &Value, namespace: &str) -> Result<TypeId, String> {
        let kind = match json {
            Value::Array(branches) => {
                let branches = branches.iter().map(|branch| self.add(branch, namespace));
                let branches: Vec<_> = branches.collect::<Result<_, _>>()?;
                let records = branches.iter().filter(|it| self.records.contains_key(it)).count();
                let id = self.push(Type::Union(branches));
                self.choices.extend((records > 1).then_some(id));
                return Ok(id);
            }
            Value::Object(_) if !json["type"].is_string() => {
                return self.add(&json["type"], namespace);
            }
            _ => json.as_str().or(json["type"].as_str()).ok_or("an Avro type is missing")?,
        };
        let new = match (kind, json["logicalType"].as_str()) {
            ("null", _) => Type::Null,
            ("boolean", _) => Type::Boolean,
            ("int" | "long", _) => Type::Integer,
            ("float", _) => Type::Float,
            ("double", _) => Type::Double,
            ("string", Some("uuid")) => Type::Logical(UUID_MASK),
            ("bytes", Some("decimal")) => Type::Logical(&[0]),
            ("bytes", Some("big-decimal")) => Type::Logical(&[2, 0, 0]),
            ("string", _) => Type::String,
            ("bytes", _) => Type::Bytes,
            ("array", _) if json.is_object() => Type::Array(self.add(&json["items"], namespace)?),
            ("map", _) if json.is_object() => Type::Map(self.add(&json["values"], namespace)?),
            ("record" | "error" | "enum" | "fixed", _) if json.is_object() => {
                return self.add_named(kind, json, namespace);
            }
            (name, _) => {
                let found = self.names.get(&full_name(name, namespace)).or(self.names.get(name));
                return found.copied().ok_or(format!("the Avro type {name} is not defined"));
            }
        };
        let id = self.push(new);
        self.logical.extend(Logical::of(json).map(|logical| (id, logical)));
        Ok(id)
    }

    fn add_named(&mut self, kind: &str, json: &Value, namespace: &str) -> Result<TypeId, String> {
        let lacks = |what: &str| format!("an Avro {kind} has no {what}");
        let name = json["name"].as_str().ok_or(lacks("name"))?;
        let name = full_name(name, json["namespace"].as_str().unwrap_or(namespace));
        let namespace = name.rsplit_once('.').map_or("", |(namespace, _)| namespace);
        let id = self.push(Type::Null);
        self.names.insert(name.clone(), id);
        self.logical.extend(Logical::of(json).map(|logical| (id, logical)));
        self.types[id] = match kind {
            "enum" => Type::Enum(json["symbols"].as_array().ok_or(lacks("symbols"))?.clone()),
            "fixed" => Type::Fixed(json["size"].as_u64().ok_or(lacks("size"))? as usize),
            _ => {
                self.records.insert(id, name.clone());
                let mut fields = Vec::new();
                for field in json["fields"].as_array().ok_or(lacks("fields"))? {
                    let name = field["name"].as_str().ok_or(lacks("name of a field"))?.to_owned();
                    let of = self.add(&field["type"], namespace)?;
                    fields.push(Field { name, of, default: field.get("default").cloned() });
                }
                Type::Record(fields)
            }
        };
        Ok(id)
    }

    fn push(&mut self, new: Type) -> TypeId {
        self.types.push(new);
        self.types.len() - 1
    }

    /// Whether a value can have a field with this path.
    pub(crate) fn has(&self, names: &[Option<String>]) -> bool {
        let mut reached = BTreeSet::from([self.root]);
        for name in names {
            let mut outer = std::mem::take(&mut reached);
            while let Some(id) = outer.pop_last() {
                match &self.types[id] {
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

    /// Appends what stands for an omitted field: null, or else its default. `None` if it has neither.
    pub(super) fn put_omitted(&self, field: &Field, out: &mut Vec<u8>) -> Option<()> {
        /// The most types that one default may visit. Defaults of nested records multiply.
        const STEPS_MAX: usize = 10_000;
        let start = out.len();
        [Some(&Value::Null), field.default.as_ref()].into_iter().flatten().find_map(|value| {
            out.truncate(start);
            self.put(field.of, value, 0, &mut { STEPS_MAX }, out)
        })
    }

    /// Encodes a default. `None` if it is not of this type.
    fn put(
        &self,
        id: TypeId,
        value: &Value,
        depth: usize,
        steps: &mut usize,
        out: &mut Vec<u8>,
    ) -> Option<()> {
        *steps = steps.checked_sub(1).filter(|_| depth < DEPTH_MAX)?;
        let mut put =
            |id, value: &Value, out: &mut Vec<u8>| self.put(id, value, depth + 1, steps, out);
        // Bytes are written as the characters U+0000 to U+00FF.
        let bytes =
            || value.as_str()?.chars().map(|it| u8::try_from(it).ok()).collect::<Option<Vec<_>>>();
        match &self.types[id] {
            Type::Null => value.as_null()?,
            Type::Boolean => out.push(value.as_bool()?.into()),
            Type::Integer => put_signed(out, value.as_i64()?),
            Type::Float => out.extend((value.as_f64()? as f32).to_le_bytes()),
            Type::Double => out.extend(value.as_f64()?.to_le_bytes()),
            Type::String => put_bytes(out, value.as_str()?.as_bytes()),
            Type::Bytes | Type::Logical(_) => put_bytes(out, &bytes()?),
            Type::Fixed(size) => out.extend(bytes().filter(|bytes| bytes.len() == *size)?),
            Type::Enum(symbols) => {
                put_signed(out, symbols.iter().position(|it| it == value)? as i64);
            }
            Type::Array(of) => {
                for item in value.as_array()? {
                    put_signed(out, 1);
                    put(*of, item, out)?;
                }
                put_signed(out, 0);
            }
            Type::Map(of) => {
                for (name, item) in value.as_object()? {
                    put_signed(out, 1);
                    put_bytes(out, name.as_bytes());
                    put(*of, item, out)?;
                }
                put_signed(out, 0);
            }
            Type::Union(branches) => {
                let start = out.len();
                branches.iter().zip(0..).find_map(|(branch, index)| {
                    out.truncate(start);
                    put_signed(out, index);
                    put(*branch, value, out)
                })?;
            }
            Type::Record(fields) => {
                let given = value.as_object()?;
                for field in fields {
                    put(field.of, given.get(&field.name).or(field.default.as_ref())?, out)?;
                }
            }
        }
        Some(())
    }
}

pub(super) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_signed(out, bytes.len() as i64);
    out.extend_from_slice(bytes);
}

fn full_name(name: &str, namespace: &str) -> String {
    if name.contains('.') || namespace.is_empty() {
        name.to_owned()
    } else {
        format!("{namespace}.{name}")
    }
}
