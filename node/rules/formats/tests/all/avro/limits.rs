//! Large and deep schemas. Tests have a stack of 2 MiB, like the broker's threads. Steps stand for time.

use flowstone_formats::limits::{DEPTH_MAX, INCOMPATIBILITIES_MAX};
use flowstone_formats::{Form, TooComplex};

use super::{compile, record, schema, validate, with_field};

const MANY: usize = 10_000;

fn list(count: usize, item: impl Fn(usize) -> String) -> String {
    (0..count).map(item).collect::<Vec<_>>().join(",")
}

#[test]
fn ten_thousand_fields_symbols_and_branches_are_compared_within_the_steps() {
    let doc = "d".repeat(64);
    let field = |at| format!("{{'name':'f{at}','type':'int','doc':'{doc}','default':0}}");
    let wide = record("R", &list(MANY, field));
    assert!(wide.len() > 1 << 20);
    let symbols = list(MANY, |at| format!("'S{at}'"));
    let symbols = format!("{{'type':'enum','name':'E','symbols':[{symbols}]}}");
    let branches = format!("[{}]", list(MANY, |at| record(&format!("n{at}.Value"), "")));
    for (text, value) in
        [(&wide, "{}"), (&symbols, "\"S9999\""), (&branches, "{\"n9999.Value\":{}}")]
    {
        let schema = schema(text);
        assert_eq!(schema.check_new(), Ok(()));
        assert_eq!(schema.incompatibilities(&schema), Ok(Vec::new()));
        assert!(schema.memory_bytes() > text.len());
        assert_eq!(validate(&schema, &schema.encode(value, None).unwrap()), Ok(()));
    }
    let found = schema(&wide).incompatibilities(&schema(&wide.replace("'int'", "'long'")));
    assert_eq!(found.unwrap().len(), INCOMPATIBILITIES_MAX);
}

#[test]
fn a_chain_of_named_types_needs_no_deep_stack() {
    let chain = |end: &str| {
        let links = list(MANY, |at| {
            let next = if at == 0 { end.to_owned() } else { format!("R{}", at - 1) };
            record(&format!("R{at}"), &format!("{{'name':'f','type':'{next}'}}"))
        });
        let last = "{'name':'last','type':'R9999'}";
        let all = format!("{{'name':'all','type':[{links}]}}");
        (record("R", &format!("{all},{last}")), record("R", &format!("{last},{all}")))
    };
    let (ints, forward) = chain("int");
    let (longs, _) = chain("long");
    let ints = schema(&ints);
    let longs = schema(&longs);
    assert_eq!(longs.incompatibilities(&ints), Ok(Vec::new()));
    let found = ints.incompatibilities(&longs).unwrap();
    assert!(found[0].description.contains("field f of R0: the reader's int"));
    assert!(validate(&ints, b"\0\0\0").unwrap_err().cause.contains("levels"));
    // Printing would nest the whole chain within its first use.
    assert!(compile(&forward, &[]).unwrap_err().0.contains("levels"));
}

#[test]
fn a_comparison_of_each_branch_with_each_other_is_refused() {
    let union = |of: &str| {
        let branch = |at| record(&format!("n{at}.V"), &format!("{{'name':'f','type':'{of}'}}"));
        schema(&format!("[{}]", list(600, branch)))
    };
    assert_eq!(union("int").incompatibilities(&union("long")), Err(TooComplex));
}

#[test]
fn depth_has_a_limit_in_schemas_and_values() {
    let arrays = |levels| {
        format!("{}'int'{}", "{'type':'array','items':".repeat(levels), "}".repeat(levels))
    };
    let deepest = schema(&arrays(DEPTH_MAX));
    assert_eq!(deepest.check_new(), Ok(()));
    assert_eq!(
        schema(&deepest.text(Form::Indented)).text(Form::Normalized),
        deepest.text(Form::Stored)
    );
    assert!(compile(&arrays(DEPTH_MAX + 1), &[]).unwrap_err().0.contains("levels"));

    let list = schema(&with_field("['null','R']"));
    let links = |count: usize| [vec![2; count - 1], vec![0]].concat();
    let value = format!("{}null{}", "{\"f\":".repeat(DEPTH_MAX), "}".repeat(DEPTH_MAX));
    assert_eq!(list.encode(&value, None), Ok(links(DEPTH_MAX)));
    assert!(validate(&list, &links(DEPTH_MAX + 1)).unwrap_err().cause.contains("levels"));
    let endless = schema(&with_field("'R','default':{}"));
    assert!(endless.check_new().unwrap_err().0.contains("contains itself"));
    assert!(endless.encode("{}", None).unwrap_err().0.contains("too deep"));
}

#[test]
fn types_that_multiply_are_stopped() {
    // Each record has the one before it twice, and takes no byte.
    let doubled = list(60, |at| {
        let field =
            |name| format!("{{'name':'{name}','type':'R{}','default':{{}}}}", at.max(1) - 1);
        record(
            &format!("R{at}"),
            &if at == 0 { String::new() } else { [field("a"), field("b")].join(",") },
        )
    });
    let doubled = schema(&format!("[{doubled}]"));
    assert!(doubled.check_new().unwrap_err().0.contains("too complex"));
    assert!(validate(&doubled, &[118]).unwrap_err().cause.contains("too many items"));
    assert!(doubled.encode("{}", Some("R59")).unwrap_err().0.contains("too complex"));

    let namespace = "n".repeat(100_000);
    let fields = list(200, |at| format!("{{'name':'f{at}','type':'R'}}"));
    assert!(
        compile(&record(&format!("{namespace}.R"), &fields), &[])
            .unwrap_err()
            .0
            .contains("full names")
    );
}
