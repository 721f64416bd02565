//! The form in which a key, a value or a header is shown. The pages and the search both use it, so that they agree.

use std::fmt::Write;

use flowstone_tls::hex;
use serde_json::value::RawValue;

use super::Decoded;
use crate::output::{inert, is_active};

/// The bytes in one line of [`hex_dump`].
pub const HEX_LINE_BYTES: usize = 16;

/// How bytes are shown.
pub enum Form<'a> {
    /// As [`readable`] writes it.
    Json(String),
    /// Other text. It may have characters that [`inert`] escapes.
    Text(&'a str),
    /// In hexadecimal.
    Binary(&'a [u8]),
}

impl<'a> Form<'a> {
    /// The form of these bytes.
    pub fn of(bytes: &'a [u8], decoded: &Decoded) -> Self {
        let is_json = |text: &str| {
            text.starts_with(['{', '[']) && serde_json::from_str::<&RawValue>(text).is_ok()
        };
        match decoded {
            Decoded::Json(shown) => Self::Json(readable(&shown.json)),
            Decoded::Failed(_) => Self::Binary(bytes),
            Decoded::Plain => match text(bytes) {
                Some(text) if is_json(text) => Self::Json(readable(text)),
                Some(text) => Self::Text(text),
                None => Self::Binary(bytes),
            },
        }
    }

    /// Its text, without the lines that a page adds. A terminal can show it.
    pub fn into_text(self) -> String {
        match self {
            Self::Json(json) => json,
            Self::Text(text) => inert(text),
            Self::Binary(bytes) => format!("0x{}", hex(bytes)),
        }
    }
}

/// The bytes as text, unless they are binary.
pub(super) fn text(bytes: &[u8]) -> Option<&str> {
    let is_binary = |letter: char| letter.is_control() && !letter.is_ascii_whitespace();
    str::from_utf8(bytes).ok().filter(|text| !text.contains(is_binary))
}

/// The same valid JSON on one line. `\u00f6` becomes its letter, and a character that acts on a terminal or on the text around
/// it becomes such an escape. Numbers, repeated names and the order stay as they are.
pub fn readable(json: &str) -> String {
    let mut shown = String::with_capacity(json.len());
    let mut rest = json;
    while let Some(start) = rest.find('"') {
        shown.extend(rest[..start].split_ascii_whitespace());
        let mut is_escaped = false;
        let is_end = |byte: u8| {
            let is_end = !is_escaped && byte == b'"';
            is_escaped = !is_escaped && byte == b'\\';
            is_end
        };
        let length =
            rest.bytes().skip(start + 1).position(is_end).expect("a string of valid JSON ends") + 2;
        let quoted;
        (quoted, rest) = rest[start..].split_at(length);
        // Half of a surrogate pair has no letter, so its string keeps its escapes.
        let unescaped =
            quoted.contains('\\').then(|| serde_json::from_str::<serde_json::Value>(quoted).ok());
        let unescaped = unescaped.flatten().map(|string| string.to_string());
        for letter in unescaped.as_deref().unwrap_or(quoted).chars() {
            if is_active(letter) {
                write!(shown, "\\u{:04x}", u32::from(letter)).expect("a string takes all");
            } else {
                shown.push(letter);
            }
        }
    }
    shown.extend(rest.split_ascii_whitespace());
    shown
}

/// A short field as one number. A longer one in lines, with the printable characters beside them.
pub fn hex_dump(bytes: &[u8]) -> String {
    if bytes.len() <= HEX_LINE_BYTES {
        return Form::Binary(bytes).into_text();
    }
    let mut text = String::new();
    for line in bytes.chunks(HEX_LINE_BYTES) {
        let digits = hex(line);
        for at in (0..2 * HEX_LINE_BYTES).step_by(2) {
            text.extend([digits.get(at..at + 2).unwrap_or("  "), " "]);
        }
        text.push(' ');
        text.extend(
            line.iter().map(|it| if it.is_ascii_graphic() { char::from(*it) } else { '.' }),
        );
        text.push('\n');
    }
    text.pop();
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readable_json_has_letters_and_no_active_character() {
        for (json, shown) in [
            (
                r#" { "K\u00f6ln \/" : [ 1.10, "\ud83d\ude00" ] } "#,
                "{\"K\u{f6}ln /\":[1.10,\"\u{1f600}\"]}",
            ),
            ("[\"\u{202e}\u{9b}\u{7f}\"]", r#"["\u202e\u009b\u007f"]"#),
            (
                r#"["\u001b\u202e\n\u0022", "\\", "\\u00f6"]"#,
                r#"["\u001b\u202e\n\"","\\","\\u00f6"]"#,
            ),
            (r#""\ud83d""#, r#""\ud83d""#),
        ] {
            assert_eq!(readable(json), shown);
        }
    }
}
