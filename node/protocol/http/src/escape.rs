//! Percent-encoding of the parts of a URL (RFC 3986).

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// All but the unreserved characters of RFC 3986. The signatures of S3 need exactly this set.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Escapes a segment of a path, or a value of a query.
pub fn escaped(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// Reverses [`escaped`]. Only a percent sign with two hexadecimal digits has a meaning.
pub fn unescaped(text: &str) -> Vec<u8> {
    percent_decode_str(text).collect()
}
