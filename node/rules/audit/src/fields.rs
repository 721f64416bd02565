//! Writes the fields of a line. What a client has sent stays text, whatever is in it.

use std::fmt::{Debug, Display, Write};

/// Writing into a `String` cannot fail.
const TEXT_GROWS: &str = "a String takes any text";
/// A longer text is cut.
const TEXT_CHARACTERS_MAX: usize = 500;

/// The most lines for the optional items of one change. A topic has fewer keys than that.
const PARTS_MAX: usize = 64;

/// As much of a text as a line may show. An event holds no more, however long the text is.
pub fn kept(text: &str) -> String {
    // One more, so that the line can say that it was cut.
    text.chars().take(TEXT_CHARACTERS_MAX + 1).collect()
}

/// Joins items with commas, into as many texts as are needed so that no item is cut because of another one. Items that
/// do not fit into `PARTS_MAX` texts are only counted, so the important ones must come first.
pub fn packed(items: impl Iterator<Item = String>) -> Vec<String> {
    packed_at_least(0, items)
}

/// Like [`packed`], but the first `needed` items are shown however many texts they take.
pub fn packed_at_least(needed: usize, items: impl Iterator<Item = String>) -> Vec<String> {
    let mut items = items.enumerate();
    let mut texts = vec![String::new()];
    while let Some((index, item)) = items.next() {
        let item = kept(&item);
        let last = texts.last_mut().expect("there is one");
        if last.is_empty() {
            *last = item;
        } else if last.chars().count() + 2 + item.chars().count() <= TEXT_CHARACTERS_MAX {
            last.extend([", ", &item]);
        } else if index >= needed && texts.len() + 1 >= PARTS_MAX {
            texts.push(format!("and {} more", 1 + items.count()));
            break;
        } else {
            texts.push(item);
        }
    }
    texts
}

/// The name of a Java constant: `IDEMPOTENT_WRITE` for `IdempotentWrite`.
pub fn constant(value: impl Debug) -> String {
    let mut name = String::new();
    for (at, c) in format!("{value:?}").char_indices() {
        if at > 0 && c.is_ascii_uppercase() {
            name.push('_');
        }
        name.push(c.to_ascii_uppercase());
    }
    name
}

/// The fields of a JSON object, without its braces.
pub struct Fields {
    text: String,
    is_cut: bool,
}

impl Fields {
    /// Begins with the name of the event.
    pub fn new(event: &str) -> Self {
        Self { text: format!("\"event\":\"{event}\""), is_cut: false }
    }

    /// A field with a text. Empty texts have none.
    pub fn text(mut self, name: &str, text: &str) -> Self {
        if text.is_empty() {
            return self;
        }
        write!(self.text, ",\"{name}\":\"").expect(TEXT_GROWS);
        for (at, c) in text.chars().enumerate() {
            if at == TEXT_CHARACTERS_MAX {
                self.is_cut = true;
                break;
            }
            put(&mut self.text, c);
        }
        self.text.push('"');
        self
    }

    /// A field with a number.
    pub fn number(mut self, name: &str, number: impl Display) -> Self {
        write!(self.text, ",\"{name}\":{number}").expect(TEXT_GROWS);
        self
    }

    /// All of them.
    pub fn done(self) -> String {
        if self.is_cut { self.text + ",\"cut\":true" } else { self.text }
    }
}

/// Writes a character of a JSON string. Only letters, digits and what ASCII prints are written as they are: some programs take
/// other characters for the end of a line, or turn the direction of the text.
fn put(text: &mut String, c: char) {
    match c {
        '"' | '\\' => text.extend(['\\', c]),
        ' '..='~' => text.push(c),
        _ if c.is_alphanumeric() => text.push(c),
        _ => {
            for unit in c.encode_utf16(&mut [0; 2]) {
                write!(text, "\\u{unit:04x}").expect(TEXT_GROWS);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_types::AclOperation;

    #[test]
    fn texts_cannot_leave_their_field() {
        let hostile = "a\"},\n{\"event\":\"x\\\u{2028}\u{202e}\u{85}é\u{1f600}\0";
        let fields = Fields::new("denied").text("name", hostile).number("count", 3).done();
        let want = "\"event\":\"denied\",\"name\":\"a\\\"},\\u000a{\\\"event\\\":\\\"x\\\\\\u2028\\u202e\\u0085é\
                    \\ud83d\\ude00\\u0000\",\"count\":3";
        assert_eq!(fields, want);
    }

    #[test]
    fn long_texts_are_cut_and_say_so() {
        let long = "é".repeat(40_000);
        let kept = kept(&long);
        assert_eq!(kept.chars().count(), 501);
        let fields = Fields::new("x").text("a", &kept).text("b", &"b".repeat(500)).done();
        assert!(fields.ends_with(",\"cut\":true") && fields.len() < 1600, "{fields}");
        assert!(!Fields::new("x").text("b", &"b".repeat(500)).done().contains("cut"));
    }

    #[test]
    fn a_long_item_does_not_hide_the_next() {
        let packed = packed(["a".into(), "b".repeat(900), "c".into(), "d".into()].into_iter());
        assert_eq!(packed, ["a", &"b".repeat(501), "c, d"]);
    }

    #[test]
    fn a_change_has_a_limited_number_of_parts() {
        let packed = packed(std::iter::repeat_n("k".repeat(300), 1000));
        assert_eq!((packed.len(), packed[63].as_str()), (64, "and 937 more"));
    }

    #[test]
    fn constants_are_named_as_in_java() {
        assert_eq!(constant(AclOperation::IdempotentWrite), "IDEMPOTENT_WRITE");
        assert_eq!(constant(AclOperation::Read), "READ");
    }
}
