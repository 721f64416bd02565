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
        ("r.keep=c; r.mask=c.email\u{ff0c}c.name", "r.mask"),
        ("r.keep=c; r.mask=\u{2018}c.email\u{2019}", "r.mask"),
        ("r.keep=c; r.mask=c/email", "r.mask"),
        ("r.keep=c; r.token=c.email|c.name", "r.token"),
        ("r.keep=c; r.encrypt=c.email\u{200b}", "r.encrypt"),
        ("r.keep=a; r.key-format=xml", "r.key-format"),
        ("r.keep=a; r.padding=-1", "r.padding"),
        ("r.keep=a; version=two", "version"),
        ("r.keep=a; r.format=json-schema; r.validate=true", "schema.registry.url"),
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

#[test]
fn usual_and_escaped_names_can_be_protected() {
    let rule = rule(r"keep=*; mask=@time, größe, a\/b");
    let record = protect(&rule, r#"{"@time":1,"größe":2,"a/b":3}"#.as_bytes(), &Schemas::default());
    assert_eq!(record.unwrap().value.unwrap(), r#"{"@time":0,"größe":0,"a/b":0}"#);
}

#[test]
fn the_topics_of_a_rule_have_javas_syntax_and_keep_their_meaning() {
    let of_java = [r"(?!other)o.*", r"\Qorders\E", r"ord\p{Lower}+", "(orders, stock)"];
    for topics in of_java.into_iter().chain([r"\<orders\>", "(?P<a>ord)[[:alpha:]]+", "ord.*+s"]) {
        let rules = parse(&format!("r.topics={topics}; r.format=json; r.keep=a")).unwrap();
        assert!(
            rules.for_topic("orders").is_some() && rules.for_topic("other").is_none(),
            "{topics}"
        );
        assert!(rules.in_any_case("Orders").is_some(), "{topics}");
    }
}

#[test]
fn a_flow_can_deny_topics_without_a_rule() {
    let allowed =
        |pairs| ["sensors.a", "payroll"].map(|it| parse(pairs).unwrap().allows_unchanged(it));
    assert_eq!(allowed("key.file=f"), [true, true]);
    assert_eq!(allowed(r"unchanged=sensors\..*"), [true, false]);
    assert_eq!(allowed("unchanged="), [false, false]);
}
