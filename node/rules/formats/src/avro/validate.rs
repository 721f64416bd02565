//! Checks a whole value in the binary encoding. A valid value needs no allocation.

use super::{Field, Items, Malformed, Reader, Schema, Type, TypeId, Value};
use crate::limits::{DEPTH_MAX, validation_steps};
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
        let reader = Reader::new(self, payload.bytes);
        let steps = steps_max.min(effort.steps) as u64;
        let mut walk = Walk { reader, steps, path: Vec::new() };
        let fault = match walk.value(self.root, 0) {
            Ok(()) if walk.reader.rest().is_empty() => return Some(Ok(())),
            Ok(()) => Fault::TrailingBytes,
            Err(Fault::Steps) if effort.steps < steps_max => return None,
            Err(fault) => fault,
        };
        Some(Err(InvalidValue { field: field_path(&walk.path), cause: fault.to_string() }))
    }

    /// A serializer names the subject after the record that it writes, also if the schema is a union of records.
    pub(crate) fn record_name(&self, payload: Payload<'_>) -> Option<&str> {
        let id = match Reader::<true>::new(self, payload.bytes).value(self.root).ok()? {
            Value::Branch { index, branches } => branches[index],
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
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error("bytes follow the end of the value")]
    TrailingBytes,
    #[error("the value declares too many items for its size")]
    Steps,
    #[error("the value has more than {DEPTH_MAX} levels")]
    Depth,
}

struct Walk<'a, 'b> {
    reader: Reader<'a, 'b, true>,
    /// A null takes no byte, so a few bytes can declare an endless array. Each field and item takes a step.
    steps: u64,
    /// Filled while a fault is returned.
    path: Vec<&'a str>,
}

impl<'a> Walk<'a, '_> {
    /// Inlined into the loops of records and blocks, so that a scalar costs no call.
    #[expect(clippy::inline_always)]
    #[inline(always)]
    fn value(&mut self, mut id: TypeId, depth: usize) -> Result<(), Fault> {
        loop {
            return match self.reader.value(id)? {
                Value::Branch { index, branches } => {
                    id = branches[index];
                    continue;
                }
                Value::Array(_) | Value::Map(_) | Value::Record(_) if depth == DEPTH_MAX => {
                    Err(Fault::Depth)
                }
                Value::Array(of) => self.items(of, false, depth + 1),
                Value::Map(of) => self.items(of, true, depth + 1),
                Value::Record(fields) => self.record(fields, depth + 1),
                _scalar => Ok(()),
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
    fn items(&mut self, of: TypeId, has_keys: bool, depth: usize) -> Result<(), Fault> {
        let segment = if has_keys { "*" } else { ITEMS };
        let mut items = Items::default();
        while self.reader.next_item(&mut items)? {
            // A block that declares too many items is refused before any is read.
            if items.left_in_block() >= self.steps {
                return Err(Fault::Steps);
            }
            self.steps -= 1;
            let key = if has_keys { self.reader.string().map(drop) } else { Ok(()) };
            key.map_err(Fault::from)
                .and_then(|()| self.value(of, depth))
                .inspect_err(|_| self.path.push(segment))?;
        }
        Ok(())
    }

    #[inline]
    fn spend(&mut self, steps: u64) -> Result<(), Fault> {
        self.steps = self.steps.checked_sub(steps).ok_or(Fault::Steps)?;
        Ok(())
    }
}
