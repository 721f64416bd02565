//! Prints a schema as Java's `Schema.toString` does. The GUID of a schema depends on each byte.

use std::fmt::LowerExp;

use super::model::{Name, primitive, split_name};
use super::{Field, Node, Schema, Type, TypeId};
use crate::Form;
use crate::json_tree::Json;
use crate::limits::DEPTH_MAX;

type Members = Vec<(String, Json)>;

impl Schema {
    pub(crate) fn text(&self, form: Form) -> String {
        // As in Confluent's registry, only the top-level type of a reference stays a name.
        let mut is_defined = vec![false; self.nodes.len()];
        for id in &self.references {
            is_defined[*id] = true;
        }
        let normalizes = form == Form::Normalized;
        let json = Printer { schema: self, is_defined, normalizes }.any(self.root, "", 0);
        if form == Form::Indented { format!("{json:#}") } else { json.to_string() }
    }

    pub(crate) fn resolved(&self, form: Form) -> Option<String> {
        let is_defined = vec![false; self.nodes.len()];
        let normalizes = form == Form::Normalized;
        let text =
            Printer { schema: self, is_defined, normalizes }.any(self.root, "", 0).to_string();
        Json::parse(&text).is_ok().then_some(text)
    }
}

struct Printer<'a> {
    schema: &'a Schema,
    is_defined: Vec<bool>,
    normalizes: bool,
}

impl Printer<'_> {
    /// A named type is defined where it is first used.
    fn any(&mut self, id: TypeId, namespace: &str, depth: usize) -> Json {
        if depth > DEPTH_MAX {
            return Json::Null; // `compile` refuses such a schema, because this text is too deep.
        }
        let node = &self.schema[id];
        let mut members = vec![member("type", string(node.kind.keyword()))];
        let mut inner = namespace;
        if let Some(name) = &node.name {
            if std::mem::replace(&mut self.is_defined[id], true) {
                return string(relative(&name.full, namespace));
            }
            members = self.head(node, name, namespace);
            inner = split_name(&name.full).0;
        }
        match &node.kind {
            Type::Union(branches) => {
                let branches = branches.iter().map(|it| self.any(*it, namespace, depth + 1));
                return Json::Array(branches.collect());
            }
            Type::Array(of) => members.push(member("items", self.any(*of, inner, depth + 1))),
            Type::Map(of) => members.push(member("values", self.any(*of, inner, depth + 1))),
            Type::Fixed(size) => members.push(member("size", Json::Number(size.to_string()))),
            Type::Enum { symbols, default } => {
                members.push(member("symbols", strings(symbols.iter().map(String::as_str))));
                members.extend(default.as_deref().map(|it| member("default", string(it))));
            }
            Type::Record(fields) => {
                let fields = fields.iter().map(|field| self.field(field, inner, depth + 2));
                members.push(member("fields", Json::Array(fields.collect())));
            }
            _ if node.properties.is_empty() => return string(node.kind.keyword()),
            _ => {}
        }
        members.extend(self.properties(&node.properties, logical_properties(node)));
        members
            .extend(node.name.as_ref().and_then(|name| self.aliases(&name.aliases, Some(inner))));
        Json::Object(members)
    }

    fn head(&self, node: &Node, name: &Name, outer: &str) -> Members {
        let keyword = if name.is_error && !self.normalizes { "error" } else { node.kind.keyword() };
        let (namespace, simple) = split_name(&name.full);
        let mut members = vec![member("type", string(keyword)), member("name", string(simple))];
        members.extend((namespace != outer).then(|| member("namespace", string(namespace))));
        let doc = name.doc.as_deref().filter(|doc| !(self.normalizes && doc.is_empty()));
        members.extend(doc.map(|doc| member("doc", string(doc))));
        members
    }

    fn field(&mut self, field: &Field, namespace: &str, depth: usize) -> Json {
        let of = self.any(field.of, namespace, depth + 1);
        let mut members = vec![member("name", string(&field.name)), member("type", of)];
        members.extend(field.doc.as_deref().map(|doc| member("doc", string(doc))));
        members.extend(field.default.as_ref().map(|default| {
            let of = Some(field.of);
            member(
                "default",
                if self.normalizes { self.normal(default, of) } else { default.clone() },
            )
        }));
        members.extend(field.order.map(|order| member("order", string(order))));
        members.extend(self.aliases(&field.aliases, None));
        members.extend(self.properties(&field.properties, &[]));
        Json::Object(members)
    }

    /// The aliases of a field have no `namespace`.
    fn aliases(&self, aliases: &[String], namespace: Option<&str>) -> Option<(String, Json)> {
        let mut aliases: Vec<_> = aliases.iter().map(String::as_str).collect();
        if self.normalizes {
            aliases.sort_by(|a, b| a.encode_utf16().cmp(b.encode_utf16()));
        }
        let printed = aliases.iter().map(|it| namespace.map_or(*it, |own| relative(it, own)));
        (!aliases.is_empty()).then(|| member("aliases", strings(printed)))
    }

    /// Normalization sorts the properties, and moves those in `first` before the others.
    fn properties(&self, properties: &[(String, Json)], first: &[&str]) -> Members {
        if !self.normalizes {
            return properties.to_vec();
        }
        let mut members = self.sorted(properties, |_| None);
        members.sort_by_key(|(name, _)| !first.contains(&name.as_str()));
        members
    }

    fn sorted(&self, members: &[(String, Json)], of: impl Fn(&str) -> Option<TypeId>) -> Members {
        let normal = members.iter().map(|(name, it)| member(name, self.normal(it, of(name))));
        let mut members: Members = normal.collect();
        members.sort_by(|a, b| a.0.encode_utf16().cmp(b.0.encode_utf16()));
        members
    }

    /// A value with sorted members, in which each float and double is written as one: `1` becomes `1.0`.
    fn normal(&self, value: &Json, of: Option<TypeId>) -> Json {
        /// The most branches of a union that are searched for each part of a default, so that the time stays linear.
        const BRANCHES_MAX: usize = 64;
        let branches = match of.map(|id| &self.schema[id].kind) {
            Some(Type::Union(branches)) => branches,
            _ => of.as_slice(),
        };
        let mut kinds = branches.iter().take(BRANCHES_MAX).map(|id| &self.schema[*id].kind);
        match value {
            Json::Number(digits) => {
                let number = digits.parse::<f64>().unwrap_or(f64::NAN);
                let typed = kinds.find_map(|kind| match kind {
                    Type::Int | Type::Long if digits.parse::<i64>().is_ok() => Some(value.clone()),
                    Type::Float if (number as f32).is_finite() => Some(java_finite(number as f32)),
                    Type::Double if number.is_finite() => Some(java_finite(number)),
                    _ => None,
                });
                typed.map_or_else(|| value.clone(), java_numbers)
            }
            Json::Array(items) => {
                let of =
                    kinds.find_map(|it| if let Type::Array(of) = it { Some(*of) } else { None });
                Json::Array(items.iter().map(|item| self.normal(item, of)).collect())
            }
            Json::Object(members) => {
                let kind = kinds.find(|kind| matches!(kind, Type::Map(_) | Type::Record(_)));
                Json::Object(self.sorted(members, |name| match kind? {
                    Type::Map(of) => Some(*of),
                    Type::Record(fields) => Some(fields[fields.position(name)?].of),
                    _ => None,
                }))
            }
            Json::Null | Json::Bool(_) | Json::String(_) => value.clone(),
        }
    }
}

/// The properties that normalization puts first: those of a logical type that Java accepts for this type.
fn logical_properties(node: &Node) -> &'static [&'static str] {
    let get = |name: &str| node.properties.iter().find(|it| it.0 == name).map(|it| &it.1);
    let int = |json: &Json| json.to_string().parse::<i32>().ok();
    match (get("logicalType").and_then(Json::as_str).unwrap_or_default(), &node.kind) {
        ("decimal", Type::Bytes | Type::Fixed(_)) => {
            let digits_max = match node.kind {
                Type::Fixed(size) => ((8.0 * size as f64 - 1.0) * std::f64::consts::LOG10_2) as i32,
                _ => i32::MAX,
            };
            let precision =
                get("precision").and_then(int).filter(|it| (1..=digits_max).contains(it));
            match (precision, get("scale").map_or(Some(0), int)) {
                (Some(_), Some(0)) => &["logicalType", "precision"],
                (Some(precision), Some(scale)) if (1..=precision).contains(&scale) => {
                    &["logicalType", "precision", "scale"]
                }
                _ => &[],
            }
        }
        ("big-decimal", Type::Bytes)
        | ("uuid", Type::String | Type::Fixed(16))
        | ("duration", Type::Fixed(12))
        | ("date" | "time-millis", Type::Int)
        | ("time-micros", Type::Long) => &["logicalType"],
        (name, Type::Long) if name.contains("timestamp") && node.logical.is_some() => {
            &["logicalType"]
        }
        _ => &[],
    }
}

/// A name within `namespace`. A name that is also a keyword keeps its namespace.
fn relative<'a>(full: &'a str, namespace: &str) -> &'a str {
    let (own, simple) = split_name(full);
    let is_keyword = primitive(simple).is_some()
        || ["record", "enum", "array", "map", "union", "fixed"].contains(&simple);
    if own == namespace && !is_keyword { simple } else { full }
}

fn member(name: &str, value: Json) -> (String, Json) {
    (name.to_owned(), value)
}

fn string(text: &str) -> Json {
    Json::String(text.to_owned())
}

fn strings<'a>(texts: impl Iterator<Item = &'a str>) -> Json {
    Json::Array(texts.map(string).collect())
}

/// The same JSON, with each number as Java prints it after parsing.
pub(super) fn java_numbers(json: Json) -> Json {
    match json {
        Json::Number(digits) if digits == "-0" => Json::Number("0".to_owned()),
        Json::Number(digits) if digits.contains(['.', 'e', 'E']) => {
            digits.parse().map_or(Json::Number(digits), java_double)
        }
        Json::Array(items) => Json::Array(items.into_iter().map(java_numbers).collect()),
        Json::Object(members) => {
            Json::Object(members.into_iter().map(|(name, it)| (name, java_numbers(it))).collect())
        }
        other => other,
    }
}

pub(super) fn java_double(number: f64) -> Json {
    match number {
        f64::INFINITY => string("Infinity"),
        f64::NEG_INFINITY => string("-Infinity"),
        _ => java_finite(number),
    }
}

/// `Double.toString` and `Float.toString`: the fewest digits but at least two, and an exponent outside 0.001 to 9,999,999.
fn java_finite<T: Into<f64> + LowerExp + std::fmt::Debug + Copy>(number: T) -> Json {
    let size = number.into().abs();
    if size == 0.0 || (1e-3..1e7).contains(&size) {
        return Json::Number(format!("{number:?}"));
    }
    let shortest = format!("{number:e}");
    let digits = if shortest.contains('.') { shortest } else { format!("{number:.1e}") };
    Json::Number(digits.replace('e', "E"))
}
