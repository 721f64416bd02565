//! Whether a value fits a JSON Schema, from draft 4 to 2020-12. `format`, `unevaluated*` and `$dynamicRef` are not checked.

use std::collections::BTreeSet;

use serde_json::Value;

use super::schema::{Subschema, elements, members};
use crate::{Cause, DEPTH_MAX};

/// Branches multiply, and a schema may refer to itself. These three limit the subschemas that one value visits.
const STEPS_PER_BYTE: usize = 256;
const STEPS_ALWAYS: usize = 100_000;
const NESTING_MAX: usize = 3 * DEPTH_MAX;

/// A keyword that refuses a value. It has text of the schema only.
#[derive(PartialEq, Eq)]
pub(super) struct Violation {
    /// The names that `properties` and `required` give to the field, innermost first.
    pub names: Vec<String>,
    pub keyword: &'static str,
}

impl Subschema<'_> {
    /// The first keyword that refuses a value of so many `bytes`.
    pub(super) fn violation(self, value: &Value, bytes: usize) -> Result<Option<Violation>, Cause> {
        let steps = STEPS_ALWAYS + STEPS_PER_BYTE * bytes;
        let mut validator = Validator { steps, nesting: 0, failure: None };
        let violation = validator.check(self, value).err();
        validator.failure.map_or(Ok(violation), |why| Err(Cause::Schema(why)))
    }
}

struct Validator {
    steps: usize,
    nesting: usize,
    /// Why there is no result.
    failure: Option<String>,
}

impl Validator {
    fn check(&mut self, of: Subschema<'_>, value: &Value) -> Result<(), Violation> {
        if self.steps == 0 || self.nesting == NESTING_MAX {
            self.failure = Some("the JSON schema has too many branches or levels".to_owned());
        }
        if self.failure.is_some() {
            return Ok(());
        }
        (self.steps, self.nesting) = (self.steps - 1, self.nesting + 1);
        let checked = own_keywords(of, value)
            .and_then(|()| self.contents(of, value))
            .and_then(|()| self.branches(of, value));
        self.nesting -= 1;
        checked
    }

    fn contents(&mut self, of: Subschema<'_>, value: &Value) -> Result<(), Violation> {
        for (name, member) in members(value) {
            for inner in of.member(name) {
                self.check(inner, member).map_err(|mut violation| {
                    let is_declared = of.json["properties"].get(name).is_some();
                    violation.names.push(if is_declared { name.clone() } else { "*".to_owned() });
                    violation
                })?;
            }
            for keyword in ["dependencies", "dependentRequired", "dependentSchemas"] {
                if let Some(needed) = of.json[keyword].get(name) {
                    has_all(needed, value, keyword)?;
                    self.check(of.at(needed), value)?;
                }
            }
        }
        for (index, element) in elements(value).enumerate() {
            of.element(index).map_or(Ok(()), |inner| self.check(inner, element))?;
        }
        let Some(wanted) = of.get("contains").filter(|_| value.is_array()) else { return Ok(()) };
        let count = elements(value).filter(|it| self.check(wanted, it).is_ok()).count();
        holds(count > 0 || of.json["minContains"] == 0, "contains")?;
        within(of, count as f64, ["minContains", "maxContains"])
    }

    fn branches(&mut self, of: Subschema<'_>, value: &Value) -> Result<(), Violation> {
        let referred = of.referred();
        if let (None, Some(name)) = (referred, of.json["$ref"].as_str()) {
            self.failure = Some(format!("the registry does not have the reference {name}"));
        }
        let conditional = of.get("if").and_then(|condition| {
            of.get(if self.check(condition, value).is_ok() { "then" } else { "else" })
        });
        for inner in referred.into_iter().chain(of.list("allOf")).chain(conditional) {
            self.check(inner, value)?;
        }
        for (keyword, most) in [("anyOf", usize::MAX), ("oneOf", 1)] {
            let branches = of.list(keyword);
            let refusals = branches.iter().filter_map(|it| self.check(*it, value).err());
            let refusals: Vec<_> = refusals.collect();
            match branches.len() - refusals.len() {
                // The branch that has got furthest names the field.
                0 => refusals.into_iter().max_by_key(|it| it.names.len()).map_or(Ok(()), Err)?,
                fitting => holds(fitting <= most, keyword)?,
            }
        }
        holds(of.get("not").is_none_or(|inner| self.check(inner, value).is_err()), "not")
    }
}

/// The keywords without subschemas.
fn own_keywords(of: Subschema<'_>, value: &Value) -> Result<(), Violation> {
    let json = of.json;
    holds(json.as_bool() != Some(false), "false")?;
    let equals = |it: &Value| it == value || (it.is_number() && it.as_f64() == value.as_f64());
    holds(json.get("const").is_none_or(equals), "const")?;
    holds(json.get("enum").is_none_or(|all| elements(all).any(equals)), "enum")?;
    match value {
        Value::Null => holds(of.allows_type("null"), "type"),
        Value::Bool(_) => holds(of.allows_type("boolean"), "type"),
        Value::Number(number) => {
            let number = number.as_f64().unwrap_or_default();
            let is_integer = number.fract() == 0.0 && of.allows_type("integer");
            holds(is_integer || of.allows_type("number"), "type")?;
            for (keyword, bound, sign) in
                [("exclusiveMinimum", "minimum", 1.0), ("exclusiveMaximum", "maximum", -1.0)]
            {
                // In draft 4, the keyword is a flag of the other bound.
                let bound = if json[keyword].as_bool() == Some(true) { bound } else { keyword };
                holds(json[bound].as_f64().is_none_or(|it| (number - it) * sign > 0.0), keyword)?;
            }
            let times = json["multipleOf"].as_f64().map_or(0.0, |unit| number / unit);
            holds((times - times.round()).abs() < 1e-6, "multipleOf")?;
            within(of, number, ["minimum", "maximum"])
        }
        Value::String(text) => {
            holds(of.allows_type("string"), "type")?;
            let pattern = json["pattern"].as_str().and_then(|it| of.schema.patterns.get(it));
            holds(pattern.is_none_or(|it| it.matches(text) != Ok(false)), "pattern")?;
            within(of, text.chars().count() as f64, ["minLength", "maxLength"])
        }
        Value::Array(all) => {
            holds(of.allows_type("array"), "type")?;
            if json["uniqueItems"].as_bool() == Some(true) {
                let different: BTreeSet<_> = all.iter().map(Value::to_string).collect();
                holds(different.len() == all.len(), "uniqueItems")?;
            }
            within(of, all.len() as f64, ["minItems", "maxItems"])
        }
        Value::Object(all) => {
            holds(of.allows_type("object"), "type")?;
            has_all(&json["required"], value, "required")?;
            within(of, all.len() as f64, ["minProperties", "maxProperties"])
        }
    }
}

fn has_all(names: &Value, object: &Value, keyword: &'static str) -> Result<(), Violation> {
    let missing = elements(names).filter_map(Value::as_str).find(|it| object.get(it).is_none());
    missing.map_or(Ok(()), |name| Err(Violation { names: vec![name.to_owned()], keyword }))
}

fn within(of: Subschema<'_>, number: f64, [min, max]: [&'static str; 2]) -> Result<(), Violation> {
    holds(of.json[min].as_f64().is_none_or(|bound| number >= bound), min)?;
    holds(of.json[max].as_f64().is_none_or(|bound| number <= bound), max)
}

const fn holds(is_true: bool, keyword: &'static str) -> Result<(), Violation> {
    if is_true { Ok(()) } else { Err(Violation { names: Vec::new(), keyword }) }
}
