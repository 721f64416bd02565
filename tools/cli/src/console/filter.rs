//! Which records a search finds. Invariant: it finds what is stored, and what a page shows.

use std::borrow::Cow;

use flowstone_batch::Record;

use crate::decode::{Decoded, Form, hex_dump};

/// A page has white space around these characters of JSON.
const PUNCTUATION: [char; 6] = ['{', '}', '[', ']', ',', ':'];

/// What a record must have. An empty text matches all records.
pub struct Filter {
    /// The whole key.
    key: Wanted,
    /// A part of the key, of the value or of a header.
    text: Wanted,
}

impl Filter {
    /// A key is an id, so only the text may be in any case.
    pub fn new(key: &str, text: &str, ignores_case: bool) -> Self {
        let text = if ignores_case { Wanted::in_any_case(text) } else { Wanted::new(text) };
        Self { key: Wanted::new(key), text }
    }

    pub fn matches(&self, record: &Record, [key, value]: &[Decoded; 2]) -> bool {
        let has_text = |bytes: Option<&[u8]>, decoded: &Decoded| {
            bytes.is_some_and(|it| self.text.is_in(it, decoded))
        };
        let header_has_text = |(name, value): (&[u8], Option<&[u8]>)| {
            let shown = |bytes: &[u8]| Form::of(bytes, &Decoded::Plain).into_text();
            let line = || format!("{}={}", shown(name), value.map_or("null".to_owned(), shown));
            has_text(Some(name), &Decoded::Plain)
                || has_text(value, &Decoded::Plain)
                || self.text.typed.contains('=') && self.text.is_in_json(&line())
        };
        (self.key.typed.is_empty() || record.key.as_deref().is_some_and(|it| self.key.is(it, key)))
            && (self.text.typed.is_empty()
                || has_text(record.key.as_deref(), key)
                || has_text(record.value.as_deref(), value)
                || record.headers.iter().any(header_has_text))
    }
}

/// A text of the search form, and what it may stand for.
struct Wanted {
    /// In lower case, if the case is ignored.
    typed: String,
    ignores_case: bool,
    /// As the content of a JSON string.
    escaped: String,
    /// As [`compact`] writes it, if it has JSON's punctuation.
    compact: Option<String>,
    /// Its bytes, if it is hexadecimal.
    bytes: Option<Vec<u8>>,
}

impl Wanted {
    fn new(typed: &str) -> Self {
        let quoted = serde_json::Value::from(typed).to_string();
        let digits = typed.trim().trim_start_matches("0x").chars().filter(|it| !it.is_whitespace());
        let digits: Option<Vec<u32>> = digits.map(|digit| digit.to_digit(16)).collect();
        let digits = digits.filter(|all| !all.is_empty() && all.len() % 2 == 0);
        Self {
            typed: typed.to_owned(),
            ignores_case: false,
            escaped: quoted[1..quoted.len() - 1].to_owned(),
            compact: typed.contains(PUNCTUATION).then(|| compact(typed)),
            bytes: digits
                .map(|all| all.chunks(2).map(|pair| (pair[0] * 16 + pair[1]) as u8).collect()),
        }
    }

    fn in_any_case(typed: &str) -> Self {
        Self { ignores_case: true, ..Self::new(&typed.to_lowercase()) }
    }

    /// A text of a record, in the case of `typed`.
    fn fold<'a>(&self, text: &'a str) -> Cow<'a, str> {
        if self.ignores_case { text.to_lowercase().into() } else { text.into() }
    }

    /// Whether it is the whole field. A decoded string needs no quotes.
    fn is(&self, bytes: &[u8], decoded: &Decoded) -> bool {
        bytes == self.typed.as_bytes()
            || match Form::of(bytes, decoded) {
                Form::Json(json) => {
                    json == self.typed
                        || json.strip_prefix('"').and_then(|it| it.strip_suffix('"'))
                            == Some(&*self.escaped)
                        || self.compact.as_ref().is_some_and(|it| *it == compact(&json))
                }
                Form::Binary(bytes) => self.bytes.as_deref() == Some(bytes),
                text @ Form::Text(_) => text.into_text() == self.typed,
            }
    }

    /// Whether it is a part of the field.
    fn is_in(&self, bytes: &[u8], decoded: &Decoded) -> bool {
        if let Ok(text) = str::from_utf8(bytes) {
            if self.fold(text).contains(&self.typed) {
                return true;
            }
            // Most searches end here: a page shows this field with the same words.
            let is_shown_as_stored = matches!(decoded, Decoded::Plain)
                && bytes.iter().all(|it| matches!(it, b' '..=b'~') && *it != b'\\');
            if is_shown_as_stored && self.compact.is_none() {
                return false;
            }
        } else if bytes.utf8_chunks().any(|chunk| self.fold(chunk.valid()).contains(&self.typed)) {
            return true;
        }
        match Form::of(bytes, decoded) {
            Form::Json(json) => self.fold(&json).contains(&self.escaped) || self.is_in_json(&json),
            text @ Form::Text(_) => self.fold(&text.into_text()).contains(&self.typed),
            Form::Binary(bytes) => {
                self.bytes.as_ref().is_some_and(|it| bytes.windows(it.len()).any(|part| part == it))
                    // Only such a text can be from the dump without being from the bytes.
                    || self.typed.trim().contains(['.', ' ']) && words(&self.fold(&hex_dump(bytes))).contains(&words(&self.typed))
            }
        }
    }

    fn is_in_json(&self, json: &str) -> bool {
        let json = self.fold(json);
        json.contains(&self.typed)
            || self.compact.as_ref().is_some_and(|it| compact(&json).contains(it))
    }
}

/// The text without white space at its ends and around JSON's punctuation.
fn compact(text: &str) -> String {
    let mut compact = String::with_capacity(text.len());
    for piece in text.split_inclusive(PUNCTUATION) {
        let word = piece.strip_suffix(PUNCTUATION).unwrap_or(piece);
        compact.extend([word.trim(), &piece[word.len()..]]);
    }
    compact
}

/// The text with one space between its words.
fn words(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_found_as_it_is_stored_and_as_it_is_shown() {
        let json = br#"{"city":"K\u00f6ln","id":4711,"a":[{"b":"say \"hi\""}]}"#;
        let binary = b"\xffa needle\0\x01 in a long field";
        let cases: [(&[u8], &[&str], &[&str]); 4] = [
            (
                json,
                &[
                    "K\u{f6}ln",
                    r"K\u00f6ln",
                    "\"id\": 4711",
                    "4711,\n  \"a\": [    {",
                    "say \"hi\"",
                ],
                &["47 11", "sayhi", "\"id\": 8"],
            ),
            (br#"{"a": 1}"#, &["\"a\":1", "{ \"a\": 1 }"], &["a 1"]),
            ("a\u{202e}b, c".as_bytes(), &[r"a\u{202e}b"], &["b,c"]),
            (
                binary,
                &["needle", "0xFF61", "61 20 6c 6f", "20 61  .a.needle", "needle...in"],
                &["f6", "0x", "a b"],
            ),
        ];
        for (bytes, found, not_found) in cases {
            for text in found.iter().chain(not_found) {
                assert_eq!(
                    Wanted::new(text).is_in(bytes, &Decoded::Plain),
                    found.contains(text),
                    "{text}"
                );
            }
        }
    }

    #[test]
    fn a_text_may_be_in_any_case() {
        let json = br#"{"City":"K\u00d6LN"}"#;
        for text in ["k\u{f6}ln", "CITY", "\"city\": \"K"] {
            assert!(Wanted::in_any_case(text).is_in(json, &Decoded::Plain), "{text}");
            assert!(!Wanted::new(text).is_in(json, &Decoded::Plain), "{text}");
        }
    }

    #[test]
    fn a_key_is_found_as_a_whole() {
        let is = |typed, json: &str| {
            let shown = flowstone_protect::Shown { json: json.to_owned(), ..Default::default() };
            Wanted::new(typed).is(b"\0", &Decoded::Json(shown))
        };
        assert!(
            is("a-7", "\"a-7\"") && is("\"a-7\"", "\"a-7\"") && is("{ \"a\": 7 }", "{\"a\":7}")
        );
        assert!(!is("a", "\"a-7\"") && !is("\"a\": 7", "{\"a\":7}"));
        assert!(Wanted::new("0x0007").is(b"\0\x07", &Decoded::Plain));
        assert!(!Wanted::new("0x07").is(b"\0\x07", &Decoded::Plain));
    }
}
