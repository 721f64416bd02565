//! Functions of OPA that usual policies need. Those of regorus would make the daemon too large: they need its feature `std`,
//! and a larger build of the crate `regex`.

use anyhow::bail;
use regex::{Regex, escape};
use regorus::{Engine, Value};
use std::net::IpAddr;

/// Gives the functions to an engine.
pub fn add(engine: &mut Engine) -> anyhow::Result<()> {
    let glob = |arguments: Vec<Value>| glob_match(&arguments);
    let cidr =
        |arguments: Vec<Value>| Ok(cidr_contains(&arguments).map_or(Value::Undefined, Value::from));
    let regex = |arguments: Vec<Value>| regex_match(&arguments);
    engine.add_extension("regex.match".to_owned(), 2, Box::new(regex))?;
    engine.add_extension("glob.match".to_owned(), 3, Box::new(glob))?;
    engine.add_extension("net.cidr_contains".to_owned(), 2, Box::new(cidr))
}

/// `regex.match(pattern, text)`. That of regorus fails on a few `\w`, and is undefined for a pattern that only OPA can read. A denial
/// with such a pattern would not count.
fn regex_match(arguments: &[Value]) -> anyhow::Result<Value> {
    let [Value::String(pattern), Value::String(text)] = arguments else {
        return Ok(Value::Undefined);
    };
    Ok(Regex::new(&with_ascii_classes(pattern))?.is_match(text).into())
}

/// In OPA, `\d`, `\s`, `\w` and `\b` know ASCII only.
fn with_ascii_classes(pattern: &str) -> String {
    let (mut out, mut rest) = (String::new(), pattern.chars());
    while let Some(c) = rest.next() {
        match (c == '\\').then(|| rest.next()).flatten() {
            None => out.push(c),
            Some('d') => out += "[0-9]",
            Some('D') => out += "[^0-9]",
            Some('s') => out += r"[\t\n\f\r ]",
            Some('S') => out += r"[^\t\n\f\r ]",
            Some('w') => out += "[0-9A-Za-z_]",
            Some('W') => out += "[^0-9A-Za-z_]",
            Some('b') => out += r"(?-u:\b)",
            Some(escaped) => out.extend([c, escaped]),
        }
    }
    out
}

/// `net.cidr_contains(network, address or network)`.
fn cidr_contains(arguments: &[Value]) -> Option<bool> {
    let [Value::String(outer), Value::String(inner)] = arguments else { return None };
    let ((outer, length, width), (inner, inner_length, inner_width)) =
        (network(outer)?, network(inner)?);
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
    let (mut out, mut braces, mut in_class) = ("(?s)^(?:".to_owned(), 0_usize, false);
    let mut rest = pattern.chars().peekable();
    while let Some(c) = rest.next() {
        let part: String = match c {
            '\\' => rest.next().map(literal).unwrap_or_default(),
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
