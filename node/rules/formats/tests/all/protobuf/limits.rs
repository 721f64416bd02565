//! Very large and very deep schemas and values. Quadratic time would take these tests minutes. Each runs on a stack of 2 MiB.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flowstone_formats::limits::DEPTH_MAX;
use flowstone_formats::varint::put_unsigned;
use flowstone_formats::{Form, Schema, TooComplex};

use super::{compile, first, try_compile};

fn many(count: usize, each: impl Fn(usize) -> String) -> String {
    (1..=count).map(each).collect()
}

/// `inner` within `count` messages, each of which has `head` before the length of the next.
fn nested(head: &[u8], count: usize, inner: &[u8]) -> Vec<u8> {
    (0..count).fold(inner.to_vec(), |inner, _| {
        let mut outer = head.to_vec();
        put_unsigned(&mut outer, inner.len() as u64);
        [outer, inner].concat()
    })
}

fn check_all_forms(schema: &Schema, references: &[(&str, &str)]) {
    assert_eq!(schema.check_new(), Ok(()));
    let served = try_compile(&schema.serialized().unwrap(), references).unwrap();
    assert_eq!(served.text(Form::Normalized), schema.text(Form::Normalized));
    assert_eq!(served.incompatibilities(schema), Ok(Vec::new()));
}

#[test]
fn ten_thousand_fields_and_messages_in_a_mebibyte() {
    let fields = many(10_000, |n| format!("required Message{n} field_with_a_long_name_{n} = {n};"));
    let messages = many(10_000, |n| {
        format!("message Message{n} {{ optional Message{} next = 1; }}", n % 10_000 + 1)
    });
    let text = format!("message M {{ {fields} }} {messages}");
    assert!(text.len() > 1 << 20);
    let schema = compile(&text);
    check_all_forms(&schema, &[]);
    let members = many(10_000, |n| format!(r#","fieldWithALongName{n}":{{}}"#));
    assert!(schema.encode(&format!("{{{}}}", &members[1..]), None).is_ok());
    assert_eq!(
        schema.validate(first(b"\x0a\0\x0a\0")).unwrap_err().field,
        "field_with_a_long_name_2"
    );
}

#[test]
fn a_thousand_references_may_form_a_cycle() {
    let file = |n: usize| {
        format!(r#"import "{0}"; message M{n} {{ optional M{0} next = 1; }}"#, (n + 1) % 1000)
    };
    let files: Vec<_> = (0..1000).map(|n| (n.to_string(), file(n))).collect();
    let references: Vec<_> = files.iter().map(|(name, text)| (&**name, &**text)).collect();
    check_all_forms(&try_compile(&file(0), &references).unwrap(), &references);
}

#[test]
fn nesting_has_a_limit() {
    let messages = |count| "message M {".repeat(count) + &"}".repeat(count);
    let options = |count| format!("option (a) = {}1{};", "{a:[".repeat(count), "]}".repeat(count));
    let rule = "message R { repeated R a = 1; } extend google.protobuf.FileOptions { optional R a = 5000; }";
    check_all_forms(&compile(&messages(DEPTH_MAX)), &[]);
    for option in [options(DEPTH_MAX), format!("option (a){} = {{}};", ".a".repeat(10_000))] {
        let schema = compile(&format!("{rule} {option}"));
        assert!(
            schema.text(Form::Normalized).contains("option (a)") && schema.serialized().is_some()
        );
    }
    let descriptor =
        STANDARD.encode(nested(b"\x22", 1, &nested(b"\x0a\x01M\x1a", 3000, b"\x0a\x01M")));
    for text in [messages(DEPTH_MAX + 1), messages(100_000), options(100_000), descriptor] {
        assert!(try_compile(&text, &[]).is_err());
    }
    let option = nested(b"\x42", 1, &nested(b"\xc2\xb8\x02", 1, &nested(b"\x0a", 3000, b"")));
    assert!(try_compile(&STANDARD.encode(option), &[("r", rule)]).is_ok());

    let schema = compile("message M { optional M m = 1; optional google.protobuf.Value v = 2; }");
    assert_eq!(schema.validate(first(&nested(b"\x0a", DEPTH_MAX, b""))), Ok(()));
    assert!(schema.validate(first(&nested(b"\x0a", DEPTH_MAX + 1, b""))).is_err());
    let json = format!(r#"{{"v":{}{}}}"#, "[".repeat(100), "]".repeat(100));
    assert!(schema.encode(&json, None).unwrap_err().0.ends_with("more than 128 levels"));
}

#[test]
fn a_comparison_has_a_limit_of_steps() {
    let wide =
        format!("package p; message C {{ {} }}", many(3000, |n| format!("int32 f{n} = {n};")));
    let same = many(1000, |n| format!("p.C f{n} = {n};"));
    let reader = try_compile(&format!("message M {{ {same} }}"), &[("p", &wide)]).unwrap();
    let files: Vec<_> = (1..=1000).map(|n| format!("package p{n}; message C {{}}")).collect();
    let references: Vec<_> = files.iter().map(|text| ("p", &**text)).collect();
    let different = many(1000, |n| format!("p{n}.C f{n} = {n};"));
    let writer = try_compile(&format!("message M {{ {different} }}"), &references).unwrap();
    assert_eq!(reader.incompatibilities(&writer), Err(TooComplex));
}

#[test]
fn options_are_not_copied_for_many_ranges() {
    let text = format!("message M {{ extensions 99{} [a = 1]; }}", many(16, |n| format!(", {n}")));
    assert!(try_compile(&text, &[]).unwrap_err().0.ends_with("options for more than 16 ranges"));
}
