//! Handles the outcome of a write: durable, or refused by the log.
//!
//! As in Kafka, a decision counts in memory at once, but clients are answered only after the log has the
//! record. If the log refuses the write, the decision is undone:
//!
//! - An offset has its previous value.
//! - A deleted group exists again.
//! - A new group is removed.
//! - A consumer group, or a group that changed its type, is as before.
//! - A static member has its old id.
//! - Members without a stored assignment must join again.
//!
//! A classic group that has lost its last member stays empty. In the worst case, a restart loads the previous
//! generation, and its members time out.

use crate::error::{Error, Refusal};
use crate::groups::{Effect, Groups};
use crate::offsets::OffsetKey;
use crate::request::Text;
use crate::writes::{Then, WriteId};
use alloc::vec::Vec;
use flowstone_types::{Now, ProducerId};

impl Groups {
    pub(crate) fn durable(&mut self, now: Now, through: WriteId, effects: &mut Vec<Effect>) {
        self.is_stalled = false;
        self.is_overdue = false;
        while let Some((write, then)) = self.writes.take_oldest(through) {
            match then {
                Then::Created { .. } | Then::Emptied => {}
                Then::Changed(change) => change.complete(Error::RebalanceInProgress, effects),
                Then::Leftovers { group } => _ = self.cleanup.leftovers.remove(&group),
                Then::Assigned { group, generation, assignments } => {
                    self.with_classic(now, &group, effects, |group, turn| {
                        group.assigned(write, generation, &assignments, turn);
                    });
                }
                Then::Replaced { group, returned } => {
                    self.with_classic(now, &group, effects, |group, turn| {
                        for back in &returned {
                            group.replaced(back, turn);
                        }
                        group.store_returned(turn);
                    });
                }
                Then::Offsets { keys, deleted, answer } => {
                    self.settle_offsets(&keys, write, false);
                    for (group, _) in deleted {
                        self.delete_now(&group);
                    }
                    effects.extend(answer.map(|(id, answer)| Effect::Answer { id, answer }));
                }
                Then::Pending { producer, keys, answer: (id, answer) } => {
                    self.settle_pending(&keys, producer, write, false);
                    effects.push(Effect::Answer { id, answer });
                }
                Then::Marker { marker, keys } => {
                    for key in &keys {
                        if let Some(group) = self.by_id.get_mut(&key.group) {
                            group.offsets.end_transaction(key, marker);
                        }
                    }
                    self.recount_all(&keys);
                }
                Then::Loaded(keys) => self.settle_loaded(&keys, write, false),
            }
            self.release_answers(write, None, effects);
        }
        self.release_fetches(effects);
    }

    pub(crate) fn refused(
        &mut self,
        now: Now,
        write: WriteId,
        refusal: Refusal,
        effects: &mut Vec<Effect>,
    ) {
        let error = Error::from(refusal);
        match self.writes.take(write) {
            // Without an entry, the outcome was already reported. The next clean-up writes leftovers again.
            None | Some(Then::Emptied | Then::Leftovers { .. }) => {}
            Some(Then::Changed(change)) => self.undo(now, change, error, effects),
            Some(Then::Created { group }) => {
                self.with_classic(now, &group, effects, |group, turn| group.not_begun(error, turn));
                self.forget_if_unused(&group);
            }
            Some(Then::Assigned { group, generation, .. }) => {
                self.with_classic(now, &group, effects, |group, turn| {
                    group.not_assigned(write, generation, error, turn);
                });
            }
            Some(Then::Replaced { group, returned }) => {
                self.with_classic(now, &group, effects, |group, turn| {
                    for back in returned {
                        group.not_replaced(back, error, turn);
                    }
                    group.store_returned(turn);
                });
            }
            Some(Then::Offsets { keys, deleted, answer }) => {
                self.settle_offsets(&keys, write, true);
                for (id, kind) in deleted {
                    if let Some(group) = self.by_id.get_mut(&id) {
                        assert!(group.kind.is_dead(), "it was to be deleted");
                        group.kind = kind;
                        self.reschedule(&id);
                    }
                }
                if answer.is_none() {
                    // No client waits for it, so it is tried again later.
                    self.rest_from_cleanup(now);
                }
                for key in &keys {
                    self.forget_if_unused(&key.group);
                }
                effects.extend(
                    answer.map(|(id, answer)| Effect::Answer { id, answer: answer.failed(error) }),
                );
            }
            Some(Then::Pending { producer, keys, answer: (id, answer) }) => {
                self.settle_pending(&keys, producer, write, true);
                for key in &keys {
                    self.forget_if_unused(&key.group);
                }
                effects.push(Effect::Answer { id, answer: answer.failed(error) });
            }
            Some(Then::Marker { .. }) => unreachable!("a marker is reported after it was appended"),
            Some(Then::Loaded(keys)) => self.settle_loaded(&keys, write, true),
        }
        self.release_answers(write, Some(error), effects);
        self.release_fetches(effects);
    }

    fn settle_offsets(&mut self, keys: &[OffsetKey], write: WriteId, refused: bool) {
        for key in keys {
            if let Some(group) = self.by_id.get_mut(&key.group) {
                group.offsets.settle(&key.topic, key.partition, write, refused);
            }
        }
        self.recount_all(keys);
    }

    fn settle_pending(
        &mut self,
        keys: &[OffsetKey],
        producer: ProducerId,
        write: WriteId,
        refused: bool,
    ) {
        for key in keys {
            let Some(group) = self.by_id.get_mut(&key.group) else { continue };
            group.offsets.settle_pending(key, producer, write, refused);
            let pending = group.offsets.pending(&key.topic, key.partition);
            // No marker may follow a refused write, so the producer's keys are removed here.
            if !pending.iter().any(|entry| entry.producer == producer)
                && let Some(open) = self.transactions.get_mut(&producer)
                && open.remove(key)
                && open.is_empty()
            {
                self.transactions.remove(&producer);
            }
        }
        self.recount_all(keys);
    }

    fn settle_loaded(&mut self, keys: &[OffsetKey], write: WriteId, refused: bool) {
        self.settle_offsets(keys, write, refused);
        for key in keys {
            self.forget_if_unused(&key.group); // Its tombstone was among those records.
        }
    }

    /// The log has the group's tombstone.
    fn delete_now(&mut self, id: &Text) {
        if let Some(group) = self.forget(id) {
            assert!(group.kind.is_dead(), "it was to be deleted");
            assert!(group.offsets.is_empty(), "they were dropped with it, and none came since");
        }
    }
}
