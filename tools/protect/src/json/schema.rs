//! A JSON Schema with its references, and what it allows in the place of an omitted or a masked field.
//!
//! Invariant: a replacement depends on the schema alone. One that was taken from the record's branch of a `oneOf` would
//! tell which branch that is.

use std::collections::HashSet;

use flowstone_formats::Reference;
use flowstone_formats::json::{self, Refusal, Subschema, Violation};
use serde_json::{Map, Value, json};

use crate::Cause;

/// Branches multiply, and a schema may refer to itself. These two limit the check of one value.
const STEPS_PER_BYTE: usize = 1024;
const STEPS_ALWAYS: usize = 400_000;
/// The most subschemas that the mask of one field may visit. A schema may require itself.
const MASK_STEPS_MAX: usize = 200;
/// The longest text that is made up for `minLength`.
const MASK_CHARACTERS_MAX: u64 = 1024;

#[derive(Debug)]
pub(crate) struct Schema(json::Schema);

/// The subschemas that a field must fit. A field without a schema has none.
#[derive(Default)]
pub(super) struct Constraints<'a>(Vec<Subschema<'a>>);

impl Schema {
    /// The last text is the schema. It refers to the others by their `names`.
    pub(crate) fn parse(texts: &[String], names: &[String]) -> Result<Self, String> {
        let (text, others) = texts.split_last().ok_or("it is empty")?;
        // A schema without a name is still found by its `$id`.
        let names = names.iter().map(String::as_str).chain(std::iter::repeat(""));
        let references: Vec<_> =
            names.zip(others).map(|(name, text)| Reference { name, text }).collect();
        json::Schema::tolerant(text, &references)
            .map(Self)
            .map_err(|why| format!("JSON schema: {why}"))
    }

    /// The first keyword that refuses a value.
    pub(super) fn violation(&self, value: &[u8]) -> Result<Option<Violation<'_>>, Cause> {
        match self.0.root().check(value, STEPS_ALWAYS + STEPS_PER_BYTE * value.len()) {
            Ok(()) => Ok(None),
            Err(Refusal::Violation(violation)) => Ok(Some(violation)),
            Err(Refusal::Malformed(_)) => Err(super::MALFORMED),
            Err(Refusal::Flaw(why)) => Err(Cause::Schema(why.to_owned())),
            Err(Refusal::TooComplex) => {
                Err(Cause::Schema("the JSON schema has too many branches or levels".to_owned()))
            }
        }
    }

    /// Whether any branch of the schema declares a field with this path.
    pub(crate) fn has(&self, names: &[Option<String>]) -> bool {
        let mut reached = vec![self.0.root()];
        for name in names {
            let all = closure(reached, |it| {
                let single = ["items", "then", "else"].map(|keyword| it.get(keyword));
                let lists = ["anyOf", "oneOf", "items", "prefixItems"].map(|key| it.list(key));
                single.into_iter().flatten().chain(lists.into_iter().flatten()).collect()
            });
            reached = Vec::new();
            for it in all {
                if let Some(name) = name {
                    reached.extend(it.member(name).into_iter().filter(|it| it.is_object()));
                } else {
                    reached.extend(
                        ["properties", "patternProperties"].map(|key| it.list(key)).concat(),
                    );
                    reached.extend(it.get("additionalProperties"));
                }
            }
        }
        !reached.is_empty()
    }
}

impl<'a> Constraints<'a> {
    pub(super) fn of(schema: Option<&'a Schema>) -> Self {
        Self(schema.map(|it| it.0.root()).into_iter().collect())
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
        self.0.iter().flat_map(|it| it.required())
    }

    /// What stands for an omitted field that is required: null, or else its default.
    pub(super) fn omitted(&self) -> Option<Value> {
        let all = closure(self.0.clone(), |_| Vec::new());
        let defaults = all.iter().filter_map(|it| value_at(*it, "/default"));
        [Value::Null].into_iter().chain(defaults).find(|value| self.allow(value))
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
            candidates.extend(named.into_iter().filter_map(|key| value_at(it, key)));
            for (key, step) in [("/exclusiveMinimum", 1), ("/exclusiveMaximum", -1)] {
                let bound = value_at(it, key).and_then(|bound| bound.as_f64());
                candidates.extend(bound.map(|bound| json!((bound as i64).saturating_add(step))));
            }
            let length = ["/minLength", "/maxLength"]
                .into_iter()
                .find_map(|key| value_at(it, key)?.as_u64());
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
        let text = value.to_string();
        self.0.iter().all(|it| it.check(text.as_bytes(), STEPS_ALWAYS).is_ok())
    }
}

/// These subschemas, and all that `$ref`, `allOf` and `more` reach from them, each once.
fn closure<'a>(
    mut next: Vec<Subschema<'a>>,
    more: impl Fn(Subschema<'a>) -> Vec<Subschema<'a>>,
) -> Vec<Subschema<'a>> {
    let mut all = Vec::new();
    #[expect(clippy::mutable_key_type, reason = "only the id of a subschema is hashed")]
    let mut seen = HashSet::new();
    while let Some(it) = next.pop() {
        if seen.insert(it) {
            next.extend(it.referred().into_iter().chain(it.list("allOf")).chain(more(it)).rev());
            all.push(it);
        }
    }
    all
}

fn value_at(schema: Subschema<'_>, pointer: &str) -> Option<Value> {
    serde_json::from_str(&schema.json(pointer)?.to_string()).ok()
}
