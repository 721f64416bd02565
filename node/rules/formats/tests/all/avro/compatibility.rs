//! What a user reads about incompatible schemas. `java` has the verdicts.

use super::{record, schema, with_field};

fn messages(reader: &str, writer: &str) -> Vec<String> {
    let found = schema(reader).incompatibilities(&schema(writer)).unwrap();
    found.iter().map(ToString::to_string).collect()
}

#[test]
fn each_incompatibility_names_its_field() {
    let reader = record(
        "a.R",
        "{'name':'a','type':'int'}, {'name':'b','type':'int'}, {'name':'new','type':'int'},
         {'name':'e','type':{'type':'array','items':{'type':'enum','name':'E','symbols':['X']}}}",
    );
    let writer = reader.replace("'int'", "'long'").replace("new", "old").replace("'X'", "'Y','Z'");
    assert_eq!(
        messages(&reader, &writer),
        [
            "TYPE_MISMATCH at /fields/0/type: field a of a.R: the reader's int cannot read the writer's long",
            "TYPE_MISMATCH at /fields/1/type: field b of a.R: the reader's int cannot read the writer's long",
            "READER_FIELD_MISSING_DEFAULT_VALUE at /fields/2: field new of a.R: the writer lacks the field, and the reader has no default for it",
            "MISSING_ENUM_SYMBOLS at /fields/3/type/items/symbols: field e of a.R: the reader's enum a.E has no default, and lacks Y, Z",
        ]
    );
    assert_eq!(
        messages("'int'", "'string'"),
        ["TYPE_MISMATCH at /: the reader's int cannot read the writer's string"]
    );
}

#[test]
fn a_missing_branch_says_why_the_branch_of_that_name_does_not_match() {
    let optional = |of| format!("['null',{}]", with_field(of));
    assert_eq!(
        messages(&optional("'int'"), &optional("'long'")),
        ["MISSING_UNION_BRANCH at /1: the reader's union cannot read the writer's record R \
          (field f of R: the reader's int cannot read the writer's long)"]
    );
}

#[test]
fn a_fault_in_a_cycle_reaches_each_type_of_the_cycle() {
    // `a.A` fails after `B` has relied on it. The union then takes `b.A`, but the field `second` needs `B`.
    let with = |of: &str, others: &str| {
        let b = record("B", "{'name':'a','type':{'type':'array','items':'a.A'}}");
        let a = record("a.A", &format!("{{'name':'b','type':{b}}},{{'name':'n','type':'{of}'}}"));
        record(
            "R",
            &format!("{{'name':'first','type':[{a}{others}]}},{{'name':'second','type':'a.B'}}"),
        )
    };
    let reader = with("int", &format!(",{}", record("b.A", "")));
    assert_eq!(messages(&reader, &with("int", "")), [""; 0]);
    let found = messages(&reader, &with("long", ""));
    assert!(
        found.len() == 1 && found[0].contains("at /fields/1/type/fields/0/type/items/"),
        "{found:?}"
    );
}
