//! What `decode` prints of an Avro value, flowstone-formats encodes again.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flowstone_formats::{Format, Reference, Schema};
use flowstone_protect::{Part, decode};
use flowstone_random::Random;
use serde_json::Value;

use crate::common::{batch_of, read};
use crate::schemas::{ID, schemas};

/// The last text is the schema.
fn decoded(texts: &[&str], payload: &[u8]) -> String {
    let record = read(&batch_of(&[&[b"\0\0\0\0\x07", payload].concat()])).remove(0);
    let schemas = schemas(ID, "AVRO", texts.iter().map(ToString::to_string).collect());
    decode(&record, Part::Value, &schemas).unwrap().json
}

#[test]
fn the_values_of_confluents_serializer_are_encoded_again() {
    let file: Value = serde_json::from_str(include_str!("../golden/decoded/values.json")).unwrap();
    let text = |path: &str| file["registry"][path]["schema"].as_str().unwrap();
    let customer = text("/subjects/crm%2Fcustomer/versions/1");
    for topic in ["avro", "avro-types", "avro-string", "avro-bytes"] {
        let case = file["cases"].as_array().unwrap().iter().find(|it| it["topic"] == topic);
        let value = STANDARD.decode(case.unwrap()["value"].as_str().unwrap()).unwrap();
        let own = text(&format!("/schemas/ids/{}", value[4]));
        let references = [Reference { name: "crm.Customer", text: customer }];
        let schema = Schema::compile(Format::Avro, own, &references).unwrap();
        let json = decoded(&[customer, own], &value[5..]);
        let encoded = schema.encode(&json, None).unwrap();
        assert_eq!(decoded(&[customer, own], &encoded), json);
        // Python writes the decimal -1.28 in two bytes, and Java in one.
        assert!(encoded == value[5..] || topic == "avro-types" && encoded.len() == value.len() - 6);
    }
}

#[test]
fn random_values_of_each_logical_type_are_encoded_to_the_same_text() {
    let mut random = Random::new(1);
    let times = ["time", "timestamp", "local-timestamp"].into_iter().flat_map(|kind| {
        ["millis", "micros", "nanos"].map(|unit| format!(r#""long","logicalType":"{kind}-{unit}""#))
    });
    let others = [
        r#""int","logicalType":"date""#,
        r#""float""#,
        r#""double""#,
        r#""bytes","logicalType":"decimal","scale":3"#,
        r#""bytes","logicalType":"decimal","scale":-4000000000"#,
        r#""bytes","logicalType":"big-decimal""#,
        r#""fixed","name":"F","size":9,"logicalType":"decimal","scale":30"#,
        r#""fixed","name":"F","size":513,"logicalType":"decimal""#,
        r#""fixed","name":"F","size":16,"logicalType":"uuid""#,
    ];
    for of in times.chain(others.map(str::to_owned)) {
        let text = format!(r#"{{"type":{of}}}"#);
        let schema = Schema::compile(Format::Avro, &text, &[]).unwrap();
        for _ in 0..100 {
            // Small first bytes make short lengths and times within their range.
            let len = random.below(9) as u8;
            let start =
                if of.contains("big") { vec![2 * len + 6, 2 * len + 2] } else { vec![2 * len + 2] };
            let mut bytes: Vec<_> = (0..513).map(|_| random.bits() as u8).collect();
            if of.contains("bytes") {
                bytes[usize::from(len) + 1] &= 0x7f;
                bytes.splice(..0, start);
            } else if of.contains("long") || of.contains("int") {
                let last = usize::from(if of.contains("int") { len % 4 } else { len });
                bytes[..last].iter_mut().for_each(|byte| *byte |= 0x80);
                bytes[last] &= 0x7f;
            }
            let json = decoded(&[&text], &bytes);
            let encoded = schema.encode(&json, None).unwrap_or_else(|why| panic!("{why}: {json}"));
            assert_eq!(decoded(&[&text], &encoded), json, "{text}");
        }
    }
}

#[test]
fn a_branch_is_named_only_if_another_would_be_encoded() {
    let cases: &[(&str, &[u8], &str)] = &[
        (r#"["null","long"]"#, b"\x02\x02", "1"),
        (r#"["null","long"]"#, b"\0", r#"{"@null":null}"#),
        (r#"["int","long"]"#, b"\0\x02", "1"),
        (r#"["int","long"]"#, b"\x02\x02", r#"{"@long":1}"#),
        (r#"["float","double"]"#, b"\x02\x9a\x99\x99\x99\x99\x99\xb9\x3f", r#"{"@double":0.1}"#),
        (r#"["string","bytes"]"#, b"\x02\x02\xff", r#"{"@bytes":"/w=="}"#),
        (
            r#"["string",{"type":"enum","name":"a.E","symbols":["X"]}]"#,
            b"\x02\0",
            r#"{"@a.E":"X"}"#,
        ),
        (
            r#"["string",{"type":"map","values":"string"}]"#,
            b"\x02\x02\x0cstring\0\0",
            r#"{"@map":{"string":""}}"#,
        ),
        (
            r#"["null",{"type":"map","values":["null","int"]}]"#,
            b"\x02\x02\x0a@null\0\0",
            r#"{"@map":{"@null":null}}"#,
        ),
        (r#"["null",{"type":"map","values":"int"}]"#, b"\x02\x02\x08@map\x02\0", r#"{"@map":1}"#),
        (
            r#"{"type":"array","items":["null","int","long"]}"#,
            b"\x06\0\x02\x02\x04\x02\0",
            r#"[null,1,{"@long":1}]"#,
        ),
    ];
    for (text, bytes, json) in cases {
        assert_eq!(decoded(&[text], bytes), *json);
        let schema = Schema::compile(Format::Avro, text, &[]).unwrap();
        assert_eq!(schema.encode(json, None).as_deref(), Ok(*bytes), "{json}");
    }
}

#[test]
fn one_of_two_like_records_has_its_name_beside_the_json() {
    let record = |name| {
        format!(r#"{{"type":"record","name":"{name}","fields":[{{"name":"id","type":"int"}}]}}"#)
    };
    let text = format!("[{},{}]", record("Opened"), record("Closed"));
    assert_eq!(decoded(&[&text], b"\x02\x02"), r#"{"id":1}"#);
    let schema = Schema::compile(Format::Avro, &text, &[]).unwrap();
    assert_eq!(schema.encode(r#"{"id":1}"#, Some("Closed")).unwrap(), b"\x02\x02");
}
