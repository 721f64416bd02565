//! Writes a value that is given in Protobuf's JSON mapping. Fields are in the order of their numbers, as from a serializer.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use jiff::fmt::temporal::Pieces;

use super::types::{Coding, Declared, Field, KEY, Mapping, Message, Types, VALUE};
use super::wire::{GROUP_END, GROUP_START, put_bits, put_bytes, put_integer, put_tag};
use crate::json_tree::Json;
use crate::limits::DEPTH_MAX;

/// The longest `google.protobuf.Duration`: 10,000 years.
const DURATION_SECONDS_MAX: i64 = 315_576_000_000;
/// A `double` has each integer below this one.
const EXACT_MAX: f64 = 9_007_199_254_740_992.0;

pub(super) fn encode(types: &Types, message: &Message, json: &Json) -> Result<Vec<u8>, String> {
    let mut encoder = Encoder { types, path: Vec::new(), depth: 0 };
    encoder.message(message, json).map_err(|why| match encoder.path.join(".") {
        path if path.is_empty() => why,
        path => format!("field {path}: {why}"),
    })
}

struct Encoder<'a> {
    types: &'a Types,
    /// After an error, it ends with the field that has failed.
    path: Vec<&'a str>,
    depth: usize,
}

impl<'a> Encoder<'a> {
    fn message(&mut self, message: &'a Message, json: &Json) -> Result<Vec<u8>, String> {
        if self.depth > DEPTH_MAX {
            return Err(format!("the value has more than {DEPTH_MAX} levels"));
        }
        self.depth += 1;
        let wrong = || format!("the JSON is no value of {}", &message.full_name[1..]);
        let field = |number| message.field(number).ok_or_else(wrong);
        let mut out = Vec::new();
        match (Mapping::of(message), json) {
            (Mapping::Wrapper, _) => self.field(field(1)?, json, &mut out)?,
            (Mapping::Value, _) => {
                let number = match json {
                    Json::Null => 1,
                    Json::Number(_) => 2,
                    Json::String(_) => 3,
                    Json::Bool(_) => 4,
                    Json::Object(_) => 5,
                    Json::Array(_) => 6,
                };
                self.field(field(number)?, json, &mut out)?;
            }
            (Mapping::Any, Json::Object(members)) if !members.is_empty() => {
                self.any(json, members, &mut out)?;
            }
            (_, Json::Object(members)) => self.object(message, members.iter(), &mut out)?,
            (Mapping::Timestamp, Json::String(text)) => {
                put_time(timestamp(text).ok_or_else(wrong)?, &mut out);
            }
            (Mapping::Duration, Json::String(text)) => {
                put_time(duration(text).ok_or_else(wrong)?, &mut out);
            }
            (Mapping::FieldMask, Json::String(text)) => {
                for path in text.split(',').filter(|it| !it.is_empty()) {
                    put_bytes(&mut out, 1, snake_case(path));
                }
            }
            _ => return Err(wrong()),
        }
        self.depth -= 1;
        Ok(out)
    }

    fn object<'j>(
        &mut self,
        message: &'a Message,
        members: impl Iterator<Item = &'j (String, Json)>,
        out: &mut Vec<u8>,
    ) -> Result<(), String> {
        let mut fields = BTreeMap::new();
        let mut oneofs = BTreeSet::new();
        for (name, json) in members {
            let Some(field) = self.types.member("", message, name) else {
                return Err(format!("{} has no field {name}", &message.full_name[1..]));
            };
            if *json == Json::Null && !self.has_null(field) {
                continue;
            }
            if fields.insert(field.number, (field, json)).is_some() {
                return Err(format!("the field {} is given twice", field.name));
            }
            if let Some(at) = field.oneof.filter(|at| !oneofs.insert(*at)) {
                return Err(format!("two fields of the oneof {} are given", message.oneofs[at]));
            }
        }
        for (field, json) in fields.into_values() {
            self.path.push(&field.name);
            self.field(field, json, out)?;
            self.path.pop();
        }
        Ok(())
    }

    /// Whether `null` is a value of the field. Otherwise it stands for an absent field.
    fn has_null(&self, field: &Field) -> bool {
        match field.declared {
            _ if field.is_repeated() => false,
            Declared::Message(id) => Mapping::of(self.types.message(id)) == Mapping::Value,
            Declared::Enum(id) => self.types.enumeration(id).is_null(),
            _ => false,
        }
    }

    /// A message that the schema does not have is given in base64.
    fn any(
        &mut self,
        json: &Json,
        members: &[(String, Json)],
        out: &mut Vec<u8>,
    ) -> Result<(), String> {
        let url =
            json.get("@type").and_then(Json::as_str).ok_or("an Any needs the member @type")?;
        let name = url.rsplit_once('/').map_or(url, |(_, name)| name);
        let message = match self.types.named(&format!(".{name}")) {
            Some(Declared::Message(id)) => Some(self.types.message(id)),
            _ => None,
        };
        let mut bytes = Vec::new();
        match (message, json.get("value").filter(|_| members.len() == 2)) {
            (Some(message), _) if Mapping::of(message) == Mapping::Object => {
                self.object(message, members.iter().filter(|it| it.0 != "@type"), &mut bytes)?;
            }
            (Some(message), Some(value)) => bytes = self.message(message, value)?,
            (None, Some(value)) if let Some(given) = base64(value) => bytes = given,
            (Some(_), None) => return Err(format!("an Any of {name} has only @type and value")),
            (None, _) => {
                return Err(format!("the schema lacks {name}, so give its value in base64"));
            }
        }
        put_bytes(out, 1, url);
        if !bytes.is_empty() {
            put_bytes(out, 2, bytes);
        }
        Ok(())
    }

    fn field(&mut self, field: &'a Field, json: &Json, out: &mut Vec<u8>) -> Result<(), String> {
        match (json, field.declared) {
            _ if !field.is_repeated() => self.value(field, json, out),
            (Json::Array(elements), declared) if field.is_packed && !elements.is_empty() => {
                let mut packed = Vec::new();
                for element in elements {
                    put_bits(&mut packed, declared.wire_type(), self.bits(field, element)?);
                }
                put_bytes(out, field.number, packed);
                Ok(())
            }
            (Json::Array(elements), _) => {
                elements.iter().try_for_each(|it| self.value(field, it, out))
            }
            // Karapace drops the option `map_entry`, so the names of the fields decide.
            (Json::Object(members), Declared::Message(id))
                if let [key, value] = &self.types.message(id).fields[..]
                    && [(key.number, &*key.name), (value.number, &value.name)]
                        == [(KEY, "key"), (VALUE, "value")] =>
            {
                for (name, json) in members {
                    let mut entry = Vec::new();
                    self.value(key, &Json::String(name.clone()), &mut entry)?;
                    self.value(value, json, &mut entry)?;
                    put_bytes(out, field.number, entry);
                }
                Ok(())
            }
            _ => Err("the JSON is no array, and no object of a map".to_owned()),
        }
    }

    /// One value with its tag.
    fn value(&mut self, field: &'a Field, json: &Json, out: &mut Vec<u8>) -> Result<(), String> {
        let bytes = match field.declared {
            Declared::Message(id) => self.message(self.types.message(id), json)?,
            Declared::String => json.as_str().ok_or("the JSON is no string")?.into(),
            Declared::Bytes => base64(json).ok_or("the JSON is no string in base64")?,
            Declared::Unknown => {
                return Err(format!("the schema lacks the type {}", field.type_name));
            }
            Declared::Group(id) => {
                put_tag(out, field.number, GROUP_START);
                out.extend(self.message(self.types.message(id), json)?);
                put_tag(out, field.number, GROUP_END);
                return Ok(());
            }
            number => {
                let bits = self.bits(field, json)?;
                if bits != 0 || !field.omits_zero {
                    put_tag(out, field.number, number.wire_type());
                    put_bits(out, number.wire_type(), bits);
                }
                return Ok(());
            }
        };
        if !bytes.is_empty() || !field.omits_zero {
            put_bytes(out, field.number, bytes);
        }
        Ok(())
    }

    fn bits(&self, field: &Field, json: &Json) -> Result<u64, String> {
        let declared = field.declared;
        let bits = match (declared, json) {
            (Declared::Int(_, Coding::Boolean), Json::Bool(it)) => Some(u64::from(*it)),
            (Declared::Int(_, Coding::Boolean), _) => {
                json.as_str().and_then(|it| it.parse::<bool>().ok()).map(u64::from)
            }
            (Declared::Enum(id), Json::Null) => self.types.enumeration(id).is_null().then_some(0),
            (Declared::Enum(id), Json::String(name)) => {
                self.types.enumeration(id).number(name).map(|it| i64::from(it) as u64)
            }
            (Declared::Float(_), Json::Number(text) | Json::String(text)) => {
                // Digits that are too large for the type are parsed as infinite.
                let is_named = matches!(&**text, "NaN" | "Infinity" | "-Infinity");
                let bits = declared.float_bits(text);
                bits.filter(|_| {
                    is_named
                        || ["NaN", "inf", "-inf"].iter().all(|it| declared.float_bits(it) != bits)
                })
            }
            (_, Json::Number(text) | Json::String(text)) => {
                integer(text).and_then(|it| declared.integer_bits(it))
            }
            _ => None,
        };
        bits.ok_or_else(|| format!("the JSON is no value of {}", field.type_name))
    }
}

/// The mapping also allows `1.0` and `1e3`.
fn integer(text: &str) -> Option<i128> {
    let whole = || text.parse().ok().filter(|it: &f64| it.fract() == 0.0 && it.abs() < EXACT_MAX);
    text.parse().ok().or_else(|| whole().map(|it| it as i128))
}

/// The mapping allows both alphabets, with and without padding.
fn base64(json: &Json) -> Option<Vec<u8>> {
    let text = json.as_str()?.trim_end_matches('=').replace('-', "+").replace('_', "/");
    STANDARD_NO_PAD.decode(text).ok()
}

fn snake_case(path: &str) -> String {
    let letters = path
        .chars()
        .map(|it| [it.is_ascii_uppercase().then_some('_'), Some(it.to_ascii_lowercase())]);
    letters.flatten().flatten().collect()
}

/// The seconds and the nanoseconds of `2026-03-01T12:00:00.250Z`, or of a time with an offset such as `+01:00`.
fn timestamp(text: &str) -> Option<(i64, i32)> {
    // A `jiff::Timestamp` ends a day before the last time of Protobuf.
    let pieces = Pieces::parse(text).ok().filter(|it| it.date().year() > 0)?;
    let local = pieces.date().to_datetime(pieces.time()?);
    let epoch = pieces.to_numeric_offset()?.to_datetime(jiff::Timestamp::UNIX_EPOCH);
    let nanos = local.duration_since(epoch).as_nanos();
    Some((nanos.div_euclid(1_000_000_000) as i64, local.subsec_nanosecond()))
}

/// The seconds and the nanoseconds of `-1.5s`. Both have the sign.
fn duration(text: &str) -> Option<(i64, i32)> {
    let (sign, digits) = text.strip_prefix('-').map_or((1, text), |digits| (-1, digits));
    let digits = digits.strip_suffix('s').filter(|it| !it.contains(['+', '-']))?;
    let (seconds, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let seconds: i64 = seconds.parse().ok().filter(|it| *it <= DURATION_SECONDS_MAX)?;
    let nanos: i32 = format!("{fraction:0<9}").parse().ok().filter(|_| fraction.len() <= 9)?;
    Some((i64::from(sign) * seconds, sign * nanos))
}

fn put_time((seconds, nanos): (i64, i32), out: &mut Vec<u8>) {
    for (number, value) in [(1, seconds), (2, nanos.into())] {
        if value != 0 {
            put_integer(out, number, value);
        }
    }
}
