//! Writes JSON in the binary encoding: the form that `flowstone consume --decode` prints, Avro's own JSON encoding, and the
//! defaults of a schema.
//!
//! The form of `--decode` has bytes in base64, and names a union's branch only where needed, as `{"@long": 1}`. Otherwise the
//! branch that fits best is chosen. It also takes Avro's way to name a branch, `{"long": 1}`.
//!
//! Invariant: a value with such a name, or with a leading zero in a decimal, is refused if Avro's JSON encoding gives it another meaning.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::validate::{ITEMS, field_path};
use super::{ByName, DECIMAL_BYTES_MAX, Field, Logical, Node, Schema, Type, TypeId};
use crate::json_tree::Json;
use crate::limits::{DEPTH_MAX, STEPS_PER_BYTE_MAX, VALUE_STEPS_MIN};
use crate::varint::{put_signed, signed};
use crate::{Effort, NotEncoded, Payload};

/// The steps that any JSON may take. Unions try their branches, and defaults of nested records multiply.
const STEPS_ALWAYS: usize = 2_000_000;
/// The bytes of a text that count as one step.
const BYTES_PER_STEP: usize = 64;
/// The most bytes of an encoded value. Defaults make it larger than its JSON.
const ENCODED_BYTES_MAX: usize = 64 << 20;
/// The most nested calls: each level of a value may be within a union.
const CALLS_MAX: usize = 2 * DEPTH_MAX + 2;
/// The most branches that a message lists.
const BRANCHES_MAX: usize = 10;

impl Schema {
    pub(crate) fn encode(&self, json: &str, name: Option<&str>) -> Result<Vec<u8>, NotEncoded> {
        self.encode_as(Dialect::Decoded, json, name).map_err(|why| {
            match self.encode_avro_json(json) {
                Ok(_) => {
                    NotEncoded(format!("{why}. If it is in Avro's JSON encoding, add --avro-json"))
                }
                Err(_) => why,
            }
        })
    }

    /// Encodes a value in the JSON encoding of Avro's specification, which Java's tools print.
    pub fn encode_avro_json(&self, json: &str) -> Result<Vec<u8>, NotEncoded> {
        self.encode_as(Dialect::Specified, json, None)
    }

    fn encode_as(
        &self,
        dialect: Dialect,
        json: &str,
        name: Option<&str>,
    ) -> Result<Vec<u8>, NotEncoded> {
        let value = Json::parse(json);
        let value = value.map_err(|why| NotEncoded(format!("the value is not JSON: {why}")))?;
        let is_record = |node: &Node, name| node.record_name().is_some() && is_called(node, name);
        if let Some(name) = name.filter(|name| !self.nodes.iter().any(|it| is_record(it, name))) {
            return Err(NotEncoded(format!("the schema has no record {name}")));
        }
        let mut bytes = Vec::new();
        let steps = STEPS_ALWAYS + STEPS_PER_BYTE_MAX * json.len();
        let mut encoder = Encoder { name, dialect, ..Encoder::new(self, steps, &mut bytes) };
        encoder.value(self.root, &value, 0).map_err(|refusal| refusal.explain(self))?;
        if encoder.looks_specified && self.has_other_meaning(&value, steps, &bytes) {
            return Err(Refusal::from(Cause::AmbiguousBytes).explain(self));
        }
        if self.is_bare_bytes() {
            let length_bytes = bytes.iter().take_while(|byte| **byte >= 0x80).count() + 1;
            bytes.drain(..length_bytes);
        }
        // Defaults may have taken the value past a limit.
        let checked = self.validate(Payload { indexes: &[], bytes: &bytes }, Effort::UNLIMITED);
        checked.expect("this effort is enough").map_err(|why| NotEncoded(why.to_string()))?;
        Ok(bytes)
    }

    /// Whether the JSON is a valid value in Avro's JSON encoding too, and another one than `encoded`.
    fn has_other_meaning(&self, json: &Json, steps: usize, encoded: &[u8]) -> bool {
        let mut other = Vec::new();
        let mut encoder =
            Encoder { dialect: Dialect::Specified, ..Encoder::new(self, steps, &mut other) };
        let is_valid = encoder.value(self.root, json, 0).is_ok() && !encoder.has_invalid_decimal;
        is_valid && other != encoded
    }

    /// Whether `json`, which `--decode` prints for the branch with this index, may be read as another branch.
    ///
    /// JSON that fits two records needs no name: the encoder chooses neither, unless the caller names one beside the JSON.
    pub fn needs_name(&self, union: TypeId, index: usize, json: &[u8]) -> bool {
        let Type::Union(branches) = &self[union].kind else { return false };
        let is_null = |id: TypeId| matches!(self[id].kind, Type::Null);
        let first_name =
            json.strip_prefix(b"{\"").and_then(|it| it.split(|byte| *byte == b'"').next());
        let looks_named = first_name.and_then(|it| str::from_utf8(it).ok()).is_some_and(|name| {
            branches.iter().any(|id| is_called(&self[*id], name.trim_start_matches('@')))
        });
        let has_rival = branches.iter().filter(|id| !is_null(**id)).count() > 1;
        if is_null(branches[index]) || !(has_rival || looks_named) {
            return false;
        }
        let Some(value) = str::from_utf8(json).ok().and_then(|it| Json::parse(it).ok()) else {
            return false;
        };
        let mut bytes = Vec::new();
        let steps = STEPS_ALWAYS + STEPS_PER_BYTE_MAX * json.len();
        let encoded = Encoder::new(self, steps, &mut bytes).value(union, &value, 0);
        let is_record = |id: TypeId| self[id].record_name().is_some();
        let reads_name = self.named_branch(branches, &value, "@").is_some_and(|(at, inner)| {
            Encoder::new(self, steps, &mut Vec::new()).value(branches[at], inner, 0).is_ok()
        });
        match encoded.map_err(|it| it.cause) {
            Ok(_) => reads_name || signed(&mut &bytes[..]) != Some(index as i64),
            Err(Cause::Ambiguous(first, second)) => !(is_record(first) && is_record(second)),
            Err(_) => true,
        }
    }

    /// The index of the branch that the only member of an object names after `prefix`, and the member's value.
    fn named_branch<'j>(
        &self,
        branches: &[TypeId],
        json: &'j Json,
        prefix: &str,
    ) -> Option<(usize, &'j Json)> {
        let Json::Object(members) = json else { return None };
        let [(name, inner)] = &members[..] else { return None };
        let name = name.strip_prefix(prefix)?;
        let index = branches.iter().position(|id| self[*id].full_name() == name)?;
        Some((index, inner))
    }

    /// Appends a value in the form of a default. If it is not of this type, nothing is appended and the result is false.
    pub fn put_default(&self, id: TypeId, value: &Json, out: &mut Vec<u8>) -> bool {
        let start = out.len();
        let mut encoder =
            Encoder { dialect: Dialect::Default, ..Encoder::new(self, VALUE_STEPS_MIN, out) };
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
    ExpectedCharacters,
    UnknownField(&'a str, TypeId),
    MissingField(&'a str),
    InvalidDefault(&'a str),
    Ambiguous(TypeId, TypeId),
    /// The only member of an object is the name of the first type, or belongs to a value of the second.
    AmbiguousName(TypeId, TypeId),
    AmbiguousBytes,
    Unnamed(TypeId),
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
        matches!(self.cause, Cause::Ambiguous(..) | Cause::AmbiguousName(..) | Cause::Limit)
    }

    /// Of the branches that fail, the one that got furthest explains most.
    const fn progress(&self) -> (usize, bool) {
        (self.path.len(), !matches!(self.cause, Cause::Expected(_)))
    }

    fn explain(&self, schema: &Schema) -> NotEncoded {
        let cause = match self.cause {
            Cause::Expected(id) => format!("expected {}", expectation(schema, id)),
            Cause::ExpectedCharacters => "expected a string with one character from U+0000 to U+00FF for each byte".to_owned(),
            Cause::UnknownField(name, id) => format!("{} has no field {name}", schema[id].title()),
            Cause::MissingField(name) => format!("the field {name} is missing, and has no default"),
            Cause::InvalidDefault(name) => {
                format!("the field {name} is missing, and its default does not fit its type")
            }
            Cause::Ambiguous(first, second) | Cause::AmbiguousName(first, second) => {
                let first = schema[first].full_name();
                let second = schema[second].full_name();
                format!(
                    "the value fits both {first} and {second}. Write it as {{\"@{first}\": ...}}"
                )
            }
            Cause::AmbiguousBytes => {
                "the value has another meaning in Avro's JSON encoding, which writes bytes and decimals differently. \
                 For base64 and decimal digits, name each branch as {\"@NAME\": ...}, and write no leading zeros".to_owned()
            }
            Cause::Unnamed(id) => {
                let Type::Union(branches) = &schema[id].kind else { unreachable!("only a union has branches") };
                let names: Vec<_> = branches.iter().take(BRANCHES_MAX).map(|id| schema[*id].full_name()).collect();
                format!("expected an object whose only member names a branch: {}", names.join(", "))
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

/// A form of JSON.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Dialect {
    /// That of `--decode`.
    Decoded,
    /// Avro's JSON encoding. It has bytes as the characters U+0000 to U+00FF, has no logical types, and names each branch but null.
    Specified,
    /// The same for a default, which takes the first branch that fits.
    Default,
}

/// A branch of a union that the value fits.
struct Choice {
    /// The lowest is best: whether the branch is not the preferred record, and its fit.
    rank: (bool, Fit),
    branch: TypeId,
    bytes: Vec<u8>,
    looks_specified: bool,
}

struct Encoder<'a, 'o> {
    schema: &'a Schema,
    /// The record that a union prefers.
    name: Option<&'a str>,
    dialect: Dialect,
    /// Whether the encoded part has a sign of Avro's JSON encoding.
    looks_specified: bool,
    /// Whether bytes in that encoding are no valid decimal of their type.
    has_invalid_decimal: bool,
    steps: usize,
    out: &'o mut Vec<u8>,
}

type Encoded<'a> = Result<Fit, Refusal<'a>>;

impl<'a, 'o> Encoder<'a, 'o> {
    const fn new(schema: &'a Schema, steps: usize, out: &'o mut Vec<u8>) -> Self {
        Self {
            schema,
            name: None,
            dialect: Dialect::Decoded,
            looks_specified: false,
            has_invalid_decimal: false,
            steps,
            out,
        }
    }

    fn is_default(&self) -> bool {
        self.dialect == Dialect::Default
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
                if self.is_default() {
                    entries.sort_by_key(|(key, _)| *key);
                }
                self.blocks(*of, entries.into_iter(), calls + 1)
            }
            (Type::Bytes | Type::Fixed(_), _) if self.dialect == Dialect::Specified => {
                self.scalar(node, json).ok_or_else(|| Cause::ExpectedCharacters.into())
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
        let count = if self.is_default() { 1 } else { items.len() };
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
            if !self.is_default() && fields.position(name).is_none() {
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
                let outer = std::mem::replace(&mut self.dialect, Dialect::Default);
                let written = self.value(field.of, default, calls);
                self.dialect = outer;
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
        let named = match self.dialect {
            Dialect::Decoded => self.schema.named_branch(branches, json, "@"),
            Dialect::Specified if *json == Json::Null => None,
            Dialect::Specified => {
                Some(self.schema.named_branch(branches, json, "").ok_or(Cause::Unnamed(id))?)
            }
            Dialect::Default => None,
        };
        let Some((index, inner)) = named else {
            return self.best_branch(id, branches, json, calls);
        };
        let start = self.out.len();
        let looked_specified = self.looks_specified;
        put_signed(self.out, index as i64);
        match self.value(branches[index], inner, calls) {
            // The member may be the key of a map.
            Err(refusal) if self.dialect == Dialect::Decoded && !refusal.is_final() => {
                self.out.truncate(start);
                self.looks_specified = looked_specified;
                let unnamed = self.best_branch(id, branches, json, calls);
                unnamed.map_err(|it| if it.is_final() { it } else { refusal })
            }
            encoded => encoded,
        }
    }

    fn best_branch(
        &mut self,
        id: TypeId,
        branches: &[TypeId],
        json: &'a Json,
        calls: usize,
    ) -> Encoded<'a> {
        let schema = self.schema;
        let start = self.out.len();
        let looked_specified = self.looks_specified;
        let is_preferred = |id: TypeId, name: Option<&str>| {
            schema[id].record_name().is_some() && name.is_some_and(|it| is_called(&schema[id], it))
        };
        // At the top, the name leaves no other choice.
        let is_forced = calls == 1 && branches.iter().any(|it| is_preferred(*it, self.name));
        let wrapped = match json {
            Json::Object(members) if members.len() == 1 && !self.is_default() => members.first(),
            _ => None,
        };
        let mut best = None::<Choice>;
        let mut rival = None;
        // The first branch that fits with the member as its name, and the first that fits without.
        let mut readings = [None; 2];
        let mut refusal = Refusal::from(Cause::Expected(id));
        for (index, &branch) in branches.iter().enumerate() {
            let is_preferred = is_preferred(branch, self.name);
            if is_forced && !is_preferred {
                continue;
            }
            let inner = wrapped.filter(|(name, _)| is_called(&schema[branch], name));
            let inner = inner.map(|(_, inner)| (inner, true));
            for (json, is_named) in inner.into_iter().chain([(json, false)]) {
                self.out.truncate(start);
                self.looks_specified = looked_specified || is_named;
                put_signed(self.out, index as i64);
                let rank = match self.value(branch, json, calls) {
                    Ok(fit) if self.is_default() => return Ok(fit),
                    Ok(fit) => (!is_preferred, if is_named { fit.max(Fit::Loose) } else { fit }),
                    Err(it) if it.is_final() => return Err(it),
                    Err(it) => {
                        if is_named || it.progress() > refusal.progress() {
                            refusal = it;
                        }
                        continue;
                    }
                };
                readings[usize::from(!is_named)].get_or_insert(branch);
                match &best {
                    Some(other) if other.rank < rank => {}
                    Some(other) if other.rank == rank => {
                        // Of other types that fit alike, the first is meant. `--decode` names the others.
                        let are_records =
                            [other.branch, branch].map(|it| schema[it].record_name().is_some());
                        if are_records == [true; 2] || wrapped.is_some() && rank.1 != Fit::Exact {
                            rival = rival.or(Some(branch));
                        }
                    }
                    _ => {
                        let bytes = self.out.split_off(start);
                        best = Some(Choice {
                            rank,
                            branch,
                            bytes,
                            looks_specified: self.looks_specified,
                        });
                        rival = None;
                    }
                }
            }
        }
        let best = best.ok_or(refusal)?;
        if let Some(rival) = rival {
            return Err(Cause::Ambiguous(best.branch, rival).into());
        }
        if let [Some(named), Some(unnamed)] = readings {
            return Err(Cause::AmbiguousName(named, unnamed).into());
        }
        self.out.truncate(start);
        self.out.extend(best.bytes);
        self.looks_specified = best.looks_specified;
        Ok(best.rank.1)
    }

    fn scalar(&mut self, node: &Node, json: &Json) -> Option<Fit> {
        let logical = node.logical.filter(|_| self.dialect == Dialect::Decoded);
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
                (bytes, fit) = self.bytes(node, json, None)?;
                put_bytes(self.out, &bytes);
            }
            (Type::Fixed(size), _) => {
                let bytes;
                (bytes, fit) = self.bytes(node, json, Some(*size))?;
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
        if self.is_default() {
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

    fn bytes(&mut self, node: &Node, json: &Json, size: Option<usize>) -> Option<(Vec<u8>, Fit)> {
        let logical = node.logical.filter(|_| self.dialect == Dialect::Decoded);
        let is_number = logical.is_some_and(Logical::is_number);
        let text = match json {
            Json::Number(text) if is_number => {
                return Some((logical?.bytes_of(text, size)?, Fit::Converted));
            }
            _ => json.as_str()?,
        };
        if self.dialect != Dialect::Decoded {
            let bytes = text.chars().map(|it| u8::try_from(it).ok()).collect::<Option<Vec<_>>>()?;
            self.has_invalid_decimal |= self.dialect == Dialect::Specified
                && node.logical.is_some_and(|it| !it.allows(&bytes));
            return Some((bytes, Fit::Exact));
        }
        // Few write the number 9 as "09". In Avro's JSON encoding, that is 12345.
        let is_padded = text.len() > 1 && text.starts_with('0') && !text.contains(['.', 'E', 'e']);
        self.looks_specified |= is_number && is_padded;
        let bytes = logical.and_then(|it| it.bytes_of(text, size)).or_else(|| {
            // Only a very long decimal is shown in base64. A number that does not fit may be valid base64 too.
            let is_digits = text.chars().all(|it| matches!(it, '0'..='9' | 'e' | 'E' | '+'));
            let bytes = STANDARD.decode(text).ok();
            bytes.filter(|it| !is_number || it.len() > DECIMAL_BYTES_MAX && !is_digits)
        });
        Some((bytes?, Fit::Exact))
    }
}
