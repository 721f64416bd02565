//! JSON that keeps the order of its members and the digits of its numbers. A schema is printed again as it was written.

use std::fmt::{self, Write};

use serde::Deserializer;
use serde::de::{MapAccess, Visitor};
use serde_json::value::RawValue;

use crate::limits::DEPTH_MAX;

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
        let raw = serde_json::from_str(text.trim_start_matches('\u{feff}'));
        Self::of(raw.map_err(|why| why.to_string())?, 0)
    }

    fn of(raw: &RawValue, depth: usize) -> Result<Self, String> {
        if depth > DEPTH_MAX {
            return Err(format!("the JSON has more than {DEPTH_MAX} levels"));
        }
        let (text, say) = (raw.get(), |why: serde_json::Error| why.to_string());
        Ok(match text.as_bytes()[0] {
            b'n' => Self::Null,
            b't' | b'f' => Self::Bool(text == "true"),
            b'"' => Self::String(serde_json::from_str(text).map_err(say)?),
            b'[' => {
                let elements: Vec<&RawValue> = serde_json::from_str(text).map_err(say)?;
                let elements = elements.into_iter().map(|it| Self::of(it, depth + 1));
                Self::Array(elements.collect::<Result<_, _>>()?)
            }
            b'{' => {
                let members = serde_json::Deserializer::from_str(text).deserialize_map(Members);
                let members = members.map_err(say)?.into_iter();
                let members = members.map(|(name, it)| Ok((name, Self::of(it, depth + 1)?)));
                Self::Object(members.collect::<Result<_, String>>()?)
            }
            _ => Self::Number(text.to_owned()),
        })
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

/// Reads the members of an object in their order.
struct Members;

impl<'a> Visitor<'a> for Members {
    type Value = Vec<(String, &'a RawValue)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let (mut members, mut places) = (Vec::new(), std::collections::BTreeMap::new());
        while let Some((name, value)) = map.next_entry::<String, &RawValue>()? {
            let place = *places.entry(name.clone()).or_insert(members.len());
            match members.get_mut(place) {
                Some(member) => *member = (name, value),
                None => members.push((name, value)),
            }
        }
        Ok(members)
    }
}
