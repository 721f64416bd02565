//! Turns the bytes of a file into text. All readers of text files use it, so that they take the same encodings.
//!
//! A file is UTF-8, unless a byte order mark says that it is UTF-16, as PowerShell saves it. The mark is removed.

use alloc::borrow::Cow;
use core::fmt;

use encoding_rs::UTF_8;

/// A file with bytes that its encoding does not allow.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NotText {
    /// The first line with such bytes, from 1.
    pub line: usize,
}

/// The text of a file.
pub fn decode(file: &[u8]) -> Result<Cow<'_, str>, NotText> {
    let (text, has_errors) = decode_and_replace(file);
    if !has_errors {
        return Ok(text);
    }
    let valid = text.chars().take_while(|it| *it != char::REPLACEMENT_CHARACTER);
    Err(NotText { line: 1 + valid.filter(|it| *it == '\n').count() })
}

/// The text of a file whose entries are ASCII, and whose comments may have any encoding. Invalid bytes become U+FFFD.
pub fn decode_lossy(file: &[u8]) -> Cow<'_, str> {
    decode_and_replace(file).0
}

/// Also returns whether invalid bytes were replaced.
fn decode_and_replace(file: &[u8]) -> (Cow<'_, str>, bool) {
    let (text, _, has_errors) = UTF_8.decode(file);
    (text, has_errors)
}

impl fmt::Display for NotText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {} is not UTF-8. Save the file as UTF-8", self.line)
    }
}

impl core::error::Error for NotText {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_names_the_encoding() {
        for file in [
            &b"K\xc3\xb6"[..],
            b"\xef\xbb\xbfK\xc3\xb6",
            b"\xff\xfeK\0\xf6\0",
            b"\xfe\xff\0K\0\xf6",
        ] {
            assert_eq!(decode(file).as_deref(), Ok("K\u{f6}"), "{file:?}");
        }
    }

    #[test]
    fn invalid_bytes_are_refused_with_their_line() {
        assert_eq!(decode(b"a\nK\xf6ln\n"), Err(NotText { line: 2 }));
        assert_eq!(decode(b"\xff\xfea"), Err(NotText { line: 1 }));
        assert_eq!(decode_lossy(b"K\xf6ln"), "K\u{fffd}ln");
    }
}
