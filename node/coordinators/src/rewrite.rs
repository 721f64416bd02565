//! Keeps the log short: writes the values that are still needed again, and deletes the log before them.
//!
//! `__consumer_offsets` is a compacted topic, and this is its compaction. The coordinator has all values in
//! memory, so the log is not read.
//!
//! A round marks the end of the log. Then it passes over all values, in steps, and writes those again that are
//! older than the mark. It repeats this until a pass finds no such value. Then everything that is needed is
//! behind the mark and durable, and the log before the mark can be deleted.
//!
//! Invariants:
//!
//! - A value is written again only while no other write of its key is in progress. So the order in the log is
//!   the order of the decisions.
//! - Once a key has a record behind the mark, it always has one there. So a pass need not check it again.
//! - After a crash at any time, the log is complete from its start.

use crate::cleanup::Place;
use crate::config::{CLEANUP_RECORDS_MAX, STEP_LOOKS_MAX};
use crate::groups::{Batching, Effect, Groups, turn};
use crate::offsets::OffsetKey;
use crate::records::{self, Record};
use crate::request::Text;
use crate::slot::{Renewal, Slot};
use crate::writes::{Then, WriteId};
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Bound;
use flowstone_types::{Instant, Now};

/// The log is shortened once it has grown to this many times its size after the last time. So a rewrite
/// costs at most a third of what was written in between.
const GROWTH: u64 = 4;
/// Maximum bytes of one step, unless a single record is larger.
const STEP_BYTES_MAX: usize = 1 << 20;

/// A value that a step has written again. Its slot is updated when the write is complete.
#[derive(Debug)]
pub(crate) enum Key {
    Carried((Text, Bytes)),
    Group(Text),
    Offset(OffsetKey),
}

#[derive(Debug)]
pub(crate) struct Rewrite {
    /// Bytes that were still needed after the last round.
    left: u64,
    /// Whether the log has data that cannot be written again.
    impossible: bool,
    /// The end of the pause after the log refused a step.
    rests_until: Instant,
    round: Option<Round>,
}

#[derive(Debug)]
struct Round {
    /// The first write behind the mark.
    since: WriteId,
    /// Bytes before the mark.
    before: u64,
    /// The next step must wait until this write is complete.
    awaits: Option<WriteId>,
    at: At,
    /// Whether this pass has found no value from before the mark so far.
    nothing_old: bool,
}

/// Where a pass continues.
#[derive(Debug)]
enum At {
    /// After this record of an unsupported group type.
    Carried(Option<(Text, Bytes)>),
    Groups(Option<Place>),
}

/// The data of one step.
struct Step {
    since: WriteId,
    write: WriteId,
    records: Vec<Record>,
    keys: Vec<Key>,
    bytes: usize,
    looks: usize,
    undecided: bool,
}

impl Step {
    fn is_full(&self) -> bool {
        self.looks >= STEP_LOOKS_MAX
            || self.records.len() >= CLEANUP_RECORDS_MAX
            || self.bytes >= STEP_BYTES_MAX
    }

    /// The value of a slot, if it must be written again.
    fn due<T: Clone>(&mut self, slot: &Slot<T>) -> Option<T> {
        self.looks += 1;
        match slot.renewal(self.since) {
            Renewal::Needless => None,
            Renewal::Undecided => {
                self.undecided = true;
                None
            }
            Renewal::Due(value) => Some(value.clone()),
        }
    }

    fn write(&mut self, key: Key, record: Record) {
        self.bytes += record.log_bytes();
        self.records.push(record);
        self.keys.push(key);
    }
}

impl Rewrite {
    /// `left` is the number of bytes that are still needed.
    pub const fn new(left: u64, impossible: bool) -> Self {
        Self { left, impossible, rests_until: Instant(0), round: None }
    }

    /// Ends all rewriting. A copy of an old offset would replace the offset of an open transaction.
    pub fn stop(&mut self) {
        self.impossible = true;
        self.round = None;
    }
}

impl Groups {
    /// When [`Groups::rewrite`] is due.
    pub(crate) fn rewrite_deadline(&self) -> Instant {
        let Rewrite { left, impossible, rests_until, round } = &self.rewrite;
        if let Some(round) = round {
            let settled = |write| self.writes.oldest().is_none_or(|oldest| oldest > write);
            return if round.awaits.is_none_or(settled) { Instant(0) } else { Instant::NEVER };
        }
        let limit = self.config.log_bytes_min.max(left.saturating_mul(GROWTH));
        // What was loaded before it was committed may still be lost, and with it what replaces older records.
        let may_begin = !impossible && !self.writes.await_loaded();
        let is_due = may_begin && self.writes.log_bytes > limit;
        if is_due { *rests_until } else { Instant::NEVER }
    }

    /// Runs one step, if one is due.
    pub(crate) fn rewrite(&mut self, now: Now, effects: &mut Vec<Effect>) {
        if self.rewrite_deadline() > now.clock {
            return;
        }
        let mut round = self.rewrite.round.take().unwrap_or_else(|| {
            effects.push(Effect::MarkEnd);
            Round {
                since: self.writes.next(),
                before: self.writes.log_bytes,
                awaits: None,
                at: At::Carried(None),
                nothing_old: true,
            }
        });
        let mut step = Step {
            since: round.since,
            write: self.writes.next(),
            records: Vec::new(),
            keys: Vec::new(),
            bytes: 0,
            looks: 0,
            undecided: false,
        };
        let next = match &round.at {
            At::Carried(after) => Some(self.rewrite_carried(after.as_ref(), &mut step)),
            At::Groups(place) => self.rewrite_groups(place.as_ref(), &mut step),
        };
        round.nothing_old &= step.records.is_empty() && !step.undecided;
        round.awaits = None;
        if !step.records.is_empty() {
            let turn = &mut turn(&self.config, &mut self.writes, now, effects);
            round.awaits =
                Some(turn.append_as(Batching::Again, step.records, Then::Rewritten(step.keys)));
        }
        round.at = match next {
            Some(next) => next,
            None if round.nothing_old => {
                effects.push(Effect::DropBeforeMark);
                self.writes.log_bytes -= round.before;
                self.rewrite.left = self.writes.log_bytes;
                return;
            }
            None => {
                round.nothing_old = true;
                round.awaits = self.writes.newest();
                At::Carried(None)
            }
        };
        self.rewrite.round = Some(round);
    }

    /// Returns where to continue. The groups come next.
    fn rewrite_carried(&mut self, after: Option<&(Text, Bytes)>, step: &mut Step) -> At {
        let mut last = after.cloned();
        for (at, slot) in self.carried.slots_after(after) {
            if step.is_full() {
                return At::Carried(last);
            }
            last = Some(at.clone());
            // A classic group may be taking this name. Kafka could not read this record after that group's
            // record.
            if self.by_id.get(&at.0).is_some_and(|group| !group.record.is_free()) {
                step.undecided = true;
            } else if let Some(value) = step.due(slot) {
                slot.begin_again(step.write, value.clone());
                let record = Record { key: at.1.clone(), value: Some(value) };
                step.write(Key::Carried(at.clone()), record);
            }
        }
        At::Groups(None)
    }

    /// Returns where to continue, or `None` after the last group.
    fn rewrite_groups(&mut self, place: Option<&Place>, step: &mut Step) -> Option<At> {
        let first = place.map_or(Bound::Unbounded, |place| Bound::Included(&place.group));
        for (id, group) in self.by_id.range_mut::<Text, _>((first, Bound::Unbounded)) {
            if step.is_full() {
                return Some(At::Groups(Some(Place { group: id.clone(), after: None })));
            }
            let place = place.filter(|place| place.group == *id);
            let after = place.and_then(|place| place.after.as_ref());
            if after.is_none()
                && let Some(value) = step.due(&group.record)
            {
                group.record.begin_again(step.write, value.clone());
                step.write(Key::Group(id.clone()), records::group_again(id, value));
            }
            let (mut due, mut rest) = (Vec::new(), None);
            let mut last = after.map(|(topic, partition)| (topic, *partition));
            for (topic, partition, slot) in group.offsets.slots_after(after) {
                if step.is_full() {
                    let after = last.map(|(topic, partition)| (Text::clone(topic), partition));
                    rest = Some(At::Groups(Some(Place { group: id.clone(), after })));
                    break;
                }
                last = Some((topic, partition));
                if let Some(value) = step.due(slot) {
                    let (group, topic) = (id.clone(), topic.clone());
                    let key = OffsetKey { group, topic, partition };
                    step.write(Key::Offset(key.clone()), records::offset(&key, &value));
                    due.push((key, value));
                }
            }
            for (OffsetKey { topic, partition, .. }, value) in due {
                group.offsets.begin_again(&topic, partition, step.write, value);
            }
            if rest.is_some() {
                return rest;
            }
        }
        None
    }

    /// A step is durable, or was `refused`. If it was refused, there is no disk space, and the round ends.
    pub(crate) fn rewritten(&mut self, now: Now, keys: Vec<Key>, write: WriteId, refused: bool) {
        for key in keys {
            match key {
                Key::Carried(at) => {
                    if let Some(slot) = self.carried.slot_mut(&at) {
                        slot.settle(write, refused);
                    }
                }
                Key::Group(group) => self.settle_record(&group, write, refused),
                Key::Offset(key) => self.settle_offsets(&[key], write, refused),
            }
        }
        if refused {
            self.rewrite.round = None;
            self.rewrite.rests_until = now.clock.after(self.config.cleanup_interval());
        }
    }
}
