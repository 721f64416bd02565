//! What the registry writes, and what it makes of the records of other registries.

use flowstone_formats::framing::SchemaId;
use flowstone_registry::{Compiled, FindingKind, TopicOrigin};
use serde_json::{Value, json};

use crate::harness::{Registry, avro, plus, referring, schema_key, text};

fn kinds(registry: &Registry) -> Vec<FindingKind> {
    registry.table.findings().iter().map(|it| it.kind).collect()
}

fn append(registry: &mut Registry, key: &str, value: &str) {
    registry.append(key.into(), Some(value.into()));
}

#[test]
fn records_have_confluents_format() {
    let mut it = Registry::new();
    it.register(":.x:s", &json!({"schema": "{}", "schemaType": "JSON"}));
    it.set("/config", "compatibility", "NONE");
    it.set("/mode/s", "mode", "READONLY");
    it.ask("DELETE /subjects/:.x:s");
    it.ask("DELETE /subjects/:.x:s?permanent=true");
    let lines = it.log.iter().map(|(_, key, value)| {
        let value = value.as_deref().unwrap_or(b"-");
        format!("\n{} {}", str::from_utf8(key).unwrap(), str::from_utf8(value).unwrap())
    });
    let expected = r#"
{"keytype":"NOOP", "magic":0} {"flowstone":{"identity":1,"floor":0,"highestIds":{}}}
{"keytype":"CONTEXT","tenant":"default","context":".x","magic":0} {"tenant":"default","context":".x"}
{"keytype":"SCHEMA","subject":":.x:s","version":1,"magic":1} {"subject":":.x:s","version":1,"id":1,"schemaType":"JSON","schema":"{}","deleted":false,"ts":1234}
{"keytype":"CONFIG","subject":null,"magic":0} {"compatibilityLevel":"NONE"}
{"keytype":"MODE","subject":"s","magic":0} {"subject":"s","mode":"READONLY"}
{"keytype":"DELETE_SUBJECT","subject":":.x:s","magic":0} {"subject":":.x:s","version":1}
{"keytype":"NOOP", "magic":0} {"flowstone":{"identity":1,"floor":1,"highestIds":{}}}
{"keytype":"SCHEMA","subject":":.x:s","version":1,"magic":1} -"#;
    assert_eq!(lines.collect::<String>(), expected);

    // Confluent's registry writes this at each start.
    it.append(br#"{"keytype":"NOOP","magic":0}"#.into(), None);
    assert_eq!(it.fully_compacted().register(":.x:s", &avro("a")), 2);
}

#[test]
fn the_guid_covers_references_metadata_and_rules() {
    let mut it = Registry::new();
    let more = json!({
        "references": [{"name": "N", "subject": "b", "version": 258}],
        "metadata": {"sensitive": ["s"], "properties": {"z": "1", "k": "v"}, "tags": {"f": ["u", "t"]}},
        "ruleSet": {"domainRules": [{"name": "r", "kind": "TRANSFORM", "mode": "WRITE", "disabled": true}]},
    });
    it.store("s", 1, 1, "T", more);
    it.store("s", 2, 2, "T", json!({"md5": "AAAAAAAAAAAAAAAAAAAABw=="}));
    let guid = |id| it.table.schema("s", SchemaId::Number(id)).unwrap().guid();
    let hashed = b"TNb\0\0\x01\x02\x01ftukvz1s\x01rTRANSFORMWRITE\x01";
    assert_eq!([guid(1), guid(2)], [u128::from_be_bytes(md5::compute(hashed).0), 7]);
}

#[test]
fn a_copy_skips_the_ids_that_it_may_have_lost() {
    let mut source = Registry::new();
    source.register("s", &avro("a"));
    let next_ids = |source: &Registry, identity| {
        let mut copy = source.fully_compacted();
        copy.origin = TopicOrigin { identity, is_copy: true, highest_id: 0 };
        let first = copy.register("t", &avro("b")).as_u64().unwrap();
        let mut copy = copy.fully_compacted();
        assert_eq!(copy.register("u", &avro("c")), first + 1);
        assert_eq!(copy.register("v", &avro("a")), 1);
        assert_eq!(copy.register(":.lost:s", &avro("c")), first + 2);
        first
    };
    let one = next_ids(&source, 2);
    let other = next_ids(&source, 3);
    assert!(one.min(other) > 1_000_000 && one.abs_diff(other) > 100_000, "{one} {other}");

    let mut foreign = Registry::new();
    foreign.store("s", 1, 1, &text("a"), json!({}));
    assert_eq!(next_ids(&foreign, 2), one);
    assert_eq!(foreign.register("t", &avro("b")), 2);
}

#[test]
fn a_table_that_lacks_an_id_of_its_cluster_skips_ahead() {
    let mut whole = Registry::new();
    let ids = ["a", "b", "c"].map(|name| whole.register(name, &avro(name)));
    assert_eq!(ids, [1, 2, 3]);
    // The topic keeps its identity when it loses all records, or the newest ones.
    for kept in [0, 2, whole.log.len()] {
        let mut it = Registry::new();
        for (_, key, value) in whole.log[..kept].iter().cloned() {
            it.append(key, value);
        }
        it.origin.highest_id = 3;
        let first = it.register("d", &avro("d")).as_u64().unwrap();
        assert!(if kept == whole.log.len() { first == 4 } else { first > 1_000_003 }, "{first}");
        assert_eq!(it.register(":.x:e", &avro("e")), first + 1);
    }
}

#[test]
fn the_highest_ids_by_context_are_read() {
    let mut it = Registry::new();
    let value = r#"{"flowstone":{"identity":1,"floor":0,"highestIds":{".":3,".x":9}}}"#;
    append(&mut it, r#"{"keytype":"NOOP", "magic":0}"#, value);
    assert_eq!(it.register("s", &avro("a")), 10);
}

#[test]
fn every_spelling_of_a_key_gets_a_tombstone() {
    let mut it = Registry::new();
    let value = json!({"subject": "s", "version": 1, "id": 4, "schema": "\"int\""}).to_string();
    append(&mut it, r#"{"subject":"s","version":1,"magic":1,"keytype":"SCHEMA"}"#, &value);
    append(&mut it, r#"{"keytype":"SCHEMA","subject":"s","version":1,"magic":0}"#, &value);
    append(&mut it, r#"{"keytype":"CONFIG","magic":0}"#, r#"{"compatibilityLevel":"NONE"}"#);
    it.check(
        r#"
        DELETE /subjects/s/versions/1 => 1
        DELETE /subjects/s/versions/1?permanent=true => 1
        DELETE /config => {"compatibilityLevel":"NONE"}
        "#,
    );
    assert_eq!(it.fully_compacted().log.len(), 1);
}

#[test]
fn cleared_versions_stay_gone() {
    let mut it = Registry::new();
    it.store("s", 7, 1, &text("a"), json!({}));
    append(
        &mut it,
        r#"{"keytype":"DELETE_SUBJECT","subject":"s","magic":0}"#,
        r#"{"subject":"s","version":7}"#,
    );
    append(&mut it, r#"{"keytype":"CLEAR_SUBJECT","magic":0}"#, "{}");
    assert_eq!(it.register("s", &avro("b")), 2);
    it.check("DELETE /subjects/s => [1]");
    it.fully_compacted().check("GET /subjects/s/versions?deleted=true => [1]");
}

#[test]
fn a_schema_in_another_spelling_is_found_and_rewritten_whole() {
    let mut it = Registry::new();
    let sorted = r#"{"fields": [{"name": "a", "type": "int"}], "name": "R", "type": "record"}"#;
    it.store(
        "s",
        1,
        9,
        sorted,
        json!({"future": {"x": [1]}, "metadata": null, "references": null}),
    );
    for (target, schema) in [("s", sorted), ("s?normalize=true", sorted), ("s", &text("a"))] {
        let found = it.with(&format!("POST /subjects/{target}"), &json!({"schema": schema}));
        assert_eq!((&found["id"], &found["schema"]), (&json!(9), &json!(sorted)));
    }
    assert_eq!(it.register("t", &json!({"schema": sorted})), 9);
    assert_eq!(it.register("u", &avro("a")), 9);
    it.ask("DELETE /subjects/s/versions/1");
    let rewritten: Value =
        serde_json::from_slice(it.log.last().unwrap().2.as_ref().unwrap()).unwrap();
    assert_eq!((&rewritten["future"], &rewritten["deleted"]), (&json!({"x": [1]}), &json!(true)));
    assert_eq!(it.register("s", &avro("a")), 9);

    let config = r#"{"compatibilityLevel":"FULL","compatibilityGroup":"major","future":1}"#;
    append(&mut it, r#"{"keytype":"CONFIG","subject":"s","magic":0}"#, config);
    it.set("/config/s", "compatibility", "NONE");
    it.check(
        r#"GET /config/s => {"compatibilityLevel":"NONE","compatibilityGroup":"major","future":1}"#,
    );
    assert_eq!(kinds(&it), [FindingKind::UnsupportedSetting]);
}

#[test]
fn a_schema_that_karapace_has_sorted_is_found_in_its_clients_order() {
    let cases = [
        ("AVRO", r#"{"a":2,"type":"int","z":1}"#, r#"{"type":"int","z":1,"a":2}"#),
        ("JSON", r#"{"title":"T","type":"object"}"#, r#"{"type":"object","title":"T"}"#),
        (
            "PROTOBUF",
            r#"syntax = "proto3"; message M { map<string, N> all = 1; message N {} }"#,
            r#"syntax = "proto3"; message M { message N {} map<string, N> all = 1; }"#,
        ),
    ];
    for (format, sorted, posted) in cases {
        let mut it = Registry::new();
        it.store("s", 1, 9, sorted, json!({"schemaType": format}));
        let posted = json!({"schemaType": format, "schema": posted});
        assert_eq!(it.with("POST /subjects/s", &posted)["id"], 9, "{format}");
        assert_eq!((it.register("s", &posted), it.batches), (json!(9), 0), "{format}");

        // A registry that writes a time has stored the order of its client.
        it.store("t", 1, 9, sorted, json!({"schemaType": format, "ts": 1}));
        assert_eq!(it.with("POST /subjects/t", &posted), "error 40403", "{format}");
    }
}

#[test]
fn an_invalid_schema_is_served_and_can_be_repaired() {
    let mut it = Registry::new();
    it.store("s", 1, 1, "{ broken", json!({}));
    let broken = json!({"schema": "{ broken"});
    assert_eq!(it.ask("GET /schemas/ids/1"), broken);
    assert_eq!(it.with("POST /subjects/s?normalize=true", &broken)["id"], 1);
    it.set("/config", "compatibility", "FULL_TRANSITIVE");
    assert_eq!(it.register("s", &avro("a")), 2);
    assert_eq!(kinds(&it), [FindingKind::UnreadableSchema]);
}

#[test]
fn unreadable_records_keep_their_id_and_version() {
    let mut it = Registry::new();
    it.store("s", 1, 40, "<x/>", json!({"schemaType": "XML"}));
    append(&mut it, "garbage", "x");
    append(&mut it, r#"{"keytype":"ASSOC","subject":"s"}"#, "{}");
    append(&mut it, r#"{"keytype":"KEK","name":"gone"}"#, "{}");
    it.append(br#"{"keytype":"KEK","name":"gone"}"#.into(), None);
    it.store("gone", 1, 1, "\"int\"", json!({}));
    append(&mut it, &schema_key("gone", 1), "");
    assert_eq!(it.register("s", &avro("a")), 41);
    it.check("GET /subjects/s/versions => [2] \n GET /subjects => [\"s\"]");
    assert_eq!(it.table.counts().unreadable_records, 3);
    use FindingKind::{UnreadableRecord, UnsupportedRecord};
    assert_eq!(kinds(&it), [UnreadableRecord, UnreadableRecord, UnsupportedRecord]);
}

#[test]
fn an_id_with_two_schemas_keeps_the_older() {
    let mut it = Registry::new();
    it.store("z", 1, 1, &text("a"), json!({}));
    it.store("b", 1, 1, &text("b"), json!({}));
    assert_eq!(kinds(&it), [FindingKind::DuplicateId]);
    it.ask("DELETE /subjects/z/versions/1");
    assert_eq!(it.ask("GET /schemas/ids/1"), avro("a"));
    assert_eq!(it.fully_compacted().ask("GET /schemas/ids/1"), avro("a"));
    assert_eq!(it.ask("GET /subjects/b/versions/1")["schema"], text("b"));
    assert_eq!(it.register("b", &avro("b")), 2);
}

#[test]
fn a_rule_set_is_served_and_never_dropped() {
    let mut it = Registry::new();
    let rules =
        json!({"ruleSet": {"domainRules": [{"name": "e", "type": "ENCRYPT", "tags": ["PII"]}]}});
    it.store("s", 1, 1, &text("a"), rules.clone());
    assert_eq!(it.ask("GET /schemas/ids/1"), plus(avro("a"), rules.clone()));
    assert_eq!(it.register("s", &avro("a")), 1);
    assert_eq!(it.register("s", &plus(avro("a"), rules.clone())), 1);
    assert_eq!(it.register("s", &avro("a b?")), "error 42205");
    assert_eq!(it.register("t", &plus(avro("a"), rules.clone())), "error 42205");
    assert_eq!(it.register("t", &plus(avro("a"), json!({"ruleSet": {"domainRules": []}}))), 2);
    it.ask("DELETE /subjects/s/versions/1");
    assert_eq!(it.fully_compacted().ask("GET /schemas/ids/1")["ruleSet"], rules["ruleSet"]);

    let config = json!({"overrideRuleSet": rules["ruleSet"]}).to_string();
    append(&mut it, r#"{"keytype":"CONFIG","subject":null,"magic":0}"#, &config);
    it.set("/config/u", "compatibility", "NONE");
    assert_eq!(it.register("u", &avro("a")), "error 42205");
    assert_eq!(kinds(&it), [FindingKind::RuleSet; 2]);
}

#[test]
fn a_reference_may_point_forward_or_in_a_circle() {
    let mut it = Registry::new();
    let store = |it: &mut Registry, subject, id, body: Value| {
        it.store(
            subject,
            1,
            id,
            body["schema"].as_str().unwrap(),
            json!({"references": body["references"]}),
        );
    };
    store(&mut it, "top", 1, referring("Top", &[("Base", "base", 1)]));
    let top = it.table.schema("top", SchemaId::Number(1)).unwrap().clone();
    assert!(it.compiled.compile(&it.table, &top).is_err());
    assert!(it.compiled.get(&it.table, &top).unwrap().is_err());
    assert_eq!(kinds(&it), [FindingKind::MissingReference]);
    store(&mut it, "base", 2, referring("Base", &[]));
    assert!(it.compiled.get(&it.table, &top).is_none());
    assert!(it.compiled.compile(&it.table, &top).is_ok());
    it.check("DELETE /subjects/base => error 42206");

    store(&mut it, "base", 3, referring("Base", &[("Top", "top", 1)]));
    it.table.findings();
    it.permissions = Some(Vec::new());
    it.check("GET /schemas/ids/3 => error 40301");
}

#[test]
fn compiled_schemas_stay_within_their_memory() {
    let mut it = Registry::new();
    let compiled = Compiled::new(20_000);
    for id in 1..200 {
        it.store("s", id, id, &text(&format!("f{id}")), json!({}));
        let stored = it.table.schema("s", SchemaId::Number(id)).unwrap();
        assert!(compiled.get(&it.table, stored).is_none());
        compiled.compile(&it.table, stored).unwrap();
        assert!(compiled.get(&it.table, stored).is_some());
        assert!((1..=20_000).contains(&compiled.memory_bytes()));
    }
}
