use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flowstone_protect::{Cause, Comparison, Keys, NotOpened, Schemas, decrypt};
use serde_json::Value;

use crate::common::{TOPIC, batch_of, keys, protect, read, rule};
use crate::schemas::{ID, golden, schemas};

fn with_one_field() -> Schemas {
    let schema = r#"{"type":"record","name":"R","fields":[{"name":"a","type":"bytes"}]}"#;
    schemas(ID, "AVRO", vec![schema.to_owned()])
}

/// The length of the encrypted value, which must open again.
fn length(settings: &str, value: &[u8]) -> usize {
    let rule = rule(&format!("keep=; encrypt=a; {settings}"));
    let schemas = with_one_field();
    let record = protect(&rule, value, &schemas).unwrap();
    assert_eq!(decrypt(TOPIC, &record, &keys(), &schemas), Ok(Some(value.to_vec())));
    record.value.unwrap().len()
}

#[test]
fn the_length_does_not_tell_a_short_value() {
    let json = |settings, text: &str| length(settings, format!(r#"{{"a":{text}}}"#).as_bytes());
    let values = ["true", "false", "7", r#""waiting for the customer's confirmation ""#];
    assert_eq!(values.map(|text| json("format=json", text)), [165; 4]);
    assert_eq!(json("padding=500", "7"), json("padding=500", &"7".repeat(500)));
    let avro = |settings, bytes: &[u8]| {
        length(settings, &[&[0, 0, 0, 0, 7, 2 * bytes.len() as u8], bytes].concat())
    };
    let values: [&[u8]; 4] = [b"", b"paid ", b"\x80\0", &[0; 63]];
    assert_eq!(values.map(|bytes| avro("format=avro", bytes)), [164; 4]);
    assert_eq!(avro("format=avro; padding=0", b"paid"), 84);
}

/// Python's `hmac` and `cryptography` have made this text by the description in docs/formats.md.
#[test]
fn the_padded_format_is_the_documented_one() {
    let text =
        "fs2.0000002a.AAECAwQFBgcICQoLDA0ODwABAgMEBQYHCAkKC1AtRYvZC2E3nW526SoZJBN6SEgiMP1BKQ";
    let open = |text: &str| {
        let value = [&[0, 0, 0, 0, 7, 2 * text.len() as u8, 1], text.as_bytes()].concat();
        decrypt(TOPIC, &read(&batch_of(&[&value]))[0], &keys(), &with_one_field())
    };
    assert_eq!(open(text), Ok(Some(b"\0\0\0\0\x07\x08text".to_vec())));
    assert_eq!(open(&text.replace("fs2.", "fs1.")), Err(Cause::NotOpened(NotOpened::Changed)));
}

/// `flowstone mirror keygen` and `flowstone mirror run` of that commit have written the files. The key was rotated afterwards.
#[test]
fn the_fields_and_tokens_of_743f2ae5_stay_valid() {
    let keys = Keys::parse(include_bytes!("../golden/743f2ae5/mirror.keys")).unwrap();
    let file: Value = serde_json::from_str(include_str!("../golden/743f2ae5/values.json")).unwrap();
    for format in ["json", "avro", "protobuf"] {
        let record = |name: &str| {
            let value = STANDARD.decode(file[format][name].as_str().unwrap()).unwrap();
            read(&batch_of(&[&value])).remove(0)
        };
        let original = record("original");
        let copy = record("copy");
        let schemas = golden(format, ID).0;
        let paths = format!("format={format}; keep=*; token=customer.id");
        let clear = rule(&paths).apply(
            format,
            &batch_of(&[original.value.as_ref().unwrap()]),
            &keys,
            &schemas,
        );
        let opened = decrypt(&format!("plant.{format}"), &copy, &keys, &schemas).unwrap();
        assert_eq!(opened.as_deref(), read(&clear.unwrap().batch)[0].value.as_deref(), "{format}");
        let rule = rule(&format!("{paths}; encrypt=notes"));
        assert_eq!(
            rule.compare(format, (&original, Some(&copy)), &keys, &schemas),
            Ok(Comparison::Equal)
        );
    }
}
