use bytes::Bytes;
use flowstone_batch::{BatchBuilder, BatchHeader, Codec, ControlType, EndTxnMarker, crc_ok};
use flowstone_protect::{Cause, Comparison, Keys, Protected, Refusal, SchemaId, Schemas};
use flowstone_types::{LeaderEpoch, Offset, ProducerId, Timestamp};

use crate::common::{TOPIC, batch_of, keys, protect, read, rule};
use crate::schemas::schemas;

fn apply(settings: &str, batch: &Bytes) -> Result<Protected, Refusal> {
    rule(settings).apply(TOPIC, batch, &keys(), &Schemas::default())
}

#[test]
fn a_dropped_record_leaves_a_gap_and_the_header_stays() {
    for codec in Codec::ALL {
        let batch =
            BatchBuilder::new(Offset(100)).compressed(codec, None).leader_epoch(LeaderEpoch(3));
        let mut batch = batch.producer(ProducerId(9), 2, 50).transactional();
        for (time, value) in [(5, "broken"), (9, r#"{"a":1,"b":2}"#), (7, "{}"), (8, "broken")] {
            batch.push(Timestamp(time), None, Some(value.as_bytes()), &[]);
        }
        let batch = batch.build();
        let refusal = Refusal { offset: Offset(100), cause: Cause::Malformed("JSON") };
        assert_eq!(apply("keep=a", &batch), Err(refusal));
        let Protected { batch: new, dropped } = apply("keep=a; on-error=drop", &batch).unwrap();
        let places: Vec<_> = read(&new).iter().map(|it| (it.offset.0, it.timestamp.0)).collect();
        assert_eq!((places, dropped, crc_ok(&new)), (vec![(101, 9), (102, 7)], 2, true));
        let old = BatchHeader::parse(&batch).unwrap();
        let new = BatchHeader::parse(&new).unwrap();
        assert_eq!(new, BatchHeader { count: 2, length: new.length, crc: new.crc, ..old });
    }
    let empty = apply("keep=a; on-error=drop", &batch_of(&[b"x", b"y"])).unwrap().batch;
    let header = BatchHeader::parse(&empty).unwrap();
    assert_eq!((header.count, header.last_offset()), (0, Offset(101)));
}

#[test]
fn keys_and_headers_leave_only_if_named_and_tombstones_pass() {
    let mut batch = BatchBuilder::new(Offset(0));
    batch.push(Timestamp(1), Some(b"42"), None, &[("trace", Some(b"1")), ("user", Some(b"2"))]);
    let batch = batch.build();
    let seen = |settings| {
        let record = read(&apply(settings, &batch).unwrap().batch).remove(0);
        assert_eq!(record.value, None);
        (record.key, record.headers.iter().map(|(name, _)| name.to_vec()).collect::<Vec<_>>())
    };
    assert_eq!(seen("keep=*"), (None, vec![]));
    assert_eq!(
        seen("keep=*; key=keep; headers=trace"),
        (Some("42".into()), vec![b"trace".to_vec()])
    );
    let (token, headers) = seen("keep=*; key=token; headers=*");
    let field = protect(&rule("keep=; token=id"), br#"{"id":42}"#, &Schemas::default()).unwrap();
    assert_eq!(field.value.unwrap(), [&br#"{"id":""#[..], &token.unwrap(), br#""}"#].concat());
    assert_eq!(headers.len(), 2);
}

#[test]
fn markers_pass_unchanged() {
    let mut marker = BatchBuilder::new(Offset(7)).producer(ProducerId(9), 2, -1).transactional();
    marker.push_control(
        Timestamp(1),
        ControlType::Commit,
        &EndTxnMarker { coordinator_epoch: 1 }.value(),
    );
    let marker = marker.build();
    assert_eq!(apply("keep=a", &marker).unwrap().batch, marker);
}

#[test]
fn damage_and_missing_keys_are_never_dropped() {
    let batch = batch_of(&[br#"{"a":"x"}"#]);
    let mut damaged = batch.to_vec();
    damaged[batch.len() - 4] = b'y';
    for bytes in [damaged, batch.repeat(2)] {
        assert_eq!(
            apply("keep=a; on-error=drop", &bytes.into()).unwrap_err().cause,
            Cause::Checksum
        );
    }
    for settings in ["keep=; token=a; on-error=drop", "keep=; encrypt=a; on-error=drop"] {
        let refused = rule(settings).apply(TOPIC, &batch, &Keys::default(), &Schemas::default());
        assert_eq!(refused.unwrap_err().cause, Cause::NoKeys);
    }
}

#[test]
fn a_kept_key_keeps_the_header_with_its_schema() {
    let headers = |settings, framing: &[u8]| {
        let mut batch = BatchBuilder::new(Offset(0));
        batch.push(Timestamp(1), Some(b"\x08anna"), None, &[("__key_schema_id", Some(framing))]);
        read(&apply(settings, &batch.build()).unwrap().batch)[0].headers.len()
    };
    assert_eq!(headers("keep=a; key=keep", &[1; 17]), 1);
    assert_eq!(headers("keep=a; key=keep", b"\0\0\0\0\x07\0"), 1);
    assert_eq!(headers("keep=a; key=keep", b"\0\0\0\0\x07SECRET"), 0);
    assert_eq!(headers("keep=a; key=token", &[1; 17]), 0);
}

#[test]
fn a_key_with_a_format_has_the_token_of_its_text() {
    let key = |format: &str, schema: &str, key: &[u8]| {
        let mut batch = BatchBuilder::new(Offset(0));
        batch.push(Timestamp(1), Some(key), None, &[]);
        let schemas = schemas(SchemaId::OfKey(7), &format.to_uppercase(), vec![schema.to_owned()]);
        let rule = rule(&format!("keep=a; key=token; key-format={format}"));
        let applied = rule.apply(TOPIC, &batch.build(), &keys(), &schemas).map_err(|it| it.cause);
        applied.map(|it| read(&it.batch).remove(0).key.unwrap().to_vec())
    };
    let token = key("raw", "", b"anna").unwrap();
    let with = |before: &[u8], after: &[u8]| Ok([before, &token, after].concat());
    let record = r#"{"type":"record","name":"K","fields":[{"name":"id","type":"string"}]}"#;
    for schema in [r#""string""#, record] {
        assert_eq!(key("avro", schema, b"\0\0\0\0\x07\x08anna"), with(b"\0\0\0\0\x07\x40", b""));
    }
    let message = key("protobuf", "message K { string id = 1; }", b"\0\0\0\0\x07\0\x0a\x04anna");
    assert_eq!(message, with(b"\0\0\0\0\x07\0\x0a\x20", b""));
    assert_eq!(key("json", "", br#"{"id":"anna"}"#), with(br#"{"id":""#, br#""}"#));
    assert_eq!(key("avro", r#""long""#, b"\0\0\0\0\x07\x02"), Err(Cause::KeyNotText));
    assert_eq!(key("avro", record, b"anna"), Err(Cause::MalformedKey));
}

#[test]
fn a_copy_is_compared_with_the_result_of_the_rule() {
    use Comparison::{Different, Dropped, Equal};
    let settings = "keep=a; encrypt=b, c; on-error=drop";
    let none = Schemas::default();
    let compare = |original: &[u8], copy: Option<(&str, &[u8])>| {
        let copy = copy.map(|(settings, value)| protect(&rule(settings), value, &none).unwrap());
        let pair = (&read(&batch_of(&[original]))[0], copy.as_ref());
        rule(settings).compare(TOPIC, pair, &keys(), &none).unwrap()
    };
    let value = br#"{"a":1,"b":2,"c":3}"#;
    assert_eq!(compare(value, Some((settings, value))), Equal);
    assert_eq!(compare(value, Some(("keep=a; encrypt=b, c; padding=0", value))), Equal);
    assert_eq!(compare(value, Some((settings, br#"{"a":1,"b":2,"c":4}"#))), Different);
    assert_eq!(compare(value, Some(("keep=a, b; encrypt=c", value))), Different);
    assert_eq!(compare(value, Some(("keep=*", value))), Different);
    assert_eq!([compare(value, None), compare(b"broken", None)], [Different, Dropped]);
}
