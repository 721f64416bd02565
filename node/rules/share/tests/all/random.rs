//! Consumers, leaders and a coordinator that fail at random, on a log with gaps and aborted batches.
//!
//! Invariants: a record has one holder. No record is delivered after its acknowledgement was stored. Every record is
//! acknowledged in the end, or has used up its deliveries. Nothing else is delivered.

use crate::harness::*;
use flowstone_random::Random;
use flowstone_share::{
    Acknowledgements, Ask, Holder, LogBatch, Operation, SharePartition, StoredState, Version,
};
use std::collections::{BTreeMap, BTreeSet};

#[test]
fn no_record_is_lost_or_delivered_after_its_acknowledgement() {
    let first: u64 =
        std::env::var("FLOWSTONE_SEED").ok().and_then(|it| it.parse().ok()).unwrap_or(1);
    for seed in (0..50).map(|at| first.wrapping_add(at)) {
        println!("FLOWSTONE_SEED={seed}");
        World::new(seed).run();
    }
}

struct World {
    random: Random,
    log: Vec<LogBatch>,
    coordinator: Coordinator,
    leader: SharePartition,
    leader_epoch: i32,
    seconds: u64,
    /// The holder of each locked record, and when its lock ends.
    locks: BTreeMap<i64, (Holder, u64)>,
    /// Records that were accepted or rejected, and the version that stores that.
    unconfirmed: Vec<(Version, i64)>,
    confirmed: BTreeSet<i64>,
    /// Records that a consumer has accepted or rejected, even if that was lost.
    processed: BTreeSet<i64>,
    /// The highest delivery count of each record.
    deliveries: BTreeMap<i64, i16>,
    /// Writes that may arrive again.
    sent: Vec<Operation>,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let mut log = Vec::new();
        let mut end = 0;
        for _ in 0..40 {
            let first = end + if random.one_in(8) { random.between(1, 300) as i64 } else { 0 };
            end = first + random.between(1, 20) as i64;
            log.push(LogBatch { offsets: first..end, is_deliverable: !random.one_in(6) });
        }
        let mut coordinator = Coordinator::default();
        coordinator.initialize(0, 1, 0);
        Self {
            random,
            log,
            coordinator,
            leader: SharePartition::load(0, &[]),
            leader_epoch: 0,
            seconds: 0,
            locks: BTreeMap::new(),
            unconfirmed: Vec::new(),
            confirmed: BTreeSet::new(),
            processed: BTreeSet::new(),
            deliveries: BTreeMap::new(),
            sent: Vec::new(),
        }
    }

    fn run(mut self) {
        let end = self.log.last().unwrap().offsets.end;
        for _ in 0..100_000 {
            let holder = Holder(self.random.between(1, 3));
            match self.random.below(40) {
                0..=11 => self.fetch(holder),
                12..=27 => self.acknowledge(holder),
                28..=33 => self.store(),
                34 => {
                    self.leader.release(holder, &LIMITS);
                    self.locks.retain(|_, (other, _)| *other != holder);
                }
                35 => {
                    self.seconds += self.random.between(1, 30);
                    self.leader.expire(at(self.seconds), &LIMITS);
                    self.locks.retain(|_, (_, until)| *until > self.seconds);
                }
                36 => self.change_leader(),
                37 => self.coordinator.reload(),
                38 if !self.sent.is_empty() => {
                    _ = self.coordinator.ask(0, self.random.pick(&self.sent).clone());
                }
                _ => self.coordinator.tick(),
            }
            if self.coordinator.peek(0).unwrap().start_offset == end {
                for batch in self.log.iter().filter(|batch| batch.is_deliverable) {
                    for offset in batch.offsets.clone().filter(|it| !self.processed.contains(it)) {
                        assert_eq!(
                            self.deliveries.get(&offset),
                            Some(&LIMITS.deliveries_max),
                            "{offset} is lost"
                        );
                    }
                }
                return;
            }
        }
        panic!("the group does not reach the end: {:?}", self.leader);
    }

    fn fetch(&mut self, holder: Holder) {
        let Some(from) = self.leader.next_offset(&LIMITS) else { return };
        let rest = &self.log[self.log.partition_point(|batch| batch.offsets.end <= from)..];
        let batches = &rest[..rest.len().min(1 + self.random.below(6))];
        let records_max = self.random.between(1, 40) as i64;
        let ask = Ask { holder, records_max, is_strict: self.random.one_in(2) };
        let mut count = 0;
        for acquired in self.leader.acquire(from, batches, ask, &LIMITS, at(self.seconds)) {
            assert!(acquired.deliveries <= LIMITS.deliveries_max);
            for offset in acquired.offsets {
                count += 1;
                assert!(batches.iter().any(|it| it.is_deliverable && it.offsets.contains(&offset)));
                assert!(!self.confirmed.contains(&offset), "{offset} was acknowledged");
                assert_eq!(self.locks.insert(offset, (holder, self.seconds + 30)), None);
                let most = self.deliveries.entry(offset).or_default();
                *most = acquired.deliveries.max(*most);
            }
        }
        assert!(!ask.is_strict || count <= records_max);
    }

    fn acknowledge(&mut self, holder: Holder) {
        let held = self.locks.iter().filter(|(_, (other, _))| *other == holder);
        let held: Vec<i64> =
            held.map(|(offset, _)| *offset).filter(|_| !self.random.one_in(5)).collect();
        let types: Vec<[i8; 1]> =
            held.iter().map(|_| [*self.random.pick(&[1, 1, 1, 1, 2, 2, 3, 4])]).collect();
        let batches = held.iter().zip(&types).map(|(offset, kind)| (*offset, *offset, &kind[..]));
        let read = Acknowledgements::read(batches, true).unwrap();
        self.leader.acknowledge(holder, &read, &LIMITS, at(self.seconds)).unwrap();
        for (offset, [kind]) in held.into_iter().zip(types) {
            self.locks.remove(&offset);
            match kind {
                2 => {}
                4 => _ = self.locks.insert(offset, (holder, self.seconds + 30)),
                _ => {
                    self.processed.insert(offset);
                    self.unconfirmed.push((self.leader.version(), offset));
                }
            }
        }
    }

    fn store(&mut self) {
        let Some((version, update)) = self.leader.take_update() else { return };
        let write = Operation::Write { state_epoch: 1, leader_epoch: self.leader_epoch, update };
        self.sent.push(write.clone());
        self.coordinator.ask(0, write).unwrap();
        assert!(self.unconfirmed.iter().all(|(at, _)| *at <= version));
        self.confirmed.extend(self.unconfirmed.drain(..).map(|(_, offset)| offset));
    }

    fn change_leader(&mut self) {
        self.leader_epoch += 1;
        let read = Operation::Read { leader_epoch: self.leader_epoch };
        let StoredState { start_offset, batches, .. } = self.coordinator.ask(0, read).unwrap();
        assert!(batches.is_sorted_by(|one, next| one.last_offset < next.first_offset));
        self.leader = SharePartition::load(start_offset, &batches);
        self.locks.clear();
        self.unconfirmed.clear();
    }
}
