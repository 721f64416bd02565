//! Writes JSON in the binary encoding: the form that `flowstone consume --decode` prints, and the defaults of a schema.
//!
//! That form does not name the branch of a union, so the branch that fits best is chosen. If two records fit equally, the
//! value is refused. Avro's own form, `{"shop.Order": {...}}`, names a branch. Bytes are base64 in both forms.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::validate::{ITEMS, field_path};
use super::{ByName, DECIMAL_BYTES_MAX, Field, Logical, Node, Schema, Type, TypeId};
use crate::json_tree::Json;
use crate::limits::{DEPTH_MAX, STEPS_PER_BYTE_MAX, VALUE_STEPS_MIN};
use crate::varint::put_signed;
use crate::{NotEncoded, Payload};

/// The steps that any JSON may take. Unions try their branches, and defaults of nested records multiply.
const STEPS_ALWAYS: usize = 2_000_000;
/// The bytes of a text that count as one step.
const BYTES_PER_STEP: usize = 64;
/// The most bytes of an encoded value. Defaults make it larger than its JSON.
const ENCODED_BYTES_MAX: usize = 64 << 20;
/// The most nested calls: each level of a value may be within a union.
const CALLS_MAX: usize = 2 * DEPTH_MAX + 2;

impl Schema {
    pub(crate) fn encode(&self, json: &str, name: Option<&str>) -> Result<Vec<u8>, NotEncoded> {
        let value = Json::parse(json);
        let value = value.map_err(|why| NotEncoded(format!("the value is not JSON: {why}")))?;
        let is_record = |node: &Node, name| node.record_name().is_some() && is_called(node, name);
        if let Some(name) = name.filter(|name| !self.nodes.iter().any(|it| is_record(it, name))) {
            return Err(NotEncoded(format!("the schema has no record {name}")));
        }
        let mut bytes = Vec::new();
        let steps = STEPS_ALWAYS + STEPS_PER_BYTE_MAX * json.len();
        let mut encoder = Encoder { name, ..Encoder::new(self, steps, &mut bytes) };
        encoder.value(self.root, &value, 0).map_err(|refusal| refusal.explain(self))?;
        if self.is_bare_bytes() {
            let length_bytes = bytes.iter().take_while(|byte| **byte >= 0x80).count() + 1;
            bytes.drain(..length_bytes);
        }
        // Defaults may have taken the value past a limit.
        let checked = self.validate(Payload { indexes: &[], bytes: &bytes });
        checked.map_err(|why| NotEncoded(why.to_string()))?;
        Ok(bytes)
    }

    /// Appends a value in the form of a default. If it is not of this type, nothing is appended and the result is false.
    pub fn put_default(&self, id: TypeId, value: &Json, out: &mut Vec<u8>) -> bool {
        let start = out.len();
        let mut encoder = Encoder { is_default: true, ..Encoder::new(self, VALUE_STEPS_MIN, out) };
        let fits = encoder.value(id, value, 0).is_ok();
        if !fits {
            out.truncate(start);
        }
        fits
    }
}

/// Appends bytes or a string with the length.
pub fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_signed(out, bytes.len() as i64);
    out.extend_from_slice(bytes);
}

fn is_called(node: &Node, name: &str) -> bool {
    node.full_name() == name || node.simple_name() == name
}

/// How well JSON fits a type. The best is first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fit {
    /// `--decode` prints a value of the type like this.
    Exact,
    /// A field is left to its default, a branch is named, or a time is a number.
    Loose,
    /// An integer stands for a float, or a number for a decimal.
    Converted,
    /// A float has fewer digits.
    Rounded,
}

/// Why JSON does not fit. It is cheap to make, because unions try their branches.
struct Refusal<'a> {
    /// The innermost segment is first.
    path: Vec<&'a str>,
    cause: Cause<'a>,
}

enum Cause<'a> {
    Expected(TypeId),
    UnknownField(&'a str, TypeId),
    MissingField(&'a str),
    InvalidDefault(&'a str),
    Ambiguous(TypeId, TypeId),
    Limit,
}

impl<'a> From<Cause<'a>> for Refusal<'a> {
    fn from(cause: Cause<'a>) -> Self {
        Self { path: Vec::new(), cause }
    }
}

impl<'a> Refusal<'a> {
    fn within(mut self, segment: &'a str) -> Self {
        self.path.push(segment);
        self
    }

    /// Whether no other branch of a union may be taken instead.
    const fn is_final(&self) -> bool {
        matches!(self.cause, Cause::Ambiguous(..) | Cause::Limit)
    }

    /// Of the branches that fail, the one that got furthest explains most.
    const fn progress(&self) -> (usize, bool) {
        (self.path.len(), !matches!(self.cause, Cause::Expected(_)))
    }

    fn explain(&self, schema: &Schema) -> NotEncoded {
        let cause = match self.cause {
            Cause::Expected(id) => format!("expected {}", expectation(schema, id)),
            Cause::UnknownField(name, id) => format!("{} has no field {name}", schema[id].title()),
            Cause::MissingField(name) => format!("the field {name} is missing, and has no default"),
            Cause::InvalidDefault(name) => {
                format!("the field {name} is missing, and its default does not fit its type")
            }
            Cause::Ambiguous(first, second) => {
                let first = schema[first].full_name();
                let second = schema[second].full_name();
                format!(
                    "the value fits both {first} and {second}. Write it as {{\"{first}\": ...}}"
                )
            }
            Cause::Limit => "the value is too large, too deep or too complex to encode".to_owned(),
        };
        match field_path(&self.path) {
            field if field.is_empty() => NotEncoded(cause),
            field => NotEncoded(format!("field {field}: {cause}")),
        }
    }
}

fn expectation(schema: &Schema, id: TypeId) -> String {
    /// The most branches that a message lists.
    const BRANCHES_MAX: usize = 10;
    let node = &schema[id];
    let title = node.title();
    match (&node.kind, node.logical) {
        (Type::Union(branches), _) if !branches.is_empty() => {
            let shown = branches.iter().take(BRANCHES_MAX).map(|id| expectation(schema, *id));
            let more = (branches.len() > BRANCHES_MAX).then(|| "another branch".to_owned());
            shown.chain(more).collect::<Vec<_>>().join(", or ")
        }
        (Type::Int | Type::Long, Some(logical)) => match logical {
            Logical::Date => format!("{title}, or a date such as \"2026-03-01\""),
            Logical::Time(_) => format!("{title}, or a time in its unit such as \"12:00:00.250\""),
            Logical::Timestamp(_) | Logical::LocalTimestamp(_) => {
                let zone = if matches!(logical, Logical::Timestamp(_)) { "Z" } else { "" };
                format!("{title}, or a time in its unit such as \"2026-03-01T12:00:00.250{zone}\"")
            }
            _ => title,
        },
        (Type::Bytes | Type::Fixed(_), Some(logical)) if logical.is_number() => {
            "a decimal within the precision and the scale of its type".to_owned()
        }
        (Type::Fixed(16), Some(Logical::Uuid)) => "a UUID".to_owned(),
        (Type::Bytes, _) => "bytes in base64".to_owned(),
        (Type::Fixed(size), _) => format!("{size} bytes in base64"),
        (Type::Enum { .. }, _) => format!("a symbol of {title}"),
        (Type::Int | Type::Long | Type::Float | Type::Double, _) => {
            format!("a number that fits the type {title}")
        }
        _ => title,
    }
}

struct Encoder<'a, 'o> {
    schema: &'a Schema,
    /// The record that a union prefers.
    name: Option<&'a str>,
    /// A default has bytes as the characters U+0000 to U+00FF, has no logical types, and takes the first branch that fits.
    is_default: bool,
    steps: usize,
    out: &'o mut Vec<u8>,
}

type Encoded<'a> = Result<Fit, Refusal<'a>>;

impl<'a, 'o> Encoder<'a, 'o> {
    const fn new(schema: &'a Schema, steps: usize, out: &'o mut Vec<u8>) -> Self {
        Self { schema, name: None, is_default: false, steps, out }
    }

    fn spend(&mut self, steps: usize) -> Result<(), Cause<'a>> {
        self.steps = self.steps.checked_sub(steps).ok_or(Cause::Limit)?;
        if self.out.len() > ENCODED_BYTES_MAX { Err(Cause::Limit) } else { Ok(()) }
    }

    fn value(&mut self, id: TypeId, json: &'a Json, calls: usize) -> Encoded<'a> {
        if calls > CALLS_MAX {
            return Err(Cause::Limit.into());
        }
        let bytes = if let Json::String(text) | Json::Number(text) = json { text.len() } else { 0 };
        self.spend(1 + bytes / BYTES_PER_STEP)?;
        let node = &self.schema[id];
        match (&node.kind, json) {
            (Type::Union(branches), _) => self.union(id, branches, json, calls + 1),
            (Type::Record(fields), Json::Object(members)) => {
                self.record(id, fields, members, calls + 1)
            }
            (Type::Array(of), Json::Array(items)) => {
                self.blocks(*of, items.iter().map(|item| (None, item)), calls + 1)
            }
            (Type::Map(of), Json::Object(members)) => {
                self.spend(members.len())?;
                let mut entries: Vec<_> = members.iter().map(|it| (Some(&*it.0), &it.1)).collect();
                if self.is_default {
                    entries.sort_by_key(|(key, _)| *key);
                }
                self.blocks(*of, entries.into_iter(), calls + 1)
            }
            _ => self.scalar(node, json).ok_or_else(|| Cause::Expected(id).into()),
        }
    }

    /// The field rules write defaults, and their bytes must stay the same: one block for each item, and sorted keys.
    fn blocks(
        &mut self,
        of: TypeId,
        items: impl ExactSizeIterator<Item = (Option<&'a str>, &'a Json)>,
        calls: usize,
    ) -> Encoded<'a> {
        let count = if self.is_default { 1 } else { items.len() };
        let mut fit = Fit::Exact;
        for (at, (key, item)) in items.enumerate() {
            if at % count == 0 {
                put_signed(self.out, count as i64);
            }
            if let Some(key) = key {
                self.spend(key.len() / BYTES_PER_STEP)?;
                put_bytes(self.out, key.as_bytes());
            }
            let item = self.value(of, item, calls);
            fit = fit.max(item.map_err(|it| it.within(key.unwrap_or(ITEMS)))?);
        }
        self.out.push(0);
        Ok(fit)
    }

    fn record(
        &mut self,
        id: TypeId,
        fields: &'a ByName<Field>,
        members: &'a [(String, Json)],
        calls: usize,
    ) -> Encoded<'a> {
        for (name, _) in members {
            self.spend(1)?;
            if !self.is_default && fields.position(name).is_none() {
                return Err(Cause::UnknownField(name, id).into());
            }
        }
        self.spend(fields.len())?;
        let values = fields.values(members);
        let mut fit = Fit::Exact;
        // The names are checked first, so that a wrong branch fails before it is written.
        let is_missing = |it: &(&Field, &Option<_>)| it.1.is_none() && it.0.default.is_none();
        if let Some((field, _)) = fields.iter().zip(&values).find(is_missing) {
            return Err(Cause::MissingField(&field.name).into());
        }
        for (field, value) in fields.iter().zip(values) {
            if let Some(value) = value {
                fit = fit
                    .max(self.value(field.of, value, calls).map_err(|it| it.within(&field.name))?);
            } else if let Some(default) = &field.default {
                let outer = std::mem::replace(&mut self.is_default, true);
                let written = self.value(field.of, default, calls);
                self.is_default = outer;
                written.map_err(|it| {
                    if it.is_final() { it.cause } else { Cause::InvalidDefault(&field.name) }
                })?;
                fit = fit.max(Fit::Loose);
            }
        }
        Ok(fit)
    }

    fn union(
        &mut self,
        id: TypeId,
        branches: &[TypeId],
        json: &'a Json,
        calls: usize,
    ) -> Encoded<'a> {
        let schema = self.schema;
        let start = self.out.len();
        let is_preferred = |id: TypeId, name: Option<&str>| {
            schema[id].record_name().is_some() && name.is_some_and(|it| is_called(&schema[id], it))
        };
        // At the top, the name leaves no other choice.
        let is_forced = calls == 1 && branches.iter().any(|it| is_preferred(*it, self.name));
        let wrapped = match json {
            Json::Object(members) if members.len() == 1 && !self.is_default => members.first(),
            _ => None,
        };
        let mut best = None::<((bool, Fit), TypeId, Vec<u8>)>;
        let mut rival = None;
        let mut refusal = Refusal::from(Cause::Expected(id));
        for (index, &branch) in branches.iter().enumerate() {
            let is_preferred = is_preferred(branch, self.name);
            if is_forced && !is_preferred {
                continue;
            }
            let inner = wrapped.filter(|(name, _)| is_called(&schema[branch], name));
            let inner = inner.map(|(_, inner)| (inner, Fit::Loose));
            for (json, least) in inner.into_iter().chain([(json, Fit::Exact)]) {
                self.out.truncate(start);
                put_signed(self.out, index as i64);
                let rank = match self.value(branch, json, calls) {
                    Ok(fit) if self.is_default => return Ok(fit),
                    Ok(fit) => (!is_preferred, fit.max(least)),
                    Err(it) if it.is_final() => return Err(it),
                    Err(it) => {
                        let is_named = least == Fit::Loose;
                        if is_named || it.progress() > refusal.progress() {
                            refusal = it;
                        }
                        continue;
                    }
                };
                match &best {
                    Some((other, ..)) if *other < rank => {}
                    Some((other, first, _)) if *other == rank => {
                        // Other types that `--decode` prints alike are the same value to the user.
                        let are_records =
                            [*first, branch].map(|it| schema[it].record_name().is_some());
                        if are_records == [true; 2] || wrapped.is_some() && rank.1 != Fit::Exact {
                            rival = rival.or(Some(branch));
                        }
                    }
                    _ => (best, rival) = (Some((rank, branch, self.out.split_off(start))), None),
                }
            }
        }
        let ((_, fit), branch, bytes) = best.ok_or(refusal)?;
        if let Some(rival) = rival {
            return Err(Cause::Ambiguous(branch, rival).into());
        }
        self.out.truncate(start);
        self.out.extend(bytes);
        Ok(fit)
    }

    fn scalar(&mut self, node: &Node, json: &Json) -> Option<Fit> {
        let logical = node.logical.filter(|_| !self.is_default);
        let mut fit = Fit::Exact;
        match (&node.kind, json) {
            (Type::Null, Json::Null) => {}
            (Type::Boolean, Json::Bool(it)) => self.out.push((*it).into()),
            (Type::Int | Type::Long, Json::Number(text) | Json::String(text)) => {
                let number = match json {
                    Json::Number(_) => text.parse().ok()?,
                    _ => logical?.integer_of(text)?,
                };
                if matches!(node.kind, Type::Int) {
                    i32::try_from(number).ok()?;
                }
                if logical.is_some() && json.as_str().is_none() {
                    fit = Fit::Loose;
                }
                put_signed(self.out, number);
            }
            (Type::Float, _) => {
                let number: f32;
                (number, fit) = self.float(json)?;
                self.out.extend(number.to_le_bytes());
            }
            (Type::Double, _) => {
                let number: f64;
                (number, fit) = self.float(json)?;
                self.out.extend(number.to_le_bytes());
            }
            (Type::String, Json::String(text)) => put_bytes(self.out, text.as_bytes()),
            (Type::Enum { symbols, .. }, Json::String(symbol)) => {
                put_signed(self.out, symbols.position(symbol)? as i64);
            }
            (Type::Bytes, _) => {
                let bytes;
                (bytes, fit) = self.bytes(logical, json, None)?;
                put_bytes(self.out, &bytes);
            }
            (Type::Fixed(size), _) => {
                let bytes;
                (bytes, fit) = self.bytes(logical, json, Some(*size))?;
                self.out.extend((bytes.len() == *size).then_some(bytes)?);
            }
            _ => return None,
        }
        Some(fit)
    }

    /// A fraction is rounded to the nearest number of the type. An integer must keep its digits.
    fn float<T>(&self, json: &Json) -> Option<(T, Fit)>
    where
        T: std::str::FromStr + std::fmt::Display + Into<f64> + Copy,
    {
        let text = match json {
            Json::String(text) if matches!(&**text, "NaN" | "Infinity" | "-Infinity") => {
                return Some((text.parse().ok()?, Fit::Exact));
            }
            Json::Number(text) => text,
            _ => return None,
        };
        let number: T = text.parse().ok()?;
        if self.is_default {
            return Some((number, Fit::Exact));
        }
        let wide = number.into();
        let shortest = number.to_string();
        let digits = text.split(['e', 'E']).next()?;
        if wide.is_infinite() || wide == 0.0 && digits.contains(|it| matches!(it, '1'..='9')) {
            return None;
        }
        if !text.contains(['.', 'e', 'E']) {
            let is_kept = *text == shortest || *text == format!("{number:.0}");
            return is_kept.then_some((number, Fit::Converted));
        }
        let is_kept = shortest.parse::<f64>() == text.parse();
        Some((number, if is_kept { Fit::Exact } else { Fit::Rounded }))
    }

    fn bytes(
        &self,
        logical: Option<Logical>,
        json: &Json,
        size: Option<usize>,
    ) -> Option<(Vec<u8>, Fit)> {
        let is_number = logical.is_some_and(Logical::is_number);
        let text = match json {
            Json::Number(text) if is_number => {
                return Some((logical?.bytes_of(text, size)?, Fit::Converted));
            }
            _ => json.as_str()?,
        };
        let bytes = if self.is_default {
            text.chars().map(|it| u8::try_from(it).ok()).collect()
        } else {
            logical.and_then(|it| it.bytes_of(text, size)).or_else(|| {
                // Only a very long decimal is shown in base64. A number that does not fit may be valid base64 too.
                let is_digits = text.chars().all(|it| matches!(it, '0'..='9' | 'e' | 'E' | '+'));
                let bytes = STANDARD.decode(text).ok();
                bytes.filter(|it| !is_number || it.len() > DECIMAL_BYTES_MAX && !is_digits)
            })
        };
        Some((bytes?, Fit::Exact))
    }
}
