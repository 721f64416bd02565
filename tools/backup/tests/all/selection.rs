use flowstone_backup::run::TopicPattern;

#[test]
fn an_entry_that_no_topic_name_can_match_is_refused() {
    for wrong in [
        "pay # stays",
        "pay; hr",
        "pay hr",
        "'pay'",
        "pay\u{ff0c}hr",
        "pay|h r",
        r"pay\s+",
        r"a\\..*",
        "*pay",
        "a)|(b",
    ] {
        assert!(wrong.parse::<TopicPattern>().is_err(), "{wrong}");
    }
    for right in [" pay ", "", r"a\..*", "(?i)pay|hr", r"^\w+[-/]\d{2}$", "[^_].*", "pay ?"] {
        assert!(right.parse::<TopicPattern>().is_ok(), "{right}");
    }
}
