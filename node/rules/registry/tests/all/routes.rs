//! Each route, as a user with all permissions sees it.

use flowstone_formats::framing::SchemaId;
use flowstone_registry::{BODY_BYTES_MAX, Writer};
use serde_json::{Value, json};

use crate::harness::{Registry, avro, plus, referring, text};

#[test]
fn a_schema_is_served_by_id_guid_and_version() {
    let mut it = Registry::new();
    let spelled = json!({"schema": r#" {"type": "string"} "#, "schemaType": null, "new": [1]});
    assert_eq!(it.with("POST /subjects/a%2Fb+c/versions", &spelled), json!({"id": 1}));
    assert_eq!(it.register("other", &json!({"schema": "\"string\""})), 1);
    it.check(
        r#"
        GET / => {}
        GET /schemas/types => ["JSON","PROTOBUF","AVRO"]
        GET /subjects/ => ["a/b+c","other"]
        GET /subjects?subjectPrefix=a%2F => ["a/b+c"]
        GET /subjects?offset=1&limit=5 => ["other"]
        GET /subjects?limit=1 => ["a/b+c"]
        GET /subjects?limit=x => error 400
        GET /schemas/ids/1 => {"schema":"\"string\""}
        GET /schemas/ids/1?fetchMaxId=True&format=serialized => {"schema":"\"string\"","maxId":1}
        GET /schemas/ids/1/schema => "string"
        GET /schemas/ids/1/subjects => ["a/b+c","other"]
        GET /schemas/ids/1/versions?offset=1 => [{"subject":"other","version":1}]
        GET /schemas?subjectPrefix=o => [{"subject":"other","version":1,"id":1,"schema":"\"string\""}]
        GET /subjects/other/versions => [1]
        GET /subjects/other/versions/latest => {"subject":"other","version":1,"id":1,"schema":"\"string\""}
        GET /subjects/other/versions/-1/schema => "string"
        GET /schemas/ids/2 => error 40403
        GET /subjects/none/versions => error 40401
        GET /subjects/none/versions/1 => error 40401
        GET /subjects/other/versions/2 => error 40402
        GET /subjects/other/versions/0 => error 42202
        GET /subjects/other/versions/2147483648 => error 42202
        GET /associations/resources/-/orders => error 404
        POST /subjects/other/versions/1/tags => error 404
        GET /subjects//versions => error 404
        PUT /subjects/other => error 405
        GET /schemas/ids/1?findTags=PII => error 42205
        POST /subjects/other/versions => error 422
        "#,
    );
    assert_eq!(it.ask("GET /v1/metadata/id")["scope"]["clusters"]["kafka-cluster"], "c1");
    assert_eq!(it.ask("GET /v1/metadata/version")["version"], "1.2.3");

    // The MD5 of the eight bytes of the text.
    let guid = "095d71cf-1255-6b9d-5e33-0ad575b3df5d";
    it.accepts_unknown_properties = true;
    let served = json!({"guid": guid, "schemaType": "AVRO", "schema": "\"string\""});
    assert_eq!(it.ask(&format!("GET /schemas/guids/{guid}")), served);
    assert_eq!(
        it.ask(&format!("GET /schemas/guids/{guid}/ids")),
        json!([{"context": ".", "id": 1}])
    );
    let version = json!({"subject": "other", "version": 1, "id": 1, "ts": 1234, "deleted": false});
    assert_eq!(it.with("POST /subjects/other/versions", &spelled), plus(served, version));
    let guid = SchemaId::Guid(u128::from_str_radix(&guid.replace('-', ""), 16).unwrap());
    assert!(it.table.is_registered("other", guid));
    assert!(!it.table.is_registered("none", guid));
    assert_eq!(it.table.schema("none", SchemaId::OfKey(1)).unwrap().text(), "\"string\"");
    assert!(it.table.schema(":.x:other", SchemaId::Number(1)).is_none());
}

#[test]
fn bad_requests_are_refused() {
    let mut it = Registry::new();
    for (subject, body, error) in [
        ("s", json!({"schema": "{"}), "error 42201"),
        ("s", json!({}), "error 42201"),
        ("s", json!({"schema": 1}), "error 400"),
        ("s", json!([]), "error 400"),
        ("s", plus(avro("a"), json!({"schemaType": "XML"})), "error 42201"),
        ("s", plus(avro("a"), json!({"references": [{"name": "x"}]})), "error 42201"),
        ("s", plus(avro("a"), json!({"id": 7})), "error 42205"),
        ("s", plus(avro("a"), json!({"version": 2})), "error 42201"),
        ("s", plus(avro("a"), json!({"schemaTagsToAdd": [{}]})), "error 42205"),
        ("s", json!({"schema": " ".repeat(BODY_BYTES_MAX)}), "error 42209"),
        ("a%0Ab", avro("a"), "error 42208"),
        (":.x:", avro("a"), "error 42208"),
        (":*:s", avro("a"), "error 42208"),
        (&"s".repeat(1025), avro("a"), "error 42208"),
        ("%FF", avro("a"), "error 400"),
    ] {
        assert_eq!(it.register(subject, &body), error, "{subject}");
    }
    let large = format!(r#"{{"type":"string","note":"{}"}}"#, "x".repeat(BODY_BYTES_MAX - 100));
    assert_eq!(it.register("s", &json!({"schema": large})), "error 42209");
    assert_eq!(it.log, []);
}

#[test]
fn a_known_schema_needs_no_write_and_no_compilation() {
    let mut it = Registry::new();
    it.register("s", &avro("a"));
    it.set("/mode", "mode", "READONLY");
    it.writer = Writer::NotOwner("not the owner".into());
    it.memory_bytes_max = 0;
    for request in ["POST /subjects/s/versions", "POST /subjects/s?normalize=true"] {
        assert_eq!(it.with(request, &avro("a"))["id"], 1);
        assert!(it.was_quick && it.survives_without_leader && it.batches == 0);
    }
    assert_eq!(it.compiled.memory_bytes(), 0);
    for (request, survives) in [
        ("GET /schemas/ids/1?subject=s", true),
        ("GET /subjects/s/versions/1", true),
        ("GET /subjects/s/versions/latest", true),
        ("GET /schemas?deleted=true", true),
        ("GET /schemas/ids/2", false),
        ("GET /subjects", false),
    ] {
        it.ask(request);
        assert_eq!((it.was_quick, it.survives_without_leader), (true, survives), "{request}");
    }

    assert_eq!(it.message("POST /subjects/s/versions", &avro("a b?")), "not the owner");
    assert_eq!(it.message("DELETE /mode", &Value::Null), "not the owner");
    it.writer = Writer::Owner;
    assert_eq!(it.register("s", &avro("a b?")), "error 42205");
    it.check("DELETE /subjects/s => error 42205 \n DELETE /config => error 42205");
    it.check(r#"DELETE /mode => {"mode":"READONLY"}"#);
    assert_eq!(it.register("s", &avro("a b?")), "error 42209");
    assert_eq!(it.with("PUT /config/t", &json!({"compatibility": "NONE"})), "error 42209");
    it.check("DELETE /subjects/s => [1] \n DELETE /subjects/s?permanent=true => [1]");
}

#[test]
fn normalize_ignores_the_order_of_properties() {
    let mut it = Registry::new();
    let one = json!({"schema": r#"{"type":"int","b":1,"a":2}"#});
    let other = json!({"schema": r#"{"type":"int","a":2,"b":1}"#});
    assert_eq!(it.register("s", &one), 1);
    assert_eq!(it.with("POST /subjects/s", &other), "error 40403");
    assert_eq!(it.with("POST /subjects/s?normalize=true", &other)["id"], 1);
    assert_eq!(it.with("POST /subjects/s", &json!({"schema": "{"})), "error 42201");
    assert_eq!(it.with("POST /subjects/t", &json!({"schema": "{"})), "error 40401");
    it.with("PUT /config", &json!({"normalize": true}));
    assert_eq!(it.register("s", &other), 1);
}

#[test]
fn each_level_compares_the_right_versions() {
    // Every candidate fits version 2. Version 1 lacks `b` and needs `a`.
    let candidates = ["a? b?", "a b", "b?", "a"];
    for (level, verdicts) in [
        ("NONE", [true, true, true, true]),
        ("BACKWARD", [true, true, true, true]),
        ("BACKWARD_TRANSITIVE", [true, false, true, true]),
        ("FORWARD", [true, true, true, true]),
        ("FORWARD_TRANSITIVE", [true, true, false, true]),
        ("FULL", [true, true, true, true]),
        ("FULL_TRANSITIVE", [true, false, false, true]),
    ] {
        let mut it = Registry::new();
        it.register("s", &avro("a"));
        it.register("s", &avro("a? b?"));
        it.set("/config/s", "compatibility", level);
        let mut verdict = |path: &str, fields| {
            it.with(&format!("POST /compatibility/subjects/s/{path}"), &avro(fields))["is_compatible"]
                == true
        };
        assert_eq!(candidates.map(|it| verdict("versions", it)), verdicts, "{level}");
        let is_backward = level.starts_with("BACK") || level.starts_with("FULL");
        assert_eq!(verdict("versions/latest", "c"), !is_backward, "{level}");
        assert_eq!(verdict("versions/1", "b?"), !level.starts_with('F'), "{level}");
    }
}

#[test]
fn an_incompatible_schema_is_refused_with_its_field() {
    let mut it = Registry::new();
    let check = "POST /compatibility/subjects/s/versions";
    assert_eq!(it.with(&format!("{check}/latest"), &avro("a")), json!({"is_compatible": true}));
    assert_eq!(it.with(&format!("{check}/1"), &avro("a")), "error 40402");
    it.register("s", &avro("a"));
    assert_eq!(it.register("s", &avro("a price")), "error 409");
    assert!(it.message("POST /subjects/s/versions", &avro("a price")).contains("price"));
    let verbose = it.with(&format!("{check}?verbose=true"), &avro("a price"));
    assert!(verbose["messages"][0].as_str().unwrap().contains("price"));
    assert_eq!(it.with(check, &json!({"schema": "{"})), "error 42201");
    assert_eq!(it.register("s", &json!({"schema": "{}", "schemaType": "JSON"})), "error 409");
    it.ask("DELETE /subjects/s/versions/1");
    assert_eq!(it.register("s", &avro("a price")), 2);
    assert_eq!(it.with("POST /subjects/s/versions?force=true", &avro("z")), json!({"id": 3}));
}

#[test]
fn deletions_are_soft_and_then_permanent() {
    let mut it = Registry::new();
    for fields in ["a", "a b?", "a c?"] {
        it.register("s", &avro(fields));
    }
    it.set("/config/s", "compatibility", "FULL");
    it.check(
        "
        DELETE /subjects/s/versions/3?permanent=true => error 40407
        DELETE /subjects/s/versions/latest => 3
        DELETE /subjects/s/versions/3 => error 40406
        DELETE /subjects/s/versions/4 => error 40402
        DELETE /subjects/t/versions/1 => error 40401
        DELETE /subjects/s?permanent=true => error 40405
        GET /subjects/s/versions/3 => error 40402
        GET /subjects/s/versions => [1,2]
        GET /subjects/s/versions?deleted=true => [1,2,3]
        GET /subjects/s/versions?deletedOnly=true => [3]
        GET /subjects/s/versions?deletedAsNegative=true => [1,2,-3]
        GET /schemas/ids/3/subjects => []
        GET /schemas/ids/3/subjects?deleted=true => [\"s\"]
        ",
    );
    assert_eq!(it.ask("GET /schemas/ids/3"), avro("a c?"));
    assert_eq!(it.ask("GET /subjects/s/versions/3?deleted=true")["id"], 3);
    assert_eq!(it.ask("GET /schemas?latestOnly=true")[0]["version"], 2);
    assert_eq!(it.with("POST /subjects/s", &avro("a c?")), "error 40403");
    assert_eq!(it.with("POST /subjects/s?deleted=true", &avro("a c?"))["version"], 3);
    assert!(it.table.is_registered("s", SchemaId::Number(3)));

    // The schema keeps its id, and its new version replaces the soft-deleted one.
    assert_eq!(it.register("s", &avro("a c?")), 3);
    it.check(
        r#"
        GET /subjects/s/versions?deleted=true => [1,2,4]
        DELETE /subjects/s => [1,2,4]
        DELETE /subjects/s => error 40404
        GET /subjects => []
        GET /subjects?deleted=true => ["s"]
        GET /subjects/s/versions/latest => error 40401
        GET /config/s => {"compatibilityLevel":"FULL"}
        DELETE /subjects/s/versions/2?permanent=true => 2
        DELETE /subjects/s?permanent=true => [1,4]
        DELETE /subjects/s?permanent=true => error 40401
        GET /schemas/ids/3 => error 40403
        GET /config/s => error 40408
        "#,
    );
    let mut it = it.fully_compacted();
    assert_eq!(it.register("s", &avro("a")), 4);
    it.check("GET /subjects/s/versions => [1]");
}

#[test]
fn references_are_resolved_served_and_protected() {
    let mut it = Registry::new();
    it.register("base", &referring("Base", &[]));
    assert_eq!(it.register("top", &referring("Top", &[("Base", "base", 2)])), "error 42201");
    assert_eq!(it.register("top", &referring("Top", &[("Base", "base", -1)])), 2);
    let top = referring("Top", &[("Base", "base", 1)]);
    assert_eq!(it.ask("GET /schemas/ids/2"), top);
    assert_eq!(it.with("POST /subjects/top", &top)["references"], top["references"]);

    let resolved = it.ask("GET /schemas/ids/2?format=resolved")["schema"].take();
    assert!(resolved.as_str().unwrap().contains(r#""name":"Base""#));
    assert_eq!(it.with("POST /subjects/top", &json!({"schema": resolved}))["id"], 2);
    it.check(
        "
        GET /subjects/base/versions/1/referencedby => [2]
        DELETE /subjects/base => error 42206
        DELETE /subjects/base/versions/1 => error 42206
        DELETE /subjects/top => [1]
        GET /subjects/base/versions/1/referencedby => []
        GET /subjects/base/versions/1/referencedby?deleted=true => [2]
        DELETE /subjects/base => [1]
        DELETE /subjects/base?permanent=true => error 42206
        ",
    );
    assert_eq!(it.register("third", &top), "error 42201");
    it.register("base", &referring("Base", &[]));
    it.check("GET /subjects/base/versions?deleted=true => [1,2]");
}

#[test]
fn each_context_has_its_own_schemas_and_no_new_id_is_in_two() {
    let mut it = Registry::new();
    assert_eq!(it.register(":.:s", &avro("a")), 1);
    // Other registries count the ids of each context from 1.
    it.store(":.x:t", 1, 1, referring("Base", &[])["schema"].as_str().unwrap(), json!({}));
    assert_eq!(it.with("POST /contexts/x/subjects/t/versions", &referring("Base", &[]))["id"], 1);
    assert_eq!(it.register(":.x:u", &referring("Top", &[("Base", "t", 1)])), 2);
    assert_eq!(it.ask("GET /schemas/ids/1"), avro("a"));
    assert_eq!(it.ask("GET /schemas/ids/1?subject=unknown"), avro("a"));
    for target in
        ["/contexts/.x/schemas/ids/1", "/schemas/ids/1?subject=:.x:", "/schemas/ids/1?subject=t"]
    {
        assert_eq!(it.ask(&format!("GET {target}"))["schema"], referring("Base", &[])["schema"]);
    }
    let qualified = it.ask("GET /subjects/u/versions/1?referenceFormat=qualified");
    assert_eq!([&qualified["subject"], &qualified["references"][0]["subject"]], [":.x:u", ":.x:t"]);
    assert_eq!(
        it.with("POST /subjects/u", &referring("Top", &[("Base", "t", 1)]))["subject"],
        ":.x:u"
    );
    it.set("/contexts/.x/config", "compatibility", "NONE");
    it.check(
        r#"
        GET /contexts => [".",".x"]
        GET /subjects => [":.x:t",":.x:u","s"]
        GET /subjects?subjectPrefix= => ["s"]
        GET /subjects?subjectPrefix=:*:t => [":.x:t"]
        GET /contexts/.x/subjects => [":.x:t",":.x:u"]
        GET /contexts/./subjects => ["s"]
        GET /schemas/ids/2 => error 40403
        GET /config/:.x:t?defaultToGlobal=true => {"compatibilityLevel":"NONE"}
        GET /config => {"compatibilityLevel":"BACKWARD"}
        DELETE /contexts/.x => error 42211
        DELETE /subjects/:.x:u => [1]
        DELETE /subjects/:.x:u?permanent=true => [1]
        DELETE /subjects/:.x:t => [1]
        DELETE /subjects/:.x:t?permanent=true => [1]
        DELETE /contexts/.x => ""
        GET /contexts => ["."]
        "#,
    );
    assert_eq!(it.fully_compacted().register(":.x:t", &avro("a")), 3);
    assert_eq!([it.register(":.y:s", &avro("b")), it.register("v", &avro("c"))], [3, 4]);
}

#[test]
fn configs_and_modes_are_inherited() {
    let mut it = Registry::new();
    assert_eq!(
        it.with("PUT /config", &json!({"compatibility": "full"})),
        json!({"compatibility": "FULL"})
    );
    assert_eq!(it.with("PUT /config", &json!({"compatibility": "SOME"})), "error 42203");
    assert_eq!(it.with("PUT /mode", &json!({"mode": "SOME"})), "error 42204");
    for unsupported in [json!({"alias": "t"}), json!({"defaultRuleSet": {"domainRules": [{}]}})] {
        assert_eq!(it.with("PUT /config/s", &unsupported), "error 42205");
    }
    it.with("PUT /config/t", &json!({"normalize": true, "validateFields": false, "alias": null}));
    it.set("/mode/t", "mode", "READONLY");
    it.check(
        r#"
        GET /config/s => error 40408
        GET /config/s?defaultToGlobal=true => {"compatibilityLevel":"FULL"}
        GET /config/t => {"compatibilityLevel":"FULL","normalize":true}
        DELETE /config/s => error 40401
        DELETE /config => {"compatibilityLevel":"FULL"}
        GET /config => {"compatibilityLevel":"BACKWARD"}
        GET /mode => {"mode":"READWRITE"}
        GET /mode/s => error 40409
        GET /mode/s?defaultToGlobal=true => {"mode":"READWRITE"}
        GET /mode/t => {"mode":"READONLY"}
        DELETE /mode/s => error 40401
        DELETE /mode?recursive=true => {"mode":"READWRITE"}
        GET /mode/t => error 40409
        "#,
    );
}

#[test]
fn an_import_takes_ids_and_versions() {
    let mut it = Registry::new();
    let import =
        |fields, id: i64, version: i64| plus(avro(fields), json!({"id": id, "version": version}));
    it.register("old", &avro("a"));
    assert_eq!(it.with("PUT /mode", &json!({"mode": "IMPORT"})), "error 42205");
    it.ask("DELETE /subjects/old");
    it.set("/mode", "mode", "IMPORT");
    it.check("GET /subjects?deleted=true => []");
    assert_eq!(it.register("s", &import("a", 70, 5)), 70);
    assert_eq!(it.register("s", &import("z", 60, 2)), 60);
    assert_eq!(it.register("t", &import("a", 70, 1)), 70);
    assert_eq!((it.register("t", &import("a", 70, 1)), it.batches), (json!(70), 0));
    for (body, error) in [
        (avro("b"), "error 42205"),
        (import("b", 70, 6), "error 42205"),
        (import("b", 71, 5), "error 42205"),
        (import("b", 0, 6), "error 42205"),
        (import("b", -2, 6), "error 42205"),
        (import("b", i32::MAX.into(), 6), "error 42205"),
        (import("b", 71, -2), "error 42202"),
        (import("b", 71, 1 << 32), "error 42202"),
    ] {
        assert_eq!(it.register("s", &body), error, "{body}");
    }
    it.set("/mode", "mode", "READWRITE");
    assert_eq!(it.register("s", &avro("a b?")), 71);
    it.check("GET /subjects/s/versions => [2,5,6]");
    it.set("/mode/s?force=true", "mode", "IMPORT");

    it.store("full", 1, i32::MAX as u32, &text("y"), json!({}));
    assert_eq!(it.register("u", &avro("x")), "error 42205");
}

#[test]
fn metadata_is_inherited_merged_and_searched() {
    let mut it = Registry::new();
    let with = |body, properties| {
        plus(body, json!({"metadata": {"properties": properties, "tags": null}}))
    };
    let properties = |it: &mut Registry| {
        it.ask("GET /subjects/s/versions/latest")["metadata"]["properties"].take()
    };
    assert_eq!(it.register("s", &with(avro("a"), json!({"team": "x"}))), 1);
    assert_eq!(it.register("s", &avro("a")), 1);
    assert_eq!(it.register("t", &avro("a")), 2);
    assert_eq!(it.register("s", &avro("a b?")), 3);
    assert_eq!(properties(&mut it), json!({"team": "x"}));
    assert_eq!(it.register("s", &with(json!({"version": 3}), json!({"team": "y"}))), 4);
    assert_eq!(properties(&mut it), json!({"team": "y", "confluent:version": "3"}));
    assert_eq!(it.register("s", &avro("a b?")), 4);

    let config = json!({
        "defaultMetadata": {"properties": {"team": "z", "d": 1}},
        "overrideMetadata": {"properties": {"o": "2"}},
    });
    it.with("PUT /config/s", &config);
    assert_eq!(it.register("s", &avro("a b?")), 5);
    assert_eq!(it.register("s", &avro("a b?")), 5);
    assert_eq!(
        properties(&mut it),
        json!({"team": "y", "d": "1", "o": "2", "confluent:version": "4"})
    );
    assert_eq!(it.ask("GET /subjects/s/metadata?key=team&value=x")["version"], 2);
    it.check("GET /subjects/s/metadata?key=team&value=x&key=o&value=2 => error 40403");
    for version in 1..=4 {
        let served = it.ask(&format!("GET /subjects/s/versions/{version}"));
        assert_eq!(it.with("POST /subjects/s", &served), served);
    }
}

#[test]
fn a_protobuf_file_and_its_descriptor_have_one_id() {
    let proto = |text: &str| json!({"schemaType": "PROTOBUF", "schema": text});
    let file = r#"syntax = "proto3"; package shop.v1; // a = 1
        import "google/protobuf/timestamp.proto";
        option java_package = "x"; option java_multiple_files = true;
        message Order {
          map<string, Line> lines = 1 [deprecated = true];
          message Line { int32 count = 1; }
          oneof payer { string name = 3; Kind kind = 4; }
          google.protobuf.Timestamp time = 2;
        }
        enum Kind { A = 0; }"#;
    let mut it = Registry::new();
    assert_eq!(it.register("s", &proto(file)), 1);
    let descriptor = it.ask("GET /schemas/ids/1?format=serialized");
    assert!(!descriptor["schema"].as_str().unwrap().contains(' '));

    for (first, second) in [(&proto(file), &descriptor), (&descriptor, &proto(file))] {
        let mut it = Registry::new();
        assert_eq!(it.register("s", first), 1);
        assert_eq!((it.register("s", second), it.batches), (json!(1), 0));
        assert_eq!(it.register("t", second), 1);
        assert!(it.ask("GET /schemas/ids/1/schema").as_str().unwrap().contains("message Order"));
    }

    assert_eq!(
        it.register("u", &proto("message M { optional int32 a = 1; optional int32 b = 2; }")),
        2
    );
    let reordered = proto("message M { optional int32 b = 2; optional int32 a = 1; }");
    assert_eq!(it.with("POST /subjects/u?normalize=true", &reordered)["id"], 2);
    assert_eq!(it.register("u", &reordered), 3);
}
