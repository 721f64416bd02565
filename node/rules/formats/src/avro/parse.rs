//! Reads the JSON of a schema. It accepts every schema whose binary encoding is clear, and leaves the other rules to `check`.

use std::collections::{BTreeMap, BTreeSet};

use super::model::{Name, PRIMITIVES, Place, Properties, primitive, split_name};
use super::print::{java_double, java_numbers};
use super::{ByName, Field, Logical, Node, Schema, Type, TypeId};
use crate::json_tree::Json;
use crate::limits::SCHEMA_BYTES_MAX;
use crate::{Form, InvalidSchema, Reference};

/// The members that are no properties. Java drops those that a type does not use.
const TYPE_KEYWORDS: &[&str] = &[
    "type",
    "name",
    "namespace",
    "doc",
    "aliases",
    "fields",
    "symbols",
    "size",
    "items",
    "values",
];
const FIELD_KEYWORDS: &[&str] = &["name", "type", "doc", "default", "order", "aliases"];
/// The most bytes of all full names that a schema defines and uses. Each name repeats its namespace, which the text has once.
const NAME_BYTES_MAX: usize = SCHEMA_BYTES_MAX;

impl Schema {
    /// Parses a schema. Each of `references` comes after those that it refers to.
    pub fn compile(text: &str, references: &[Reference<'_>]) -> Result<Self, InvalidSchema> {
        let mut schema = Self {
            nodes: PRIMITIVES.map(Node::plain).into(),
            root: 0,
            references: Vec::new(),
            first_own: 0,
            mistake: None,
            heap_bytes: 0,
        };
        let mut names = Names::default();
        for Reference { name, text } in references {
            let root = schema.add(text, &mut names);
            let root = root.map_err(|why| InvalidSchema(format!("reference {name}: {why}")))?;
            schema.references.push(root);
        }
        schema.first_own = schema.nodes.len();
        schema.mistake = None;
        names.may_move = false;
        schema.root = schema.add(text, &mut names).map_err(InvalidSchema)?;
        schema.nodes.shrink_to_fit();
        schema.heap_bytes += names.bytes;
        if names.may_move {
            Json::parse(&schema.text(Form::Stored)).map_err(|why| {
                InvalidSchema(format!("with each type defined where it is first used, {why}"))
            })?;
        }
        Ok(schema)
    }

    /// Adds the types of one text, and returns its top-level type.
    fn add(&mut self, text: &str, names: &mut Names) -> Result<TypeId, String> {
        let json = Json::parse(text).or_else(|_| Json::parse(&without_comments(text)));
        let json = java_numbers(json.map_err(|why| format!("the schema is not JSON: {why}"))?);
        self.heap_bytes += heap_bytes(&json);
        let mut parser =
            Parser { schema: self, names, undefined: BTreeMap::new(), place: Place::default() };
        let root = parser.any(&json, "")?;
        let Some((id, place)) = parser.undefined.pop_first() else { return Ok(root) };
        let name = self[id].full_name();
        let why = format!("the type {name} is not defined. Define it, or add a reference to it");
        Err(place.say(self, &why))
    }
}

/// The named types of all texts.
#[derive(Default)]
struct Names {
    ids: BTreeMap<String, TypeId>,
    /// See [`NAME_BYTES_MAX`].
    bytes: usize,
    /// Whether printing may move a definition, and so nest deeper than the text does.
    may_move: bool,
}

struct Parser<'a, 'j> {
    schema: &'a mut Schema,
    names: &'a mut Names,
    /// The types that were used before their definition, with the first use.
    undefined: BTreeMap<TypeId, Place<'j>>,
    place: Place<'j>,
}

/// The depth of the JSON bounds the recursion.
impl<'j> Parser<'_, 'j> {
    fn any(&mut self, json: &'j Json, namespace: &str) -> Result<TypeId, String> {
        let keyword = match (json, json.get("type")) {
            (Json::String(name), _) => return self.by_name(name, namespace),
            (Json::Array(branches), _) => {
                let branches = branches.iter().map(|branch| self.any(branch, namespace));
                let branches = branches.collect::<Result<_, _>>()?;
                return Ok(self.push(Node::plain(Type::Union(branches))));
            }
            (_, Some(Json::String(keyword))) => keyword.as_str(),
            (_, Some(inner)) => {
                self.pass_over("\"type\" must be a string here. Remove the object around the type");
                return self.any(inner, namespace);
            }
            (_, None) => {
                return Err(self.say("a type must be a name, a union, or an object with \"type\""));
            }
        };
        let kind = match keyword {
            "record" | "error" | "enum" | "fixed" => return self.named(keyword, json, namespace),
            "array" => Type::Array(self.any(self.member(json, "items")?, namespace)?),
            "map" => Type::Map(self.any(self.member(json, "values")?, namespace)?),
            _ => match PRIMITIVES.into_iter().find(|it| it.keyword() == keyword) {
                Some(kind) => kind,
                None => return self.by_name(keyword, namespace),
            },
        };
        let properties = properties(json, TYPE_KEYWORDS);
        Ok(match primitive(keyword) {
            Some(id) if properties.is_empty() => id,
            _ => self.push(Node { kind, logical: Logical::of(json), name: None, properties }),
        })
    }

    fn by_name(&mut self, name: &str, namespace: &str) -> Result<TypeId, String> {
        if let Some(id) = primitive(name) {
            return Ok(id);
        }
        let full = self.full_name(name, namespace)?;
        if let Some(&id) = self.names.ids.get(&full).or_else(|| self.names.ids.get(name)) {
            self.names.may_move |= id < self.schema.first_own;
            return Ok(id);
        }
        let id = self.declare(&full);
        self.undefined.insert(id, self.place);
        self.names.may_move = true;
        Ok(id)
    }

    fn named(&mut self, keyword: &str, json: &'j Json, namespace: &str) -> Result<TypeId, String> {
        let namespace = text(json, "namespace").unwrap_or(namespace);
        let name = text(json, "name").ok_or_else(|| self.say(&lacks(keyword, "name")))?;
        let full = self.full_name(name, namespace)?;
        let (id, earlier) = match self.names.ids.get(&full).copied() {
            Some(id) if self.undefined.remove(&id).is_some() => (id, None),
            earlier => (self.declare(&full), earlier),
        };
        let outer = std::mem::replace(&mut self.place, Place { owner: Some(id), field: None });
        let namespace = split_name(&full).0;
        let mut properties = properties(json, TYPE_KEYWORDS);
        let kind = match keyword {
            "fixed" => {
                let size = self.member(json, "size")?.to_string().parse();
                Type::Fixed(size.map_err(|_| self.say("\"size\" must be a number of bytes"))?)
            }
            "enum" => {
                properties.retain(|(name, _)| name != "default");
                let symbols = strings(self.member(json, "symbols")?);
                let symbols = symbols.ok_or_else(|| self.say(&no_strings("symbols")))?;
                let symbols = ByName::new(symbols.into_iter().map(str::to_owned).collect());
                Type::Enum { symbols, default: text(json, "default").map(str::to_owned) }
            }
            _ => {
                let Json::Array(fields) = self.member(json, "fields")? else {
                    return Err(self.say("\"fields\" must be an array"));
                };
                let fields = fields.iter().map(|field| self.field(field, namespace));
                Type::Record(ByName::new(fields.collect::<Result<_, _>>()?))
            }
        };
        // Java prints the alias `.A` as `A`, so the stored text has the alias in the type's namespace.
        let aliases = self.aliases(json).into_iter();
        let aliases = aliases.map(|it| self.full_name(it.trim_start_matches('.'), namespace));
        let aliases = distinct(aliases.collect::<Result<_, _>>()?);
        let doc = text(json, "doc").map(str::to_owned);
        let name = Some(Box::new(Name { full, aliases, doc, is_error: keyword == "error" }));
        self.schema.nodes[id] = Node { kind, logical: Logical::of(json), name, properties };
        // Two references may both define a type that they share.
        if earlier.is_some_and(|earlier| !same_definition(self.schema, earlier, id)) {
            return Err(self.say("the name has two different definitions"));
        }
        self.names.may_move |= earlier.is_some();
        self.place = outer;
        Ok(earlier.unwrap_or(id))
    }

    fn field(&mut self, json: &'j Json, namespace: &str) -> Result<Field, String> {
        let name = text(json, "name").ok_or_else(|| self.say(&lacks("field", "name")))?;
        self.place.field = Some(name);
        let of = self.any(self.member(json, "type")?, namespace)?;
        let order = json.get("order").map(|it| it.as_str().unwrap_or_default().to_lowercase());
        let order = match order.as_deref() {
            None | Some("ascending") => None,
            Some("descending") => Some("descending"),
            Some("ignore") => Some("ignore"),
            Some(_) => {
                self.pass_over("\"order\" must be ascending, descending or ignore");
                None
            }
        };
        let default = json.get("default").map(|default| match (&self.schema[of].kind, default) {
            (Type::Float | Type::Double, Json::String(text)) => {
                quoted_number(text).map_or_else(|| default.clone(), java_double)
            }
            _ => default.clone(),
        });
        let aliases = distinct(self.aliases(json).into_iter().map(str::to_owned).collect());
        let doc = text(json, "doc").map(str::to_owned);
        self.place.field = None;
        let properties = properties(json, FIELD_KEYWORDS);
        Ok(Field { name: name.to_owned(), of, default, doc, order, aliases, properties })
    }

    fn aliases(&mut self, json: &'j Json) -> Vec<&'j str> {
        json.get("aliases").map_or(Some(Vec::new()), strings).unwrap_or_else(|| {
            self.pass_over(&no_strings("aliases"));
            Vec::new()
        })
    }

    fn full_name(&mut self, name: &str, namespace: &str) -> Result<String, String> {
        let (namespace, name) = name.rsplit_once('.').unwrap_or((namespace, name));
        self.names.bytes += namespace.len() + name.len();
        if self.names.bytes > NAME_BYTES_MAX {
            return Err(format!("the full names have more than {NAME_BYTES_MAX} bytes in all"));
        }
        Ok(if namespace.is_empty() { name.to_owned() } else { [namespace, name].join(".") })
    }

    /// Adds a type that has only its name so far.
    fn declare(&mut self, full: &str) -> TypeId {
        let name = Some(Box::new(Name { full: full.to_owned(), ..Name::default() }));
        let id = self.push(Node { name, ..Node::plain(Type::Null) });
        self.names.ids.entry(full.to_owned()).or_insert(id);
        id
    }

    fn push(&mut self, node: Node) -> TypeId {
        self.schema.nodes.push(node);
        self.schema.nodes.len() - 1
    }

    fn member(&self, json: &'j Json, name: &str) -> Result<&'j Json, String> {
        json.get(name).ok_or_else(|| self.say(&format!("\"{name}\" is missing")))
    }

    fn pass_over(&mut self, mistake: &str) {
        if self.schema.mistake.is_none() {
            self.schema.mistake = Some(self.say(mistake));
        }
    }

    fn say(&self, what: &str) -> String {
        self.place.say(self.schema, what)
    }
}

fn lacks(keyword: &str, member: &str) -> String {
    format!("each {keyword} needs a string as \"{member}\"")
}

fn no_strings(member: &str) -> String {
    format!("\"{member}\" must be an array of strings")
}

fn text<'j>(json: &'j Json, name: &str) -> Option<&'j str> {
    json.get(name)?.as_str()
}

fn strings(json: &Json) -> Option<Vec<&str>> {
    let Json::Array(items) = json else { return None };
    items.iter().map(Json::as_str).collect()
}

fn distinct(mut names: Vec<String>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    names.retain(|name| seen.insert(name.clone()));
    names
}

fn properties(json: &Json, keywords: &[&str]) -> Properties {
    let Json::Object(members) = json else { return Vec::new() };
    let others = members.iter().filter(|(name, _)| !keywords.contains(&name.as_str()));
    let mut properties: Properties = others.cloned().collect();
    properties.shrink_to_fit();
    properties
}

/// Java reads the default of a float or a double also from a string, such as `"0.5"` or `"1f"`.
fn quoted_number(text: &str) -> Option<f64> {
    let text = text.trim();
    let digits = text.strip_suffix(['f', 'F', 'd', 'D']).unwrap_or(text);
    digits.parse().ok().filter(|number: &f64| number.is_finite())
}

/// Whether two types agree in all but their docs and aliases.
fn same_definition(schema: &Schema, a: TypeId, b: TypeId) -> bool {
    let same =
        |a: TypeId, b: TypeId| a == b || schema[a].name.is_none() && same_definition(schema, a, b);
    let same_field = |a: &Field, b: &Field| {
        (&a.name, a.order) == (&b.name, b.order)
            && same(a.of, b.of)
            && all_pairs(a.default.as_slice(), b.default.as_slice(), same_json)
            && same_members(&a.properties, &b.properties)
    };
    same_members(&schema[a].properties, &schema[b].properties)
        && schema[a].full_name() == schema[b].full_name()
        && match (&schema[a].kind, &schema[b].kind) {
            (Type::Fixed(a), Type::Fixed(b)) => a == b,
            (Type::Enum { symbols: a, .. }, Type::Enum { symbols: b, .. }) => **a == **b,
            (Type::Array(a), Type::Array(b)) | (Type::Map(a), Type::Map(b)) => same(*a, *b),
            (Type::Union(a), Type::Union(b)) => all_pairs(a, b, |a, b| same(*a, *b)),
            (Type::Record(a), Type::Record(b)) => all_pairs(a, b, same_field),
            (a, b) => a.keyword() == b.keyword(),
        }
}

/// Ignores what normalization changes: the order of members, and the last digits of a float.
fn same_json(a: &Json, b: &Json) -> bool {
    /// No double is printed longer. A longer number is not parsed again for each definition.
    const DIGITS_MAX: usize = 32;
    match (a, b) {
        (Json::Number(a), Json::Number(b))
            if a.len().max(b.len()) <= DIGITS_MAX && (a.contains('.') || b.contains('.')) =>
        {
            a.parse::<f32>() == b.parse()
        }
        (Json::Array(a), Json::Array(b)) => all_pairs(a, b, same_json),
        (Json::Object(a), Json::Object(b)) => same_members(a, b),
        _ => a == b,
    }
}

fn same_members(a: &[(String, Json)], b: &[(String, Json)]) -> bool {
    let of_b: BTreeMap<_, _> = b.iter().map(|(name, value)| (name, value)).collect();
    a.len() == b.len() && a.iter().all(|(name, a)| of_b.get(name).is_some_and(|b| same_json(a, b)))
}

fn all_pairs<T>(a: &[T], b: &[T], agree: impl Fn(&T, &T) -> bool) -> bool {
    a.len() == b.len() && a.iter().zip(b).all(|(a, b)| agree(a, b))
}

/// No less than the memory that the model takes for this JSON, apart from its nodes and full names.
fn heap_bytes(json: &Json) -> usize {
    /// A value in a vector that has doubled, and the smallest allocation for its text.
    const VALUE_BYTES: usize = 2 * size_of::<Json>() + 16;
    VALUE_BYTES
        + match json {
            Json::Null | Json::Bool(_) => 0,
            Json::Number(text) | Json::String(text) => text.len(),
            Json::Array(items) => items.iter().map(heap_bytes).sum(),
            Json::Object(members) => members
                .iter()
                .map(|(name, it)| size_of::<String>() + name.len() + heap_bytes(it))
                .sum(),
        }
}

/// Java's parser allows `//` and `/* */`. Spaces replace them, so that an error still has the right line.
fn without_comments(mut rest: &str) -> String {
    let mut json = String::with_capacity(rest.len());
    let mut is_in_string = false;
    while let Some(first) = rest.chars().next() {
        let comment_bytes = match rest.get(..2) {
            Some("//") if !is_in_string => Some(rest.find(['\n', '\r']).unwrap_or(rest.len())),
            Some("/*") if !is_in_string => match rest[2..].find("*/") {
                Some(end) => Some(end + 4),
                None => return json + rest,
            },
            _ => None,
        };
        let is_escape = rest.starts_with("\\\"") || rest.starts_with("\\\\");
        let taken;
        (taken, rest) =
            rest.split_at(comment_bytes.unwrap_or(first.len_utf8() + usize::from(is_escape)));
        match comment_bytes {
            Some(_) => json.extend(taken.chars().map(|it| if it == '\n' { it } else { ' ' })),
            None => json.push_str(taken),
        }
        is_in_string ^= first == '"';
    }
    json
}
