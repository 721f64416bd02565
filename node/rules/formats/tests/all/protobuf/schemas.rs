//! Compiling and printing.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flowstone_formats::{Form, Payload};
use flowstone_random::Random;
use prost::Message;
use prost_reflect::prost_types::FileDescriptorProto;
use prost_reflect::{DescriptorPool, FileDescriptor};
use protox::file::{ChainFileResolver, File, FileResolver, GoogleFileResolver};

use super::{LEGACY, ORDER, compile, first, try_compile};

/// Compiles a text with protox, which has protoc's rules.
fn independent(text: &str) -> FileDescriptor {
    struct One(String);
    impl FileResolver for One {
        fn open_file(&self, name: &str) -> Result<File, protox::Error> {
            File::from_source(name, &self.0)
        }
    }
    let mut files = ChainFileResolver::new();
    files.add(GoogleFileResolver::new());
    files.add(One(text.to_owned()));
    let mut compiler = protox::Compiler::with_file_resolver(files);
    compiler.open_file("default").unwrap().descriptor_pool().get_file_by_name("default").unwrap()
}

fn descriptor(text: &str) -> String {
    STANDARD.encode(independent(text).encode_to_vec())
}

#[test]
fn the_stored_text_has_confluents_layout() {
    let text = r#"syntax="proto3"; enum E { A=0; } package p; option go_package="x";
        message M { message N { oneof o { E e=2; } int32 i=1; } N n=1 [json_name="x", (u)={a:1 a:2 b<c:"'">}]; reserved 2, 4 to 5; }
        import "a.proto"; message Empty {}"#;
    let stored = r#"syntax = "proto3";
package p;

import "a.proto";

option go_package = "x";

message M {
  reserved 2, 4 to 5;

  N n = 1 [
    (u) = {
      a: [
        1,
        2
      ],
      b: {
        c: "\'"
      }
    },
    json_name = "x"
  ];

  message N {
    int32 i = 1;
~~
    oneof o {
      E e = 2;
    }
  }
}
message Empty {}
enum E {
  A = 0;
}
"#;
    assert_eq!(compile(text).text(Form::Stored), stored.replace('~', " "));
}

#[test]
fn the_text_and_the_descriptors_of_a_file_normalize_alike() {
    for text in [ORDER, LEGACY] {
        let schema = compile(text);
        assert_eq!(schema.check_new(), Ok(()));
        let normalized = schema.text(Form::Normalized);
        let stored = schema.text(Form::Stored);
        for other in [
            descriptor(text),
            descriptor(&stored),
            descriptor(&normalized),
            schema.serialized().unwrap(),
        ] {
            assert_eq!(compile(&other).text(Form::Normalized), normalized);
        }
    }
}

#[test]
fn the_served_descriptor_is_that_of_an_independent_compiler() {
    for text in [ORDER, LEGACY] {
        let schema = compile(text);
        let bytes = STANDARD.decode(schema.serialized().unwrap()).unwrap();
        DescriptorPool::global().decode_file_descriptor_proto(&bytes[..]).unwrap();
        let served = FileDescriptorProto::decode(&bytes[..]).unwrap();
        let mut expected = independent(&schema.text(Form::Stored)).file_descriptor_proto().clone();
        expected.source_code_info = None;
        expected.syntax.get_or_insert_with(|| "proto2".to_owned());
        assert_eq!(served, expected);
    }
}

#[test]
fn normalizing_ignores_the_order_of_fields_options_and_imports() {
    let [one, other] = [
        r#"import "b"; import "a"; message M { optional M a=1 [(confluent.field_meta).tags="t", deprecated=true, (confluent.field_meta).doc="d"]; optional int32 b_c=2; reserved 4, 3; }"#,
        r#"syntax="proto2"; import "a"; import "b"; message M { reserved 3; reserved 4; optional int32 b_c=2 [json_name="bC"]; optional .M a=1 [deprecated=true, (.confluent.field_meta)={doc:"d", tags:["t"]}]; }"#,
    ]
    .map(compile);
    assert_ne!(one.text(Form::Stored), other.text(Form::Stored));
    assert_eq!(one.text(Form::Normalized), other.text(Form::Normalized));
    assert_eq!(
        compile(&one.serialized().unwrap()).text(Form::Stored).matches("field_meta").count(),
        1
    );
}

#[test]
fn no_form_moves_a_message() {
    let nested = |text: &str| {
        let file = independent(text);
        let outer = file.messages().next().unwrap();
        let names =
            outer.child_messages().map(|it| (!it.is_map_entry()).then(|| it.name().to_owned()));
        names.collect::<Vec<_>>()
    };
    for text in [ORDER, LEGACY] {
        for schema in [compile(text), compile(&descriptor(text))] {
            for form in [Form::Stored, Form::Normalized] {
                assert_eq!(nested(&schema.text(form)), nested(text));
            }
        }
    }
}

#[test]
fn an_index_may_count_the_entries_of_maps_or_not() {
    let schema = compile(
        "message M { map<string, string> m = 1; message A { optional int32 a = 1; } message B { optional string b = 1; } }",
    );
    let name = |indexes: &[usize], bytes: &[u8]| {
        let payload = Payload { indexes, bytes };
        schema.validate(payload).ok().and(schema.record_name(payload))
    };
    let (a, b) = (b"\x08\x01", b"\x0a\x01x");
    assert_eq!([name(&[0, 1], a), name(&[0, 2], b)], [Some("M.A"), Some("M.B")], "Python and Go");
    assert_eq!([name(&[0, 0], a), name(&[0, 1], b)], [Some("M.A"), Some("M.B")], "JavaScript");
    assert_eq!([name(&[0, 0], b), name(&[0, 2], a), name(&[0, 3], b""), name(&[], b"")], [None; 4]);
    assert_eq!(schema.encode(r#"{"b":"x"}"#, Some("M.B")).unwrap(), b"\x04\0\x04\x0a\x01x");
}

#[test]
fn the_entries_that_java_counts_stay_messages() {
    let entry = "message TagsEntry { option map_entry = true; string key = 1; string value = 2; }";
    let of = |body: &str| compile(&format!(r#"syntax = "proto3"; message M {{ {body} }}"#));
    let before = of(&format!("repeated .M.TagsEntry tags = 1; {entry} message A {{}}"));
    let after = of(&format!("repeated .M.TagsEntry tags = 1; message A {{}} {entry}"));
    assert!(before.text(Form::Stored).contains("message TagsEntry"));
    assert!(!after.text(Form::Stored).contains("TagsEntry"));
    // Confluent stores this text for both.
    let map = of("map<string, string> tags = 1; message A {}");
    assert_eq!(before.text(Form::Normalized), map.text(Form::Normalized));
    assert_ne!(after.text(Form::Normalized), map.text(Form::Normalized));
    assert_eq!(after.lookup_text(), map.lookup_text());
}

#[test]
fn a_reference_hides_a_built_in_type() {
    let text = "message M { optional google.protobuf.Timestamp at = 1; optional confluent.type.Decimal d = 2; optional google.type.Money m = 3; }";
    let own = "package google.protobuf; message Timestamp { optional string text = 1; }";
    let hidden = try_compile(text, &[("google/protobuf/timestamp.proto", own)]).unwrap();
    for (schema, is_built_in) in [(compile(text), true), (hidden, false)] {
        assert_eq!(schema.check_new(), Ok(()));
        assert_eq!(schema.validate(first(b"\x0a\x02\x08\x01")).is_ok(), is_built_in);
    }
}

#[test]
fn a_file_that_only_passes_on_another_has_its_messages() {
    let schema = try_compile(r#"import public "a";"#, &[("a", "package p; message A {}")]).unwrap();
    assert_eq!(schema.record_name(first(b"")), Some("p.A"));
}

#[test]
fn what_no_client_can_load_is_read_but_not_registered() {
    for (text, why) in [
        ("message M { Lost l = 1; }", "the type Lost of l is not declared"),
        ("service S { rpc R(Lost) returns (Lost); }", "the type Lost of R"),
        ("message M { int32 a = 1; int32 b = 1; }", "M has two fields with the number 1"),
        ("message M { int32 a = 1; int32 a = 2; }", "M has two fields with the name a"),
        ("message M { int32 a = 0; }", "the number of a"),
        ("message M {} enum M { A = 0; }", "M is declared twice"),
        ("message M { map<float, M> m = 1; }", "the key of M.MEntry"),
    ] {
        let refusal = compile(text).check_new().unwrap_err().0;
        assert!(refusal.starts_with(why), "{refusal}");
    }
    let lenient = compile(
        r#"import "lost"; package my-shop; option (lost) = 1; message M { int32 a = 1 [x = y]; }"#,
    );
    assert_eq!(lenient.check_new(), Ok(()));
    assert!(!compile(&lenient.serialized().unwrap()).text(Form::Stored).contains("lost"));
}

#[test]
fn an_error_names_the_place() {
    let editions = "Protobuf editions are not supported. Use the syntax proto2 or proto3";
    for (text, why) in [
        ("message M {\n int32 a = 1 }", "line 2 of the .proto file has `}` instead of `;`"),
        ("message M {", "line 1 of the .proto file ends before a name"),
        ("word", "the text is neither a .proto file nor a valid Protobuf descriptor in base64"),
        (r#"edition = "2023";"#, editions),
        (&STANDARD.encode(b"\x62\x08editions"), editions),
    ] {
        assert_eq!(try_compile(text, &[]).unwrap_err().0, why);
    }
    assert!(
        try_compile("", &[("a.proto", "{")])
            .unwrap_err()
            .0
            .starts_with("the reference a.proto: line 1")
    );
}

/// Returns whether the text compiles.
fn check_printing(text: &str) -> bool {
    let Ok(schema) = try_compile(text, &[]) else { return false };
    for form in [Form::Stored, Form::Normalized] {
        let printed = schema.text(form);
        let again = try_compile(&printed, &[]).unwrap_or_else(|why| panic!("{why}: {printed}"));
        if form == Form::Stored || schema.check_new().is_ok() {
            assert_eq!(again.text(form), printed, "{text}");
            assert_eq!(again.incompatibilities(&schema), Ok(Vec::new()), "{text}");
        }
    }
    drop(try_compile(&schema.serialized().unwrap(), &[]));
    true
}

#[test]
fn a_changed_file_is_refused_or_prints_the_same_again() {
    let mut random = Random::new(1);
    let mut compiled = 0;
    for text in [ORDER, LEGACY] {
        let bytes = STANDARD.decode(descriptor(text)).unwrap();
        let words: Vec<_> = text.split_inclusive([' ', ';', '{', '}']).collect();
        for _ in 0..600 {
            let mut bytes = bytes.clone();
            let mut changed = words.clone();
            let at = random.below(bytes.len());
            bytes[at] = if random.one_in(2) { random.bits() as u8 } else { bytes[at] ^ 1 };
            compiled += usize::from(check_printing(&STANDARD.encode(bytes)));
            let at = random.below(words.len() - 6);
            let from = random.below(words.len() - 6);
            changed.splice(
                at..at + random.below(3),
                words[from..from + random.below(6)].iter().copied(),
            );
            compiled += usize::from(check_printing(&changed.concat()));
        }
    }
    assert!(compiled > 400, "{compiled}");
}
