//! A key, a value or a header: as formatted JSON, as text, or in hexadecimal.

use maud::{Markup, html};
use serde_json::value::RawValue;

use super::parts::count;

/// Deeper JSON is not indented further, so that it cannot grow without a limit.
const DEPTH_MAX: usize = 12;
const HEX_LINE_BYTES: usize = 16;

/// Shows at most `bytes_max` bytes.
pub fn field(bytes: Option<&[u8]>, bytes_max: usize) -> Markup {
    let Some(bytes) = bytes else { return html! { span.note { "null" } } };
    let is_binary = |c: char| c.is_control() && !c.is_ascii_whitespace();
    let text = str::from_utf8(bytes).ok().filter(|text| !text.contains(is_binary));
    let length = text.map_or(bytes.len().min(bytes_max), |it| it.floor_char_boundary(bytes_max));
    let is_json = |text: &str| serde_json::from_str::<&RawValue>(text).is_ok();
    html! {
        @if let Some(text) = text {
            @if text.starts_with(['{', '[']) && is_json(text) { code.block { (indented(&text[..length])) } }
            @else { code { (&text[..length]) } }
        } @else {
            code.hex.block[length > HEX_LINE_BYTES] { (hex(&bytes[..length])) }
        }
        @if bytes.len() > length { " " span.note { "and " (count(bytes.len() - length)) " more bytes" } }
    }
}

/// Changes only the white space of JSON, or of its beginning. Numbers, repeated keys and the order stay as they are.
fn indented(json: &str) -> String {
    let (mut text, mut depth) = (String::new(), 0_usize);
    let (mut in_string, mut is_escaped) = (false, false);
    for c in json.chars() {
        if in_string {
            (in_string, is_escaped) = (is_escaped || c != '"', !is_escaped && c == '\\');
            text.push(c);
        } else if !c.is_ascii_whitespace() {
            let closes = matches!(c, '}' | ']');
            depth -= usize::from(closes);
            if closes != text.ends_with(['{', '[', ',']) {
                text.push('\n');
                text.push_str(&"  ".repeat(depth.min(DEPTH_MAX)));
            }
            depth += usize::from(matches!(c, '{' | '['));
            in_string = c == '"';
            text.push(c);
            text.extend((c == ':').then_some(' '));
        }
    }
    text
}

/// A short field as one number. A longer one in lines, with the printable characters beside them.
fn hex(bytes: &[u8]) -> String {
    let digits = |bytes: &[u8]| bytes.iter().map(|it| format!("{it:02x}")).collect::<Vec<_>>();
    if bytes.len() <= HEX_LINE_BYTES {
        return format!("0x{}", digits(bytes).concat());
    }
    let lines = bytes.chunks(HEX_LINE_BYTES).map(|line| {
        let letters =
            line.iter().map(|it| if it.is_ascii_graphic() { char::from(*it) } else { '.' });
        let (digits, letters) = (digits(line).join(" "), letters.collect::<String>());
        format!("{digits:width$} {letters}", width = 3 * HEX_LINE_BYTES)
    });
    lines.collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_bytes_are_shown_as_text() {
        let shown = |bytes: &[u8]| field(Some(bytes), 5).into_string();
        assert_eq!(shown(b"<b>\xc3\xa4"), "<code>&lt;b&gt;\u{e4}</code>");
        assert!(shown(b"<\0\xff").contains(">0x3c00ff<"));
        assert!(shown(b"abcd\xc3\xa4").contains("2 more bytes"));
        assert_eq!(shown(b"[]]"), "<code>[]]</code>");
    }

    #[test]
    fn json_keeps_its_order_numbers_and_strings() {
        let expected = "{\n  \"z\": 1.10,\n  \"a\": [\n    {},\n    \"\\\", [\"\n  ]\n}";
        assert_eq!(indented(r#"{"z":1.10, "a":[{ },"\", ["]}"#), expected);
    }
}
