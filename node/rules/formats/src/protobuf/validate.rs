//! Checks a value against its message. Each byte is read at most twice, and a valid value needs no allocation
//! unless a message has more than 256 required fields.
//!
//! It refuses what a parser would fail on, and also what a parser would set aside as an unknown field. A parser merges several
//! occurrences of a message. Here each of them needs all required fields, as it has from every serializer.

use smallvec::SmallVec;

use super::types::{Declared, Field, Id, KEY, Message, Types};
use super::wire::{GROUP_END, GROUP_START, Item, LENGTH, read_tag};
use crate::InvalidValue;
use crate::limits::DEPTH_MAX;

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
        let mut seen = SmallVec::<u64, 4>::new();
        if message.required_count > 0 {
            seen.resize(message.required_count.div_ceil(64), 0);
        }
        let mut seen_count = 0;
        while !bytes.is_empty() || group.is_some() {
            let Some((number, wire_type)) = read_tag(bytes) else { return refuse(TRUNCATED) };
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
        let declared = field.declared;
        let is_packed = wire_type == LENGTH && field.is_repeated() && declared.is_number();
        match declared {
            Declared::Unknown => {
                return refuse(format!("the schema does not declare the type {}", field.type_name));
            }
            Declared::Group(id) if wire_type == GROUP_START => {
                return self.message(self.0.message(id), bytes, Some(field.number), depth + 1);
            }
            _ if wire_type != declared.wire_type() && !is_packed => {
                return refuse(format!("the wire type is not that of {}", field.type_name));
            }
            _ => {}
        }
        let item = Item::read_value(field.number, wire_type, bytes);
        match item {
            Some(list) if is_packed => {
                let mut numbers = list.unpacked(declared.wire_type());
                numbers.try_for_each(|number| self.value(declared, number, depth))
            }
            _ => self.value(declared, item, depth),
        }
    }

    #[inline]
    fn value(self, declared: Declared, item: Option<Item<'_>>, depth: usize) -> Checked {
        let Some(mut item) = item else { return refuse(TRUNCATED) };
        match declared {
            Declared::String if !is_utf8(item.bytes) => refuse("the string is not valid UTF-8"),
            Declared::Message(id) => {
                self.message(self.0.message(id), &mut item.bytes, None, depth + 1)
            }
            Declared::Enum(id) => self.enum_value(id, item.integer() as i32),
            _ => Ok(()),
        }
    }

    fn enum_value(self, id: Id, number: i32) -> Checked {
        let declared = self.0.enumeration(id);
        if declared.is_closed && declared.name(number).is_none() {
            return refuse(format!("the number is no value of {}", &declared.full_name[1..]));
        }
        Ok(())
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

#[inline]
fn is_utf8(text: &[u8]) -> bool {
    text.is_ascii() || str::from_utf8(text).is_ok()
}
