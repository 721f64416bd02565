//! The readers of the field rules: JSON, Avro and Protobuf, their schemas, key files, and encrypted fields.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use flowstone_batch::{BatchBuilder, Limits, Record, records};
use flowstone_protect::{Keys, Part, Rules, SchemaId, SchemaText, Schemas, decode, decrypt};
use flowstone_types::{Offset, Timestamp};
use serde_json::{Map, Value, json};

/// The schema 7 of the registry.
const FRAMING: [u8; 5] = [0, 0, 0, 0, 7];
const KEYS: &str = "key.0000002a = AgICAgICAgICAgICAgICAgICAgICAgICAgICAgICAgI=";

/// What passes is what a filter on the tree of serde_json leaves.
pub(crate) fn json(value: &[u8]) {
    with_schema("json-schema", value, |schema| String::from_utf8_lossy(schema).into_owned());
    let passed = any_format("json", value, &Schemas::default());
    if let (Some(passed), Ok(tree)) = (passed, serde_json::from_slice::<Value>(value)) {
        let passed: Value = serde_json::from_slice(&passed).expect("JSON leaves");
        assert_eq!(Some(passed), filtered(&tree, &["items", "sku"]));
    }
}

fn filtered(value: &Value, path: &[&str]) -> Option<Value> {
    let Some((name, below)) = path.split_first() else { return Some(value.clone()) };
    match value {
        Value::Null => Some(Value::Null),
        Value::Array(items) => {
            Some(items.iter().map(|it| filtered(it, path).unwrap_or_default()).collect())
        }
        Value::Object(members) => {
            let kept = members.get(*name).and_then(|member| filtered(member, below));
            Some(
                kept.map(|kept| ((*name).to_owned(), kept))
                    .into_iter()
                    .collect::<Map<_, _>>()
                    .into(),
            )
        }
        _ => None,
    }
}

pub(crate) fn avro(data: &[u8]) {
    with_schema("avro", data, |schema| String::from_utf8_lossy(schema).into_owned());
}

pub(crate) fn protobuf(data: &[u8]) {
    with_schema("protobuf", data, |schema| STANDARD.encode(schema));
    with_schema("protobuf", data, |schema| String::from_utf8_lossy(schema).into_owned());
}

/// What is read is written and read as the same.
pub(crate) fn key_file(data: &[u8]) {
    if let Ok(text) = Keys::parse(data).map(|keys| keys.to_text()) {
        assert_eq!(Keys::parse(text.as_bytes()).map(|keys| keys.to_text()), Ok(text));
    }
}

/// The input is the text of a field. The corpus has `"text"` encrypted, and no changed copy of it opens to another value.
pub(crate) fn encrypted(data: &[u8]) {
    let keys = Keys::parse(KEYS.as_bytes()).expect("it is a key file");
    let open = |value: &[u8]| {
        let record = first_record(&batch_of(value)).expect("it has one");
        decrypt("plant.orders", &record, &keys, &Schemas::default())
    };
    drop(open(data));
    let value = json!({ "a": { "b": String::from_utf8_lossy(data) } }).to_string();
    if let Ok(Some(opened)) = open(value.as_bytes()) {
        assert!(opened == value.as_bytes() || opened == br#"{"a":{"b":"text"}}"#);
    }
}

fn batch_of(value: &[u8]) -> Bytes {
    let mut batch = BatchBuilder::new(Offset(0));
    batch.push(Timestamp(0), None, Some(value), &[]);
    batch.build()
}

fn first_record(batch: &Bytes) -> Option<Record> {
    Some(records(batch, &Limits::default()).expect("a batch").next()?.expect("a record"))
}

/// The input is a schema, the framing, and a value.
fn with_schema(format: &str, data: &[u8], text: impl Fn(&[u8]) -> String) {
    let Some(at) = data.windows(FRAMING.len()).position(|it| it == FRAMING) else { return };
    let schema = SchemaText {
        schema_type: format.to_uppercase(),
        texts: vec![text(&data[..at])],
        names: Vec::new(),
    };
    let mut schemas = Schemas::default();
    schemas.insert(SchemaId::Number(7), Some(&schema));
    any_format(format, &data[at..], &schemas);
    let record = first_record(&batch_of(&data[at..])).expect("it has one");
    if let Ok(shown) = decode(&record, Part::Value, &schemas) {
        serde_json::value::RawValue::from_string(shown.json).expect("a decoded value is JSON");
    }
}

/// Whatever a rule writes is a valid value again. Returns what `keep = items[*].sku` leaves.
fn any_format(format: &str, value: &[u8], schemas: &Schemas) -> Option<Bytes> {
    let keys = Keys::parse(KEYS.as_bytes()).expect("it is a key file");
    let apply = |paths: &[(&'static str, &str)], value: &[u8]| {
        let usual = [
            ("key.file", "f"),
            ("schema.registry.url", "u"),
            ("r.topics", "t"),
            ("r.format", format),
        ];
        let rules =
            Rules::parse(usual.into_iter().chain(paths.iter().copied())).expect("it is a rule");
        first_record(
            &rules.for_topic("t")?.apply("t", &batch_of(value), &keys, schemas).ok()?.batch,
        )
    };
    let all = [("r.keep", "*")];
    let changes =
        [("r.keep", "*"), ("r.mask", "id, customer, items.sku:last4"), ("r.encrypt", "notes")];
    if let Some(record) = apply(&changes, value) {
        assert!(apply(&all, record.value.as_deref()?).is_some(), "a consumer can read it");
        drop(decrypt("t", &record, &keys, schemas));
    }
    apply(&[("r.keep", "items[*].sku")], value)?.value
}
