//! OPA's `sprintf`, which is Go's. regorus gives other texts for widths and negative numbers, and none for some flags.
//!
//! A format whose result may differ from OPA's fails the decision. So does an argument that does not fit its verb.

use anyhow::{Context, bail};
use regex::{Captures, Regex};
use regorus::Value;
use std::sync::LazyLock;

/// Flags, width, precision, the number of the argument, and the verb. Width and precision are below 1,000.
static VERB: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"(?s)%([-+0]*)([0-9]{0,3})(?:\.([0-9]{0,3}))?(?:\[([0-9]{1,3})\])?(.?)")
        .expect("the pattern is valid")
});

/// What a string literal escapes: the quote, the backslash, and all that is not printable.
static ESCAPED: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r#"["\\]|[^\pL\pM\pN\pP\pS ]"#).expect("the pattern is valid"));

/// `sprintf(format, arguments)`.
pub fn sprintf(arguments: &[Value]) -> anyhow::Result<Value> {
    let [Value::String(format), Value::Array(values)] = arguments else {
        return Ok(Value::Undefined);
    };
    let refusal = || format!("sprintf: {format:?} with these arguments needs an OPA server");
    let (mut out, mut copied, mut next, mut is_numbered) = (String::new(), 0, 0, false);
    for verb in VERB.captures_iter(format) {
        let place = verb.get(0).expect("a match").range();
        out += &format[copied..place.start];
        copied = place.end;
        if &verb[5] == "%" {
            out.push('%');
            continue;
        }
        if let Some(number) = verb.get(4) {
            next = number.as_str().parse::<usize>()?.checked_sub(1).with_context(refusal)?;
            is_numbered = true;
        }
        out += &values.get(next).and_then(|value| formatted(&verb, value)).with_context(refusal)?;
        next += 1;
    }
    if next < values.len() && !is_numbered {
        bail!(refusal());
    }
    Ok((out + &format[copied..]).into())
}

/// One argument, with its sign and its padding.
fn formatted(verb: &Captures<'_>, value: &Value) -> Option<String> {
    let (flags, letter) = (&verb[1], &verb[5]);
    let precision = verb.get(3).map(|digits| digits.as_str().parse().unwrap_or(0));
    let positive = if flags.contains('+') && letter != "v" { "+" } else { "" };
    let sign = |is_negative| if is_negative { "-" } else { positive };
    let (sign, text) = match value {
        Value::Number(number) if number.is_integer() && precision.is_none() => {
            let number = number.as_i128()?;
            (sign(number < 0), integer(letter, number.unsigned_abs())?)
        }
        Value::Number(number) if !number.is_integer() => {
            let number = number.as_f64()?;
            (sign(number < 0.0), real(letter, number.abs(), precision)?)
        }
        Value::Number(_) => return None,
        _ if letter == "q" && flags.contains('+') => return None,
        Value::String(text) => ("", string(letter, text, precision)?),
        other => ("", string(letter, &literal(other)?, precision)?),
    };
    let width: usize = verb[2].parse().unwrap_or(0);
    let lacking = width.saturating_sub(sign.len() + text.chars().count());
    Some(match (flags.contains('-'), flags.contains('0')) {
        (true, _) => [sign, &text, &" ".repeat(lacking)].concat(),
        (false, true) => [sign, &"0".repeat(lacking), &text].concat(),
        (false, false) => [&" ".repeat(lacking), sign, &text].concat(),
    })
}

fn integer(letter: &str, number: u128) -> Option<String> {
    Some(match letter {
        "d" | "v" => number.to_string(),
        "b" => format!("{number:b}"),
        "o" => format!("{number:o}"),
        "O" => format!("0o{number:o}"),
        "c" => char::from_u32(number.try_into().ok()?)?.into(),
        "x" => format!("{number:x}"),
        "X" => format!("{number:X}"),
        _ => return None,
    })
}

fn real(letter: &str, number: f64, precision: Option<usize>) -> Option<String> {
    match (letter, precision) {
        ("f" | "F", _) => Some(format!("{number:.*}", precision.unwrap_or(6))),
        // Outside of this range, Go writes an exponent.
        ("v" | "g", None) if (1e-4..1e6).contains(&number) => Some(number.to_string()),
        _ => None,
    }
}

fn string(letter: &str, text: &str, precision: Option<usize>) -> Option<String> {
    let cut = || text.chars().take(precision.unwrap_or(usize::MAX)).collect::<String>();
    let hex = || {
        let bytes = text.bytes().take(precision.unwrap_or(usize::MAX));
        bytes.map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
    };
    match letter {
        "s" | "v" => Some(cut()),
        "q" => Some(quoted(&cut())),
        "x" => Some(hex()),
        "X" => Some(hex().to_ascii_uppercase()),
        _ => None,
    }
}

/// A string literal of Go.
fn quoted(text: &str) -> String {
    let escape = |found: &Captures<'_>| match found[0].chars().next().map_or(0, u32::from) {
        code @ 7..=13 => format!("\\{}", char::from(b"abtnvfr"[code as usize - 7])),
        0x22 | 0x5c => format!("\\{}", &found[0]),
        code @ ..0x80 => format!("\\x{code:02x}"),
        code @ 0x80..0x1_0000 => format!("\\u{code:04x}"),
        code => format!("\\U{code:08x}"),
    };
    format!("\"{}\"", ESCAPED.replace_all(text, escape))
}

/// A value as it is written in a policy. OPA formats this text for all values but strings and numbers.
fn literal(value: &Value) -> Option<String> {
    fn list(items: impl Iterator<Item = Option<String>>) -> Option<String> {
        Some(items.collect::<Option<Vec<_>>>()?.join(", "))
    }
    Some(match value {
        Value::Null => "null".into(),
        Value::Bool(value) => value.to_string(),
        Value::Number(number) => number.format_decimal(),
        Value::String(text) => quoted(text),
        Value::Array(items) => format!("[{}]", list(items.iter().map(literal))?),
        Value::Set(items) if items.is_empty() => "set()".into(),
        Value::Set(items) => format!("{{{}}}", list(items.iter().map(literal))?),
        Value::Object(pairs) => {
            let pair = |(key, value)| Some(format!("{}: {}", literal(key)?, literal(value)?));
            format!("{{{}}}", list(pairs.iter_sorted().map(pair))?)
        }
        Value::Undefined => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text_of(format: &str, values: &str) -> Option<String> {
        let text = sprintf(&[format.into(), Value::from_json_str(values).unwrap()]).ok()?;
        Some(text.as_string().unwrap().to_string())
    }

    #[test]
    fn a_text_is_that_of_go() {
        for (format, values, text) in [
            ("neg%d", "[-7]", "neg-7"),
            ("%05d|%+d|%-3d|%3v|%+v", "[-7, 7, 7, -7, 7]", "-0007|+7|7  | -7|7"),
            ("%o %b %x %X", "[8, 5, -255, 255]", "10 101 -ff FF"),
            ("%-5s|%6s|%.2s|%03s", r#"["ab", "äb", "äbc", "a"]"#, "ab   |    äb|äb|00a"),
            ("%x %X %q", r#"["az", "az", "a\"ä"]"#, r#"617a 617A "a\"ä""#),
            ("%q %c %O", r#"["\u00a0\n\u0001€", 65, 8]"#, r#""\u00a0\n\x01€" A 0o10"#),
            ("%f %6.2f %v %g", "[1.5, -1.257, 0.25, 2.5]", "1.500000  -1.26 0.25 2.5"),
            ("%[2]s.%[1]s.%s 100%%", r#"["a", "b"]"#, "b.a.b 100%"),
            (
                "%v %s",
                r#"[{"b": [1, null], "a": "x"}, true]"#,
                r#"{"a": "x", "b": [1, null]} true"#,
            ),
        ] {
            assert_eq!(text_of(format, values).as_deref(), Some(text), "{format}");
        }
    }

    #[test]
    fn what_may_differ_from_opa_fails() {
        for (format, values) in [
            ("%s", r#"["a", "b"]"#),
            ("%s %s", r#"["a"]"#),
            ("%s", "[1]"),
            ("%d", r#"["1"]"#),
            ("%#x", "[1]"),
            ("%[0]d", "[1]"),
            ("%9999d", "[1]"),
            ("%v", "[0.00001]"),
            ("a%", "[]"),
        ] {
            assert_eq!(text_of(format, values), None, "{format}");
        }
    }
}
