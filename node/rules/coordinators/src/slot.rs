//! The values of one offset in the log: the durable one, and those being written.
//!
//! Decisions use the newest value, and clients read the durable one. The value of a refused write is removed.

use crate::writes::WriteId;
use alloc::vec::Vec;

#[derive(Debug)]
pub(crate) struct Slot<T> {
    durable: Option<T>,
    /// The last write that had a value.
    written: WriteId,
    /// Values being written, in log order. `None` removes the key.
    under_way: Vec<(WriteId, Option<T>)>,
}

impl<T> Default for Slot<T> {
    fn default() -> Self {
        Self { durable: None, written: WriteId::LOADED, under_way: Vec::new() }
    }
}

impl<T> Slot<T> {
    /// A value from the log.
    pub fn loaded(value: T) -> Self {
        Self { durable: Some(value), ..Self::default() }
    }

    /// The durable value.
    pub fn durable(&self) -> Option<&T> {
        self.durable.as_ref()
    }

    /// The newest value, even if it is not durable yet.
    pub fn newest(&self) -> Option<&T> {
        self.under_way.last().map_or(self.durable.as_ref(), |(_, value)| value.as_ref())
    }

    /// The last write that had a value.
    pub fn written(&self) -> WriteId {
        self.written
    }

    /// The durable value, and those being written.
    pub fn values(&self) -> impl Iterator<Item = &T> {
        self.durable.iter().chain(self.under_way.iter().filter_map(|(_, value)| value.as_ref()))
    }

    /// Whether a value is being written.
    pub fn is_changing(&self) -> bool {
        !self.under_way.is_empty()
    }

    /// Whether it has no value, and none is being written.
    pub fn is_free(&self) -> bool {
        self.durable.is_none() && self.under_way.is_empty()
    }

    /// Notes that `write` sets the value, or removes it if `value` is `None`. Of the values of one write, the last counts.
    pub fn begin(&mut self, write: WriteId, value: Option<T>) {
        if value.is_some() {
            self.written = write;
        }
        match self.under_way.last_mut() {
            Some((last, before)) if *last == write => *before = value,
            Some(_) | None => self.under_way.push((write, value)),
        }
    }

    /// Sets the durable value to one that `write` had in a transaction. Writes in progress come after it.
    pub fn commit(&mut self, write: WriteId, value: T) {
        self.durable = Some(value);
        self.written = self.written.max(write);
    }

    /// Whether the outcome of `write` decides which value is durable.
    pub fn awaits(&self, write: WriteId) -> bool {
        self.under_way.iter().any(|(other, _)| *other == write)
    }

    /// Notes that `write` is durable, or was `refused`.
    pub fn settle(&mut self, write: WriteId, refused: bool) {
        let Some(at) = self.under_way.iter().position(|(other, _)| *other == write) else { return };
        let (_, value) = self.under_way.remove(at);
        if self.under_way.is_empty() {
            // Its capacity would be three times the size of the slot, for each offset that was ever committed.
            self.under_way = Vec::new();
        }
        if !refused {
            self.durable = value;
        }
    }
}
