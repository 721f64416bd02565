use flowstone_protect::{Cause, InvalidKeys, Keys, Schemas};

use crate::common::{keys, parse, protect, rule};

#[test]
fn a_wrong_rule_names_its_key() {
    for (pairs, key) in [
        ("r.tokens=a", "r.tokens"),
        ("r.topics=", "r.topics"),
        ("r.topics=a)|(b", "r.topics"),
        ("r.format=xml", "r.format"),
        ("r.mask=a", "r.keep"),
        ("r.keep=", "r.keep"),
        ("r.keep=a b", "r.keep"),
        ("r.keep=a..b", "r.keep"),
        ("r.keep=$.a", "r.keep"),
        ("r.keep=a[0]", "r.keep"),
        ("r.keep=a:last4", "r.keep"),
        ("r.keep=a[*].b; r.mask=a.b", "r.mask"),
        ("r.keep=*; r.mask=\"card\"", "r.mask"),
        ("r.keep=*; r.mask=card;name", "r.mask"),
        ("r.keep=*; r.mask=card\tname", "r.mask"),
        ("r.keep=*; r.mask=card#comment", "r.mask"),
        ("r.keep=a; r.key=encrypt", "r.key"),
        ("r.keep=a; r.on-error=pass", "r.on-error"),
        ("r.keep=a; r.token=b", "key.file"),
        ("r.keep=a; r.format=avro", "schema.registry.url"),
    ] {
        let error = parse(&format!("r.topics=t; r.format=json; {pairs}")).unwrap_err();
        assert_eq!(error.key, key, "{pairs}: {error}");
    }
}

#[test]
fn a_topic_has_one_rule() {
    let rules = r"a.topics=orders, sensors\..*; a.format=json; a.keep=*; b.topics=.*\.raw; b.format=json; b.keep=x";
    let rules = parse(rules).unwrap();
    let names = ["orders", "orders2", "x.raw"]
        .map(|it| rules.for_topic(it).map(flowstone_protect::Rule::name));
    assert_eq!(names, [Some("a"), None, Some("b")]);
    assert_eq!(rules.unused(&["orders", "x.raw"]), [r"`sensors\..*` of protect.a.topics"]);
    assert_eq!(rules.in_any_case("Orders").unwrap(), "`orders` of protect.a.topics");
    assert_eq!(rules.in_any_case("Orders2"), None);
    let both = rules.for_topic("sensors.raw").unwrap();
    assert!(both.check_topic(false).is_err());
    assert_eq!(protect(both, b"{}", &Schemas::default()), Err(Cause::SeveralRules));
}

#[test]
fn a_compacted_topic_needs_keys() {
    assert!(rule("keep=*").check_topic(true).unwrap_err().contains("protect.r.key"));
    assert_eq!(rule("keep=*; key=token").check_topic(true), Ok(()));
}

#[test]
fn a_key_file_is_read_as_editors_save_it() {
    let text = keys().to_text();
    let saved = format!("\u{feff}{}", text.replace('\n', " \r\n"));
    assert_eq!(Keys::parse(saved.as_bytes()).unwrap().to_text(), text);
    assert_eq!(Keys::parse(text.replace('\n', "\r").as_bytes()).unwrap().to_text(), text);
    let error = |text: &str| Keys::parse(text.as_bytes()).unwrap_err();
    assert_eq!(error("# nothing"), InvalidKeys::Empty);
    assert_eq!(error("\ntoken = AQEB"), InvalidKeys::Line(2));
    assert_eq!(error(&text.repeat(2)), InvalidKeys::Repeated(7));
    assert_eq!(format!("{:?}", keys()), "[KeyId(42)]");
}
