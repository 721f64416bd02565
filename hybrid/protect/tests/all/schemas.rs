//! Avro and Protobuf. Other libraries have encoded the golden values, both before and after the rule.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flowstone_batch::BatchBuilder;
use flowstone_protect::{Cause, SchemaId, SchemaText, Schemas, decrypt};
use flowstone_types::{Offset, Timestamp};
use serde_json::Value;

use crate::common::{TOPIC, batch_of, has_secret, keys, protect, read, rule};

const ID: SchemaId = SchemaId::Number(7);
const AVRO: &str = "format=avro; keep=id, items[*].sku, labels.env; token=customer.id; mask=customer.card:last4, code, device";
const PROTOBUF: &str = "format=protobuf; keep=id, items[*].sku, labels.env, slots.-1.sku, pins, at; token=customer.id; mask=customer.card:last4, state, code";

fn schemas(id: SchemaId, schema_type: &str, texts: Vec<String>) -> Schemas {
    let mut schemas = Schemas::default();
    schemas.insert(id, Some(&SchemaText { schema_type: schema_type.to_owned(), texts }));
    schemas
}

/// The schemas, a value, and what leaves of it.
fn golden(format: &str, id: SchemaId) -> (Schemas, Vec<u8>, Vec<u8>) {
    let file = if format == "avro" {
        include_str!("../golden/avro.json")
    } else {
        include_str!("../golden/protobuf.json")
    };
    let file: Value = serde_json::from_str(file).unwrap();
    let bytes = |name: &str| STANDARD.decode(file[name].as_str().unwrap()).unwrap();
    let texts = serde_json::from_value(file["schemas"].clone()).unwrap();
    (schemas(id, &format.to_uppercase(), texts), bytes("value"), bytes("protected"))
}

fn apply(settings: &str, value: &[u8], schemas: &Schemas) -> Result<Vec<u8>, Cause> {
    Ok(protect(&rule(settings), value, schemas)?.value.unwrap().into())
}

#[test]
fn the_result_is_what_other_libraries_encode() {
    for (format, settings) in [("avro", AVRO), ("protobuf", PROTOBUF)] {
        let (schemas, value, protected) = golden(format, ID);
        assert_eq!(apply(settings, &value, &schemas), Ok(protected), "{format}");
        assert_eq!(apply(&format!("format={format}; keep=*"), &value, &schemas), Ok(value));
    }
}

#[test]
fn encrypted_fields_open_and_only_text_is_encrypted() {
    for format in ["avro", "protobuf"] {
        let (schemas, value, _) = golden(format, ID);
        let settings =
            format!("format={format}; keep=*; encrypt=notes, customer.email, labels.env");
        let record = protect(&rule(&settings), &value, &schemas).unwrap();
        assert!(!String::from_utf8_lossy(record.value.as_ref().unwrap()).contains("SECRET notes"));
        assert_eq!(decrypt(TOPIC, &record, &keys(), &schemas), Ok(Some(value.clone())));
        for path in ["id", "customer", "labels"] {
            let settings = format!("format={format}; keep=*; token={path}; on-error=drop");
            assert_eq!(apply(&settings, &value, &schemas), Err(Cause::NotText(path.to_owned())));
        }
        let masked = apply(&format!("format={format}; keep=; mask=*"), &value, &schemas).unwrap();
        assert!(!has_secret(&masked));
        assert_eq!(apply(&format!("format={format}; keep=*"), &masked, &schemas), Ok(masked));
    }
}

#[test]
fn an_avro_field_without_null_or_default_cannot_be_omitted() {
    let (schemas, value, _) = golden("avro", ID);
    let refused = apply("format=avro; keep=id; on-error=drop", &value, &schemas);
    assert_eq!(refused, Err(Cause::Required("customer".to_owned())));
}

#[test]
fn bytes_outside_the_schema_never_leave() {
    let (schemas, value, _) = golden("avro", ID);
    let longer = [&value[..], b"SECRET"].concat();
    assert_eq!(apply("format=avro; keep=*", &longer, &schemas), Err(Cause::Malformed("Avro")));
    assert!((0..value.len()).all(|len| apply(AVRO, &value[..len], &schemas).is_err()));

    // Field 15 is unknown, at the top and in the customer. Field 1 is known, but as a number.
    let (schemas, ..) = golden("protobuf", ID);
    let value = b"\0\0\0\0\x07\x02\x02\x7a\x06SECRET\x12\x08\x7a\x06SECRET\x0a\x06SECRET";
    assert_eq!(
        apply("format=protobuf; keep=*", value, &schemas).unwrap(),
        b"\0\0\0\0\x07\x02\x02\x12\0"
    );
}

#[test]
fn avro_blocks_are_read_item_by_item_and_within_limits() {
    let check = |schema: &str, payload: &[u8]| {
        let schemas = schemas(ID, "AVRO", vec![schema.to_owned()]);
        let value = apply("format=avro; keep=*", &[b"\0\0\0\0\x07", payload].concat(), &schemas)?;
        Ok(value[5..].to_vec())
    };
    // A block with a negative count and its size, then a block with a count.
    assert_eq!(
        check(r#"{"type":"array","items":"int"}"#, &[1, 2, 8, 2, 6, 0]),
        Ok(vec![4, 8, 6, 0])
    );
    let endless = [0xfe, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f, 0];
    assert_eq!(
        check(r#"{"type":"array","items":"null"}"#, &endless),
        Err(Cause::Malformed("Avro"))
    );
    assert_eq!(
        check(r#"{"type":"record","name":"A","fields":[{"name":"a","type":"A"}]}"#, &[]),
        Err(Cause::TooDeep)
    );
    assert!(matches!(check(r#""shop.Unknown""#, &[]), Err(Cause::Schema(_))));
}

#[test]
fn a_batch_asks_for_all_its_schemas_and_only_a_missing_one_is_dropped() {
    let (mut schemas, value, _) = golden("avro", ID);
    let batch = batch_of(&[b"\0\0\0\0\x08", &value, b"\0\0\0\0\x09"]);
    let rule = rule(&format!("{AVRO}; on-error=drop"));
    let needed = [SchemaId::Number(8), SchemaId::Number(9)];
    let refusal = rule.apply(TOPIC, &batch, &keys(), &schemas).unwrap_err();
    assert_eq!(refusal.cause, Cause::SchemasNeeded(needed.into()));
    for id in needed {
        schemas.insert(id, None);
    }
    assert_eq!(rule.apply(TOPIC, &batch, &keys(), &schemas).unwrap().dropped, 2);
    schemas.trim();
    assert_eq!(rule.apply(TOPIC, &batch, &keys(), &schemas), Err(refusal));
}

#[test]
fn the_framing_may_be_in_a_header() {
    let (schemas, value, protected) = golden("protobuf", SchemaId::Guid(5));
    let framing = [&[1][..], &5_u128.to_be_bytes(), &[2, 2]].concat();
    let apply = |framing: &[u8]| {
        let mut batch = BatchBuilder::new(Offset(0));
        let headers =
            [("__value_schema_id", Some(&b"SECRET"[..])), ("__value_schema_id", Some(framing))];
        batch.push(Timestamp(1), None, Some(&value[7..]), &headers);
        rule(PROTOBUF).apply(TOPIC, &batch.build(), &keys(), &schemas)
    };
    let record = read(&apply(&framing).unwrap().batch).remove(0);
    assert_eq!(record.value.unwrap(), protected[7..]);
    let headers: Vec<_> = record.headers.iter().map(|(_, value)| value).collect();
    assert_eq!(headers, [Some(&framing[..])]);
    assert!(apply(&[&framing[..], b"SECRET"].concat()).is_err());
}
