//! Large tables, long subjects and many references.

use flowstone_registry::Table;
use flowstone_registry::limits::{REFERENCE_DEPTH_MAX, REFERENCES_MAX};
use serde_json::json;

use crate::harness::{Registry, avro, referring, text};

#[test]
fn the_table_takes_less_than_three_times_its_texts() {
    for versions in [1, 10] {
        let mut source = Registry::new();
        let mut text_bytes = 0;
        for id in 0..3000 {
            let text = text(&format!(
                "amount count customer quantity price region total_amount_in_cents f{id}"
            ));
            text_bytes += text.len();
            let subject = format!("company.topic-{:05}-value", id / versions);
            source.store(&subject, id % versions + 1, id + 1, &text, json!({}));
        }
        assert!((300..305).contains(&(text_bytes / 3000)));
        let mut table = Table::default();
        let held = flowstone_held::most_held(|| {
            for (offset, key, value) in &source.log {
                table.apply(*offset, Some(key), value.as_deref());
            }
        });
        let estimate = table.memory_bytes();
        assert!(held <= estimate && estimate <= 3 * text_bytes, "{held} {estimate} {text_bytes}");

        let id = flowstone_formats::framing::SchemaId::Number(1);
        let check = || assert!(table.is_registered("company.topic-00000-value", id));
        assert_eq!(flowstone_held::most_held(check), 0);

        // A new schema compiles no other subject, and a long list leaves the shard.
        assert_eq!(source.register("new", &avro("a")), 3001);
        assert_eq!(source.compiled.memory_bytes(), 0);
        let count = source.ask("GET /subjects").as_array().unwrap().len();
        assert_eq!((count, source.was_quick), (3000 / versions as usize + 1, versions > 1));
        assert_eq!(source.ask("GET /schemas").as_array().unwrap().len(), 1000);
    }
}

#[test]
fn a_long_subject_is_checked_whole_and_deleted_in_batches() {
    let mut it = Registry::new();
    let subject = "s".repeat(1000);
    for version in 1..=1000 {
        let fields = if version == 1 { "a".to_owned() } else { format!("a? f{version}?") };
        it.store(&subject, version, version, &text(&fields), json!({}));
    }
    it.set("/config", "compatibility", "FULL_TRANSITIVE");
    let message = it.message(&format!("POST /subjects/{subject}/versions"), &avro("b?"));
    assert!(message.contains("Version 1 cannot read"), "{message}");
    assert_eq!(it.with(&format!("POST /subjects/{subject}"), &avro("a"))["id"], 1);
    assert!(it.was_quick);

    it.set(&format!("/mode/{subject}"), "mode", "READWRITE");
    it.ask(&format!("DELETE /subjects/{subject}"));
    let deleted = it.ask(&format!("DELETE /subjects/{subject}?permanent=true"));
    assert_eq!((deleted.as_array().unwrap().len(), it.batches), (1000, 2));
    it.check(&format!("GET /subjects?deleted=true => [] \n GET /mode/{subject} => error 40409"));
    assert!(it.table.memory_bytes() < 5000);
    assert_eq!(it.fully_compacted().register("t", &avro("a")), 1001);
}

#[test]
fn diamonds_are_linear_and_chains_have_a_limit() {
    let mut it = Registry::new();
    for level in 0..=REFERENCE_DEPTH_MAX + 1 {
        let below = ["A", "B"].map(|side| format!("{side}{}", level.saturating_sub(1)));
        let references = below.each_ref().map(|name| (&**name, &**name, 1));
        for name in [format!("A{level}"), format!("B{level}")] {
            let body = referring(&name, if level == 0 { &[] } else { &references });
            assert_eq!(
                it.register(&name, &body).is_number(),
                level <= REFERENCE_DEPTH_MAX,
                "{name}"
            );
        }
    }
    it.permissions = Some(vec!["Describe A32"]);
    assert_eq!(it.ask("GET /subjects/A0/versions/1")["id"], 1);
    it.permissions = None;

    // A list that names the lowest schema first still makes a long chain.
    let names: Vec<_> = (0..=REFERENCE_DEPTH_MAX).map(|level| format!("A{level}")).collect();
    let all: Vec<_> = names.iter().map(|name| (&**name, &**name, 1)).collect();
    assert!(it.message("POST /subjects/s/versions", &referring("R", &all)).contains("chain"));
    let many = vec![("A0", "A0", 1); REFERENCES_MAX + 1];
    assert!(it.message("POST /subjects/s/versions", &referring("R", &many)).contains("1000"));
}

#[test]
fn many_contexts_leave_room_for_another() {
    let mut it = Registry::new();
    let subject = |number: usize| format!(":.{}{number:04}:s", "\"".repeat(123));
    for number in 0..5000 {
        it.store(&subject(number), 1, 1_000_000_000, "\"int\"", json!({"deleted": true}));
    }
    assert_eq!(it.register(":.more:s", &avro("a")), 1_000_000_001);
    assert_eq!(it.ask(&format!("DELETE /subjects/{}?permanent=true", subject(0))), json!([1]));
}
