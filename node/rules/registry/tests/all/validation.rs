//! Records against their schemas.

use std::sync::Arc;

use bytes::Bytes;
use flowstone_batch::{BatchBuilder, Codec, RECORD_ERRORS_MAX};
use flowstone_config::{SubjectNameStrategy, Validation, ValueValidation};
use flowstone_registry::validation::{BatchCheck, Faults, Place, Schemas, Stop};
use flowstone_registry::{Compiled, Table};
use flowstone_types::{Offset, Timestamp};
use serde_json::json;

const ORDER: &str =
    r#"{"type":"record","name":"a.Order","fields":[{"name":"note","type":"string"}]}"#;
const PROTO: &str = r#"syntax = "proto3"; package p; message A {} message B { string note = 1; }"#;
const RANGES: &str =
    r#"{"items":{"oneOf":[{"maximum":-3},{"maximum":-2},{"maximum":-1},{"minimum":0}]}}"#;

const GOOD: &[u8] = b"\0\0\0\0\x01\x04ok";
const NOT_UTF_8: &[u8] = b"\0\0\0\0\x01\x0esecret\xff";
const OF_OTHER_TOPIC: &[u8] = b"\0\0\0\0\x02\x02x";

const OFF: Validation = Validation {
    checks_key_id: false,
    checks_value_id: false,
    key_strategy: SubjectNameStrategy::Topic,
    value_strategy: SubjectNameStrategy::Topic,
    whole_value: ValueValidation::Off,
};
const ID: Validation = Validation { checks_value_id: true, ..OFF };
const REPORT: Validation = Validation { whole_value: ValueValidation::Report, ..OFF };
const REFUSE: Validation = Validation { whole_value: ValueValidation::Refuse, ..OFF };

fn schemas() -> Schemas {
    let mut table = Table::default();
    for (offset, (subject, id, format, text)) in (0..).zip([
        ("t-value", 1, "AVRO", ORDER),
        ("other-value", 2, "AVRO", r#""string""#),
        ("t-key", 2, "AVRO", r#""string""#),
        ("a.Order", 1, "AVRO", ORDER),
        ("t-p.B", 3, "PROTOBUF", PROTO),
        ("json-value", 4, "JSON", RANGES),
    ]) {
        let key = json!({"keytype": "SCHEMA", "subject": subject, "version": 1, "magic": 1});
        let value = json!({"subject": subject, "version": 1, "id": id, "schemaType": format, "schema": text});
        table.apply(offset, Some(key.to_string().as_bytes()), Some(value.to_string().as_bytes()));
    }
    Schemas { table: Arc::new(table), is_current: true, compiled: Arc::new(Compiled::new(1 << 20)) }
}

fn batch(codec: Codec, values: &[&[u8]]) -> Bytes {
    let mut batch = BatchBuilder::new(Offset::ZERO).compressed(codec, None);
    for value in values {
        batch.push(Timestamp(1), None, Some(value), &[]);
    }
    batch.build()
}

fn faults(validation: Validation, batch: Bytes) -> Faults {
    let mut check = BatchCheck::new("t".into(), validation, batch);
    assert_eq!(check.run(&schemas(), Place::THREAD, || false), Ok(()));
    check.into_faults()
}

/// The count of faults, and the records that are refused.
fn verdict(validation: Validation, values: &[&[u8]]) -> (u64, Vec<i32>) {
    let faults = faults(validation, batch(Codec::Zstd, values));
    (faults.count, faults.refused.iter().map(|(index, _)| *index).collect())
}

#[test]
fn each_config_refuses_or_reports_its_own_faults() {
    let values = [GOOD, b"plain", OF_OTHER_TOPIC, NOT_UTF_8, b"\0\0\0\0\x01\x04ok!", b""];
    assert_eq!(verdict(ID, &values), (3, vec![1, 2, 5]));
    assert_eq!(verdict(REPORT, &values), (5, vec![]));
    assert_eq!(verdict(REFUSE, &values), (5, vec![1, 2, 3, 4, 5]));
    let both = Validation { checks_value_id: true, ..REPORT };
    assert_eq!(verdict(both, &values), (5, vec![1, 2, 5]));
}

#[test]
fn a_fault_names_the_record_and_the_field_and_no_data() {
    let faults = faults(REFUSE, batch(Codec::None, &[GOOD, NOT_UTF_8, b"\x001234"]));
    let [(_, content), (_, id)] = &faults.refused[..] else { panic!("{faults:?}") };
    assert!(
        content.starts_with(
            "record 1 of the batch has a value that does not fit schema 1: field note"
        ),
        "{content}"
    );
    assert!(!content.contains("secret"), "{content}");
    assert_eq!(
        id,
        "record 2 of the batch has a value that names a schema which is not registered in the subject t-value"
    );
}

#[test]
fn null_passes_and_a_header_may_have_the_id() {
    let mut batch = BatchBuilder::new(Offset::ZERO);
    let header = |id: &'static [u8]| [("__value_schema_id", Some(id))];
    batch.push(Timestamp(1), None, None, &[]);
    batch.push(Timestamp(1), Some(OF_OTHER_TOPIC), Some(b"\x04ok"), &header(b"\0\0\0\0\x01"));
    batch.push(Timestamp(1), None, Some(GOOD), &header(b"\0\0\0\0\x02"));
    batch.push(Timestamp(1), Some(GOOD), None, &[]);
    let refused = faults(Validation { checks_key_id: true, ..REFUSE }, batch.build()).refused;
    assert_eq!(refused.iter().map(|(index, _)| *index).collect::<Vec<_>>(), [2, 3]);
    assert!(
        refused[1].1.ends_with(
            "has a key that names a schema which is not registered in the subject t-key"
        )
    );
}

#[test]
fn the_strategy_names_the_subject() {
    let message_a = b"\0\0\0\0\x03\0";
    let message_b = b"\0\0\0\0\x03\x02\x02\x0a\x01x";
    let values = [GOOD, message_a, message_b];
    let by = |value_strategy| verdict(Validation { value_strategy, ..REFUSE }, &values).1;
    assert_eq!(by(SubjectNameStrategy::Topic), [1, 2]);
    assert_eq!(by(SubjectNameStrategy::Record), [1, 2]);
    assert_eq!(by(SubjectNameStrategy::TopicRecord), [0, 1]);
}

#[test]
fn a_check_continues_where_it_stopped_and_counts_each_fault_once() {
    let large = [&b"\0\0\0\0\x01\xc0\xb8\x02"[..], &vec![b'x'; 20_000]].concat();
    let values = [b"plain", GOOD, NOT_UTF_8, &large, OF_OTHER_TOPIC, GOOD];
    let mut check = BatchCheck::new("t".into(), REPORT, batch(Codec::Lz4, &values));
    let old = Schemas { is_current: false, ..schemas() };
    assert_eq!(check.run(&old, Place::Shard, || false), Err(Stop::Uncompiled));
    assert_eq!(check.run(&old, Place::THREAD, || true), Err(Stop::OutOfTime));
    assert_eq!(check.run(&old, Place::Shard, || false), Err(Stop::Large));
    assert_eq!(check.run(&old, Place::THREAD, || false), Err(Stop::UnknownSchema));
    let current = Schemas { is_current: true, ..old };
    assert_eq!(check.run(&current, Place::Shard, || true), Err(Stop::Large));
    assert_eq!(check.run(&current, Place::Shard, || true), Ok(()));
    assert_eq!(check.into_faults().count, 3);
}

#[test]
fn a_shard_leaves_a_batch_that_inflates_far_to_a_thread() {
    let mut check = BatchCheck::new("t".into(), ID, batch(Codec::Zstd, &[&vec![0; 1 << 20]]));
    assert_eq!(check.run(&schemas(), Place::Shard, || false), Err(Stop::Large));
}

#[test]
fn a_refusal_lists_a_limited_number_of_records() {
    assert_eq!(verdict(ID, &[&b"plain"[..]; 500]).1.len(), RECORD_ERRORS_MAX);
    assert_eq!(verdict(REPORT, &[&b"plain"[..]; 500]).0, 500);
}

/// The place in which the check of one JSON value ends, and its fault.
fn last_place(json: &str, alone_bytes: usize) -> (Place, Option<String>) {
    let value = [b"\0\0\0\0\x04", json.as_bytes()].concat();
    let mut check = BatchCheck::new("json".into(), REPORT, batch(Codec::Zstd, &[&value]));
    let mut place = Place::THREAD;
    while let Err(stop) = check.run(&schemas(), place, || false) {
        assert_eq!(stop, Stop::Large);
        place = place.next(alone_bytes);
    }
    (place, check.into_faults().reported)
}

#[test]
fn a_value_gets_the_first_place_that_has_its_memory_and_its_steps() {
    const ALONE_BYTES: usize = 64 << 20;
    let numbers = |count: usize| format!("[{}0]", "0,".repeat(count));
    let text = |bytes: usize| format!("\"{}\"", ",".repeat(bytes));
    let larger = Place::THREAD.next(ALONE_BYTES);
    let alone = Place::Alone(ALONE_BYTES);
    assert_eq!(last_place(&numbers(10_000), ALONE_BYTES), (Place::THREAD, None));
    assert_eq!(last_place(&text(1 << 20), ALONE_BYTES), (Place::THREAD, None));
    assert_eq!(last_place(&numbers(100_000), ALONE_BYTES), (larger, None));
    assert_eq!(last_place(&numbers(1 << 19), ALONE_BYTES), (alone, None));
    let (place, fault) = last_place(&numbers(2 << 20), ALONE_BYTES);
    assert!(place == alone && fault.unwrap().ends_with("raise flowstone.memory.bytes"));
    assert!(last_place(&text(40 << 20), ALONE_BYTES).1.unwrap().contains("cannot be read"));
}
