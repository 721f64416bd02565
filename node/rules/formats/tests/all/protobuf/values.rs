//! Validating and encoding.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flowstone_random::Random;
use prost_reflect::{DescriptorPool, DynamicMessage};

use super::{LEGACY, ORDER, compile, first};

#[test]
fn a_refusal_names_the_field() {
    let order = compile(ORDER);
    let legacy = compile(LEGACY);
    let valid: [(_, &[u8]); 3] = [
        (
            &order,
            b"\x08\x01\x18\x63\x12\0\x45\0\0\0\0\x42\x04\0\0\0\0\x4a\x01\xff\x2a\x03\x0a\x01\x02",
        ),
        (&legacy, b"\x08\x01\x18\x02\x23\x2a\x01a\x24\xa2\x06\x01r"),
        (&order, b""),
    ];
    for (schema, bytes) in valid {
        assert_eq!(schema.validate(first(bytes)), Ok(()));
    }
    let invalid: [(_, &[u8], _, _); 14] = [
        (&order, b"\x78\x01", "", "shop.v1.Order does not declare"),
        (&order, b"\0", "", "does not declare"),
        (&order, b"\x0a\0", "id", "wire type"),
        (&order, b"\x08\x80", "id", "bytes end"),
        (&order, b"\x42\x03\0\0\0", "codes[]", "bytes end"),
        (&order, b"\x12\x03\x0a\x01\xff", "items[].sku", "UTF-8"),
        (&order, b"\x22\x07\x0a\x01k\x12\x02\x08\x01", "by_name.*.sku", "wire type"),
        (&order, b"\x3a\x02\x18\x01", "created_at", "google.protobuf.Timestamp does not declare"),
        (&legacy, b"", "id", "required"),
        (&legacy, b"\x08\x01\x18\x03", "color", "no value of Color"),
        (&legacy, b"\x08\x01\x23\x24", "line[].text", "required"),
        (&legacy, b"\x08\x01\x23\x2a\0", "line[]", "bytes end"),
        (&legacy, b"\x08\x01\x24", "line[]", "wire type"),
        (&legacy, b"\x08\x01\xa8\x06\x01", "", "does not declare"),
    ];
    for (schema, bytes, field, cause) in invalid {
        let error = schema.validate(first(bytes)).unwrap_err();
        assert!(error.field == field && error.cause.contains(cause), "{bytes:?}: {error}");
    }
}

#[test]
fn json_is_encoded_as_by_a_serializer() {
    let order = compile(ORDER);
    let legacy = compile(LEGACY);
    let cases: [(_, _, &[u8]); 6] = [
        (&order, r#"{"state":"NEW","id":"0","photo":"","card":null,"codes":[]}"#, b"\x18\0"),
        (
            &order,
            r#"{"codes":[1,"2"],"ID":1e1,"photo":"_w"}"#,
            b"\x08\x0a\x42\x08\x01\0\0\0\x02\0\0\0\x4a\x01\xff",
        ),
        (
            &order,
            r#"{"note":{"marks":[-1,1]},"flags":{"0":true}}"#,
            b"\x2a\x04\x08\x01\x08\x02\x52\x04\x08\0\x10\x01",
        ),
        (
            &order,
            r#"{"createdAt":"1970-01-01T01:00:02.000000003+01:00"}"#,
            b"\x3a\x04\x08\x02\x10\x03",
        ),
        (&order, r#"{"by_name":{"k":{}}}"#, b"\x22\x05\x0a\x01k\x12\0"),
        (
            &legacy,
            r#"{"id":0,"line":[{"text":"a"}],"[remark]":"r"}"#,
            b"\x08\0\x23\x2a\x01a\x24\xa2\x06\x01r",
        ),
    ];
    for (schema, json, bytes) in cases {
        assert_eq!(schema.encode(json, None).unwrap(), [b"\0", bytes].concat(), "{json}");
    }
    for (schema, json, why) in [
        (&order, r#"{"items":[{"skew":1}]}"#, "field items: shop.v1.Order.Item has no field skew"),
        (&order, r#"{"id":1,"ID":1}"#, "the field id is given twice"),
        (&order, r#"{"card":"","note":{}}"#, "two fields of the oneof payment are given"),
        (&order, r#"{"codes":[-1]}"#, "field codes: the JSON is no value of fixed32"),
        (&order, r#"{"id":1.5}"#, "field id: the JSON is no value of int64"),
        (
            &order,
            r#"{"items":[{"price":1e999}]}"#,
            "field items.price: the JSON is no value of double",
        ),
        (&order, r#"{"state":"GONE"}"#, "field state: the JSON is no value of State"),
        (
            &order,
            r#"{"created_at":"1970-01-01T00:00:00"}"#,
            "field created_at: the JSON is no value of google.protobuf.Timestamp",
        ),
        (&legacy, "{}", "field id: the required field is missing"),
    ] {
        assert_eq!(schema.encode(json, None).unwrap_err().0, why);
    }
    for name in ["Lost", "Order.ByNameEntry", "google.protobuf.Empty", "State"] {
        assert!(
            order.encode("{}", Some(name)).unwrap_err().0.contains("does not declare the message")
        );
    }
}

#[test]
fn an_independent_parser_reads_each_valid_value() {
    let schema = compile(ORDER);
    let mut pool = DescriptorPool::global();
    pool.decode_file_descriptor_proto(&STANDARD.decode(schema.serialized().unwrap()).unwrap()[..])
        .unwrap();
    let message = pool.get_message_by_name("shop.v1.Order").unwrap();
    let json = r#"{"id":300,"items":[{"sku":"Köln","price":1}],"by_name":{"k":{"sku":"s"}},"note":{"marks":[1]},"codes":[7],"flags":{"1":true}}"#;
    let value = schema.encode(json, None).unwrap().split_off(1);
    let mut random = Random::new(1);
    let mut valid = 0;
    for _ in 0..5000 {
        let mut bytes = value[..value.len() - random.below(2) * random.below(value.len())].to_vec();
        let at = random.below(bytes.len());
        bytes[at] ^= 1 << random.below(8);
        let parsed = DynamicMessage::decode(message.clone(), &bytes[..]);
        match schema.validate(first(&bytes)) {
            Ok(()) => {
                valid += 1;
                assert_eq!(parsed.unwrap().unknown_fields().count(), 0);
            }
            // That parser keeps unknown fields, and does not check the wire type of a map.
            Err(why) => assert!(
                parsed.is_err()
                    || why.cause.contains("does not declare")
                    || why.cause.ends_with("Entry"),
                "{why}"
            ),
        }
        let mut changed = json.as_bytes().to_vec();
        changed[random.below(json.len())] = *random.pick(b"{}[]\":,0-e.n");
        drop(schema.encode(&String::from_utf8_lossy(&changed), None));
    }
    assert!(valid > 500, "{valid}");
}
