//! A value that fits its JSON schema still fits after the rule, or does not pass.

use flowstone_protect::{Cause, SchemaText, Schemas};
use serde_json::{Value, json};

use crate::common::{protect, rule};
use crate::schemas::ID;

/// What becomes of the required field `a`, which has this schema and value.
fn field(paths: &str, schema: &str, value: &str) -> Result<Value, Cause> {
    let other = r#"{"$defs":{"a b":{"$anchor":"n","type":"integer","minimum":5}}}"#;
    let own = format!(r#"{{"type":"object","required":["a"],"properties":{{"a":{schema}}}}}"#);
    let texts = vec![other.to_owned(), own];
    let names = vec!["other.json".to_owned()];
    let mut schemas = Schemas::default();
    schemas.insert(ID, Some(&SchemaText { schema_type: "JSON".to_owned(), texts, names }));
    let rule = rule(&format!("format=json-schema; on-error=drop; keep=id; {paths}"));
    let record = protect(&rule, format!("\0\0\0\0\x07{{\"a\":{value}}}").as_bytes(), &schemas)?;
    Ok(serde_json::from_slice::<Value>(&record.value.unwrap()[5..])
        .unwrap()
        .get("a")
        .unwrap()
        .clone())
}

#[test]
fn a_required_field_becomes_null_or_its_default() {
    let omit = |schema| field("mask=", schema, "1");
    assert_eq!(omit(r#"{"type":["integer","null"]}"#), Ok(json!(null)));
    assert_eq!(omit(r#"{"type":"integer","default":3}"#), Ok(json!(3)));
    assert_eq!(omit(r#"{"type":"integer"}"#), Err(Cause::Required("a".to_owned())));
    let nullable = r#"{"oneOf":[{"type":"null"},{"type":"object","required":["b"]}]}"#;
    assert_eq!(field("keep=a.c", nullable, r#"{"b":1,"c":2,"d":3}"#), Ok(json!({"b":null,"c":2})));
}

#[test]
fn a_mask_fits_the_schema() {
    for (schema, value, mask) in [
        (r#"{"type":"string"}"#, r#""x""#, json!("****")),
        (r#"{"enum":["new","paid"]}"#, r#""paid""#, json!("new")),
        (r#"{"oneOf":[{"const":"new"},{"const":"paid"}]}"#, r#""paid""#, json!("new")),
        (r#"{"type":"string","minLength":6}"#, r#""1234567""#, json!("******")),
        (r#"{"type":"number","exclusiveMinimum":0}"#, "9", json!(1)),
        (r#"{"$ref":"other.json#/$defs/a%20b"}"#, "9", json!(5)),
        (r#"{"items":{"$ref":"./other.json#n"}}"#, "[9]", json!([5])),
        (
            r#"{"type":"object","required":["b"],"properties":{"b":{"type":"boolean"}}}"#,
            r#"{"b":true}"#,
            json!({"b":false}),
        ),
    ] {
        assert_eq!(field("mask=a", schema, value), Ok(mask), "{schema}");
    }
}

#[test]
fn a_result_that_consumers_would_refuse_does_not_pass() {
    let tagged = r#"{"oneOf":[{"properties":{"t":{"const":1}}},{"properties":{"t":{"const":2}}}]}"#;
    for (paths, schema, value, name, keyword) in [
        ("encrypt=a", r#"{"type":"number"}"#, "1.5", "a", "type"),
        ("token=a", r#"{"maxLength":8}"#, r#""x""#, "a", "maxLength"),
        ("mask=a", r#"{"type":"string","pattern":"^\\d+$"}"#, r#""12""#, "a", "pattern"),
        ("mask=a", r#"{"uniqueItems":true}"#, "[1,2]", "a", "uniqueItems"),
        ("mask=a.t", tagged, r#"{"t":2}"#, "a.t", "const"),
        (
            "token=a.*",
            r#"{"additionalProperties":{"type":"integer"}}"#,
            r#"{"SECRET":1}"#,
            "a.*",
            "type",
        ),
        (
            "keep=a.b",
            r#"{"if":{"required":["b"]},"then":{"required":["c"]}}"#,
            r#"{"b":1,"c":2}"#,
            "a.c",
            "required",
        ),
        ("keep=a.b", r#"{"dependencies":{"b":["c"]}}"#, r#"{"b":1,"c":2}"#, "a.c", "dependencies"),
    ] {
        let violation = Cause::Violation { field: name.to_owned(), keyword };
        assert_eq!(field(paths, schema, value), Err(violation), "{schema}");
    }
    assert!(field("encrypt=a; validate=false", r#"{"type":"number"}"#, "1").unwrap().is_string());
    assert_eq!(field("keep=a", r#"{"type":"string"}"#, "1"), Ok(json!(1)), "it never fitted");
}

#[test]
fn a_schema_without_an_end_is_refused() {
    for schema in [r##"{"$ref":"#/properties/a"}"##, r#"{"$ref":"missing.json"}"#] {
        assert!(matches!(field("mask=a", schema, "1"), Err(Cause::Schema(_))), "{schema}");
    }
}

#[test]
fn a_schema_that_a_registry_might_refuse_still_works() {
    for schema in [
        r#"{"pattern":"(","required":true,"minLength":"1","anyOf":[]}"#,
        r#"{"properties":{"unused":{"$ref":"missing.json"}}}"#,
        r#"{"not":{"pattern":"^(.*)*(.*)*(.*)*(.*)*(.*)*(.*)*(.*)*(.*)*!"}}"#,
    ] {
        assert_eq!(field("mask=a", schema, r#""x""#), Ok(json!("****")), "{schema}");
    }
}
