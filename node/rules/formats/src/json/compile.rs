//! Turns each subschema that the root reaches into a list of checks. It has a list of work and does not recurse.
//!
//! A keyword that cannot be read is a flaw: `check_new` refuses the schema, and no value passes that subschema.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::Schema;
use super::constants::Constants;
use super::number::Decimal;
use super::pattern::{Pattern, Patterns};
use super::properties::Properties;
use super::resolve::{Draft, Resolver};
use super::tape::{Id, Kind, Tape, Value};
use crate::Reference;

/// The most JSON values and names in a schema with its references. A text of 1 MiB has at most half as many.
const VALUES_MAX: usize = 1 << 20;
/// The most characters of the schema that a message quotes.
const QUOTE_MAX: usize = 200;
/// The bit of a type is its place here. The first six are in the order of [`Kind`].
pub(super) const TYPES: [&str; 7] =
    ["null", "boolean", "number", "string", "array", "object", "integer"];
pub(super) const INTEGER: u8 = 1 << 6;

#[derive(Debug)]
pub(super) struct Node {
    pub draft: Draft,
    pub resource: u32,
    /// What its `$ref` names.
    pub referred: Option<Id>,
    pub checks: Box<[Check]>,
}

/// One keyword, or a few that depend on each other. An id names a subschema, or an array or an object of them.
#[derive(Debug)]
pub(super) enum Check {
    Never,
    /// Why the subschema cannot be checked.
    Flaw(String),
    Type(u8),
    /// The sorted keys of `const` or `enum`.
    Values(&'static str, Box<[Box<[u8]>]>),
    Bound {
        keyword: &'static str,
        limit: Box<Decimal>,
        side: Ordering,
        is_exclusive: bool,
    },
    MultipleOf(Box<Decimal>),
    Size {
        keyword: &'static str,
        kind: Kind,
        min: usize,
        max: usize,
    },
    Pattern(Arc<Pattern>),
    Unique,
    Members(Members),
    Names(Id),
    Dependencies(&'static str, Id),
    Elements {
        first: Option<Id>,
        rest: Option<Id>,
    },
    Contains {
        wanted: Id,
        min: usize,
        max: usize,
    },
    Ref(Id),
    /// The outermost resource that has the anchor decides.
    DynamicRef {
        anchors: Arc<BTreeMap<u32, Id>>,
        otherwise: Id,
    },
    If {
        condition: Id,
        then: Option<Id>,
        otherwise: Option<Id>,
    },
    AllOf(Id),
    AnyOf(Id),
    OneOf(Id),
    Not(Id),
    /// These are last.
    Unevaluated(Kind, Id),
}

/// `properties`, `required`, `patternProperties` and `additionalProperties`.
#[derive(Debug)]
pub(super) struct Members {
    pub properties: Properties,
    pub patterns: Box<[(Arc<Pattern>, Id)]>,
    pub other: Option<Id>,
}

/// `draft` applies where `$schema` names none.
pub(super) fn compile(
    text: &str,
    references: &[Reference<'_>],
    draft: Draft,
) -> Result<Schema, String> {
    let mut tape = Tape::default();
    let root = tape
        .append(text)
        .map_err(|why| format!("the schema is not JSON: {}", why.in_lines(text)))?;
    let mut documents = Vec::new();
    for Reference { name, text } in references {
        let document = tape
            .append(text)
            .map_err(|why| format!("the reference {name} is not JSON: {}", why.in_lines(text)))?;
        documents.push((*name, document));
    }
    if tape.values().len() > VALUES_MAX {
        return Err(format!("the schema and its references have more than {VALUES_MAX} values"));
    }
    if draft != Draft::Mixed && !is_schema(tape.at(root)) {
        return Err("a JSON schema must be an object or a boolean".to_owned());
    }
    let needs_meta =
        tape.values().any(|it| it.get("$ref").is_some_and(|it| Draft::named(it.text()).is_some()));
    let meta = needs_meta.then(|| tape.append(include_str!("meta.json")).expect("it is JSON"));

    let mut compiler = Compiler {
        resolver: Resolver::new(&tape, (root, draft), &documents, meta)?,
        patterns: Patterns::default(),
        dynamic_anchors: BTreeMap::new(),
        waiting: vec![root],
        checks: Vec::new(),
        schema: tape.at(root),
        draft,
        flaw: None,
        memory_bytes: 0,
    };
    let mut nodes: Vec<_> = tape.values().map(|_| None).collect();
    while let Some(id) = compiler.waiting.pop() {
        if nodes[id as usize].is_none() {
            nodes[id as usize] = Some(Box::new(compiler.node(tape.at(id))?));
        }
    }
    let is_dynamic = !compiler.dynamic_anchors.is_empty();
    if !is_dynamic {
        shorten_references(&mut nodes);
    }
    let compares_containers =
        nodes.iter().flatten().flat_map(|it| &it.checks).any(Check::compares_containers);
    let constants = Constants::of(&tape, &nodes);
    let memory_bytes = compiler.memory_bytes
        + constants.memory_bytes
        + compiler.patterns.memory_bytes()
        + tape.memory_bytes()
        + size_of_val(&*nodes);
    let flaw = compiler.flaw;
    Ok(Schema { tape, nodes, is_dynamic, compares_containers, constants, flaw, memory_bytes })
}

impl Check {
    fn compares_containers(&self) -> bool {
        let is_container = |key: &[u8]| key[0] == Kind::Array as u8 || key[0] == Kind::Object as u8;
        match self {
            Self::Values(_, keys) => keys.iter().any(|key| is_container(key)),
            other => matches!(other, Self::Unique),
        }
    }
}

/// Lets each `$ref` skip the subschemas that are only a `$ref`, so that a long chain takes no stack.
fn shorten_references(nodes: &mut [Option<Box<Node>>]) {
    let mut ends: Vec<Option<Id>> = vec![None; nodes.len()];
    for start in 0..nodes.len() {
        let mut chain = Vec::new();
        let mut at = start;
        while ends[at].is_none()
            && let Some([Check::Ref(next)]) = nodes[at].as_ref().map(|it| &*it.checks)
        {
            ends[at] = Some(at as Id); // A cycle ends here.
            chain.push(at);
            at = *next as usize;
        }
        let end = ends[at].unwrap_or(at as Id);
        for link in chain {
            ends[link] = Some(end);
        }
    }
    for check in nodes.iter_mut().flatten().flat_map(|it| &mut it.checks) {
        if let Check::Ref(target) = check {
            *target = ends[*target as usize].unwrap_or(*target);
        }
    }
}

struct Compiler<'a> {
    resolver: Resolver<'a>,
    patterns: Patterns<'a>,
    /// The dynamic anchors that are referred to.
    dynamic_anchors: BTreeMap<&'a str, Arc<BTreeMap<u32, Id>>>,
    waiting: Vec<Id>,
    /// The subschema that is being compiled.
    schema: Value<'a>,
    /// Its draft.
    draft: Draft,
    /// Its checks so far.
    checks: Vec<Check>,
    /// The first flaw of any subschema.
    flaw: Option<String>,
    memory_bytes: usize,
}

impl<'a> Compiler<'a> {
    fn node(&mut self, schema: Value<'a>) -> Result<Node, String> {
        self.schema = schema;
        self.draft = self.resolver.draft(schema.id);
        self.add((schema.as_bool() == Some(false)).then_some(Check::Never));
        // Up to draft 7, a `$ref` hides the keywords beside it.
        let is_hidden = self.draft <= Draft::V7 && schema.get("$ref").is_some();
        if !is_hidden {
            self.values();
            self.scalars();
            self.contents();
        }
        let referred = self.reference("$ref")?;
        self.add(referred.map(Check::Ref));
        if !is_hidden {
            self.dynamic_reference()?;
            self.branches();
        }
        let checks: Box<[Check]> = self.checks.drain(..).collect();
        self.memory_bytes += 2 * size_of::<Node>() + 2 * size_of_val(&*checks);
        Ok(Node { draft: self.draft, resource: self.resolver.owner(schema.id), referred, checks })
    }

    fn values(&mut self) {
        for keyword in ["title", "description", "$id", "id", "format"] {
            self.read(keyword, "a string", Value::as_str);
        }
        if let Some(value) = self.draft.keyword(self.schema, "const") {
            self.allow("const", [value].into_iter());
        }
        if let Some(all) = self.read("enum", "an array", |it| of_kind(it, Kind::Array)) {
            self.allow("enum", all.elements());
        }
        let types = self.read(
            "type",
            "null, boolean, integer, number, string, array, object or a list of them",
            |it| {
                let bit = |name: Value<'_>| TYPES.iter().position(|it| name.as_str() == Some(it));
                let mut names = it.elements().chain((it.kind() != Kind::Array).then_some(it));
                names.try_fold(0, |types, name| Some(types | 1 << bit(name)?))
            },
        );
        self.add(types.map(Check::Type));
    }

    fn allow(&mut self, keyword: &'static str, values: impl Iterator<Item = Value<'a>>) {
        let keys = values.map(|value| {
            let mut key = Vec::new();
            value.write_key(&mut key);
            self.memory_bytes += key.len() + 32;
            key.into_boxed_slice()
        });
        let mut keys: Box<[_]> = keys.collect();
        keys.sort_unstable();
        self.checks.push(Check::Values(keyword, keys));
    }

    fn scalars(&mut self) {
        for (inclusive, exclusive, side) in [
            ("minimum", "exclusiveMinimum", Ordering::Greater),
            ("maximum", "exclusiveMaximum", Ordering::Less),
        ] {
            let limit = self.number(inclusive, "a number", |_| true);
            // In draft 4, the exclusive keyword is a flag of the other one.
            let is_flag = self.draft == Draft::V4
                || self.draft == Draft::Mixed
                    && self.schema.get(exclusive).is_some_and(|it| it.kind() == Kind::Boolean);
            let exclusive_limit = if is_flag {
                self.read(exclusive, "a boolean", Value::as_bool)
                    .filter(|it| *it)
                    .and(limit.clone())
            } else {
                self.number(exclusive, "a number", |_| true)
            };
            self.add(exclusive_limit.map(|limit| Check::Bound {
                keyword: exclusive,
                limit,
                side,
                is_exclusive: true,
            }));
            self.add(limit.map(|limit| Check::Bound {
                keyword: inclusive,
                limit,
                side,
                is_exclusive: false,
            }));
        }
        let unit = self.number(
            "multipleOf",
            "a number other than 0, with at most 37 digits",
            Decimal::is_unit,
        );
        self.add(unit.map(Check::MultipleOf));
        let pattern =
            self.read("pattern", "a string", Value::as_str).and_then(|it| self.pattern(it));
        self.add(pattern.map(Check::Pattern));
        self.sizes(Kind::String, "minLength", "maxLength");
    }

    fn contents(&mut self) {
        let is_unique = self.read("uniqueItems", "a boolean", Value::as_bool) == Some(true);
        self.add(is_unique.then_some(Check::Unique));
        self.sizes(Kind::Array, "minItems", "maxItems");
        let required =
            self.read("required", "an array of strings", |it| is_names(it).then_some(it));
        self.sizes(Kind::Object, "minProperties", "maxProperties");

        let named = self.map("properties", is_schema);
        let patterns =
            self.map("patternProperties", is_schema).into_iter().flat_map(Value::members);
        let mut patterns: Box<[_]> =
            patterns.filter_map(|(text, it)| Some((self.pattern(text.text())?, it.id))).collect();
        patterns.sort_unstable_by_key(|(_, id)| *id);
        self.memory_bytes += size_of_val(&*patterns);
        let other = self.subschema("additionalProperties");
        if named.is_some() || required.is_some() || !patterns.is_empty() || other.is_some() {
            let properties = Properties::new(named, required);
            self.memory_bytes += properties.memory_bytes();
            self.checks.push(Check::Members(Members { properties, patterns, other }));
        }
        let names = self.subschema("propertyNames");
        self.add(names.map(Check::Names));
        for (keyword, is_allowed) in [
            ("dependencies", (|it| is_names(it) || is_schema(it)) as fn(Value<'_>) -> bool),
            ("dependentRequired", is_names),
            ("dependentSchemas", is_schema),
        ] {
            let all = self.map(keyword, is_allowed);
            self.add(all.map(|it| Check::Dependencies(keyword, it.id)));
        }

        let is_tuple = self.draft != Draft::V2020
            && self.schema.get("items").is_some_and(|it| it.kind() == Kind::Array);
        let (first, rest) =
            if is_tuple { ("items", "additionalItems") } else { ("prefixItems", "items") };
        let first = self.list(first);
        let rest = self.subschema(rest);
        self.add(first.or(rest).map(|_| Check::Elements { first, rest }));
        self.subschema("additionalItems");
        if let Some(wanted) = self.subschema("contains") {
            let (min, max) = (self.count("minContains"), self.count("maxContains"));
            self.checks.push(Check::Contains {
                wanted,
                min: min.unwrap_or(1),
                max: max.unwrap_or(usize::MAX),
            });
        }
    }

    fn branches(&mut self) {
        let all = self.list("allOf");
        self.add(all.map(Check::AllOf));
        let [condition, then, otherwise] = ["if", "then", "else"].map(|it| self.subschema(it));
        self.add(condition.map(|condition| Check::If { condition, then, otherwise }));
        let any = self.list("anyOf");
        let one = self.list("oneOf");
        let not = self.subschema("not");
        self.checks.extend(
            [any.map(Check::AnyOf), one.map(Check::OneOf), not.map(Check::Not)]
                .into_iter()
                .flatten(),
        );
        for (keyword, kind) in
            [("unevaluatedItems", Kind::Array), ("unevaluatedProperties", Kind::Object)]
        {
            let rest = self.subschema(keyword);
            self.add(rest.map(|it| Check::Unevaluated(kind, it)));
        }
    }

    fn reference(&mut self, keyword: &str) -> Result<Option<Id>, String> {
        let Some(text) = self.read(keyword, "a string", Value::as_str) else { return Ok(None) };
        let target = self.resolver.resolve(self.schema.id, text)?;
        match target.filter(|it| self.draft == Draft::Mixed || is_schema(self.schema.at(*it))) {
            Some(target) => self.waiting.push(target),
            None if self.draft == Draft::Mixed => {
                self.memory_bytes += text.len() + 64;
                self.checks
                    .push(Check::Flaw(format!("the registry does not have the reference {text}")));
            }
            None => {
                return Err(format!(
                    "the {keyword} {text:.QUOTE_MAX$} names no schema in this text or in its references. \
                     Nothing is fetched: register that schema, and add it to the references"
                ));
            }
        }
        Ok(target)
    }

    fn dynamic_reference(&mut self) -> Result<(), String> {
        for keyword in ["$dynamicRef", "$recursiveRef"] {
            let Some(otherwise) = self.reference(keyword)? else { continue };
            let text = self.schema.get(keyword).map_or("", Value::text);
            let name = text.split_once('#').map_or("", |(_, name)| name);
            // It is a plain `$ref` unless its target has the anchor.
            let anchors = self.resolver.dynamic_anchors.get(name);
            let anchors =
                anchors.filter(|it| it.get(&self.resolver.owner(otherwise)) == Some(&otherwise));
            let anchors = anchors.map(|anchors| {
                Arc::clone(self.dynamic_anchors.entry(name).or_insert_with(|| {
                    self.waiting.extend(anchors.values());
                    self.memory_bytes += 256 + 32 * anchors.len();
                    Arc::new(anchors.clone())
                }))
            });
            self.checks.push(
                anchors.map_or(Check::Ref(otherwise), |anchors| Check::DynamicRef {
                    anchors,
                    otherwise,
                }),
            );
        }
        Ok(())
    }

    fn sizes(&mut self, kind: Kind, least: &'static str, most: &'static str) {
        let (min, max) = (self.count(least), self.count(most));
        self.add(min.map(|min| Check::Size { keyword: least, kind, min, max: usize::MAX }));
        self.add(max.map(|max| Check::Size { keyword: most, kind, min: 0, max }));
    }

    fn count(&mut self, keyword: &str) -> Option<usize> {
        self.read(keyword, "an integer", |it| it.as_number()?.as_count())
    }

    fn number(
        &mut self,
        keyword: &str,
        what: &str,
        is_allowed: fn(&Decimal) -> bool,
    ) -> Option<Box<Decimal>> {
        let (number, length) = self.read(keyword, what, |it| {
            Some((it.as_number().filter(is_allowed)?, it.text().len()))
        })?;
        self.memory_bytes += 4 * length;
        Some(Box::new(number))
    }

    fn pattern(&mut self, text: &'a str) -> Option<Arc<Pattern>> {
        let pattern = self.patterns.compile(text);
        pattern
            .map_err(|why| {
                self.note_flaw(format!("the pattern {text:.QUOTE_MAX$} is invalid: {why}"));
            })
            .ok()
    }

    fn subschema(&mut self, keyword: &str) -> Option<Id> {
        let id = self.read(keyword, "a schema", |it| is_schema(it).then_some(it.id))?;
        self.waiting.push(id);
        Some(id)
    }

    fn list(&mut self, keyword: &str) -> Option<Id> {
        let is_tolerant = self.draft == Draft::Mixed;
        let all = self.read(keyword, "an array of schemas", |it| {
            of_kind(it, Kind::Array).filter(|it| {
                if is_tolerant { it.count() > 0 } else { it.elements().all(is_schema) }
            })
        })?;
        self.waiting.extend(all.elements().map(|it| it.id));
        Some(all.id)
    }

    fn map(&mut self, keyword: &str, is_allowed: fn(Value<'_>) -> bool) -> Option<Value<'a>> {
        let all = self.read(keyword, "an object", |it| of_kind(it, Kind::Object))?;
        if let Some((name, _)) = all.members().find(|(_, it)| !is_allowed(*it)) {
            self.note_flaw(format!(
                "the member {:.QUOTE_MAX$} of {keyword} has the wrong type",
                name.text()
            ));
        }
        self.waiting.extend(all.members().filter(|(_, it)| is_schema(*it)).map(|(_, it)| it.id));
        Some(all)
    }

    /// The value of a keyword. It is a flaw if `parse` refuses it.
    fn read<T>(
        &mut self,
        keyword: &str,
        what: &str,
        parse: impl FnOnce(Value<'a>) -> Option<T>,
    ) -> Option<T> {
        let parsed = parse(self.draft.keyword(self.schema, keyword)?);
        if parsed.is_none() {
            self.note_flaw(format!("the keyword {keyword} must be {what}"));
        }
        parsed
    }

    fn note_flaw(&mut self, why: String) {
        if self.draft == Draft::Mixed || matches!(self.checks.first(), Some(Check::Flaw(_))) {
            return;
        }
        self.flaw.get_or_insert_with(|| {
            format!("at #{:.QUOTE_MAX$}: {why}", self.resolver.place(self.schema.id))
        });
        self.memory_bytes += why.capacity();
        self.checks.insert(0, Check::Flaw(why));
    }

    fn add(&mut self, check: Option<Check>) {
        self.checks.extend(check);
    }
}

fn of_kind(value: Value<'_>, kind: Kind) -> Option<Value<'_>> {
    (value.kind() == kind).then_some(value)
}

fn is_schema(value: Value<'_>) -> bool {
    matches!(value.kind(), Kind::Object | Kind::Boolean)
}

fn is_names(value: Value<'_>) -> bool {
    value.kind() == Kind::Array && value.elements().all(|it| it.kind() == Kind::String)
}
