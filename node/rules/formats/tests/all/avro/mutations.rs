//! Damaged schemas and random values, from a seed.

use flowstone_formats::avro::{self, Type, TypeId};
use flowstone_formats::{Form, Schema};
use flowstone_random::Random;

use super::java::PAIRS;
use super::{compile, validate};

fn random() -> Random {
    let seed = std::env::var("FLOWSTONE_SEED").map_or(1, |seed| seed.parse().unwrap());
    println!("FLOWSTONE_SEED={seed}");
    Random::new(seed)
}

fn texts() -> Vec<&'static str> {
    PAIRS.lines().filter_map(|line| line.strip_prefix('\t')?.split('\t').next()).collect()
}

/// Replaces a string, or the text between two strings, with one of another schema.
fn damaged(text: &str, other: &str, random: &mut Random) -> String {
    let mut tokens: Vec<_> = text.split('"').collect();
    let others: Vec<_> = other.split('"').chain(["", ".", "a.", "/*", "\\", "é"]).collect();
    let at = random.below(tokens.len());
    let from = (random.below(others.len()) & !1 | at & 1).min(others.len() - 1);
    tokens[at] = others[from];
    tokens.join("\"")
}

#[test]
fn what_compiles_prints_a_text_that_prints_the_same_again() {
    let mut random = random();
    let texts = texts();
    let mut compiled = 0;
    for _ in 0..1_500 {
        let original = *random.pick(&texts);
        let other = *random.pick(&texts);
        let text = damaged(original, other, &mut random);
        let Ok(schema) = compile(&text, &[]) else { continue };
        compiled += 1;
        for form in [Form::Stored, Form::Normalized, Form::Indented] {
            let printed = schema.text(form);
            let again = compile(&printed, &[]).unwrap_or_else(|why| panic!("{why}: {text}"));
            assert_eq!(again.text(form), printed, "{text}");
            assert_eq!(again.text(Form::Normalized), schema.text(Form::Normalized), "{text}");
            assert!(again.check_new().is_ok() || schema.check_new().is_err(), "{text}");
        }
        if let Ok(original) = compile(original, &[]) {
            assert!(schema.incompatibilities(&original).is_ok());
        }
    }
    assert!(compiled > 300, "{compiled}");
}

/// JSON of a type, with named branches. `None` if it gets too deep.
fn value(schema: &avro::Schema, id: TypeId, depth: usize, random: &mut Random) -> Option<String> {
    let depth = depth.checked_sub(1)?;
    let items = |of: TypeId, key: fn(usize) -> String, random: &mut Random| {
        let items =
            (0..random.below(3)).map(|at| Some(key(at) + &value(schema, of, depth, random)?));
        items.flatten().collect::<Vec<_>>().join(",")
    };
    Some(match &schema[id].kind {
        Type::Null => "null".to_owned(),
        Type::Boolean => random.one_in(2).to_string(),
        Type::Int => (random.bits() as i32 >> random.below(32)).to_string(),
        Type::Long => (random.bits() as i64 >> random.below(64)).to_string(),
        Type::Float | Type::Double => format!("{}.5", random.below(100)),
        Type::Bytes if matches!(schema[id].logical, Some(avro::Logical::Decimal { .. })) => {
            "0".to_owned()
        }
        Type::Bytes | Type::String => "\"/w==\"".to_owned(),
        Type::Fixed(size) => {
            format!("\"{}{}\"", "AAAA".repeat(size / 3), ["", "AA==", "AAA="][size % 3])
        }
        Type::Enum { symbols, .. } => format!("\"{}\"", random.pick(symbols)),
        Type::Array(of) => format!("[{}]", items(*of, |_| String::new(), random)),
        Type::Map(of) => format!("{{{}}}", items(*of, |at| format!("\"é{at}\":"), random)),
        Type::Union(branches) => {
            let branch = *random.pick(branches);
            format!(
                "{{\"@{}\":{}}}",
                schema[branch].full_name(),
                value(schema, branch, depth, random)?
            )
        }
        Type::Record(fields) => {
            let fields = fields.iter().map(|it| {
                Some(format!("\"{}\":{}", it.name, value(schema, it.of, depth, random)?))
            });
            format!("{{{}}}", fields.collect::<Option<Vec<_>>>()?.join(","))
        }
    })
}

#[test]
fn an_encoded_value_is_valid_and_no_part_of_it_is() {
    let mut random = random();
    let mut encoded = 0;
    for text in texts() {
        let Some(schema) = compile(text, &[]).ok().filter(|it| it.check_new().is_ok()) else {
            continue;
        };
        let Schema::Avro(types) = &schema else { unreachable!() };
        if matches!(types[types.root()].kind, Type::Bytes) {
            continue;
        }
        for _ in 0..5 {
            let Some(json) = value(types, types.root(), 8, &mut random) else { continue };
            let mut bytes =
                schema.encode(&json, None).unwrap_or_else(|why| panic!("{why}: {json} {text}"));
            encoded += 1;
            assert_eq!(validate(&schema, &bytes), Ok(()));
            assert!((0..bytes.len()).all(|len| validate(&schema, &bytes[..len]).is_err()));
            bytes.push(0);
            assert!(validate(&schema, &bytes).is_err());
            for _ in 0..10 {
                let at = random.below(bytes.len());
                bytes[at] = random.bits() as u8;
                drop(validate(&schema, &bytes));
            }
            drop(schema.encode(&damaged(&json, text, &mut random), None));
        }
    }
    assert!(encoded > 300, "{encoded}");
}
