use flowstone_protect::{Coverage, Schemas};

use crate::common::{batch_of, read, rule};
use crate::schemas::{ID, golden, schemas};

/// The paths that match nothing. One that may expose a field ends with `!`.
fn unmatched(settings: &str, value: &[u8], schemas: &Schemas) -> Vec<String> {
    let rule = rule(settings);
    let mut coverage = Coverage::default();
    coverage.add_record(&rule, &read(&batch_of(&[value]))[0], schemas);
    let remarks = coverage.remarks(&rule).into_iter();
    remarks
        .map(|it| {
            [it.text.split('`').nth(1).unwrap(), if it.is_exposure { "!" } else { "" }].concat()
        })
        .collect()
}

#[test]
fn a_path_that_no_record_has_is_named() {
    let check =
        |settings| unmatched(settings, br#"{"id":1,"c":[{"email":"a"}]}"#, &Schemas::default());
    assert_eq!(check("keep=c; mask=c.email, *.email, c.emial, email"), ["c.emial!", "email!"]);
    assert_eq!(check("keep=*; mask=C.email"), ["C.email!"]);
    assert_eq!(check("keep=id, totl; mask=c.emial"), ["totl", "c.emial"]);
}

#[test]
fn a_path_that_the_schema_lacks_is_named() {
    for format in ["avro", "protobuf"] {
        let (schemas, value, _) = golden(format, ID);
        let paths = "keep=customer; mask=customer.card, customer.crad, items.sku, labels.any, id.x";
        assert_eq!(
            unmatched(&format!("format={format}; {paths}"), &value, &schemas),
            ["customer.crad!", "id.x!"]
        );
    }
    let schema =
        r#"{"properties":{"c":{"oneOf":[{"type":"null"},{"items":{"properties":{"email":{}}}}]}}}"#;
    let schemas = schemas(ID, "JSON", vec![schema.to_owned()]);
    let settings = "format=json-schema; keep=c; mask=c.email, c.emial";
    assert_eq!(unmatched(settings, b"\0\0\0\0\x07{}", &schemas), ["c.emial!"]);
}

#[test]
fn an_optional_path_need_not_match() {
    let check = |settings| unmatched(settings, br#"{"c":{"optional":1}}"#, &Schemas::default());
    assert_eq!(check("keep=c; mask=c.a:optional, c.b:last4:optional, optional"), ["optional!"]);
    assert_eq!(check("keep=c, d:optional; mask=c.optional, c.a"), ["c.a!"]);
    assert!(!rule("keep=c; mask=c.a:optional").may_expose());
    assert!(rule("keep=c; mask=c.a").may_expose());
}
