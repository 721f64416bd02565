//! The producers of another registry keep their ids, and `flowstone registry check` names what would stop them.

use flowstone_formats::{Format, Schema};
use flowstone_registry::{Finding, FindingKind as Kind};
use serde_json::{Value, json};

use crate::harness::{Registry, avro, schema_key, text};

const FILE: &str = r#"syntax = "proto3"; package shop; import "google/protobuf/descriptor.proto";
    option optimize_for = CODE_SIZE; option java_package = "com.shop";
    message Order { reserved 8; reserved "old";
        map<string, int32> labels = 1; string id = 2 [json_name = "ID", deprecated = true, (secret) = true]; MORE }
    extend google.protobuf.FieldOptions { bool secret = 5000; }
    service Shop { rpc Put(Order) returns (Order); }"#;
/// What Karapace stores for the descriptor of that file.
const OF_KARAPACE: &str = r#"syntax = "proto3"; package shop; import "google/protobuf/descriptor.proto";
    option java_package = "com.shop"; option optimize_for = 2;
    message Order { reserved 8, "old"; repeated .shop.Order.LabelsEntry labels = 1; string id = 2;
        message LabelsEntry { string key = 1; int32 value = 2; } }"#;

fn file(more: &str) -> String {
    FILE.replace("MORE", more)
}

fn descriptor(text: &str) -> Value {
    let serialized = Schema::compile(Format::Protobuf, text, &[]).unwrap().serialized();
    json!({"schemaType": "PROTOBUF", "schema": serialized})
}

/// A record with the order of members that Karapace writes.
fn store_as_karapace(it: &mut Registry, number: u32, text: &str) {
    let text = json!(text);
    let value = format!(
        r#"{{"subject":"s","version":{number},"id":{number},"schema":{text},"deleted":false,"schemaType":"PROTOBUF"}}"#
    );
    it.append(schema_key("s", number).into(), Some(value.into()));
}

fn kinds(findings: &[Finding]) -> Vec<Kind> {
    findings.iter().map(|it| it.kind).collect()
}

#[test]
fn a_descriptor_finds_the_text_of_karapace_and_has_a_next_version() {
    for level in ["BACKWARD", "FULL_TRANSITIVE"] {
        let mut it = Registry::new();
        it.store("s", 1, 7, OF_KARAPACE, json!({"schemaType": "PROTOBUF"}));
        it.set("/config", "compatibility", level);
        assert_eq!(it.with("POST /subjects/s", &descriptor(&file("")))["id"], 7);
        assert_eq!((it.register("s", &descriptor(&file(""))), it.batches), (json!(7), 0));
        let other_value = file("").replace("int32>", "string>");
        assert_eq!(it.register("s", &descriptor(&other_value)), "error 409");
        assert_eq!(it.register("s", &descriptor(&file("string note = 3;"))), 8);
        assert_eq!(it.register("s", &descriptor(&file(""))), 7);
    }
}

#[test]
fn a_text_and_a_descriptor_keep_the_two_ids_that_karapace_gave_them() {
    let text = json!({"schemaType": "PROTOBUF", "schema": file("")});
    for (of_text, of_descriptor) in [(1, 2), (2, 1)] {
        let mut it = Registry::new();
        store_as_karapace(&mut it, of_text, &file(""));
        store_as_karapace(&mut it, of_descriptor, OF_KARAPACE);
        assert_eq!(
            [it.register("s", &text), it.register("s", &descriptor(&file("")))],
            [of_text, of_descriptor]
        );
    }
}

#[test]
fn a_descriptor_finds_the_text_of_confluent_without_its_custom_options() {
    let stored = file("").replace(", (secret) = true", "");
    let mut it = Registry::new();
    let more = json!({"schemaType": "PROTOBUF"});
    it.store("s", 1, 7, &stored, more.clone());
    it.store("s", 2, 8, &stored.replace(", deprecated = true", ""), more);
    assert_eq!((it.register("s", &descriptor(&file(""))), it.batches), (json!(7), 0));
}

#[test]
fn a_first_custom_option_makes_a_new_version_of_the_brokers_own_schema() {
    let mut it = Registry::new();
    let versions = [file("").replace(", (secret) = true", ""), file("")];
    assert_eq!(versions.map(|text| it.register("s", &descriptor(&text))), [1, 2]);
}

#[test]
fn a_new_subject_that_shares_an_id_with_karapace_stores_whole_files() {
    let with = |field: &str| format!("syntax = 'proto3'; message M {{ {field} }}");
    let next = descriptor(&with("int32 a = 1 [deprecated = true];"));
    let mut it = Registry::new();
    store_as_karapace(&mut it, 1, &with(""));
    assert_eq!(it.register("new", &descriptor(&with(""))), 1);
    for mut it in [it.fully_compacted(), it] {
        assert_eq!(it.register("new", &next), 2);
        assert!(it.ask("GET /schemas/ids/2")["schema"].as_str().unwrap().contains("deprecated"));
    }
}

#[test]
fn a_json_schema_finds_the_numbers_of_karapace() {
    let text = |number: &str| format!(r#"{{"maximum":{number}}}"#);
    let posted = |number: &str| json!({"schemaType": "JSON", "schema": text(number)});
    for (own, of_karapace) in [
        ("0.00", "0.0"),
        ("1e6", "1000000.0"),
        ("1.5e1", "15.0"),
        ("0.000010", "1e-05"),
        ("10.0E15", "1e+16"),
        ("99999999999999999999", "1e+20"),
    ] {
        let mut it = Registry::new();
        it.store("s", 1, 7, &text(of_karapace), json!({"schemaType": "JSON"}));
        assert_eq!(it.with("POST /subjects/s", &posted(own))["id"], 7, "{own}");
        assert_eq!((it.register("s", &posted(own)), it.batches), (json!(7), 0), "{own}");
        assert_eq!(it.with("POST /subjects/s", &posted("2.50")), "error 40403");

        // A spelling that has an id of its own keeps that id.
        it.store("s", 2, 8, &text(own), json!({"schemaType": "JSON", "ts": 1}));
        for target in ["POST /subjects/s", "POST /subjects/s?normalize=true"] {
            let ids = [of_karapace, own]
                .map(|number| it.with(target, &posted(&format!(" {number}")))["id"].clone());
            assert_eq!(ids, [7, 8], "{own}");
        }
    }
}

#[test]
fn an_option_still_makes_a_new_version_of_the_brokers_own_schema() {
    let mut it = Registry::new();
    let with = |options: &str| {
        descriptor(&format!("syntax = 'proto3'; message M {{ int32 a = 1 {options}; }}"))
    };
    assert_eq!(
        [it.register("s", &with("")), it.register("s", &with("[deprecated = true]"))],
        [1, 2]
    );
}

#[test]
fn a_subject_with_an_invalid_name_or_default_takes_its_next_version() {
    let record = |name: &str, field: &str, more: &str| {
        format!(
            r#"{{"type":"record","name":"{name}","fields":[{{"type":"string",{field}}}{more}]}}"#
        )
    };
    let note = r#",{"name":"note","type":["null","string"],"default":null}"#;
    for (name, field) in
        [("db-1.V", r#""name":"a""#), ("V", r#""name":"å""#), ("V", r#""name":"a","default":null"#)]
    {
        let mut it = Registry::new();
        it.store("s", 1, 1, &record(name, field, ""), json!({}));
        it.set("/config", "compatibility", "BACKWARD");
        assert_eq!(kinds(&it.table.takeover_findings()), [Kind::InvalidSchema]);
        let next = json!({"schema": record(name, field, note)});
        assert_eq!(it.register("s", &next), 2);
        assert!(
            it.message("POST /subjects/t/versions", &next).contains("validateNewSchemas=false")
        );
        it.with("PUT /config", &json!({"validateNewSchemas": false}));
        assert_eq!((it.register("t", &next), it.table.takeover_findings()), (json!(2), Vec::new()));
    }
}

#[test]
fn the_level_and_each_subject_without_a_next_version_are_named() {
    let mut it = Registry::new();
    it.store("a/b", 1, 1, &text("a"), json!({}));
    it.store("a/b", 2, 2, &text("b"), json!({}));
    it.store("broken", 1, 3, "{", json!({}));
    it.store("repaired", 1, 3, "{", json!({}));
    it.store("repaired", 2, 1, &text("a"), json!({}));
    assert_eq!(kinds(&it.table.takeover_findings()), [Kind::DefaultLevel, Kind::RefusedVersion]);
    it.set("/config", "compatibility", "FULL_TRANSITIVE");
    it.set("/mode/repaired", "mode", "READONLY");
    let findings = it.table.takeover_findings();
    let found: Vec<_> = findings.iter().map(|it| (it.kind, &*it.place)).collect();
    let expected = [
        (Kind::RefusedVersion, "subject broken version 1"),
        (Kind::IncompatibleVersion, "subject a/b version 2"),
        (Kind::Mode, "mode of repaired"),
    ];
    assert_eq!(found, expected);
}

#[test]
fn the_way_back_names_what_karapace_would_serve_otherwise() {
    let mut it = Registry::new();
    store_as_karapace(&mut it, 1, OF_KARAPACE);
    it.register("a", &avro("a"));
    assert_eq!(it.table.way_back_findings(), []);

    it.register("new", &descriptor(&file("string note = 3;")));
    it.store(":.x:s", 1, 1, &text("x"), json!({}));
    it.register("j", &json!({"schemaType": "JSON", "schema": "{}"}));
    let references = json!([{"name": "j", "subject": "j", "version": 1}]);
    it.register(
        "k",
        &json!({"schemaType": "JSON", "schema": r#"{"$ref":"j"}"#, "references": references}),
    );
    it.register("gone", &avro("gone"));
    it.check("DELETE /subjects/gone => [1] \n DELETE /subjects/gone?permanent=true => [1]");
    let all =
        [Kind::SharedId, Kind::Context, Kind::JsonReference, Kind::ProtobufText, Kind::HighestId];
    assert_eq!(kinds(&it.table.way_back_findings()), all);
}

#[test]
fn a_text_finds_the_spelling_of_karapace() {
    let file = |min: &str, reserved: &str| {
        format!(
            "syntax = 'proto3'; message M {{ int32 a = 1 [(rule) = {{ min: {min} }}]; }} enum E {{ {reserved} A = 0; }}"
        )
    };
    let mut it = Registry::new();
    store_as_karapace(&mut it, 1, &file("'1'", ""));
    store_as_karapace(&mut it, 2, &file("'2'", ""));
    let mut register = |min| {
        it.register("s", &json!({"schemaType": "PROTOBUF", "schema": file(min, "reserved 5;")}))
    };
    assert_eq!([register("1"), register("2"), register("3")], [1, 2, 3]);
}

#[test]
fn a_subject_of_karapace_keeps_its_spelling() {
    let mut it = Registry::new();
    store_as_karapace(&mut it, 1, OF_KARAPACE);
    let versions =
        ["string a = 3;", "string a = 3; string b = 4;"].map(|more| descriptor(&file(more)));
    for (id, next) in (2..).zip(&versions) {
        assert_eq!(it.register("s", next), id);
        assert!(
            it.ask(&format!("GET /schemas/ids/{id}"))["schema"]
                .as_str()
                .unwrap()
                .contains("message LabelsEntry")
        );
        it = it.fully_compacted();
    }
    assert_eq!(versions.map(|next| it.register("s", &next)), [2, 3]);
    assert_eq!(it.table.way_back_findings(), []);
}
