//! Checks a whole value in the binary encoding. A valid value needs no allocation.

use super::{Field, Schema, Type, TypeId};
use crate::limits::{DEPTH_MAX, validation_steps};
use crate::varint::unzigzag;
use crate::{Effort, InvalidValue, Payload};

impl Schema {
    pub(crate) fn validate(
        &self,
        payload: Payload<'_>,
        effort: Effort,
    ) -> Option<Result<(), InvalidValue>> {
        // Serializers differ in whether a top-level decimal has a length, so any bytes pass for one too.
        if matches!(self[self.root].kind, Type::Bytes) {
            return Some(Ok(()));
        }
        let steps_max = validation_steps(payload.bytes.len(), 0);
        let mut walk = Walk::new(self, payload.bytes, steps_max.min(effort.steps));
        let fault = match walk.value(self.root, 0) {
            Ok(()) if walk.rest.is_empty() => return Some(Ok(())),
            Ok(()) => Fault::TrailingBytes,
            Err(Fault::Steps) if effort.steps < steps_max => return None,
            Err(fault) => fault,
        };
        Some(Err(InvalidValue { field: field_path(&walk.path), cause: fault.to_string() }))
    }

    /// A serializer names the subject after the record that it writes, also if the schema is a union of records.
    pub(crate) fn record_name(&self, payload: Payload<'_>) -> Option<&str> {
        let id = match &self[self.root].kind {
            Type::Union(branches) => Walk::new(self, payload.bytes, 0).branch(branches).ok()?,
            _ => self.root,
        };
        self[id].record_name()
    }
}

/// The segment of a path for the items of an array.
pub(super) const ITEMS: &str = "[]";

/// Joins the segments of a path, of which the innermost is first.
pub(super) fn field_path(segments: &[&str]) -> String {
    let mut path = String::new();
    for segment in segments.iter().rev() {
        path.push_str(if path.is_empty() || *segment == ITEMS { "" } else { "." });
        path.push_str(segment);
    }
    path
}

#[derive(Clone, Copy, Debug, thiserror::Error)]
enum Fault {
    #[error("the value ends too early")]
    End,
    #[error("bytes follow the end of the value")]
    TrailingBytes,
    #[error("the number does not fit into an int")]
    Int,
    #[error("the number does not fit into a long")]
    Long,
    #[error("a boolean must be 0 or 1")]
    Boolean,
    #[error("the length is negative")]
    Length,
    #[error("the string is not valid UTF-8")]
    Utf8,
    #[error("the enum has no symbol with this index")]
    Symbol,
    #[error("the union has no branch with this index")]
    Branch,
    #[error("a block does not have the size that it declares")]
    BlockSize,
    #[error("the value declares too many items for its size")]
    Steps,
    #[error("the value has more than {DEPTH_MAX} levels")]
    Depth,
}

struct Walk<'a, 'b> {
    schema: &'a Schema,
    rest: &'b [u8],
    /// A null takes no byte, so a few bytes can declare an endless array. Each field and item takes a step.
    steps: u64,
    /// Filled while a fault is returned.
    path: Vec<&'a str>,
}

impl<'a, 'b> Walk<'a, 'b> {
    const fn new(schema: &'a Schema, rest: &'b [u8], steps: usize) -> Self {
        Self { schema, rest, steps: steps as u64, path: Vec::new() }
    }

    /// Inlined into the loops of records and blocks, so that a scalar costs no call.
    #[expect(clippy::inline_always)]
    #[inline(always)]
    fn value(&mut self, mut id: TypeId, depth: usize) -> Result<(), Fault> {
        loop {
            return match &self.schema[id].kind {
                Type::Null => Ok(()),
                Type::Boolean => match self.take(1)? {
                    [0 | 1] => Ok(()),
                    _ => Err(Fault::Boolean),
                },
                Type::Int => self.int().map(drop),
                Type::Long => self.long().map(drop),
                Type::Float => self.take(4).map(drop),
                Type::Double => self.take(8).map(drop),
                Type::Bytes => self.bytes().map(drop),
                Type::String => self.string(),
                Type::Fixed(size) => self.take(*size).map(drop),
                Type::Enum { symbols, .. } => {
                    symbols.get(self.int()? as usize).map(drop).ok_or(Fault::Symbol)
                }
                Type::Union(branches) => {
                    id = self.branch(branches)?;
                    continue;
                }
                Type::Array(_) | Type::Map(_) | Type::Record(_) if depth == DEPTH_MAX => {
                    Err(Fault::Depth)
                }
                Type::Array(of) => self.blocks(*of, false, depth + 1),
                Type::Map(of) => self.blocks(*of, true, depth + 1),
                Type::Record(fields) => self.record(fields, depth + 1),
            };
        }
    }

    #[inline(never)]
    fn record(&mut self, fields: &'a [Field], depth: usize) -> Result<(), Fault> {
        self.spend(fields.len() as u64)?;
        for field in fields {
            self.value(field.of, depth).inspect_err(|_| self.path.push(&field.name))?;
        }
        Ok(())
    }

    #[inline(never)]
    fn blocks(&mut self, of: TypeId, has_keys: bool, depth: usize) -> Result<(), Fault> {
        let segment = if has_keys { "*" } else { ITEMS };
        loop {
            let count = self.long()?;
            if count == 0 {
                return Ok(());
            }
            // A reader that skips the field trusts this size.
            let size = if count < 0 { Some(self.long()?) } else { None };
            let before = self.rest.len();
            self.spend(count.unsigned_abs())?;
            for _ in 0..count.unsigned_abs() {
                let key = if has_keys { self.string() } else { Ok(()) };
                key.and_then(|()| self.value(of, depth))
                    .inspect_err(|_| self.path.push(segment))?;
            }
            if size.is_some_and(|size| size != (before - self.rest.len()) as i64) {
                return Err(Fault::BlockSize);
            }
        }
    }

    #[inline]
    fn spend(&mut self, steps: u64) -> Result<(), Fault> {
        self.steps = self.steps.checked_sub(steps).ok_or(Fault::Steps)?;
        Ok(())
    }

    #[inline]
    fn branch(&mut self, branches: &[TypeId]) -> Result<TypeId, Fault> {
        branches.get(self.int()? as usize).copied().ok_or(Fault::Branch)
    }

    #[inline]
    fn string(&mut self) -> Result<(), Fault> {
        let bytes = self.bytes()?;
        if bytes.is_ascii() || str::from_utf8(bytes).is_ok() { Ok(()) } else { Err(Fault::Utf8) }
    }

    #[inline]
    fn bytes(&mut self) -> Result<&'b [u8], Fault> {
        let len = usize::try_from(self.long()?).map_err(|_| Fault::Length)?;
        self.take(len)
    }

    #[inline]
    fn take(&mut self, len: usize) -> Result<&'b [u8], Fault> {
        self.rest.split_off(..len).ok_or(Fault::End)
    }

    #[inline]
    fn int(&mut self) -> Result<i64, Fault> {
        self.number::<32>(Fault::Int)
    }

    #[inline]
    fn long(&mut self) -> Result<i64, Fault> {
        self.number::<64>(Fault::Long)
    }

    /// Unlike [`crate::varint::signed`], this refuses the bits that a reader would drop.
    #[inline]
    fn number<const BITS: u32>(&mut self, too_large: Fault) -> Result<i64, Fault> {
        let mut raw = 0;
        let mut shift = 0;
        let mut rest = self.rest;
        loop {
            let byte = *rest.split_off_first().ok_or(Fault::End)?;
            if shift + 7 > BITS && byte >> (BITS - shift) != 0 {
                return Err(too_large);
            }
            raw |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                self.rest = rest;
                return Ok(unzigzag(raw));
            }
            shift += 7;
        }
    }
}
