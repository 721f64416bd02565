//! Checks a value against its message. Each byte is read at most twice, and a valid value needs no allocation.
//!
//! It refuses what a parser would fail on, and also what a parser would set aside as an unknown field. A parser merges several
//! occurrences of a message. Here each of them needs all required fields, as it has from every serializer.

use smallvec::SmallVec;

use super::types::{Declared, Field, KEY, Message, Types};
use super::wire::{GROUP_END, Item, LENGTH};
use crate::InvalidValue;
use crate::limits::DEPTH_MAX;
use crate::varint::unsigned;

const TRUNCATED: &str = "the bytes end within a field, or a number has more than 10 bytes";

pub(super) fn validate(
    types: &Types,
    message: &Message,
    mut bytes: &[u8],
) -> Result<(), InvalidValue> {
    Walker(types).message(message, &mut bytes, None, 0).map_err(|it| *it)
}

/// The box keeps the result of each step in a register.
type Checked = Result<(), Box<InvalidValue>>;

#[cold]
fn refuse(cause: impl Into<String>) -> Checked {
    Err(Box::new(InvalidValue { field: String::new(), cause: cause.into() }))
}

#[derive(Clone, Copy)]
struct Walker<'a>(&'a Types);

impl Walker<'_> {
    /// Reads all of `bytes`, or up to the end of the `group` with this number.
    fn message(
        self,
        message: &Message,
        bytes: &mut &[u8],
        group: Option<u64>,
        depth: usize,
    ) -> Checked {
        if depth > DEPTH_MAX {
            return refuse(format!("the value has more than {DEPTH_MAX} levels"));
        }
        let mut seen = SmallVec::from_buf([0_u64; 4]);
        if message.required_count > 64 * seen.len() {
            seen.resize(message.required_count.div_ceil(64), 0);
        }
        let mut seen_count = 0;
        while !bytes.is_empty() || group.is_some() {
            let Some(tag) = unsigned(bytes) else { return refuse(TRUNCATED) };
            let (number, wire_type) = (tag >> 3, (tag & 7) as u8);
            if wire_type == GROUP_END && group == Some(number) {
                break;
            }
            let Some(field) = message.field(number).or_else(|| self.0.extension(message, number))
            else {
                let name = &message.full_name[1..];
                return refuse(format!("the value has a field that {name} does not declare"));
            };
            if let Some(at) = field.required_at {
                seen_count += usize::from(seen[at / 64] & (1 << (at % 64)) == 0);
                seen[at / 64] |= 1 << (at % 64);
            }
            self.field(field, wire_type, bytes, depth)
                .or_else(|it| self.within(message, field, it))?;
        }
        if seen_count == message.required_count {
            return Ok(());
        }
        let is_missing = |at: usize| seen[at / 64] & (1 << (at % 64)) == 0;
        let missing = message.fields.iter().find(|it| it.required_at.is_some_and(is_missing));
        let missing = missing.expect("fewer fields were seen than are required");
        refuse("the required field is missing").or_else(|it| self.within(message, missing, it))
    }

    #[inline]
    fn field(self, field: &Field, wire_type: u8, bytes: &mut &[u8], depth: usize) -> Checked {
        if wire_type == field.declared.wire_type() || field.declared == Declared::Unknown {
            return self.value(field, bytes, depth);
        }
        if !(wire_type == LENGTH && field.is_repeated() && field.declared.is_number()) {
            return refuse(format!("the wire type is not that of {}", field.type_name));
        }
        let Some(mut packed) = Item::read_value(1, LENGTH, bytes) else { return refuse(TRUNCATED) };
        while !packed.bytes.is_empty() {
            self.value(field, &mut packed.bytes, depth)?;
        }
        Ok(())
    }

    #[inline]
    fn value(self, field: &Field, bytes: &mut &[u8], depth: usize) -> Checked {
        match (field.declared, Item::read_value(1, field.declared.wire_type(), bytes)) {
            (Declared::Unknown, _) => {
                refuse(format!("the schema does not declare the type {}", field.type_name))
            }
            (Declared::Group(id), _) => {
                self.message(self.0.message(id), bytes, Some(field.number), depth + 1)
            }
            (_, None) => refuse(TRUNCATED),
            (Declared::Message(id), Some(mut item)) => {
                self.message(self.0.message(id), &mut item.bytes, None, depth + 1)
            }
            (Declared::String, Some(Item { bytes, .. }))
                if !bytes.is_ascii() && str::from_utf8(bytes).is_err() =>
            {
                refuse("the string is not valid UTF-8")
            }
            (Declared::Enum(id), Some(item))
                if let declared = self.0.enumeration(id)
                    && declared.is_closed
                    && declared.name(item.integer() as i32).is_none() =>
            {
                refuse(format!("the number is no value of {}", &declared.full_name[1..]))
            }
            _ => Ok(()),
        }
    }

    /// Puts a field before the path of an error.
    #[cold]
    fn within(self, message: &Message, field: &Field, mut error: Box<InvalidValue>) -> Checked {
        let is_map = matches!(field.declared, Declared::Message(id) if self.0.message(id).is_entry);
        let name = match message.is_entry {
            true if field.number == KEY => "key",
            true => "*",
            false => &field.name,
        };
        let list = if field.is_repeated() && !is_map { "[]" } else { "" };
        let dot = if error.field.is_empty() { "" } else { "." };
        error.field.insert_str(0, &[name, list, dot].concat());
        Err(error)
    }
}
