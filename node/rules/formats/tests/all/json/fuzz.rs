//! Mutated schemas, values and patterns, from fixed seeds.

use flowstone_formats::json_tree::Json;
use flowstone_formats::{Form, Format, Payload, Schema};
use flowstone_random::Random;
use serde_json::Value;

use super::json;
use super::patterns::{finds, pattern};

const VALUE: &str =
    r"{'a':[1,-2.5e+3,true,null,{'a':'x\n\u00e9\ud83d\ude00 and more text'}],'b':{},'a':[0.1,'é']}";
const SCHEMA: &str = r"{D2020,'$id':'http://x.test/a/b','$dynamicAnchor':'t','type':['object','array'],'required':['a'],
    'properties':{'a':{'prefixItems':[{'multipleOf':0.1,'minimum':-1e2}],'items':{'$ref':'#/$defs/s'},'uniqueItems':true}},
    'patternProperties':{'^(b|[c-é]{1,2})\\1?(?<!x)$':{'$dynamicRef':'#t'}},'dependentRequired':{'b':['a']},
    'anyOf':[{'not':{'enum':[1,[2]]}},{'if':{'$ref':'../a/c'},'then':false}],'unevaluatedProperties':false,
    '$defs':{'s':{'maxLength':3,'pattern':'\\w*?\\u00e9'},'c':{'$id':'c','contains':true}}}";

fn mutated(random: &mut Random, text: &str) -> Vec<u8> {
    let mut bytes = json(text).into_bytes();
    for _ in 0..=random.below(2) {
        let at = random.below(bytes.len());
        let from = random.below(bytes.len());
        match random.below(4) {
            0 => drop(bytes.remove(at)),
            1 => bytes[at] = bytes[from],
            2 => bytes.insert(at, *random.pick(b"\"\\{}[],:-+.0e u#/%()?*\n\x80")),
            _ => drop(bytes.splice(
                at..at,
                bytes[from..].iter().take(random.below(12)).copied().collect::<Vec<_>>(),
            )),
        }
    }
    bytes
}

#[test]
fn the_parser_agrees_with_serde_json() {
    let mut random = Random::new(1);
    let any = super::schema("true");
    let mut valid = 0;
    for _ in 0..5000 {
        let bytes = mutated(&mut random, VALUE);
        let text = String::from_utf8_lossy(&bytes);
        let expected = serde_json::from_slice::<Value>(&bytes);
        if expected.as_ref().is_err_and(|why| why.to_string().starts_with("number out of range")) {
            continue;
        }
        assert_eq!(
            any.validate(Payload { indexes: &[], bytes: &bytes }).is_ok(),
            expected.is_ok(),
            "{text}"
        );
        if let Ok(expected) = expected {
            let printed = Json::parse(&text).unwrap().to_string();
            assert_eq!(serde_json::from_str::<Value>(&printed).unwrap(), expected, "{text}");
            valid += 1;
        }
    }
    assert!(valid > 500, "{valid}");
}

#[test]
fn a_mutated_schema_prints_stably_and_can_read_itself() {
    let mut random = Random::new(2);
    let original = super::schema(SCHEMA);
    let mut compiled = 0;
    for _ in 0..600 {
        let text = String::from_utf8_lossy(&mutated(&mut random, SCHEMA)).into_owned();
        let Ok(schema) = Schema::compile(Format::Json, &text, &[]) else { continue };
        compiled += 1;
        let value = mutated(&mut random, VALUE);
        let passes = |it: &Schema| it.validate(Payload { indexes: &[], bytes: &value }).is_ok();
        let form = *random.pick(&[Form::Stored, Form::Normalized, Form::Indented]);
        let again = Schema::compile(Format::Json, &schema.text(form), &[]).unwrap();
        assert_eq!(
            (again.text(form), passes(&again)),
            (schema.text(form), passes(&schema)),
            "{text}"
        );
        assert_eq!(again.incompatibilities(&schema), Ok(Vec::new()), "{text}");
        assert!(schema.incompatibilities(&original).is_ok(), "{text}");
    }
    assert!(compiled > 100, "{compiled}");
}

fn any_pattern(random: &mut Random, depth: usize) -> String {
    let atom = match random.below(if depth == 0 { 3 } else { 6 }) {
        0 | 1 => (*random.pick(&["a", "b", "é", ".", "[ab]", "[^a]"])).to_owned(),
        2 => return (*random.pick(&["^", "$", "", "a"])).to_owned(),
        3 => format!("({}|{})", any_pattern(random, depth - 1), any_pattern(random, depth - 1)),
        _ => format!("(?:{}{})", any_pattern(random, depth - 1), any_pattern(random, depth - 1)),
    };
    atom + *random.pick(&["", "", "", "*", "+", "?", "{2}", "{1,2}", "*?", "{0,2}?"])
}

#[test]
fn the_matcher_agrees_with_the_crate_regex() {
    let mut random = Random::new(3);
    for _ in 0..300 {
        let text = format!("{}{}$", random.pick(&["", "^"]), any_pattern(&mut random, 2));
        let ours = pattern(&text);
        let theirs = regex::Regex::new(&text).unwrap();
        for _ in 0..10 {
            let value: String =
                (0..random.below(5)).map(|_| *random.pick(&['a', 'b', 'é'])).collect();
            assert_eq!(finds(&ours, &value), theirs.is_match(&value), "{text} {value}");
        }
    }
}

#[test]
fn no_pattern_panics() {
    let pieces: Vec<_> = r"( ) (?<= (?! (?> (?<n> \k<n> \1 [ ] ^ $ - | * + ? {2} {1, \ \Q \E \u d83d \b \D é a . (?i)".split(' ').collect();
    let mut random = Random::new(4);
    let mut valid = 0;
    for _ in 0..3000 {
        let schema =
            pattern(&(0..random.below(8)).map(|_| *random.pick(&pieces)).collect::<String>());
        let passes =
            schema.validate(Payload { indexes: &[], bytes: "\"éaa-é\"".as_bytes() }).is_ok();
        assert!(schema.check_new().is_ok() || !passes);
        valid += usize::from(passes);
    }
    assert!(valid > 100, "{valid}");
}
