//! OPA's `sprintf`, which is Go's. regorus gives other texts for widths and negative numbers, and none for some flags.
//!
//! As in Go, an argument that does not fit its verb is named in the text. A format whose result may differ from OPA's fails the decision.

use anyhow::Context;
use regex::{Captures, Regex};
use regorus::Value;
use std::sync::LazyLock;

/// Flags, width, precision, the number of the argument, and the verb. Width and precision are below 1,000.
static VERB: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"(?s)%([-+0 #]*)([0-9]{0,3})(?:\.([0-9]{0,3}))?(?:\[([0-9]{1,3})\])?(.?)")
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
    let values: Option<Vec<_>> = values.iter().map(Argument::of).collect();
    let text = values.and_then(|values| text(format, &values));
    Ok(text
        .with_context(|| format!("sprintf: {format:?} with these arguments needs an OPA server"))?
        .into())
}

fn text(format: &str, values: &[Argument]) -> Option<String> {
    let mut out = String::new();
    let mut copied = 0;
    let mut next = 0;
    let mut is_numbered = false;
    for found in VERB.captures_iter(format) {
        let place = found.get(0).expect("a match").range();
        out += &format[copied..place.start];
        copied = place.end;
        let verb = Verb::of(&found);
        let number = found.get(4).and_then(|digits| digits.as_str().parse::<usize>().ok());
        let is_known = number.is_none_or(|number| (1..=values.len()).contains(&number));
        is_numbered |= number.is_some();
        next = number.filter(|_| is_known).map_or(next, |number| number - 1);
        let piece = match (verb.letter, values.get(next)) {
            ("", _) => "%!(NOVERB)".to_owned(),
            ("%", _) => "%".to_owned(),
            (letter, _) if !letter.chars().all(char::is_alphabetic) => return None,
            (letter, _) if !is_known => format!("%!{letter}(BADINDEX)"),
            (letter, None) => format!("%!{letter}(MISSING)"),
            (_, Some(value)) => {
                next += 1;
                verb.formatted(value)?
            }
        };
        out += &piece;
    }
    out += &format[copied..];
    if next < values.len() && !is_numbered {
        let extra = values[next..].iter().map(|value| Verb::PLAIN.with_type(value));
        out.extend(["%!(EXTRA ", &extra.collect::<Option<Vec<_>>>()?.join(", "), ")"]);
    }
    Some(out)
}

/// A value as OPA hands it to Go.
enum Argument {
    Integer(i128),
    Real(f64),
    Text(String),
}

impl Argument {
    fn of(value: &Value) -> Option<Self> {
        Some(match value {
            Value::Number(number) if number.is_integer() => Self::Integer(number.as_i128()?),
            Value::Number(number) => Self::Real(number.as_f64()?),
            Value::String(text) => Self::Text(text.to_string()),
            other => Self::Text(literal(other)?),
        })
    }
}

/// One verb of a format.
#[derive(Clone, Copy)]
struct Verb<'a> {
    flags: &'a str,
    width: usize,
    precision: Option<usize>,
    letter: &'a str,
}

impl<'a> Verb<'a> {
    const PLAIN: Self = Self { flags: "", width: 0, precision: None, letter: "v" };

    fn of(found: &Captures<'a>) -> Self {
        let part = |number| found.get(number).map(|it| it.as_str());
        let number = |digits: &str| digits.parse().unwrap_or(0);
        Self {
            flags: part(1).unwrap_or_default(),
            width: part(2).map_or(0, number),
            precision: part(3).map(number),
            letter: part(5).unwrap_or_default(),
        }
    }

    fn formatted(self, value: &Argument) -> Option<String> {
        if self.flags.contains('#') && (self.letter != "q" || matches!(value, Argument::Real(_))) {
            return None;
        }
        match (value, self.letter) {
            (_, "T" | "p") | (Argument::Integer(_), "U") | (Argument::Real(_), "b" | "x" | "X") => {
                None
            }
            (_, "v") if self.flags.contains('+') => {
                Verb { flags: &self.flags.replace('+', ""), ..self }.plain(value)
            }
            (_, "v") => self.plain(value),
            (Argument::Integer(number), "c" | "q") => Some(self.character(*number)),
            (Argument::Integer(number), "d" | "b" | "o" | "O" | "x" | "X") => self.integer(*number),
            // regorus reads 2.0 as 2.
            (Argument::Integer(number), "e" | "E" | "f" | "F" | "g" | "G") => {
                self.real(*number as f64)
            }
            (Argument::Real(number), "e" | "E" | "f" | "F" | "g" | "G") => self.real(*number),
            (Argument::Text(text), "s" | "q" | "x" | "X") => Some(self.string(text)),
            (_, letter) => Some(format!("%!{letter}({})", self.with_type(value)?)),
        }
    }

    /// The value in the usual form of its type.
    fn plain(self, value: &Argument) -> Option<String> {
        match value {
            Argument::Integer(number) => Self { letter: "d", ..self }.integer(*number),
            Argument::Real(number) => Self { letter: "g", ..self }.real(*number),
            Argument::Text(text) => Some(Self { letter: "s", ..self }.string(text)),
        }
    }

    fn with_type(self, value: &Argument) -> Option<String> {
        let name = match value {
            Argument::Integer(number) => i64::try_from(*number).map(|_| "int64").ok()?,
            Argument::Real(_) => "float64",
            Argument::Text(_) => "string",
        };
        Some(format!("{name}={}", self.plain(value)?))
    }

    fn integer(self, number: i128) -> Option<String> {
        let magnitude = number.unsigned_abs();
        let digits = match self.letter {
            "b" => format!("{magnitude:b}"),
            "o" => format!("{magnitude:o}"),
            "O" if self.precision.is_some() || self.flags.contains('0') => return None,
            "O" => format!("0o{magnitude:o}"),
            "x" => format!("{magnitude:x}"),
            "X" => format!("{magnitude:X}"),
            _ => magnitude.to_string(),
        };
        let sign = self.sign(number < 0);
        let Some(least) = self.precision else { return Some(self.padded(sign, &digits)) };
        let spaced = Verb { flags: &self.flags.replace('0', ""), ..self };
        Some(match (least, number) {
            (0, 0) => spaced.padded("", ""),
            _ => spaced.padded(sign, &format!("{digits:0>least$}")),
        })
    }

    fn character(self, code: i128) -> String {
        let letter = u32::try_from(code).ok().and_then(char::from_u32);
        let letter = letter.unwrap_or(char::REPLACEMENT_CHARACTER).to_string();
        let text = match (self.letter, &*letter) {
            ("c", _) => letter,
            (_, "\"") => r#"'"'"#.to_owned(),
            (_, "'") => r"'\''".to_owned(),
            _ => self.quoted(&letter).replace('"', "'"),
        };
        self.padded("", &text)
    }

    fn quoted(self, text: &str) -> String {
        let text = quoted(text);
        if self.flags.contains('+') { text.chars().map(in_ascii).collect() } else { text }
    }

    fn real(self, number: f64) -> Option<String> {
        let magnitude = number.abs();
        let places = self.precision.unwrap_or(6);
        let digits = match self.letter {
            "f" | "F" => format!("{magnitude:.places$}"),
            "e" | "E" => with_signed_exponent(&format!("{magnitude:.places$e}"))?,
            _ => shortest(magnitude, self.precision)?,
        };
        let digits = if matches!(self.letter, "E" | "G") { digits.to_uppercase() } else { digits };
        Some(self.padded(self.sign(number < 0.0), &digits))
    }

    fn string(self, text: &str) -> String {
        let most = self.precision.unwrap_or(usize::MAX);
        let cut: String = text.chars().take(most).collect();
        let hex = || {
            let bytes: Vec<_> = text.bytes().take(most).map(|byte| format!("{byte:02x}")).collect();
            bytes.join(if self.flags.contains(' ') { " " } else { "" })
        };
        let needs_quotes =
            |it: char| matches!(it, '`' | '\0'..='\x08' | '\n'..='\x1f' | '\x7f' | '\u{feff}');
        let text = match self.letter {
            "q" if self.flags.contains('#') && !cut.contains(needs_quotes) => format!("`{cut}`"),
            "q" => self.quoted(&cut),
            "x" => hex(),
            "X" => hex().to_ascii_uppercase(),
            _ => cut,
        };
        self.padded("", &text)
    }

    fn sign(self, is_negative: bool) -> &'static str {
        let positive = ["+", " "].into_iter().find(|flag| self.flags.contains(flag));
        if is_negative { "-" } else { positive.unwrap_or_default() }
    }

    fn padded(self, sign: &str, text: &str) -> String {
        let lacking = self.width.saturating_sub(sign.len() + text.chars().count());
        match (self.flags.contains('-'), self.flags.contains('0')) {
            (true, _) => [sign, text, &" ".repeat(lacking)].concat(),
            (false, true) => [sign, &"0".repeat(lacking), text].concat(),
            (false, false) => [&" ".repeat(lacking), sign, text].concat(),
        }
    }
}

/// `%g`: at most `precision` significant digits. Only large and small numbers get an exponent.
fn shortest(number: f64, precision: Option<usize>) -> Option<String> {
    let precision = precision.map(|digits| digits.max(1));
    let text = precision
        .map_or_else(|| format!("{number:e}"), |digits| format!("{number:.*e}", digits - 1));
    let (digits, exponent) = text.split_once('e')?;
    let digits = if digits.contains('.') {
        digits.trim_end_matches('0').trim_end_matches('.')
    } else {
        digits
    };
    let exponent: i32 = exponent.parse().ok()?;
    if exponent < -4 || exponent >= i32::try_from(precision.unwrap_or(6)).ok()? {
        return with_signed_exponent(&format!("{digits}e{exponent}"));
    }
    let places = i32::try_from(digits.len().saturating_sub(2)).ok()? - exponent;
    Some(format!("{number:.*}", usize::try_from(places).unwrap_or(0)))
}

/// Go writes an exponent with its sign and at least two digits.
fn with_signed_exponent(text: &str) -> Option<String> {
    let (digits, exponent) = text.split_once('e')?;
    Some(format!("{digits}e{:+03}", exponent.parse::<i32>().ok()?))
}

/// A string literal of Go.
fn quoted(text: &str) -> String {
    let escape = |found: &Captures<'_>| match found[0].chars().next().map_or(0, u32::from) {
        code @ 7..=13 => format!("\\{}", char::from(b"abtnvfr"[code as usize - 7])),
        0x22 | 0x5c => format!("\\{}", &found[0]),
        code @ ..0x80 => format!("\\x{code:02x}"),
        _ => found[0].chars().map(in_ascii).collect(),
    };
    format!("\"{}\"", ESCAPED.replace_all(text, escape))
}

fn in_ascii(letter: char) -> String {
    match u32::from(letter) {
        ..0x80 => letter.into(),
        code @ 0x80..0x1_0000 => format!("\\u{code:04x}"),
        code => format!("\\U{code:08x}"),
    }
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
            (
                "%.1f %e %v %v %.3g",
                "[2.0, 1.5, 1234567.5, 0.00001, 12.345]",
                "2.0 1.500000e+00 1.2345675e+06 1e-05 12.3",
            ),
            ("%+q %#q %.3d % d", r#"["ä", "a", 7, 7]"#, r#""\u00e4" `a` 007  7"#),
            ("%s %t %d", r#"[42, true, "1"]"#, "%!s(int64=42) %!t(string=true) %!d(string=1)"),
            ("%s", r#"["a", "b", 1.5]"#, "a%!(EXTRA string=b, float64=1.5)"),
            ("%s %s %[0]d %", r#"["a"]"#, "a %!s(MISSING) %!d(BADINDEX) %!(NOVERB)"),
            ("%q %q %q", "[65, 39, 7]", r"'A' '\'' '\a'"),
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
        for (format, values) in
            [("%#x", "[1]"), ("%9999d", "[1]"), ("%*d", "[1, 2]"), ("%T", "[1]")]
        {
            assert_eq!(text_of(format, values), None, "{format}");
        }
    }
}
