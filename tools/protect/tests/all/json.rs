use flowstone_protect::{Cause, KeyId, Keys, NotOpened, Schemas, decrypt};

use crate::common::{TOPIC, batch_of, has_secret, keys, protect, read, rule};

fn apply(settings: &str, value: &str) -> Result<String, Cause> {
    let record = protect(&rule(settings), value.as_bytes(), &Schemas::default())?;
    Ok(String::from_utf8(record.value.unwrap().into()).unwrap())
}

#[track_caller]
fn check(settings: &str, value: &str, expected: &str) {
    assert_eq!(apply(settings, value).as_deref(), Ok(expected));
}

#[test]
fn only_named_fields_leave_and_keep_their_bytes() {
    check(
        "keep=b, a",
        r#" {"x":1, "a" : 1.50e+3, "y":{"a":2}, "b":[ "\u00e9\"" ]} "#,
        r#"{"a":1.50e+3,"b":[ "\u00e9\"" ]}"#,
    );
    check(
        "keep=i[*].s",
        r#"{"i":[{"s":1,"p":2},"x",null,[{"s":3}],{}]}"#,
        r#"{"i":[{"s":1},null,null,[{"s":3}],{}]}"#,
    );
    check("keep=a.b", r#"{"a":"{\"b\":1,\"c\":2}"}"#, "{}");
    check("keep=[*].a", r#"[{"a":1,"b":2}]"#, r#"[{"a":1}]"#);
    check("keep=p.*.n", r#"{"p":{"x":{"n":1,"m":2},"y":3}}"#, r#"{"p":{"x":{"n":1}}}"#);
    check(r"keep=a\.b, \*", r#"{"a.b":1,"a":{"b":2},"*":3}"#, r#"{"a.b":1,"*":3}"#);
    check(r"keep=#a; mask=\#b", r##"{"#a":1,"#b":2}"##, r##"{"#a":1,"#b":0}"##);
    check("keep=*", "12", "12");
    check("keep=a", "null", "null");
}

#[test]
fn repeated_and_escaped_names_are_protected_each_time() {
    check(
        "keep=*; mask=id",
        r#"{"id":"a","\u0069d":"b","id":7}"#,
        r#"{"id":"****","\u0069d":"****","id":0}"#,
    );
}

#[test]
fn a_mask_keeps_the_type() {
    let value = r#"{"a":"x","b":-1.5,"c":true,"d":null,"e":{"x":1},"f":["x",2]}"#;
    check("keep=; mask=*", value, r#"{"a":"****","b":0,"c":false,"d":null,"e":{},"f":["****",0]}"#);
    check(
        "keep=; mask=a:last4",
        r#"{"a":["4111 1111","1234567","xxxxxé\"éé"]}"#,
        r#"{"a":["****1111","****","****é\"éé"]}"#,
    );
}

#[test]
fn the_longer_path_wins_and_keep_with_a_star_loses() {
    let value = r#"{"a":{"m":"x","n":"y"},"b":{"m":"x"},"c":1}"#;
    check("keep=*; mask=*.m", value, r#"{"a":{"m":"****","n":"y"},"b":{"m":"****"},"c":1}"#);
    check("keep=a.*; mask=*.m", value, r#"{"a":{"m":"****","n":"y"},"b":{"m":"****"}}"#);
    check("keep=a.m; mask=*.m", value, r#"{"a":{"m":"x"},"b":{"m":"****"}}"#);
    check("keep=a.n; mask=a", value, r#"{"a":{"m":"****","n":"y"}}"#);
}

#[test]
fn a_star_does_not_reach_into_a_field_that_is_protected_by_name() {
    let value = r#"{"a":{"SECRET":1,"m":"x"},"b":{"m":"x"}}"#;
    check("keep=; mask=a, *.m", value, r#"{"a":{},"b":{"m":"****"}}"#);
    check("keep=; mask=a:last4, *.m", value, r#"{"a":{},"b":{"m":"****"}}"#);
    check("keep=*.m; mask=a", value, r#"{"a":{},"b":{"m":"x"}}"#);
    let opened = r#"{"a":{"SECRET":1,"m":"****"},"b":{"m":"****"}}"#;
    check("keep=a.*; mask=a, *.m", value, opened);
    assert!(apply("keep=; encrypt=a; mask=*.m", value).unwrap().starts_with(r#"{"a":"fs1."#));
}

#[test]
fn a_protected_field_does_not_escape_in_another_structure() {
    check("keep=*; mask=c.id", r#"{"c":[{"id":"x"}]}"#, r#"{"c":[{"id":"****"}]}"#);
    for value in [r#"{"c":"{\"id\":1}"}"#, r#"{"c":["x"]}"#, r#""{\"c\":{\"id\":1}}""#] {
        assert_eq!(apply("keep=*; mask=c.id", value), Err(Cause::Structure("c.id".to_owned())));
    }
    assert_eq!(apply("keep=; token=c", r#"{"c":{"x":1}}"#), Err(Cause::Structure("c".to_owned())));
}

#[test]
fn equal_text_has_one_token() {
    let tokens = apply("keep=; token=*", r#"{"a":["42",42,"\u00342","43",null]}"#).unwrap();
    let tokens: serde_json::Value = serde_json::from_str(&tokens).unwrap();
    let [text, number, escaped, other, null] = &tokens["a"].as_array().unwrap()[..] else {
        panic!()
    };
    assert!(text == number && text == escaped && text != other && null.is_null());
    assert_eq!(text.as_str().unwrap().len(), 32);
}

#[test]
fn broken_and_deep_values_never_pass() {
    for value in [
        "",
        "{",
        r#"{"a":1,}"#,
        r#"{"a":1} SECRET"#,
        "\u{feff}{}",
        "{'a':1}",
        r#"{"a":NaN}"#,
        r#"{"\ud800":1}"#,
        "7",
    ] {
        assert!(matches!(apply("keep=a", value), Err(Cause::Malformed(_))), "{value}");
    }
    let not_utf8 = protect(&rule("keep=*"), b"\"\xff\"", &Schemas::default());
    assert_eq!(not_utf8, Err(Cause::Malformed("JSON")));
    for settings in ["keep=*", "keep=a", "keep=b", "keep=a.b", "keep=; mask=a"] {
        let nested = |depth| format!(r#"{{"a":{}{}}}"#, "[".repeat(depth), "]".repeat(depth));
        assert!(apply(settings, &nested(127)).is_ok(), "{settings}");
        assert_eq!(apply(settings, &nested(128)), Err(Cause::TooDeep), "{settings}");
        assert_eq!(apply(settings, &nested(100_000)), Err(Cause::TooDeep), "{settings}");
    }
}

#[test]
fn json_schema_keeps_its_framing() {
    check(
        "format=json-schema; validate=false; keep=a",
        "\0\0\0\0\x07{\"a\":1,\"b\":2}",
        "\0\0\0\0\x07{\"a\":1}",
    );
    assert!(apply("format=json-schema; keep=a", r#"{"a":1}"#).is_err());
}

#[test]
fn an_encrypted_field_opens_only_with_its_key_topic_and_path() {
    let value = r#"{"a":"SECRET","b":{"c":{"SECRET":[1, 2]}},"d":[1.0,null],"e":"fs1.text"}"#;
    let settings = "keep=e; encrypt=a, b.c, d";
    let encrypted = apply(settings, value).unwrap();
    assert!(!has_secret(encrypted.as_bytes()) && encrypted.contains(r#""a":"fs1.0000002a."#));
    assert_ne!(encrypted, apply(settings, value).unwrap());
    let open = |topic, text: &str, keys: &Keys| {
        decrypt(topic, &read(&batch_of(&[text.as_bytes()]))[0], keys, &Schemas::default())
    };
    let mut rotated = keys();
    rotated.rotate();
    let rotated = Keys::parse(rotated.to_text().as_bytes()).unwrap();
    for topic in [TOPIC, "plant.orders", "cloud_plant_orders"] {
        assert_eq!(open(topic, &encrypted, &rotated), Ok(Some(value.into())));
    }
    let changed = Err(Cause::NotOpened(NotOpened::Changed));
    assert_eq!(open("payments", &encrypted, &keys()), changed);
    assert_eq!(open(TOPIC, &encrypted.replacen(r#""a""#, r#""z""#, 1), &keys()), changed);
    let unknown = Err(Cause::NotOpened(NotOpened::UnknownKey(KeyId(42))));
    assert_eq!(open(TOPIC, &encrypted, &Keys::generate()), unknown);
    assert_eq!(open(TOPIC, "fs1. is no JSON", &keys()), Ok(None));
}

/// Python's `hmac` and `cryptography` have made this text by the description in docs/formats.md.
#[test]
fn the_format_of_encrypted_text_is_the_documented_one() {
    let value = br#"{"a":{"b":"fs1.0000002a.AAECAwQFBgcICQoLDA0ODwABAgMEBQYHCAkKCwY8WIctKdBV7-Vvz3vb0dGdqmqSODg"}}"#;
    let opened = decrypt(TOPIC, &read(&batch_of(&[value]))[0], &keys(), &Schemas::default());
    assert_eq!(opened, Ok(Some(br#"{"a":{"b":"text"}}"#.into())));
}
