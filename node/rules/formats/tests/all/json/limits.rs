//! Large and hostile schemas and values. Each test has the 2 MiB of stack that the broker's threads have.

use flowstone_formats::limits::{DEPTH_MAX, INCOMPATIBILITIES_MAX};
use flowstone_formats::{Effort, Form, Format, Payload, Schema, TooComplex};

use super::patterns::{finds, pattern};
use super::{differences, json, schema, validate};

fn joined(count: usize, each: impl Fn(usize) -> String) -> String {
    (0..count).map(each).collect::<Vec<_>>().join(",")
}

/// Each definition is `link`, in which `NEXT` refers to the next one.
fn chain(count: usize, link: &str, last: &str) -> Schema {
    let links = joined(count, |at| {
        format!("'{at}':{}", link.replace("NEXT", &format!("{{'$ref':'#/$defs/{}'}}", at + 1)))
    });
    schema(&format!("{{D2020,'$ref':'#/$defs/0','$defs':{{{links},'{count}':{last}}}}}"))
}

#[track_caller]
fn assert_is_too_complex(schema: &Schema, value: &str) {
    assert!(validate(schema, value).unwrap_err().cause.contains("within the limits"));
}

#[test]
fn a_schema_of_a_mebibyte_with_10_000_properties_works() {
    let with = |kind: &str| {
        let properties =
            joined(10_000, |at| format!("'p{at}':{{'type':'{kind}','description':'{at:64}'}}"));
        format!(
            "{{'properties':{{{properties}}},'required':[{}]}}",
            joined(10_000, |at| format!("'p{at}'"))
        )
    };
    let text = json(&with("integer"));
    let numbers = schema(&with("number"));
    let integers = schema(&text);
    assert!(
        text.len() > 1 << 20 && (text.len()..20 * text.len()).contains(&integers.memory_bytes())
    );
    assert_eq!(integers.text(Form::Stored), text);
    assert_eq!(
        validate(&integers, &format!("{{{}}}", joined(10_000, |at| format!("'p{at}':1")))),
        Ok(())
    );
    assert_eq!(differences(&integers, &numbers), "");
    assert_eq!(integers.incompatibilities(&numbers).unwrap().len(), INCOMPATIBILITIES_MAX);
}

#[test]
fn large_enums_unions_and_unique_arrays_are_not_quadratic() {
    let numbers = joined(20_000, |at| at.to_string());
    let unique = schema(&format!("{{'uniqueItems':true,'items':{{'enum':[{numbers}]}}}}"));
    assert_eq!(validate(&unique, &format!("[{numbers}]")), Ok(()));
    assert!(
        validate(&unique, &format!("[{numbers},7.0]")).unwrap_err().cause.ends_with("uniqueItems")
    );

    let union = |first: &str| {
        schema(&format!("{{'oneOf':[{first}{}]}}", joined(3000, |at| format!("{{'const':{at}}}"))))
    };
    assert_eq!(differences(&union(""), &union("{'const':-1},")), "");
    assert_eq!(validate(&union(""), "2999"), Ok(()));
}

#[test]
fn a_ladder_of_branches_runs_out_of_steps_also_below_not() {
    let ladder = chain(60, "{'anyOf':[NEXT,NEXT]}", "{'type':'null'}");
    assert_eq!(validate(&ladder, "null"), Ok(()));
    assert_is_too_complex(&ladder, "1");
    assert_is_too_complex(&chain(60, "{'not':{'anyOf':[{'not':NEXT},{'not':NEXT}]}}", "true"), "1");
    assert_eq!(differences(&ladder, &ladder), "");
}

#[test]
fn long_chains_and_cycles_need_no_stack() {
    let integers = chain(5000, "NEXT", "{'type':'integer'}");
    let numbers = chain(5000, "NEXT", "{'type':'number'}");
    assert_eq!(validate(&integers, "1"), Ok(()));
    assert_eq!(differences(&numbers, &integers), "TYPE_NARROWED #/");

    let nested = |last| chain(3000, "{'properties':{'a':NEXT}}", last);
    let found = differences(&nested("{'type':'number'}"), &nested("{'type':'integer'}"));
    assert!(found.starts_with("TYPE_NARROWED #/...") && found.len() < 1100, "{found}");

    for cycle in [
        "{'$ref':'#'}",
        "{D2020,'oneOf':[{'$ref':'#'}],'unevaluatedItems':false}",
        "{D2020,'$dynamicAnchor':'a','if':{'$dynamicRef':'#a'},'unevaluatedItems':false}",
    ] {
        assert_is_too_complex(&schema(cycle), "[1]");
    }
}

#[test]
fn levels_are_limited() {
    let nested = |depth: usize| "[".repeat(depth) + &"]".repeat(depth);
    let tree = schema("{'items':{'oneOf':[{'type':'null'},{'allOf':[{'$ref':'#'}]}]}}");
    assert_eq!(validate(&tree, &nested(DEPTH_MAX)), Ok(()));
    assert_eq!(
        validate(&tree, &nested(100_000)).unwrap_err().cause,
        "the value is not JSON: the JSON has more than 128 levels"
    );

    let text = |depth: usize| json("{'items':").repeat(depth) + "true" + &"}".repeat(depth);
    let deep = schema(&text(DEPTH_MAX));
    assert_eq!(
        (deep.text(Form::Normalized), differences(&deep, &deep)),
        (text(DEPTH_MAX), String::new())
    );
    assert!(Schema::compile(Format::Json, &text(DEPTH_MAX + 1), &[]).is_err());
}

#[test]
fn patterns_have_limits_of_steps_and_size() {
    let hostile = "a".repeat(40);
    assert_is_too_complex(&schema("{'not':{'pattern':'(a+){1,99}b'}}"), &format!("'{hostile}'"));
    let writer = format!("{{'properties':{{'{hostile}':true}}}}");
    let reader = "{'patternProperties':{'(a+){1,99}b':true}}";
    assert_eq!(schema(reader).incompatibilities(&schema(&writer)), Err(TooComplex));

    let repeated = pattern("^(?:.{1,9999}){1,9999}$");
    assert!(repeated.memory_bytes() < 20_000 && finds(&repeated, &"é".repeat(20_000)));
    assert!(finds(&pattern("^(?:[A-Za-z0-9+/]{4})*$"), &"abcd".repeat(20_000)));
    assert!(
        pattern(&"a".repeat(1 << 20 | 1)).check_new().unwrap_err().0.ends_with("more than 1 MiB")
    );
}

#[test]
fn a_short_text_gets_its_verdict_in_few_steps() {
    let value = json("'maximilian.mustermann.junior.example.com'");
    let payload = Payload { indexes: &[], bytes: value.as_bytes() };
    let effort = Effort { steps: 20_000, ..Effort::UNLIMITED };
    for (text, cause) in [
        ("^([a-zA-Z0-9]+[._-]?)+@", "keyword pattern"),
        ("^([a-zA-Z0-9]+[._-]?){1,64}@", "within the limits"),
    ] {
        let verdict = pattern(text).validate_within(payload, effort).expect(text);
        assert!(verdict.unwrap_err().cause.contains(cause), "{text}");
    }
}

#[test]
fn a_valid_value_may_fail_a_pattern_slowly() {
    let login = schema("{'anyOf':[{'pattern':'^([a-z]+[._-]?)+@'},{'pattern':'^[a-z]+$'}]}");
    assert_eq!(validate(&login, &format!("'{}'", "a".repeat(200))), Ok(()));
    let note = schema("{'not':{'pattern':'.*secret.*'}}");
    assert_eq!(validate(&note, &format!("'{}'", "a".repeat(1000))), Ok(()));
}

#[test]
fn a_search_that_lacks_memory_has_no_verdict() {
    let value = json(&format!("'{}'", "ab".repeat(1000)));
    let payload = Payload { indexes: &[], bytes: value.as_bytes() };
    let effort = Effort { steps: 9_000_000, memory_bytes: 20_000 };
    assert_eq!(pattern("^(ab)*$").validate_within(payload, effort), None);
}

#[test]
fn relative_uris_cannot_multiply_a_long_base() {
    let inner = joined(1000, |at| format!("{{'$id':'{at}'}}"));
    let text = format!("{{'$id':'http://x.test/{}/','allOf':[{inner}]}}", "a".repeat(100_000));
    assert!(
        Schema::compile(Format::Json, &json(&text), &[]).unwrap_err().0.starts_with("the URIs")
    );
}

/// As in FHIR. Two different types would lead to all pairs of types, if their comparison went on after the tag.
#[test]
fn a_union_of_types_that_refer_to_each_other_can_be_reordered() {
    const TYPES: usize = 600;
    let to = |at: usize| format!("{{'$ref':'#/definitions/{}'}}", at % TYPES);
    let types = joined(TYPES, |at| {
        let fields =
            joined(4, |field| format!("'{field}':{}", to(at * at / (field + 7) + at + field)));
        format!("'{at}':{{'properties':{{'tag':{{'const':{at}}},{fields}}}}}")
    });
    let union =
        |branches: String| schema(&format!("{{'oneOf':[{branches}],'definitions':{{{types}}}}}"));
    assert_eq!(differences(&union(joined(30, to)), &union(joined(30, |at| to(29 - at)))), "");
}

#[test]
fn a_valid_value_may_try_every_branch_for_each_element() {
    let numbers = format!("[{}]", joined(1000, |at| (at % 300).to_string()));
    for branch in ["{'const':AT,'title':'t'}", "{'minimum':AT,'maximum':AT}"] {
        let branches = joined(300, |at| branch.replace("AT", &at.to_string()));
        let union = schema(&format!("{{'items':{{'oneOf':[{branches}]}}}}"));
        assert_eq!(validate(&union, &numbers), Ok(()));
        assert_eq!(validate(&union, "[0,300]").unwrap_err().field, "[]");
    }
}

#[test]
fn a_long_union_of_constants_has_the_verdicts_of_a_short_one() {
    let branches = "{'enum':[1,'a','a']},{'const':1.0},{'const':'b','minLength':2},{'const':[2]},{'$ref':'#/$defs/c'}";
    for keyword in ["oneOf", "anyOf"] {
        let union = |more: &str| {
            schema(&format!("{{'{keyword}':[{branches}{more}],'$defs':{{'c':{{'const':'c'}}}}}}"))
        };
        let short = union("");
        let long = union(&",{'const':null}".repeat(10));
        for value in ["1", "'a'", "'b'", "'c'", "'d'", "[2.0]", "[]", "{}"] {
            assert_eq!(
                validate(&long, value).is_ok(),
                validate(&short, value).is_ok(),
                "{keyword} {value}"
            );
        }
    }
}
