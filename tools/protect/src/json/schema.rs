//! A JSON Schema with its references, and what it allows in the place of an omitted or a masked field.
//!
//! Invariant: a replacement depends on the schema alone. One that was taken from the record's branch of a `oneOf` would
//! tell which branch that is.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_tls::java_regex::Pattern;
use serde_json::{Map, Value, json};

/// The most subschemas that the mask of one field may visit. A schema may require itself.
const MASK_STEPS_MAX: usize = 200;
/// The longest text that is made up for `minLength`.
const MASK_CHARACTERS_MAX: u64 = 1024;

#[derive(Debug)]
pub(crate) struct Schema {
    /// The schema itself is last.
    documents: Vec<Value>,
    /// The document and the JSON pointer of each `$id`, of each anchor, and of the name of each reference.
    targets: BTreeMap<String, (usize, String)>,
    /// The regular expressions that can be compiled.
    pub(super) patterns: BTreeMap<String, Pattern>,
}

/// A schema within a document.
#[derive(Clone, Copy)]
pub(super) struct Subschema<'a> {
    pub schema: &'a Schema,
    document: usize,
    pub json: &'a Value,
}

/// The subschemas that a field must fit. A field without a schema has none.
#[derive(Default)]
pub(super) struct Constraints<'a>(Vec<Subschema<'a>>);

impl Schema {
    /// The last text is the schema. It refers to the others by their `names`.
    pub(crate) fn parse(texts: &[String], names: &[String]) -> Result<Self, String> {
        let targets = names.iter().zip(0..texts.len());
        let targets = targets.map(|(name, at)| (name.clone(), (at, String::new()))).collect();
        let mut schema = Self { documents: Vec::new(), targets, patterns: BTreeMap::new() };
        for text in texts {
            // serde_json limits the depth, and so the recursion of `index`.
            let json = serde_json::from_str(text).map_err(|why| format!("JSON schema: {why}"))?;
            schema.index(&json, "");
            schema.documents.push(json);
        }
        if texts.is_empty() { Err("it is empty".to_owned()) } else { Ok(schema) }
    }

    fn index(&mut self, json: &Value, pointer: &str) {
        let (document, id) = (self.documents.len(), json["$id"].as_str().or(json["id"].as_str()));
        let anchor = json["$anchor"].as_str().or(id.and_then(|id| id.strip_prefix('#')));
        let anchor = anchor.map(|name| format!("{document}#{name}"));
        for name in id.map(|id| id.trim_end_matches('#').to_owned()).into_iter().chain(anchor) {
            self.targets.entry(name).or_insert((document, pointer.to_owned()));
        }
        let of_names = members(&json["patternProperties"]).map(|(text, _)| text.as_str());
        for text in of_names.chain(json["pattern"].as_str()) {
            let anywhere = Pattern::new(&format!(r"[\s\S]*?(?:{text})[\s\S]*"));
            self.patterns.extend(anywhere.ok().map(|pattern| (text.to_owned(), pattern)));
        }
        for (name, inner) in members(json) {
            self.index(inner, &format!("{pointer}/{}", name.replace('~', "~0").replace('/', "~1")));
        }
        for (at, inner) in elements(json).enumerate() {
            self.index(inner, &format!("{pointer}/{at}"));
        }
    }

    pub(super) fn root(&self) -> Subschema<'_> {
        let document = self.documents.len() - 1;
        Subschema { schema: self, document, json: &self.documents[document] }
    }

    /// Whether any branch of the schema declares a field with this path.
    pub(crate) fn has(&self, names: &[Option<String>]) -> bool {
        let mut reached = vec![self.root()];
        for name in names {
            let all = closure(reached, |it| {
                let single = ["items", "then", "else"].map(|keyword| it.get(keyword));
                let lists = ["anyOf", "oneOf", "items", "prefixItems"].map(|key| it.list(key));
                single.into_iter().flatten().chain(lists.into_iter().flatten()).collect()
            });
            reached = Vec::new();
            for it in all {
                if let Some(name) = name {
                    reached.extend(it.member(name).into_iter().filter(|it| it.json.is_object()));
                } else {
                    let declared = ["properties", "patternProperties"].map(|key| &it.json[key]);
                    reached.extend(declared.into_iter().flat_map(members).map(|(_, of)| it.at(of)));
                    reached.extend(it.get("additionalProperties"));
                }
            }
        }
        !reached.is_empty()
    }
}

impl<'a> Subschema<'a> {
    pub(super) const fn at(self, json: &'a Value) -> Self {
        Self { json, ..self }
    }

    pub(super) fn get(self, keyword: &str) -> Option<Self> {
        self.json.get(keyword).map(|json| self.at(json))
    }

    pub(super) fn list(self, keyword: &str) -> Vec<Self> {
        elements(&self.json[keyword]).map(|json| self.at(json)).collect()
    }

    /// What `$ref` names. `None` without that keyword, and if the registry has not given its document.
    pub(super) fn referred(self) -> Option<Self> {
        let (Schema { documents, targets, .. }, text) = (self.schema, self.json["$ref"].as_str()?);
        let (name, fragment) = text.split_once('#').unwrap_or((text, ""));
        let own = (self.document, String::new());
        let relative = || {
            let end = format!("/{}", name.trim_start_matches(['.', '/']));
            let mut all = targets.iter();
            all.find(|(id, _)| format!("/{id}").ends_with(&end)).map(|(_, target)| target)
        };
        let (document, base) =
            if name.is_empty() { &own } else { targets.get(name).or_else(relative)? };
        let pointer = if fragment.is_empty() || fragment.starts_with('/') {
            format!("{base}{}", unescaped(fragment)?)
        } else {
            targets.get(&format!("{document}#{fragment}"))?.1.clone()
        };
        Some(Self { document: *document, json: documents[*document].pointer(&pointer)?, ..self })
    }

    /// The subschemas of one member of an object.
    pub(super) fn member(self, name: &str) -> Vec<Self> {
        let matching = members(&self.json["patternProperties"]).filter(|(text, _)| {
            self.schema.patterns.get(*text).is_some_and(|it| it.matches(name) == Ok(true))
        });
        let named = matching.map(|(_, json)| json).chain(self.json["properties"].get(name));
        let mut all: Vec<Self> = named.map(|json| self.at(json)).collect();
        if all.is_empty() {
            all.extend(self.get("additionalProperties"));
        }
        all
    }

    /// The subschema of one element of an array.
    pub(super) fn element(self, index: usize) -> Option<Self> {
        let (first, rest) = if self.json["items"].is_array() {
            ("items", "additionalItems")
        } else {
            ("prefixItems", "items")
        };
        self.json[first].get(index).map(|json| self.at(json)).or(self.get(rest))
    }

    /// Whether `type` is missing, or has this name.
    pub(super) fn allows_type(self, name: &str) -> bool {
        let types = &self.json["type"];
        types.is_null() || types == name || elements(types).any(|it| it == name)
    }
}

impl<'a> Constraints<'a> {
    pub(super) fn of(schema: Option<&'a Schema>) -> Self {
        Self(schema.map(Schema::root).into_iter().collect())
    }

    /// All that applies to every value of one JSON type. That includes the only branch which allows the type.
    pub(super) fn for_type(&self, name: &str) -> Self {
        let allows = |branch: &Subschema<'a>| {
            closure(vec![*branch], |_| Vec::new()).iter().all(|it| it.allows_type(name))
        };
        Self(closure(self.0.clone(), |it| {
            let lists = ["anyOf", "oneOf"]
                .map(|keyword| it.list(keyword).into_iter().filter(allows).collect::<Vec<_>>());
            lists.into_iter().filter(|branches| branches.len() == 1).flatten().collect()
        }))
    }

    pub(super) fn member(&self, name: &str) -> Self {
        Self(self.0.iter().flat_map(|it| it.member(name)).collect())
    }

    pub(super) fn element(&self, index: usize) -> Self {
        Self(self.0.iter().filter_map(|it| it.element(index)).collect())
    }

    pub(super) fn required(&self) -> impl Iterator<Item = &str> {
        self.0.iter().flat_map(|it| elements(&it.json["required"])).filter_map(Value::as_str)
    }

    /// What stands for an omitted field that is required: null, or else its default.
    pub(super) fn omitted(&self) -> Option<Value> {
        let all = closure(self.0.clone(), |_| Vec::new());
        let defaults = all.iter().filter_map(|it| it.json.get("default"));
        [&Value::Null].into_iter().chain(defaults).find(|value| self.allow(value)).cloned()
    }

    /// Another mask, if the schema refuses the `usual` one.
    pub(super) fn mask_instead_of(&self, usual: &str) -> Option<Value> {
        if self.0.is_empty() || self.allow(&serde_json::from_str(usual).ok()?) {
            return None;
        }
        self.any_value(&mut { MASK_STEPS_MAX })
    }

    fn any_value(&self, steps: &mut usize) -> Option<Value> {
        *steps = steps.checked_sub(1)?;
        let mut candidates = vec![json!("****"), json!(0), json!(false), json!([])];
        for it in closure(self.0.clone(), |it| [it.list("anyOf"), it.list("oneOf")].concat()) {
            let named = ["/const", "/enum/0", "/default", "/minimum", "/maximum", "/examples/0"];
            candidates.extend(named.into_iter().filter_map(|key| it.json.pointer(key)).cloned());
            for (keyword, step) in [("exclusiveMinimum", 1), ("exclusiveMaximum", -1)] {
                let bound = it.json[keyword].as_f64();
                candidates.extend(bound.map(|bound| json!((bound as i64).saturating_add(step))));
            }
            let length = it.json["minLength"].as_u64().or(it.json["maxLength"].as_u64());
            let length = length.map(|length| length.min(MASK_CHARACTERS_MAX) as usize);
            candidates.extend(length.map(|length| json!("*".repeat(length))));
        }
        if let Some(found) = candidates.into_iter().find(|value| self.allow(value)) {
            return Some(found);
        }
        let object = self.for_type("object");
        let member = |name: &str| Some((name.to_owned(), object.member(name).any_value(steps)?));
        let filled: Option<Map<_, _>> = object.required().map(member).collect();
        filled.map(Value::Object).into_iter().chain([Value::Null]).find(|value| self.allow(value))
    }

    fn allow(&self, value: &Value) -> bool {
        self.0.iter().all(|it| it.violation(value, 0) == Ok(None))
    }
}

/// These subschemas, and all that `$ref`, `allOf` and `more` reach from them, each once.
fn closure<'a>(
    mut next: Vec<Subschema<'a>>,
    more: impl Fn(Subschema<'a>) -> Vec<Subschema<'a>>,
) -> Vec<Subschema<'a>> {
    let (mut all, mut seen) = (Vec::new(), BTreeSet::new());
    while let Some(it) = next.pop() {
        if seen.insert(std::ptr::from_ref(it.json)) {
            next.extend(it.referred().into_iter().chain(it.list("allOf")).chain(more(it)).rev());
            all.push(it);
        }
    }
    all
}

/// A fragment of a URI without its `%` escapes.
fn unescaped(fragment: &str) -> Option<String> {
    let mut parts = fragment.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend_from_slice(rest.as_bytes());
    }
    String::from_utf8(bytes).ok()
}

pub(super) fn members(json: &Value) -> impl Iterator<Item = (&String, &Value)> {
    json.as_object().into_iter().flatten()
}

pub(super) fn elements(json: &Value) -> impl Iterator<Item = &Value> {
    json.as_array().into_iter().flatten()
}
