//! The subject of a certificate as text: the principal of a TLS client, before `ssl.principal.mapping.rules`.
//!
//! The text is that of Java's `X500Principal.getName()`, which follows RFC 2253: `CN=app,OU=Data,O=Acme\, Inc`.
//! ACLs and mapping rules of users contain it, so it is the same byte for byte.

use super::asn1::{self, Decoded, Fields};
use bcder::Mode;

/// Types that have a name. All others are written as numbers, with their values in hexadecimal.
const TYPES: [(&[u8], &str); 9] = [
    (&[0x55, 4, 3], "CN"),
    (&[0x55, 4, 6], "C"),
    (&[0x55, 4, 7], "L"),
    (&[0x55, 4, 8], "ST"),
    (&[0x55, 4, 9], "STREET"),
    (&[0x55, 4, 10], "O"),
    (&[0x55, 4, 11], "OU"),
    (&[0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 1], "UID"),
    (&[0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 25], "DC"),
];

/// The types of strings: UTF8, Printable, Teletex, IA5, General and BMP.
const STRINGS: [u8; 6] = [0x0c, 0x13, 0x14, 0x16, 0x1b, 0x1e];

/// One type and value in a name.
struct Attribute {
    kind: Vec<u8>,
    /// The type as numbers with dots.
    dotted: String,
    /// The value, with its tag and length.
    encoded: Vec<u8>,
}

/// The text of an encoded name. The most specific part comes first.
pub fn text(name: &[u8]) -> Decoded<String> {
    let part = |set: &Vec<Attribute>| set.iter().map(Attribute::text).collect::<Vec<_>>().join("+");
    Ok(parts(name)?.iter().rev().map(part).collect::<Vec<_>>().join(","))
}

/// The most specific common name.
pub fn common_name(name: &[u8]) -> Decoded<Option<String>> {
    let found = parts(name)?.into_iter().flatten().rfind(|attribute| attribute.kind == TYPES[0].0);
    Ok(found.and_then(|attribute| attribute.string()))
}

/// Escapes control characters, so that the name of a peer cannot start a line in the log.
pub fn printable(name: &str) -> String {
    let shown = |c: char| if c.is_control() { c.escape_default().collect() } else { c.to_string() };
    name.chars().map(shown).collect()
}

fn parts(name: &[u8]) -> Decoded<Vec<Vec<Attribute>>> {
    let attribute = |fields: &mut Fields<'_, '_>| {
        let kind = asn1::id(fields)?;
        let dotted = dotted(&kind).ok_or_else(|| fields.content_err("a number is too large"))?;
        Ok(Attribute { kind, dotted, encoded: asn1::encoded(fields)? })
    };
    asn1::sequence(name, |sets| {
        let next = || sets.take_opt_set(|set| asn1::each(set, attribute)).transpose();
        std::iter::from_fn(next).collect()
    })
}

impl Attribute {
    /// The value, if it is a string.
    fn string(&self) -> Option<String> {
        self.encoded.first().filter(|tag| STRINGS.contains(tag))?;
        let content = Mode::Ber
            .decode(self.encoded.as_slice(), |value| value.take_primitive(|_, it| it.take_all()));
        Some(String::from_utf8_lossy(&content.ok()?).into_owned())
    }

    fn text(&self) -> String {
        let named = TYPES.iter().find(|(id, _)| *id == self.kind).map(|(_, name)| *name);
        if let Some((kind, value)) = named.zip(self.string()) {
            return format!("{kind}={}", escaped(&value));
        }
        format!("{}=#{}", named.unwrap_or(&self.dotted), crate::hex(&self.encoded))
    }
}

fn escaped(value: &str) -> String {
    let is_space = |c: char| c == ' ' || c == '\r';
    let start = value.len() - value.trim_start_matches(is_space).len();
    let end = value.trim_end_matches(is_space).len();
    let mut text = String::with_capacity(value.len());
    for (at, c) in value.char_indices() {
        match c {
            '\0' => text.push_str("\\00"),
            ',' | '=' | '+' | '<' | '>' | '#' | ';' | '"' | '\\' => text.extend(['\\', c]),
            _ if at < start || at >= end => text.extend(['\\', c]),
            _ => text.push(c),
        }
    }
    text
}

/// An object id, such as `1.2.840.113549.1.9.1`.
fn dotted(id: &[u8]) -> Option<String> {
    let mut numbers = Vec::new();
    let mut number = 0_u128;
    for byte in id {
        if number > u128::MAX >> 7 {
            return None;
        }
        number = number << 7 | u128::from(byte & 0x7f);
        if byte & 0x80 == 0 {
            if numbers.is_empty() {
                let first = (number / 40).min(2);
                numbers.push(first.to_string());
                number -= first * 40;
            }
            numbers.push(number.to_string());
            number = 0;
        }
    }
    Some(numbers.join("."))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::certificates::x509;

    /// `java-17-names.txt` is what Java makes of each name; see `Names.java` beside it.
    #[test]
    fn names_are_those_of_java() {
        let bytes = |hex: &str| -> Vec<u8> {
            let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
            (0..hex.len()).step_by(2).map(byte).collect()
        };
        let lines = include_str!("../../tests/golden/java-17-names.txt").lines();
        let mut count = 0;
        for (name, want) in lines.map(|line| line.split_once(' ').unwrap()) {
            assert_eq!(text(&bytes(name)).unwrap(), String::from_utf8(bytes(want)).unwrap());
            count += 1;
        }
        assert_eq!(count, 27);
    }

    /// A client can send any bytes as its certificate: each byte changed, and each length. Only a panic is wrong.
    #[test]
    fn damaged_certificates_are_refused() {
        let pem = include_str!("../../tests/golden/stores/client.pem");
        let whole = &crate::certificates::pem::entries(pem).unwrap_or_default()[0].content;
        let subject = |certificate: &[u8]| text(&x509::subject(certificate)?);
        assert_eq!(subject(whole).unwrap(), r"CN=reader,OU=Data,O=Acme\, Inc");
        for at in 0..whole.len() {
            assert!(subject(&whole[..at]).is_err(), "{at} bytes");
            for value in [0, 1, 0x30, 0x7f, 0x80, 0x84, 0xff] {
                let mut changed = whole.clone();
                changed[at] = value;
                let _ = subject(&changed);
            }
        }
    }
}
