//! JSON Schema: drafts 4, 6, 7, 2019-09 and 2020-12. Without `$schema`, the draft is 7, as in Confluent's registry.
//!
//! `tape` parses the texts. `resolve` finds the target of each `$ref`, and `compile` turns keywords into checks, which
//! `validate` runs. `compare` decides compatibility.

mod compare;
mod compile;
mod constants;
mod number;
mod pattern;
mod properties;
mod resolve;
mod subschema;
pub(crate) mod tape;
mod validate;

use compile::Node;
use constants::Constants;
use resolve::Draft;
pub use subschema::Subschema;
use tape::{Id, Tape};
pub use validate::{Refusal, Violation};

use crate::json_tree::Json;
use crate::limits::validation_steps;
use crate::{
    Effort, Form, Incompatibility, InvalidSchema, InvalidValue, NotEncoded, Payload, Reference,
    TooComplex,
};

/// The memory of each value and name in a tape: 36 bytes, in lists that grow by doubling.
const TOKEN_BYTES: usize = 64;
/// The same in addition for a comparison of whole arrays or objects.
const COMPARED_TOKEN_BYTES: usize = 48;

/// A compiled schema.
#[derive(Debug)]
pub struct Schema {
    /// The schema itself, and then its references.
    tape: Tape<'static>,
    /// For each value of the tape that is a subschema in use.
    nodes: Vec<Option<Box<Node>>>,
    /// Whether the target of a reference depends on the way to it.
    is_dynamic: bool,
    /// Whether a check compares whole arrays or objects.
    compares_containers: bool,
    constants: Constants,
    /// The first keyword that cannot be read.
    flaw: Option<String>,
    memory_bytes: usize,
}

impl Schema {
    pub(crate) fn compile(text: &str, references: &[Reference<'_>]) -> Result<Self, InvalidSchema> {
        compile::compile(text, references, Draft::V7).map_err(InvalidSchema)
    }

    /// Reads a schema of any registry as far as possible, for a mirror that must not stop at it.
    ///
    /// The keywords of all drafts apply, except `unevaluated*` and dynamic references. A keyword that cannot be read is ignored.
    /// A `$ref` may name the end of a URI. One without a target fails only the values that reach it.
    pub fn tolerant(text: &str, references: &[Reference<'_>]) -> Result<Self, InvalidSchema> {
        compile::compile(text, references, Draft::Mixed).map_err(InvalidSchema)
    }

    /// The schema itself.
    pub const fn root(&self) -> Subschema<'_> {
        self.at(0)
    }

    const fn at(&self, id: Id) -> Subschema<'_> {
        Subschema { schema: self, id }
    }

    fn node(&self, id: Id) -> Option<&Node> {
        self.nodes[id as usize].as_deref()
    }

    pub(crate) fn check_new(&self) -> Result<(), InvalidSchema> {
        self.flaw.clone().map_or(Ok(()), |why| Err(InvalidSchema(why)))
    }

    pub(crate) fn text(&self, form: Form) -> String {
        let mut json = Json::of(self.root().value());
        rewrite(&mut json, form, number::as_in_java);
        if form == Form::Indented { format!("{json:#}") } else { json.to_string() }
    }

    /// The text with the numbers that Karapace stores.
    pub(crate) fn with_numbers_of_karapace(&self) -> String {
        let mut json = Json::of(self.root().value());
        rewrite(&mut json, Form::Stored, number::as_in_karapace);
        json.to_string()
    }

    pub(crate) fn incompatibilities(
        &self,
        writer: &Self,
    ) -> Result<Vec<Incompatibility>, TooComplex> {
        compare::incompatibilities(writer.root(), self.root())
    }

    pub(crate) fn validate(
        &self,
        payload: Payload<'_>,
        effort: Effort,
    ) -> Option<Result<(), InvalidValue>> {
        let memory_bytes = self.memory_left(payload.bytes, effort.memory_bytes)?;
        let steps_max = validation_steps(payload.bytes.len(), self.nodes.len());
        let left = Effort { steps: steps_max.min(effort.steps), memory_bytes };
        match self.root().check_within(payload.bytes, left) {
            Err(Refusal::TooComplex) if effort.steps < steps_max => None,
            checked => Some(checked.map_err(InvalidValue::from)),
        }
    }

    /// What is left of `memory_bytes` while this text is checked. The tokens of a short text are not worth counting.
    fn memory_left(&self, json: &[u8], memory_bytes: usize) -> Option<usize> {
        let (of_token, copies) = if self.compares_containers {
            (TOKEN_BYTES + COMPARED_TOKEN_BYTES, 3)
        } else {
            (TOKEN_BYTES, 1)
        };
        let left =
            |tokens: usize| memory_bytes.checked_sub(of_token * tokens + copies * json.len());
        let is_ample = |left: &usize| *left >= memory_bytes / 2;
        left(json.len()).filter(is_ample).or_else(|| left(tape::tokens_max(json)))
    }

    pub(crate) fn record_name(&self, _: Payload<'_>) -> Option<&str> {
        self.root().keyword("title")?.as_str()
    }

    pub(crate) fn encode(&self, json: &str, _: Option<&str>) -> Result<Vec<u8>, NotEncoded> {
        let json =
            Json::parse(json).map_err(|why| NotEncoded(format!("the value is not JSON: {why}")))?;
        let bytes = json.to_string().into_bytes();
        let checked = self.validate(Payload { indexes: &[], bytes: &bytes }, Effort::UNLIMITED);
        let checked = checked.expect("this effort is enough");
        checked.map(|()| bytes).map_err(|why| NotEncoded(why.to_string()))
    }

    pub(crate) const fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.memory_bytes
    }
}

/// Spells each number anew. Normalising also sorts members, in Java's order of strings.
fn rewrite(json: &mut Json, form: Form, spell: fn(&str) -> String) {
    match json {
        Json::Number(text) => *text = spell(text),
        Json::Array(elements) => elements.iter_mut().for_each(|it| rewrite(it, form, spell)),
        Json::Object(members) => {
            if form == Form::Normalized {
                members.sort_by(|(a, _), (b, _)| a.encode_utf16().cmp(b.encode_utf16()));
            }
            for (_, member) in members {
                rewrite(member, form, spell);
            }
        }
        Json::Null | Json::Bool(_) | Json::String(_) => {}
    }
}
