//! Parses Java's `.properties` format like `java.util.Properties.load`, with line numbers.
//!
//! One difference: a non-breaking space beside a key is a blank. Java makes it a part of the key, and Kafka then
//! starts without that setting. In a value it is data.

use alloc::borrow::Cow;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::Write;
use flowstone_types::text;

/// One key with its value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Property {
    /// The key, unescaped.
    pub key: String,
    /// The value, unescaped. It includes white space at its end.
    pub value: String,
    /// The line number of its start, from 1.
    pub line: usize,
}

/// An invalid escape sequence.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("line {line}: \\u must be followed by four hexadecimal digits")]
pub struct BadEscape {
    /// The line number of the key, from 1.
    pub line: usize,
}

/// The text of a file. What is neither UTF-8 nor UTF-16 is ISO 8859-1, which `java.util.Properties` reads.
pub fn decode(bytes: &[u8]) -> Cow<'_, str> {
    text::decode(bytes).unwrap_or_else(|_| bytes.iter().copied().map(char::from).collect())
}

/// Parses a whole file. A key may occur twice; the caller decides which one counts.
pub fn parse(text: &str) -> Result<Vec<Property>, BadEscape> {
    let mut properties = Vec::new();
    let mut lines = natural_lines(text).into_iter().zip(1..).peekable();
    let mut logical = String::new();
    let mut start = 0;
    while let Some((natural, line)) = lines.next() {
        let is_skipped = if logical.is_empty() { is_blank_beside_key } else { is_blank };
        let natural = natural.trim_start_matches(is_skipped);
        if logical.is_empty() && (natural.is_empty() || natural.starts_with(['#', '!'])) {
            continue;
        }
        if logical.is_empty() {
            start = line;
        }
        logical.push_str(natural);
        // If a line ends with an odd number of backslashes, it continues on the next one, without that line's
        // leading blanks. Comments have no continuation, and cannot start within a continued line.
        if logical.bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 1 {
            logical.pop();
            if lines.peek().is_some() {
                continue;
            }
        }
        let (key, value) = split(&logical);
        let unescape = |text| unescape(text).ok_or(BadEscape { line: start });
        properties.push(Property { key: unescape(key)?, value: unescape(value)?, line: start });
        logical.clear();
    }
    Ok(properties)
}

/// One line in ASCII, which [`parse`] and Java read as this key and value.
pub fn line(key: &str, value: &str) -> String {
    let mut line = String::new();
    for (text, special, end) in [(key, "\\=:#! ", '='), (value, "\\", '\n')] {
        for (at, c) in text.char_indices() {
            if (c.is_ascii_graphic() || (c == ' ' && at > 0)) && !special.contains(c) {
                line.push(c);
            } else {
                for unit in c.encode_utf16(&mut [0; 2]) {
                    write!(line, "\\u{unit:04x}").expect("a string takes all");
                }
            }
        }
        line.push(end);
    }
    line
}

/// Splits the text into lines, which end with `\n`, `\r` or both.
pub fn natural_lines(text: &str) -> Vec<&str> {
    let ended = text.strip_suffix('\n').unwrap_or(text);
    let ended = ended.strip_suffix('\r').unwrap_or(ended);
    let by_feed = ended.split('\n').map(|line| line.strip_suffix('\r').unwrap_or(line));
    by_feed.flat_map(|line| line.split('\r')).collect()
}

fn is_blank(c: char) -> bool {
    matches!(c, ' ' | '\t' | '\u{c}')
}

/// Text that is copied from a web page has non-breaking spaces.
fn is_blank_beside_key(c: char) -> bool {
    is_blank(c) || matches!(c, '\u{a0}' | '\u{2007}' | '\u{202f}')
}

/// Splits a line into key and value. The key ends at the first `=`, `:` or blank that is not escaped. Blanks
/// and one `=` or `:` may be between key and value.
fn split(logical: &str) -> (&str, &str) {
    let (key, rest) = split_after_key(logical);
    let rest = rest.strip_prefix(['=', ':']).unwrap_or(rest);
    (key, rest.trim_start_matches(is_blank))
}

/// The `=` or `:` behind the key of a line. `None` if only blanks separate the key from its value.
pub fn separator(line: &str) -> Option<char> {
    let (_, rest) = split_after_key(line.trim_start_matches(is_blank_beside_key));
    rest.chars().next().filter(|it| matches!(it, '=' | ':'))
}

/// The key, and what follows the blanks behind it.
fn split_after_key(logical: &str) -> (&str, &str) {
    let mut escaped = false;
    let end = logical.find(|c| {
        let ends = !escaped && (matches!(c, '=' | ':') || is_blank_beside_key(c));
        escaped = !escaped && c == '\\';
        ends
    });
    let (key, rest) = logical.split_at(end.unwrap_or(logical.len()));
    (key, rest.trim_start_matches(is_blank_beside_key))
}

fn unescape(text: &str) -> Option<String> {
    let mut units = Vec::new(); // UTF-16, because a \u escape may be half of a surrogate pair.
    let mut characters = text.chars();
    while let Some(c) = characters.next() {
        let c = match c {
            '\\' => match characters.next() {
                Some('t') => '\t',
                Some('n') => '\n',
                Some('r') => '\r',
                Some('f') => '\u{c}',
                Some('u') => {
                    let digits = characters.as_str().get(..4)?;
                    if !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
                        return None;
                    }
                    units.push(u16::from_str_radix(digits, 16).ok()?);
                    characters = characters.as_str()[4..].chars();
                    continue;
                }
                Some(other) => other,
                None => break,
            },
            plain => plain,
        };
        units.extend(c.encode_utf16(&mut [0; 2]).iter());
    }
    Some(String::from_utf16_lossy(&units))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `java.util.Properties.load`: "three ways to write Truth"; and its other rules.
    #[test]
    fn keys_and_values_are_javas() {
        check("Truth = Beauty", "Truth", "Beauty");
        check(" Truth:Beauty", "Truth", "Beauty");
        check("Truth\t\t\t:Beauty", "Truth", "Beauty");
        check("a", "a", "");
        check("a b = c", "a", "b = c");
        check("a==b", "a", "=b");
        check("a\\:b\\=c\\ d: e", "a:b=c d", "e");
        check("a=b  ", "a", "b  ");
        check("a=\\u00e4\\ud83d\\ude00\\t\\q", "a", "ä😀\tq");
        check("a=c:\\\\dir", "a", "c:\\dir");
        check(
            "fruits  apple, banana, \\\r\n   pear, \\\n\tmango",
            "fruits",
            "apple, banana, pear, mango",
        );
        check("a=b\\\\\\\n c", "a", "b\\c");
        check("a=b\\", "a", "b");
        check("\\\n# a comment\na=b\r", "a", "b");
        check("\\", "", "");
        check(
            "listeners=PLAINTEXT://:9092,\\\n  # no comment",
            "listeners",
            "PLAINTEXT://:9092,# no comment",
        );
    }

    #[test]
    fn files_are_read_as_editors_save_them() {
        let text = "# Lager Süd\nnode.id=1\n";
        let latin_1: Vec<u8> = text.chars().map(|c| c as u8).collect();
        let marked = |mark: &[u8], bytes: Vec<u8>| [mark, &bytes].concat();
        for bytes in [
            text.as_bytes().to_vec(),
            latin_1,
            marked(b"\xef\xbb\xbf", text.as_bytes().to_vec()),
            marked(b"\xff\xfe", text.encode_utf16().flat_map(u16::to_le_bytes).collect()),
            marked(b"\xfe\xff", text.encode_utf16().flat_map(u16::to_be_bytes).collect()),
        ] {
            assert_eq!(decode(&bytes), text, "{bytes:?}");
        }
    }

    #[test]
    fn a_non_breaking_space_beside_a_key_is_a_blank() {
        check("a\u{a0}=b", "a", "b");
        check("\u{a0} a \u{202f}: b", "a", "b");
        check("\u{a0}\n\u{a0}# a comment\na=b\n \u{a0}", "a", "b");
        check("a=\u{a0}b\\\n\u{a0}c\u{a0}", "a", "\u{a0}b\u{a0}c\u{a0}");
    }

    #[test]
    fn lines_are_counted_and_comments_skipped() {
        let text = "# a comment \\\n! another\n\n\\\n  \n a = 1\nb=2\\\n3\nc=4\n";
        let got: Vec<_> =
            parse(text).unwrap().into_iter().map(|p| (p.key, p.value, p.line)).collect();
        let want = [("a", "1", 6), ("b", "23", 7), ("c", "4", 9)];
        assert_eq!(got, want.map(|(k, v, line)| (k.to_owned(), v.to_owned(), line)));
    }

    #[test]
    fn bad_escapes_name_their_line() {
        for text in ["\na=\\u12", "\na=\\u12g4", "\n\\u+123=a", "\na=\\uäää"] {
            assert_eq!(parse(text), Err(BadEscape { line: 2 }), "{text}");
        }
    }

    fn check(text: &str, key: &str, value: &str) {
        let got: Vec<_> = parse(text).unwrap().into_iter().map(|p| (p.key, p.value)).collect();
        assert_eq!(got, [(key.to_owned(), value.to_owned())]);
    }
}
