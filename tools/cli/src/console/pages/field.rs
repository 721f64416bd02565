//! A key, a value or a header: as formatted JSON, as text, or in hexadecimal.

use maud::{Html, html};

use super::parts::{counted, marked};
use crate::decode::{Decoded, Form, HEX_LINE_BYTES, hex_dump};

/// Deeper JSON is not indented further, so that it cannot grow without a limit.
const DEPTH_MAX: usize = 12;

/// How a field is shown.
#[derive(Clone, Copy)]
pub struct Style<'a> {
    /// The rest is left out.
    pub bytes_max: usize,
    /// The text that a search has looked for.
    pub marked: &'a str,
}

/// Shows a field.
pub fn field(bytes: Option<&[u8]>, decoded: &Decoded, style: Style<'_>) -> Html {
    let bytes_max = style.bytes_max;
    let Some(bytes) = bytes else { return html! { span.note { "null" } } };
    let (shown, left_out) = match Form::of(bytes, decoded) {
        Form::Json(json) => {
            let (start, rest) = json.split_at(json.floor_char_boundary(bytes_max));
            (html! { code.block { (marked(&indented(start), style.marked)) } }, rest.len())
        }
        Form::Text(text) => {
            let (start, rest) = text.split_at(text.floor_char_boundary(bytes_max));
            (html! { code { (marked(start, style.marked)) } }, rest.len())
        }
        Form::Binary(bytes) => {
            let (start, rest) = bytes.split_at(bytes.len().min(bytes_max));
            (
                html! { code.hex.block[start.len() > HEX_LINE_BYTES] { (marked(&hex_dump(start), style.marked)) } },
                rest.len(),
            )
        }
    };
    html! {
        (shown)
        @if left_out > 0 { " " span.note { "and " (counted(left_out, "more byte")) } }
        @if let Decoded::Failed(why) = decoded { div.note { "Not decoded: " (why) } }
        @if let Decoded::Json(shown) = decoded {
            @if !shown.types.is_empty() { div.note { "Type: " (shown.types.join(", ")) } }
            @if let Some(warning) = &shown.warning { div.note { "Warning: " (warning) } }
        }
    }
}

/// Changes only the white space of JSON, or of its beginning. Numbers, repeated keys and the order stay as they are.
fn indented(json: &str) -> String {
    let mut text = String::new();
    let mut depth = 0_usize;
    let mut in_string = false;
    let mut is_escaped = false;
    for c in json.chars() {
        if in_string {
            in_string = is_escaped || c != '"';
            is_escaped = !is_escaped && c == '\\';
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_bytes_are_shown_as_text() {
        let style = Style { bytes_max: 5, marked: "" };
        let shown = |bytes: &[u8]| field(Some(bytes), &Decoded::Plain, style).into_string();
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
