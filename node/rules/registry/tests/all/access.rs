//! What a user with few permissions can do and learn.

use serde_json::{Value, json};

use crate::harness::{Registry, avro, plus, referring};

/// `secret-value` and `orders-value` both refer to `middle`, which refers to `base`.
fn registry(permissions: &[&'static str]) -> Registry {
    let mut it = Registry::new();
    it.register("base", &referring("Base", &[]));
    it.register("middle", &referring("Middle", &[("Base", "base", 1)]));
    it.register("orders-value", &referring("Order", &[("Middle", "middle", 1)]));
    it.register("secret-value", &referring("Secret", &[("Middle", "middle", 1)]));
    it.register(":.x:secret-key", &avro("a"));
    it.permissions = Some(permissions.to_vec());
    it
}

#[test]
fn each_route_needs_its_permission() {
    let body = plus(avro("a"), json!({"compatibility": "NONE", "mode": "READONLY"}));
    for (request, needed) in [
        ("GET /subjects/t-key/versions", "Describe t"),
        ("GET /subjects/t-value/versions/1", "Describe t"),
        ("GET /subjects/:.x:t-value/versions/latest/schema", "Describe t"),
        ("GET /subjects/t/versions/1/referencedby", "Describe t"),
        ("GET /subjects/t/metadata", "Describe t"),
        ("POST /subjects/t", "Describe t"),
        ("POST /compatibility/subjects/t/versions", "Describe t"),
        ("POST /subjects/t-value/versions", "Write t"),
        ("DELETE /subjects/t", "Delete t"),
        ("DELETE /subjects/t/versions/1", "Delete t"),
        ("GET /config/t", "Describe t"),
        ("PUT /config/t", "AlterConfigs t"),
        ("DELETE /config/t", "AlterConfigs t"),
        ("GET /mode/t", "Describe t"),
        ("PUT /mode/t", "AlterConfigs t"),
        ("DELETE /mode/t", "AlterConfigs t"),
        ("GET /config", "Describe kafka-cluster"),
        ("PUT /config/:.x:", "AlterConfigs kafka-cluster"),
        ("PUT /mode/:.:", "AlterConfigs kafka-cluster"),
        ("DELETE /contexts/.y", "AlterConfigs kafka-cluster"),
    ] {
        let mut it = Registry::new();
        it.permissions = Some(Vec::new());
        assert_eq!(it.with(request, &body), "error 40301", "{request}");
        let denied = it.denied.take().unwrap();
        assert_eq!(format!("{:?} {}", denied.operation, denied.name), needed);
        it.permissions = Some(vec![needed]);
        assert_ne!(it.with(request, &body), "error 40301", "{request}");
    }
}

#[test]
fn a_reader_sees_its_subjects_and_what_they_refer_to() {
    let mut it = registry(&["Describe orders"]);
    assert_eq!(it.ask("GET /schemas/ids/1")["schema"], referring("Base", &[])["schema"]);
    assert_eq!(it.ask("GET /subjects/base/versions/1")["id"], 1);
    assert_eq!(it.ask("GET /schemas?subjectPrefix=:*:").as_array().unwrap().len(), 1);
    it.check(
        r#"
        GET /subjects?limit=1 => ["orders-value"]
        GET /contexts => ["."]
        GET /schemas/ids/1/subjects => []
        GET /schemas/ids/4?subject=orders-value => error 40301
        GET /schemas/ids/4/versions => error 40301
        GET /schemas/ids/5?subject=:.x: => error 40301
        GET /subjects/base/versions/latest => error 40301
        GET /subjects/base/versions/2 => error 40301
        GET /subjects/secret-value/versions/1 => error 40301
        GET /subjects/unknown/versions/1 => error 40301
        GET /associations => error 404
        "#,
    );
    assert!(!it.message("GET /schemas/ids/4", &Value::Null).contains("secret"));

    it.permissions = Some(vec!["Describe orders", "Describe middle", "Delete middle"]);
    it.check("GET /subjects/middle/versions/1/referencedby => [3]");
    assert!(!it.message("DELETE /subjects/middle", &Value::Null).contains("secret"));

    it.permissions = None;
    it.accepts_unknown_properties = true;
    let guid = it.ask("GET /schemas/ids/4")["guid"].take();
    let request = format!("GET /schemas/guids/{}", guid.as_str().unwrap());
    it.permissions = Some(vec!["Describe orders"]);
    it.check(&format!("{request}/ids => [] \n {request} => error 40403"));
    assert_eq!(it.denied.take().unwrap().name, "secret");
    assert_eq!(it.ask("GET /schemas/ids/1?subject=base").get("subject"), None);
}

#[test]
fn a_reference_does_not_open_a_hidden_schema() {
    let mut it = registry(&["Describe orders", "Write orders"]);
    for subject in ["secret-value", "unknown"] {
        for version in [1, -1] {
            let body = referring("Spy", &[("Secret", subject, version)]);
            for request in [
                "POST /subjects/orders-key/versions",
                "POST /subjects/orders-value",
                "POST /compatibility/subjects/orders-key/versions?verbose=true",
            ] {
                assert_eq!(it.with(request, &body), "error 40301", "{request}");
            }
        }
    }
    assert_eq!(it.register("orders-key", &referring("Key", &[("Base", "base", 1)])), 6);
}

#[test]
fn a_writer_cannot_pass_by_other_permissions() {
    let mut it = Registry::new();
    it.register("t", &plus(avro("salary"), json!({"metadata": {"properties": {"a": "b"}}})));
    it.set("/config/t", "compatibility", "FULL");
    it.permissions = Some(vec!["Write t"]);
    it.accepts_unknown_properties = true;
    assert!(!it.message("POST /subjects/t/versions", &avro("b?")).contains("salary"));
    assert_eq!(it.register("t", &json!({"metadata": {}})), "error 40301");
    assert_eq!(it.with("POST /subjects/t/versions?force=true", &avro("b")), "error 40301");
    assert_eq!(it.with("POST /subjects/t/versions", &avro("salary b?")), json!({"id": 2}));

    it.permissions = None;
    it.ask("DELETE /subjects/t");
    it.permissions = Some(vec!["Write t", "AlterConfigs t"]);
    assert_eq!(it.with("PUT /mode/t", &json!({"mode": "IMPORT"})), "error 40301");
    it.permissions = Some(vec!["Write t", "AlterConfigs t", "Delete t"]);
    it.set("/mode/t", "mode", "IMPORT");
    assert_eq!(it.register("t", &plus(avro("x"), json!({"id": 2}))), "error 40301");
    assert_eq!(it.register("t", &plus(avro("x"), json!({"id": 3}))), 3);
}
