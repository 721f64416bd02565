//! Which changes a reader tolerates.

use super::{compile, try_compile};

/// Each incompatibility as its kind and its path.
fn changes(reader: &flowstone_formats::Schema, writer: &flowstone_formats::Schema) -> String {
    let found = reader.incompatibilities(writer).unwrap();
    found.iter().map(|it| format!("{} {}", it.kind, it.path)).collect::<Vec<_>>().join(", ")
}

#[test]
fn fields_match_by_number() {
    let of =
        |body: &str| compile(&format!("message M {{ {body} }} message N {{}} enum E {{ A = 0; }}"));
    for (old, new, expected) in [
        ("int32 a = 1;", "bool b = 1; string c = 2;", ""),
        (
            "E a = 1; sint32 b = 2; string c = 3; fixed64 d = 4;",
            "uint64 a = 1; sint64 b = 2; bytes c = 3; sfixed64 d = 4;",
            "",
        ),
        ("int32 a = 1; optional string b = 2;", "repeated int32 a = 1; repeated string b = 2;", ""),
        ("int32 a = 1;", "sint32 a = 1;", "FIELD_SCALAR_KIND_CHANGED #/M/1"),
        ("float a = 1;", "fixed32 a = 1;", "FIELD_SCALAR_KIND_CHANGED #/M/1"),
        ("bytes a = 1;", "N a = 1;", "FIELD_KIND_CHANGED #/M/1"),
        ("M a = 1;", "N a = 1;", "FIELD_NAMED_TYPE_CHANGED #/M/1"),
        ("optional int32 a = 1;", "repeated int32 a = 1;", "FIELD_NUMERIC_LABEL_CHANGED #/M/1"),
        (
            "required N a = 1;",
            "required N b = 2;",
            "REQUIRED_FIELD_ADDED #/M/2, REQUIRED_FIELD_REMOVED #/M/1",
        ),
        ("map<int32, M> a = 1; map<bool, N> c = 2;", "map<int64, M> b = 1;", ""),
        ("map<int32, M> a = 1;", "map<string, M> a = 1;", "FIELD_SCALAR_KIND_CHANGED #/M/1"),
        ("map<int32, M> a = 1;", "repeated M a = 1;", "FIELD_KIND_CHANGED #/M/1"),
        ("message I {} enum F { B = 0; }", "", "MESSAGE_REMOVED #/M/I"),
        (
            "message I { E a = 1; } message J {}",
            "message J {} message I { N a = 1; }",
            "FIELD_KIND_CHANGED #/M/I/1",
        ),
        ("E a = 1;", "oneof o { E a = 1; E b = 2; }", ""),
        ("oneof o { E a = 1; E b = 2; }", "E a = 1; oneof p { E b = 2; }", ""),
        ("oneof o { E a = 1; E b = 2; }", "", ""),
        ("oneof o { E a = 1; E b = 2; }", "oneof p { E a = 1; }", "ONEOF_FIELD_REMOVED #/M/o/2"),
        (
            "E a = 1; E b = 2;",
            "oneof o { E a = 1; E b = 2; }",
            "MULTIPLE_FIELDS_MOVED_TO_ONEOF #/M/o",
        ),
        (
            "E a = 1; oneof o { E b = 2; }",
            "oneof o { E a = 1; E b = 2; }",
            "FIELD_MOVED_TO_EXISTING_ONEOF #/M/o",
        ),
    ] {
        assert_eq!(changes(&of(new), &of(old)), expected, "{old} to {new}");
    }
    assert_eq!(changes(&compile("package a;"), &compile("package b;")), "PACKAGE_CHANGED #/");
}

#[test]
fn an_imported_message_counts_if_a_field_uses_it() {
    let of = |imported: &str| {
        try_compile("message M { p.C c = 1; }", &[("c", &format!("package p; {imported}"))])
            .unwrap()
    };
    let old = of("message C { C next = 1; int32 id = 2; } message Unused {}");
    assert_eq!(changes(&of("message C { C next = 1; int64 id = 2; }"), &old), "");
    let new = of("message C { C next = 1; string id = 2; }");
    assert_eq!(
        changes(&new, &old),
        "FIELD_SCALAR_KIND_CHANGED #/C/2, FIELD_NAMED_TYPE_CHANGED #/M/1"
    );
    let why = new.incompatibilities(&old).unwrap().remove(0).description;
    assert_eq!(why, "the field id has the type string for the reader, and int32 for the writer");
}
