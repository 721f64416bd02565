//! The values of one key in the log: the durable one, and those being written.
//!
//! Separate because offsets and groups both need it. Decisions use the newest value, and clients read the
//! durable one. The value of a refused write is removed. A slot also knows which write its record came from, so
//! that `rewrite` can tell whether the log before a write may be deleted.

use crate::writes::WriteId;
use alloc::vec::Vec;

#[derive(Debug)]
pub(crate) struct Slot<T> {
    durable: Option<T>,
    /// The write that set `durable`.
    written: WriteId,
    /// The write that first had the newest value. Writing it again does not change this.
    first_written: WriteId,
    /// Values being written, in log order. `None` removes the key.
    under_way: Vec<(WriteId, Option<T>)>,
}

/// Whether a value must be written again before the log below some write can be deleted.
pub(crate) enum Renewal<'a, T> {
    /// No: its record is newer than that write, or there is no value.
    Needless,
    /// Unknown: a write in progress may replace the value, or may be refused.
    Undecided,
    /// Yes: its record would be deleted.
    Due(&'a T),
}

impl<T> Default for Slot<T> {
    fn default() -> Self {
        let (written, first_written) = (WriteId::LOADED, WriteId::LOADED);
        Self { durable: None, written, first_written, under_way: Vec::new() }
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

    /// The write that first had the newest value.
    pub fn first_written(&self) -> WriteId {
        self.first_written
    }

    /// Whether it has no value, and none is being written.
    pub fn is_free(&self) -> bool {
        self.durable.is_none() && self.under_way.is_empty()
    }

    /// Notes that `write` sets the value, or removes it if `value` is `None`. Of the values of one write, the last counts.
    pub fn begin(&mut self, write: WriteId, value: Option<T>) {
        if value.is_some() {
            self.first_written = write;
        }
        self.push(write, value);
    }

    /// Sets the durable value to one that `write` had in a transaction. Writes in progress come after it.
    pub fn commit(&mut self, write: WriteId, value: T) {
        self.durable = Some(value);
        self.written = write;
        self.first_written = self.first_written.max(write);
    }

    /// Notes that `write` has the durable value again.
    pub fn begin_again(&mut self, write: WriteId, value: T) {
        self.push(write, Some(value));
    }

    fn push(&mut self, write: WriteId, value: Option<T>) {
        match self.under_way.last_mut() {
            Some((last, before)) if *last == write => *before = value,
            Some(_) | None => self.under_way.push((write, value)),
        }
    }

    /// Whether the outcome of `write` decides which value is durable.
    pub fn awaits(&self, write: WriteId) -> bool {
        self.under_way.iter().any(|(other, _)| *other == write)
    }

    /// Notes that `write` is durable, or was `refused`.
    pub fn settle(&mut self, write: WriteId, refused: bool) {
        let Some(at) = self.under_way.iter().position(|(other, _)| *other == write) else { return };
        let (_, value) = self.under_way.remove(at);
        if !refused {
            self.durable = value;
            self.written = write;
        }
    }

    /// Whether the value must be written again before everything before `since` is deleted.
    pub fn renewal(&self, since: WriteId) -> Renewal<'_, T> {
        let old = self.durable.as_ref().filter(|_| self.written < since);
        match (self.under_way.first(), old) {
            (None, Some(value)) => Renewal::Due(value),
            (None, None) => Renewal::Needless,
            (Some((first, _)), None) if *first >= since => Renewal::Needless,
            (Some(_), _) => Renewal::Undecided,
        }
    }
}
