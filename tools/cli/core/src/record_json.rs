//! A record as a line of JSON: `consume -f json` writes it, `produce -f json` reads it.
//!
//! Separate so that both agree. Invariant: a record that is written and read again is the same, byte for
//! byte. Bytes that are no UTF-8 stand in a field of their own, in base64.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use base64::alphabet::STANDARD;
use base64::engine::general_purpose::{GeneralPurpose, PAD};
use flowstone_batch::Record;
use serde_json::value::RawValue;
use serde_json::{Deserializer, Map, Value, json};

use crate::client::{Header, Outgoing};

/// Base64 with padding (RFC 4648, section 4). The unused bits of the last digit are ignored, as Java ignores them.
pub const BASE64: GeneralPurpose =
    GeneralPurpose::new(&STANDARD, PAD.with_decode_allow_trailing_bits(true));

/// What the fields are, for the errors.
const FIELDS: &str = "key, value, key_base64, value_base64, headers, partition, timestamp";

/// The line of a record.
pub fn write(topic: &str, partition: i32, record: &Record) -> Value {
    let headers = record.headers.iter().map(|(name, value)| {
        let mut header = Map::new();
        put(&mut header, "name", Some(name));
        put(&mut header, "value", value);
        Value::Object(header)
    });
    let headers: Vec<Value> = headers.collect();
    let mut line = Map::new();
    line.insert("topic".to_owned(), json!(topic));
    line.insert("partition".to_owned(), json!(partition));
    line.insert("offset".to_owned(), json!(record.offset.0));
    line.insert("timestamp".to_owned(), json!(record.timestamp.0));
    put(&mut line, "key", record.key.as_deref());
    put(&mut line, "value", record.value.as_deref());
    line.insert("headers".to_owned(), json!(headers));
    Value::Object(line)
}

fn put(object: &mut Map<String, Value>, name: &str, bytes: Option<&[u8]>) {
    match bytes.map(|bytes| (bytes, str::from_utf8(bytes))) {
        None => object.insert(name.to_owned(), Value::Null),
        Some((_, Ok(text))) => object.insert(name.to_owned(), json!(text)),
        Some((bytes, Err(_))) => {
            object.insert(format!("{name}_base64"), json!(BASE64.encode(bytes)))
        }
    };
}

/// The record of a line, and the partition where the line says one. `now` is its time where it has none.
/// `warn` is called for each field that is given twice.
pub fn read(
    line: &[u8],
    now: i64,
    warn: &mut impl FnMut(&str),
) -> Result<(Option<i32>, Outgoing), String> {
    let mut fields = Fields::read(line, warn)?;
    let is_record = ["key", "value", "key_base64", "value_base64", "headers"];
    let is_record = is_record.iter().any(|name| fields.0.contains_key(*name));
    // Where a record came from is no part of its copy, but must be what we write.
    for name in ["topic", "key_type", "value_type"] {
        fields.text(name)?;
    }
    fields.take("offset", "a number", Value::as_i64)?;
    let index = |value: &Value| value.as_i64().and_then(|index| i32::try_from(index).ok());
    let partition = fields.take("partition", "a number", index)?;
    let timestamp =
        fields.take("timestamp", "milliseconds since 1970, as a number", Value::as_i64)?;
    let (key, value) = (fields.bytes("key")?, fields.bytes("value")?);
    let headers = fields.headers(warn)?;
    fields.end(FIELDS)?;
    if !is_record {
        return Err(format!("the object has no field of a record: expected {FIELDS}"));
    }
    Ok((partition, Outgoing { key, value, headers, timestamp: timestamp.unwrap_or(now) }))
}

fn read_header(header: &RawValue, warn: &mut impl FnMut(&str)) -> Result<Header, String> {
    let in_header = |error: String| format!("headers: {error}");
    let mut warn = |warning: &str| warn(&format!("headers: {warning}"));
    let mut fields = Fields::read(header.get().as_bytes(), &mut warn).map_err(in_header)?;
    let name = if fields.0.contains_key("name_base64") {
        fields.bytes("name")
    } else {
        fields.text("name").map(|name| name.map(String::into_bytes))
    };
    let name = name.map_err(in_header)?;
    let value = fields.bytes("value").map_err(in_header)?;
    fields.end("name, value, name_base64, value_base64").map_err(in_header)?;
    Ok((name.ok_or("headers: a header has no name")?, value))
}

/// The fields of an object that nobody asked for yet, as they were typed.
struct Fields(BTreeMap<String, Box<RawValue>>);

impl Fields {
    fn read(text: &[u8], warn: &mut impl FnMut(&str)) -> Result<Self, String> {
        let fields = serde_json::from_slice(text)
            .map_err(|error| format!("expected a JSON object: {error}"))?;
        let mut seen = BTreeSet::new();
        for name in field_names(text) {
            if let Some(name) = seen.replace(name) {
                warn(&format!("{name:?} is given twice; the last one counts"));
            }
        }
        Ok(Self(fields))
    }

    /// A field of one type; null is none.
    fn take<T>(
        &mut self,
        name: &str,
        expected: &str,
        of: impl Fn(&Value) -> Option<T>,
    ) -> Result<Option<T>, String> {
        let Some(raw) = self.0.remove(name) else { return Ok(None) };
        match serde_json::from_str(raw.get()) {
            Ok(Value::Null) => Ok(None),
            value => {
                value.ok().as_ref().and_then(of).map(Some).ok_or_else(|| {
                    format!("{name} is {}, expected {expected}", shortened(raw.get()))
                })
            }
        }
    }

    fn text(&mut self, name: &str) -> Result<Option<String>, String> {
        self.take(name, "a string", |value| value.as_str().map(str::to_owned))
    }

    /// Text, a document as it was typed, or null; or bytes in base64.
    fn bytes(&mut self, name: &str) -> Result<Option<Vec<u8>>, String> {
        let in_base64 = format!("{name}_base64");
        let encoded = self.text(&in_base64)?;
        match (self.0.remove(name), encoded) {
            (Some(_), Some(_)) => Err(format!("both {name} and {in_base64} are given")),
            (None, None) => Ok(None),
            (None, Some(text)) => {
                BASE64.decode(&text).map(Some).map_err(|_| format!("{in_base64} is not base64"))
            }
            (Some(raw), None) => match raw.get() {
                "null" => Ok(None),
                text if text.starts_with('"') => {
                    let text = serde_json::from_str::<String>(text);
                    text.map(|text| Some(text.into_bytes())).map_err(|e| format!("{name}: {e}"))
                }
                document => Ok(Some(document.as_bytes().to_vec())),
            },
        }
    }

    fn headers(&mut self, warn: &mut impl FnMut(&str)) -> Result<Vec<Header>, String> {
        let Some(raw) = self.0.remove("headers") else { return Ok(Vec::new()) };
        let headers: Option<Vec<Box<RawValue>>> =
            serde_json::from_str(raw.get()).map_err(|_| {
                format!(
                    "headers is {}, expected an array of {{\"name\", \"value\"}}",
                    shortened(raw.get())
                )
            })?;
        headers.unwrap_or_default().iter().map(|header| read_header(header, warn)).collect()
    }

    /// Refuses what is left: a field that is left out would be data that is lost.
    fn end(self, expected: &str) -> Result<(), String> {
        match self.0.keys().next().map(String::as_str) {
            None => Ok(()),
            Some(name) => Err(format!(
                "{name:?} is not a field of a record: expected {expected}. To store whole lines as values, \
                 leave out -f json"
            )),
        }
    }
}

/// The names in a valid JSON object, in order. A map would hide those that are repeated.
fn field_names(object: &[u8]) -> impl Iterator<Item = String> {
    let mut rest = object;
    let names_and_values = std::iter::from_fn(move || {
        rest = rest.trim_ascii_start().get(1..)?; // After `{`, `:` or `,`.
        let mut items = Deserializer::from_slice(rest).into_iter::<&RawValue>();
        let item = items.next()?.ok()?;
        rest = &rest[items.byte_offset()..];
        Some(item)
    });
    names_and_values.step_by(2).filter_map(|name| serde_json::from_str(name.get()).ok())
}

fn shortened(text: &str) -> String {
    const CHARS_MAX: usize = 40;
    match text.char_indices().nth(CHARS_MAX) {
        None => text.to_owned(),
        Some((end, _)) => format!("{}...", &text[..end]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_batch::{BatchBuilder, Limits, records};
    use flowstone_types::{Offset, Timestamp};

    fn read(line: &[u8], now: i64) -> Result<(Option<i32>, Outgoing), String> {
        super::read(line, now, &mut |warning| panic!("{warning}"))
    }

    #[test]
    fn a_field_that_is_given_twice_is_named() {
        let line = br#" {"value" : 1, "key":{"a":1,"a":2},"headers":[{"name":"g","name":"h"}],"v\u0061lue":true} "#;
        let mut warnings = Vec::new();
        let (_, record) = super::read(line, 0, &mut |text| warnings.push(text.to_owned())).unwrap();
        assert_eq!(record.value.unwrap(), b"true");
        let twice = |field| format!("{field} is given twice; the last one counts");
        assert_eq!(warnings, ["\"value\"", "headers: \"name\""].map(twice));
    }

    #[test]
    fn what_is_written_is_read_back_byte_for_byte() {
        let fields: [Option<&[u8]>; 5] = [
            None,
            Some(b""),
            Some("größer \"x\"\r\n".as_bytes()),
            Some(b"tw\xf6"),
            Some(&[0, 255]),
        ];
        let mut batch = BatchBuilder::new(Offset(41));
        for key in fields {
            for value in fields {
                let headers = [(&b"h"[..], value), ("größe".as_bytes(), key), (b"gr\xf6", key)];
                batch.push_bytes(Timestamp(7), key, value, &headers);
            }
        }
        for record in records(&batch.build(), &Limits::default()).unwrap() {
            let record = record.unwrap();
            let (partition, read) = read(write("t", 3, &record).to_string().as_bytes(), 0).unwrap();
            assert_eq!((partition, read.timestamp), (Some(3), 7));
            assert_eq!(
                (read.key.as_deref(), read.value.as_deref()),
                (record.key.as_deref(), record.value.as_deref())
            );
            let headers = record.headers.iter();
            let headers = headers.map(|(name, value)| (name.to_vec(), value.map(<[u8]>::to_vec)));
            assert_eq!(read.headers, headers.collect::<Vec<_>>());
        }
    }

    #[test]
    fn text_has_the_fields_it_always_had() {
        let mut batch = BatchBuilder::new(Offset(41));
        batch.push(Timestamp(7), Some(b"k"), None, &[("h", Some(b"1"))]);
        let record = records(&batch.build(), &Limits::default()).unwrap().next().unwrap().unwrap();
        let want = json!({
            "topic": "t", "partition": 3, "offset": 41, "timestamp": 7,
            "key": "k", "value": null, "headers": [{ "name": "h", "value": "1" }],
        });
        assert_eq!(write("t", 3, &record), want);
    }

    #[test]
    fn documents_are_stored_as_they_were_typed() {
        let line = br#"{"value":{"b": 12345678901234567890123, "a":1.0},"key":5}"#;
        let (partition, record) = read(line, 9).unwrap();
        assert_eq!((partition, record.timestamp), (None, 9));
        assert_eq!(record.value.unwrap(), br#"{"b": 12345678901234567890123, "a":1.0}"#);
        assert_eq!(record.key.unwrap(), b"5");
    }

    #[test]
    fn fields_that_are_not_ours_are_refused() {
        for (line, why) in [
            ("", "expected a JSON object"),
            ("[]", "expected a JSON object"),
            ("{}", "has no field of a record"),
            (r#"{"partition":1}"#, "has no field of a record"),
            (r#"{"id":5,"name":"x"}"#, "\"id\" is not a field"),
            (r#"{"value":"v","Key":"k"}"#, "\"Key\" is not a field"),
            (r#"{"value":"v","partition":"7"}"#, "partition is \"7\", expected a number"),
            (r#"{"value":"v","partition":99999999999}"#, "partition is 99999999999"),
            (r#"{"value":"v","timestamp":"2026-03-01"}"#, "expected milliseconds"),
            (r#"{"value":"v","timestamp":1.5}"#, "expected milliseconds"),
            (r#"{"value":"v","offset":"1"}"#, "offset is"),
            (r#"{"value":"v","headers":{}}"#, "headers is {}"),
            (r#"{"value":"v","headers":[{"value":"1"}]}"#, "no name"),
            (r#"{"value":"v","headers":[{"name":"h","val":"1"}]}"#, "\"val\" is not a field"),
            (r#"{"value":"v","headers":[{"name":5}]}"#, "name is 5, expected a string"),
            (r#"{"value":"v","headers":[{"name":"h","name_base64":"aA=="}]}"#, "both name and"),
            (r#"{"value":"v","value_base64":"dg=="}"#, "both value and value_base64"),
            (r#"{"value_base64":"d"}"#, "not base64"),
        ] {
            let error = read(line.as_bytes(), 0).expect_err(line);
            assert!(error.contains(why), "{line}: {error}");
        }
    }

    /// RFC 4648, section 10.
    #[test]
    fn base64_is_the_rfcs() {
        for (bytes, text) in [("", ""), ("f", "Zg=="), ("fo", "Zm8="), ("foobar", "Zm9vYmFy")] {
            assert_eq!(BASE64.encode(bytes), text);
            assert_eq!(BASE64.decode(text), Ok(bytes.into()));
        }
        assert_eq!(BASE64.decode("Zh=="), Ok("f".into()));
        assert_eq!(BASE64.encode([0xfb, 0xff, 0xfe]), "+//+");
        for bad in ["Z", "Zg", "Zg=", "Z===", "====", "Zg==Zg==", "Zm 9", "Zm9v\n"] {
            assert!(BASE64.decode(bad).is_err(), "{bad}");
        }
    }
}
