//! Keys and values as JSON. Confluent's serializers have written the golden values, and its deserializers their JSON.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flowstone_batch::{BatchBuilder, Record};
use flowstone_protect::{Cause, NotDecoded, Part, SchemaId, SchemaText, Schemas, Shown, decode};
use flowstone_types::{Offset, Timestamp};
use serde_json::Value;

use crate::common::read;
use crate::schemas::{ID, KARAPACE, schemas};

fn record(value: &[u8], header: Option<&[u8]>) -> Record {
    let mut batch = BatchBuilder::new(Offset(0));
    let headers: Vec<_> = header.iter().map(|id| ("__value_schema_id", Some(*id))).collect();
    batch.push(Timestamp(0), Some(value), Some(value), &headers);
    read(&batch.build()).remove(0)
}

/// A golden record, its schema, and its JSON.
struct Case {
    value: Vec<u8>,
    header: Option<Vec<u8>>,
    id: SchemaId,
    schema: SchemaText,
    json: Value,
}

impl Case {
    fn all() -> Vec<Self> {
        let file: Value =
            serde_json::from_str(include_str!("../golden/decoded/values.json")).unwrap();
        let bytes = |text: &Value| Some(STANDARD.decode(text.as_str()?).unwrap());
        let of = |case: &Value| {
            let value = bytes(&case["value"]).unwrap();
            let header = bytes(&case["headers"]["__value_schema_id"]);
            let first =
                decode(&record(&value, header.as_deref()), Part::Value, &Schemas::default());
            let Err(NotDecoded::SchemaNeeded(id)) = first else { panic!("{first:?}") };
            let kind = if matches!(id, SchemaId::Guid(_)) { "guids" } else { "ids" };
            let own = &file["registry"][format!("/schemas/{kind}/{id}")];
            let referred = own["references"].as_array().into_iter().flatten().map(|it| {
                let subject = it["subject"].as_str().unwrap().replace('/', "%2F");
                &file["registry"][format!("/subjects/{subject}/versions/1")]
            });
            let texts = referred.chain([own]).map(|it| it["schema"].as_str().unwrap().to_owned());
            let schema_type = own["schemaType"].as_str().unwrap_or("AVRO").to_owned();
            let schema = SchemaText { schema_type, texts: texts.collect(), names: Vec::new() };
            Self { value, header, id, schema, json: case["json"].clone() }
        };
        file["cases"].as_array().unwrap().iter().map(of).collect()
    }

    fn schemas(&self) -> Schemas {
        schemas(self.id, &self.schema.schema_type, self.schema.texts.clone())
    }

    fn decode(&self, value: &[u8], schemas: &Schemas) -> Result<Value, NotDecoded> {
        let json = decode(&record(value, self.header.as_deref()), Part::Value, schemas)?.json;
        Ok(serde_json::from_str(&json).expect(&json))
    }
}

/// The JSON of a value of the schema 7, or why it has none.
fn decoded(schema_type: &str, schema: &str, payload: &[u8]) -> Result<String, NotDecoded> {
    shown(schema_type, schema, payload).map(|it| it.json)
}

fn shown(schema_type: &str, schema: &str, payload: &[u8]) -> Result<Shown, NotDecoded> {
    let record = record(&[b"\0\0\0\0\x07", payload].concat(), None);
    decode(&record, Part::Value, &schemas(ID, schema_type, vec![schema.to_owned()]))
}

fn cause(result: Result<String, NotDecoded>) -> Cause {
    match result {
        Err(NotDecoded::Invalid { cause, .. }) => cause,
        other => panic!("{other:?}"),
    }
}

#[test]
fn values_are_what_confluents_deserializers_read() {
    let cases = Case::all();
    assert_eq!(cases.len(), 11);
    for case in cases {
        assert_eq!(case.decode(&case.value, &case.schemas()).as_ref(), Ok(&case.json));
        if case.schema.schema_type == "PROTOBUF" {
            let texts = [
                include_str!("../golden/decoded/customer.proto"),
                include_str!("../golden/decoded/order.proto"),
            ];
            let of_texts = schemas(case.id, "PROTOBUF", texts.map(str::to_owned).into());
            let decoded = case.decode(&case.value, &of_texts);
            if case.json.get("sku").is_some() {
                // It is nested beside maps. Serializers differ in whether its index counts them.
                assert!(decoded.unwrap_err().to_string().contains("its position among the maps"));
            } else {
                assert_eq!(decoded, Ok(case.json));
            }
        }
    }
}

#[test]
fn the_index_of_a_nested_message_may_leave_out_the_maps() {
    let text = r#"syntax = "proto3";
        message M { map<string, string> m = 1; message A { string a = 1; } message B { bool b = 1; } }"#;
    let schema = flowstone_formats::Schema::compile(flowstone_formats::Format::Protobuf, text, &[]);
    let descriptor = schema.unwrap().serialized().unwrap();
    // The indexes are 0 and 1. Python's serializer means A, and JavaScript's means B.
    let decode = |value: &[u8]| decoded("PROTOBUF", &descriptor, &[b"\x04\0\x02", value].concat());
    assert_eq!(decode(b"\x0a\x01x").unwrap(), r#"{"a":"x"}"#);
    assert_eq!(decode(b"\x08\x01").unwrap(), r#"{"b":true}"#);
}

#[test]
fn what_is_decoded_from_protobuf_encodes_to_an_equal_value() {
    let names = ["Order", "Order", "Order.Item", "shop.Outer.Middle.Numbers", "Known"];
    let cases = Case::all().into_iter().filter(|it| it.schema.schema_type == "PROTOBUF");
    for (case, name) in cases.zip(names) {
        let [text, own] = &case.schema.texts[..] else { panic!("one reference") };
        let references = [flowstone_formats::Reference { name: "customer.proto", text }];
        let format = flowstone_formats::Format::Protobuf;
        let schema = flowstone_formats::Schema::compile(format, own, &references).unwrap();
        let value = schema.encode(&case.json.to_string(), Some(name)).unwrap();
        let record = record(&[b"\0\0\0\0\x07", &value[..]].concat(), None);
        let json = decode(&record, Part::Value, &schemas(ID, "PROTOBUF", case.schema.texts));
        assert_eq!(serde_json::from_str::<Value>(&json.unwrap().json).unwrap(), case.json);
    }
}

#[test]
fn a_proto_file_of_an_edition_is_decoded() {
    let schema = r#"edition = "2023"; option features.field_presence = IMPLICIT; message M { reserved old; int32 a = 1; }"#;
    assert_eq!(decoded("PROTOBUF", schema, b"\0\x08\x07").unwrap(), r#"{"a":7}"#);
}

#[test]
fn a_damaged_value_gives_json_or_a_reason() {
    for case in Case::all() {
        let schemas = case.schemas();
        for at in 0..case.value.len() {
            let cut = case.decode(&case.value[..at], &schemas);
            assert_ne!(cut.as_ref(), Ok(&case.json));
            for byte in [0, 0x7f, 0xff, case.value[at] ^ 1] {
                let mut changed = case.value.clone();
                changed[at] = byte;
                drop(case.decode(&changed, &schemas));
            }
        }
    }
}

#[test]
fn the_reason_names_the_schema_and_the_field() {
    let avro = r#"{"type":"record","name":"R","fields":[{"name":"a","type":"int"},{"name":"b","type":"string"}]}"#;
    let proto = "message M { M m = 1; string s = 2; }";
    for (result, why) in [
        (decoded("AVRO", avro, b"\x02\xfe\xff\xff\xff\x7fx"), "Avro (schema 7, field b)"),
        (decoded("PROTOBUF", proto, b"\0\x0a\x03\x12\x01\xff"), "Protobuf (schema 7, field s)"),
        (decoded("PROTOBUF", proto, b"\x02\x02"), "Protobuf (schema 7)"),
        (decoded("JSON", "{}", b"{\"a\":"), "JSON (schema 7)"),
    ] {
        assert_eq!(result.unwrap_err().to_string(), format!("the value is not valid {why}"));
    }
    assert!(matches!(cause(decoded("AVRO", "\"Missing\"", b"")), Cause::Schema(_)));
}

#[test]
fn only_a_positive_id_is_looked_up() {
    let mut schemas = Schemas::default();
    schemas.insert(ID, None);
    let of = |bytes: &[u8], part| decode(&record(bytes, None), part, &schemas).unwrap_err();
    for other in [&b""[..], b"text", b"\0\0\0\x07", &7_u64.to_be_bytes(), b"\0\x80\0\0\x07"] {
        assert_eq!(of(other, Part::Value), NotDecoded::NotFramed);
    }
    assert_eq!(of(b"\0\0\0\0\x07", Part::Value), NotDecoded::NoSuchSchema(ID));
    assert_eq!(of(b"\0\0\0\0\x07", Part::Key), NotDecoded::SchemaNeeded(SchemaId::OfKey(7)));
}

#[test]
fn nesting_and_growth_have_limits() {
    let list = r#"{"type":"record","name":"R","fields":[{"name":"next","type":["null","R"]}]}"#;
    let links = |count| [vec![2; count], vec![0]].concat();
    assert!(decoded("AVRO", list, &links(60)).is_ok());
    assert_eq!(cause(decoded("AVRO", list, &links(100_000))), Cause::TooDeep);
    let endless = r#"{"type":"record","name":"R","fields":[{"name":"r","type":"R"}]}"#;
    assert_eq!(cause(decoded("AVRO", endless, b"")), Cause::TooDeep);
    let nulls = r#"{"type":"array","items":"null"}"#;
    assert_eq!(decoded("AVRO", nulls, b"\x03\0\x02\0").unwrap(), "[null,null,null]");
    assert_eq!(
        cause(decoded("AVRO", nulls, b"\xfe\xff\xff\xff\xff\xff\xff\x7f\0")),
        Cause::JsonTooLong
    );

    let within = |head: &[u8], count| {
        let nested = (0..count).fold(Vec::new(), |inner: Vec<u8>, _| {
            [head, &[inner.len() as u8 | 0x80, (inner.len() >> 7) as u8], &inner].concat()
        });
        [vec![0], nested].concat()
    };
    let message = "message M { M m = 1; }";
    assert!(decoded("PROTOBUF", message, &within(b"\x0a", 128)).is_ok());
    assert_eq!(cause(decoded("PROTOBUF", message, &within(b"\x0a", 129))), Cause::TooDeep);
    let any = "package google.protobuf; message Any { string type_url = 1; bytes value = 2; }";
    let anys = within(b"\x0a\x14/google.protobuf.Any\x12", 200);
    assert_eq!(cause(decoded("PROTOBUF", any, &anys)), Cause::TooDeep);
}

#[test]
fn a_value_outside_its_logical_type_is_shown_as_its_plain_type() {
    let of = |of: &str, logical: &str, payload: &[u8]| {
        decoded("AVRO", &format!(r#"{{"type":{of},"logicalType":{logical}}}"#), payload).unwrap()
    };
    let largest = b"\xfe\xff\xff\xff\xff\xff\xff\xff\xff\x01";
    for logical in ["\"date\"", "\"time-millis\"", "\"timestamp-millis\"", "\"other\""] {
        assert_eq!(of("\"long\"", logical, largest), i64::MAX.to_string());
    }
    assert_eq!(
        of("\"long\"", "\"timestamp-nanos\"", largest),
        "\"2262-04-11T23:47:16.854775807Z\""
    );
    let fixed = r#""fixed","name":"F","size":1"#;
    assert_eq!(of(fixed, r#""decimal","scale":4000000000"#, b"\xff"), "\"-1E-4000000000\"");
    assert_eq!(of(fixed, "\"uuid\"", b"\xff"), "\"/w==\"");
}

#[test]
fn repeated_items_of_protobuf_are_merged() {
    let schema = "message M { int32 a = 1; M m = 2; repeated int32 r = 3; oneof o { int32 x = 4; int32 y = 5; } map<string, int32> t = 6; Lost l = 7; }";
    for (payload, json) in [
        (&b"\x18\x01\x08\x01\x1a\x02\x02\x03\x08\x02"[..], r#"{"a":2,"r":[1,2,3]}"#),
        (b"\x12\x02\x08\x01\x12\x02\x18\x05", r#"{"m":{"a":1,"r":[5]}}"#),
        (b"\x28\x01\x20\x02", r#"{"x":2}"#),
        (b"\x32\x02\x10\x01\x32\x02\x10\x02", r#"{"t":{"":2}}"#),
        (b"\x40\x01\x0a\x01x\x3a\x01\xff", r#"{"l":"/w=="}"#),
    ] {
        assert_eq!(decoded("PROTOBUF", schema, &[b"\0", payload].concat()).unwrap(), json);
    }
    for schema in KARAPACE {
        let tags = decoded("PROTOBUF", schema, b"\0\x1a\x06\x0a\x01k\x12\x01v");
        assert_eq!(tags.unwrap(), r#"{"tags":{"k":"v"}}"#);
    }
}

#[test]
fn a_scale_that_is_no_number_is_not_zero() {
    let of = |scale: &str| {
        let schema = format!(r#"{{"type":"bytes","logicalType":"decimal","scale":{scale}}}"#);
        decoded("AVRO", &schema, b"\x04\x0f\xda").unwrap()
    };
    assert_eq!(["\"2\"", "\"two\"", "2.5"].map(of), ["\"40.58\"", "\"D9o=\"", "\"D9o=\""]);
}

#[test]
fn googles_common_types_need_no_reference() {
    let schema = "message M { google.type.Decimal d = 1; google.type.Interval i = 2; google.type.PhoneNumber p = 3; }";
    let payload = b"\0\x0a\x07\x0a\x0519.90\x12\x04\x12\x02\x08\x01\x1a\x05\x12\x03\x12\x017";
    let json = r#"{"d":{"value":"19.90"},"i":{"end_time":"1970-01-01T00:00:01Z"},"p":{"short_code":{"number":"7"}}}"#;
    let expected = Shown { json: json.to_owned(), ..Shown::default() };
    assert_eq!(shown("PROTOBUF", schema, payload), Ok(expected));
}

#[test]
fn what_is_not_shown_as_stored_has_a_warning() {
    for (kind, schema, payload, json, warning) in [
        ("AVRO", "\"int\"", &b"\x02\0\0"[..], "1", "2 bytes after"),
        ("JSON", "{}", br#"[NaN,-Infinity,"\" NaN"]"#, r#"["NaN","-Infinity","\" NaN"]"#, "NaN"),
        ("PROTOBUF", "message M { Lost l = 1; }", b"\0\x0a\0", r#"{"l":""}"#, "the type Lost"),
    ] {
        let shown = shown(kind, schema, payload).unwrap();
        assert_eq!(shown.json, json);
        assert!(shown.warning.is_some_and(|it| it.contains(warning)), "{kind}");
    }
}

#[test]
fn one_of_several_types_is_named() {
    let record = |name| format!(r#"{{"type":"record","name":"a.{name}","fields":[]}}"#);
    let types = |kind, schema: &str, payload: &[u8]| shown(kind, schema, payload).unwrap().types;
    let events = format!("[{},{}]", record("Opened"), record("Closed"));
    assert_eq!(types("AVRO", &events, b"\0"), ["a.Opened"]);
    assert_eq!(types("AVRO", &events, b"\x02"), ["a.Closed"]);
    assert!(types("AVRO", &format!("[\"null\",{}]", record("Only")), b"\x02").is_empty());
    let messages = "package a; message Opened {} message Closed {}";
    assert_eq!(types("PROTOBUF", messages, b"\x02\x02"), ["a.Closed"]);
    assert!(types("PROTOBUF", "message Only {}", b"\0").is_empty());
}
