//! JSON that keeps the order of its members and the digits of its numbers. A schema is printed again as it was written.

use std::fmt::{self, Write};

use crate::json::tape::{Kind, Tape, Value};

/// A JSON value. `Display` prints it without white space, and `{:#}` with indentation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Json {
    /// `null`.
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// A number, as it was written.
    Number(String),
    /// A string, without escapes.
    String(String),
    /// An array.
    Array(Vec<Json>),
    /// An object. Of members with the same name, the first has the place and the last has the value, as in Java and Python.
    Object(Vec<(String, Json)>),
}

impl Json {
    /// Parses a text. A byte order mark is skipped.
    pub fn parse(text: &str) -> Result<Self, String> {
        let tape = Tape::parse(text.trim_start_matches('\u{feff}').as_bytes());
        Ok(Self::of(tape.map_err(|why| why.in_lines(text))?.at(0)))
    }

    pub(crate) fn of(value: Value<'_>) -> Self {
        match value.kind() {
            Kind::Null => Self::Null,
            Kind::Boolean => Self::Bool(value.as_bool() == Some(true)),
            Kind::Number => Self::Number(value.text().to_owned()),
            Kind::String => Self::String(value.text().to_owned()),
            Kind::Array => Self::Array(value.elements().map(Self::of).collect()),
            Kind::Object => {
                let mut members: Vec<_> = value.members().collect();
                members.sort_unstable_by_key(|(name, _)| name.id);
                let member = |(name, it): (Value<'_>, _)| (name.text().to_owned(), Self::of(it));
                Self::Object(members.into_iter().map(member).collect())
            }
        }
    }

    /// The member with this name. The search is linear.
    pub fn get(&self, name: &str) -> Option<&Self> {
        let Self::Object(members) = self else { return None };
        members.iter().find(|(it, _)| it == name).map(|(_, value)| value)
    }

    /// The text of a string.
    pub fn as_str(&self) -> Option<&str> {
        if let Self::String(text) = self { Some(text) } else { None }
    }

    fn write(&self, f: &mut fmt::Formatter<'_>, depth: usize) -> fmt::Result {
        match self {
            Self::Null => f.write_str("null"),
            Self::Bool(it) => write!(f, "{it}"),
            Self::Number(digits) => f.write_str(digits),
            Self::String(text) => write_string(f, text),
            Self::Array(elements) => {
                write_list(f, ['[', ']'], depth, elements.iter().map(|it| (None, it)))
            }
            Self::Object(members) => write_list(
                f,
                ['{', '}'],
                depth,
                members.iter().map(|(name, it)| (Some(&**name), it)),
            ),
        }
    }
}

impl fmt::Display for Json {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write(f, 0)
    }
}

fn write_list<'a>(
    f: &mut fmt::Formatter<'_>,
    [open, close]: [char; 2],
    depth: usize,
    entries: impl ExactSizeIterator<Item = (Option<&'a str>, &'a Json)>,
) -> fmt::Result {
    let is_indented = f.alternate() && entries.len() > 0;
    let new_line = |f: &mut fmt::Formatter<'_>, depth: usize| {
        if is_indented { write!(f, "\n{:1$}", "", 2 * depth) } else { Ok(()) }
    };
    f.write_char(open)?;
    for (at, (name, value)) in entries.enumerate() {
        f.write_str(if at > 0 { "," } else { "" })?;
        new_line(f, depth + 1)?;
        if let Some(name) = name {
            write_string(f, name)?;
            f.write_str(if is_indented { ": " } else { ":" })?;
        }
        value.write(f, depth + 1)?;
    }
    new_line(f, depth)?;
    f.write_char(close)
}

/// Escapes as Jackson does, because a GUID depends on each byte.
fn write_string(f: &mut fmt::Formatter<'_>, text: &str) -> fmt::Result {
    f.write_char('"')?;
    for character in text.chars() {
        match character {
            '"' | '\\' => write!(f, "\\{character}"),
            '\u{8}' => f.write_str("\\b"),
            '\t' => f.write_str("\\t"),
            '\n' => f.write_str("\\n"),
            '\u{c}' => f.write_str("\\f"),
            '\r' => f.write_str("\\r"),
            ..' ' => write!(f, "\\u{:04X}", character as u32),
            _ => f.write_char(character),
        }?;
    }
    f.write_char('"')
}
