//! Functions of OPA that regorus lacks without its feature `std`, or evaluates differently. A function that is false or undefined
//! here and true in OPA would switch a denial off.

use crate::json;
use crate::patterns::{self, Function};
use crate::sprintf::sprintf;
use anyhow::bail;
use regex::{Captures, Regex, escape};
use regorus::{Engine, Value};
use std::collections::BTreeMap;
use std::net::IpAddr;

const FUNCTIONS: [Function; 7] = [
    ("sprintf", 2, sprintf),
    ("glob.match", 3, glob_match),
    ("net.cidr_contains", 2, |it| Ok(cidr_contains(it).map_or(Value::Undefined, Value::from))),
    ("to_number", 1, to_number),
    ("strings.replace_n", 2, |it| Ok(replace_n(it).map_or(Value::Undefined, Value::from))),
    ("upper", 1, |it| Ok(each_character(it, |c| only(c.to_uppercase()).unwrap_or(c)))),
    ("lower", 1, |it| Ok(each_character(it, |c| c.to_lowercase().next().unwrap_or(c)))),
];

/// Gives the functions to an engine.
pub fn add(engine: &mut Engine) -> anyhow::Result<()> {
    for (name, count, function) in
        FUNCTIONS.into_iter().chain(patterns::FUNCTIONS).chain(json::FUNCTIONS)
    {
        let call = move |arguments: Vec<Value>| function(&arguments);
        engine.add_extension(name.to_owned(), count, Box::new(call))?;
    }
    Ok(())
}

/// OPA takes every number that Go can parse, such as `007`, `+1` and `.5`. regorus takes those of JSON only.
fn to_number(arguments: &[Value]) -> anyhow::Result<Value> {
    Ok(match arguments {
        [Value::Null] => 0_i64.into(),
        [Value::Bool(value)] => i64::from(*value).into(),
        [number @ Value::Number(_)] => number.clone(),
        [Value::String(text)] => {
            if text.trim_start_matches(['+', '-']).to_ascii_lowercase().starts_with("0x") {
                bail!("to_number: a hexadecimal number needs an OPA server");
            }
            let real = || text.parse::<f64>().ok().filter(|it| it.is_finite()).map(Value::from);
            text.parse::<i128>().ok().map(Value::from).or_else(real).unwrap_or(Value::Undefined)
        }
        _ => Value::Undefined,
    })
}

/// OPA replaces in one pass, so a replacement is not replaced again. Of two matches at one place, the first key in order counts.
fn replace_n(arguments: &[Value]) -> Option<String> {
    let [pairs, Value::String(text)] = arguments else { return None };
    let pairs: BTreeMap<&str, &str> = pairs
        .as_object()
        .ok()?
        .iter()
        .map(|(old, new)| Some((&**old.as_string().ok()?, &**new.as_string().ok()?)))
        .collect::<Option<_>>()?;
    let any =
        Regex::new(&pairs.keys().map(|old| escape(old)).collect::<Vec<_>>().join("|")).ok()?;
    let new = |found: &Captures<'_>| pairs.get(&found[0]).copied().unwrap_or_default();
    Some(any.replace_all(text, new).into_owned())
}

/// Go changes the case of each character by itself, and never into two characters.
fn each_character(arguments: &[Value], change: fn(char) -> char) -> Value {
    let [Value::String(text)] = arguments else { return Value::Undefined };
    text.chars().map(change).collect::<String>().into()
}

fn only(mut characters: impl Iterator<Item = char>) -> Option<char> {
    characters.next().filter(|_| characters.next().is_none())
}

/// `net.cidr_contains(network, address or network)`.
fn cidr_contains(arguments: &[Value]) -> Option<bool> {
    let [Value::String(outer), Value::String(inner)] = arguments else { return None };
    outer.find('/')?;
    let (outer, length, width) = network(outer)?;
    let (inner, inner_length, inner_width) = network(inner)?;
    let differs = (outer ^ inner).checked_shr(width - length).unwrap_or(0);
    Some(width == inner_width && inner_length >= length && differs == 0)
}

/// The address, the length of the prefix, and the length of an address.
fn network(text: &str) -> Option<(u128, u32, u32)> {
    let (address, length) = text.split_once('/').map_or((text, None), |(a, b)| (a, Some(b)));
    let (bits, width) = match address.parse().ok()? {
        IpAddr::V4(address) => (address.to_bits().into(), 32),
        IpAddr::V6(address) => (address.to_bits(), 128),
    };
    let length = length.map_or(Some(width), |length| length.parse().ok())?;
    // Go takes an IPv4 address in the form ::ffff:a.b.c.d for that address.
    if bits >> 32 == 0xffff && (96..=128).contains(&length) {
        return Some((bits & 0xffff_ffff, length - 96, 32));
    }
    (length <= width).then_some((bits, length, width))
}

/// `glob.match(pattern, delimiters, text)`.
fn glob_match(arguments: &[Value]) -> anyhow::Result<Value> {
    let [Value::String(pattern), delimiters, Value::String(text)] = arguments else {
        return Ok(Value::Undefined);
    };
    let delimiters = match delimiters {
        Value::Null => String::new(),
        list if list.as_array()?.is_empty() => ".".to_owned(),
        list => {
            let each = list.as_array()?.iter().map(|it| Ok(it.as_string()?.to_string()));
            each.collect::<anyhow::Result<String>>()?
        }
    };
    Ok(Regex::new(&expression(pattern, &delimiters)?)?.is_match(text).into())
}

fn expression(pattern: &str, delimiters: &str) -> anyhow::Result<String> {
    let one = if delimiters.is_empty() { ".".into() } else { format!("[^{}]", escape(delimiters)) };
    let literal = |c: char| escape(c.encode_utf8(&mut [0; 4]));
    let mut out = "(?s)^(?:".to_owned();
    let mut braces = 0_usize;
    let mut in_class = false;
    let mut rest = pattern.chars().peekable();
    while let Some(c) = rest.next() {
        let part: String = match c {
            '\\' => rest.next().map_or_default(literal),
            ']' if in_class => {
                in_class = false;
                "]".into()
            }
            '-' if in_class => "-".into(),
            c if in_class => literal(c),
            '[' => {
                in_class = true;
                if rest.next_if_eq(&'!').is_some() { "[^".into() } else { "[".into() }
            }
            '*' if rest.next_if_eq(&'*').is_some() => ".*".into(),
            '*' => format!("{one}*"),
            '?' => one.clone(),
            '{' => {
                braces += 1;
                "(?:".into()
            }
            ',' if braces > 0 => "|".into(),
            '}' if braces > 0 => {
                braces -= 1;
                ")".into()
            }
            c => literal(c),
        };
        out += &part;
    }
    if in_class || braces > 0 {
        bail!("glob.match: the pattern has a [ or a {{ without its end");
    }
    Ok(out + ")$")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_contains_its_addresses() {
        for (outer, inner, contains) in [
            ("10.0.0.0/8", "10.255.0.1", Some(true)),
            ("10.0.0.0/8", "11.0.0.1", Some(false)),
            ("10.0.0.0/8", "10.0.0.0/7", Some(false)),
            ("0.0.0.0/0", "::1", Some(false)),
            ("::/0", "0:0:0:0:0:0:0:1", Some(true)),
            ("10.0.0.0/33", "10.0.0.1", None),
        ] {
            assert_eq!(
                cidr_contains(&[outer.into(), inner.into()]),
                contains,
                "{inner} in {outer}"
            );
        }
    }

    #[test]
    fn stars_stop_at_delimiters() {
        for (pattern, delimiters, text, matches) in [
            ("shop.*", ".", "shop.orders", true),
            ("shop.*", ".", "shop.orders.eu", false),
            ("shop.*", ".", "shopXorders", false),
            ("shop.**", ".", "shop.orders.eu", true),
            ("shop.*", "", "shop.orders.eu", true),
            ("a?c", "-", "a-c", false),
            ("[a-c]x[!0-9]", ".", "bxy", true),
            ("[a-c]x[!0-9]", ".", "bx1", false),
            ("{eu,us}-*", ".", "us-orders", true),
            ("{eu,us}-*", ".", "xus-orders", false),
            ("a\\*", ".", "a*", true),
            ("a", ".", "a\n", false),
        ] {
            let regex = Regex::new(&expression(pattern, delimiters).unwrap()).unwrap();
            assert_eq!(regex.is_match(text), matches, "{pattern} on {text}");
        }
        assert!(expression("{a", ".").is_err());
    }
}
