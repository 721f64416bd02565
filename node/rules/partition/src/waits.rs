//! The requests that wait for a partition, what they wait for, and their deadlines.
//!
//! Separate because produce and fetch use it all the time. Nothing is scanned when something changes:
//! acknowledgements leave from the front, and wake-ups leave all at once. An empty queue keeps its memory, so a
//! steady load allocates nothing.
//!
//! Invariant: `earliest` is never later than any deadline of its queue. The queue is scanned only when
//! `earliest` has passed.

use crate::effect::{Effect, NotCommitted};
use crate::rest::Changes;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use flowstone_types::{Instant, Offset};

/// What a wake-up waits for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum On {
    /// A change of the high watermark or of the log start offset. Consumers wait for it.
    HighWatermark,
    /// An append, a change of the ISR or of the log start offset. Followers wait for it.
    LogEnd,
    /// A change of a replica's log start offset. DeleteRecords waits for it.
    LowWatermark,
    /// A follower confirms the leadership, the ISR changes, or a hand-over takes a step. Reads that must not be outdated wait for it.
    Confirmation,
}

/// Identifies a wake-up. Keys are never reused, so a late `forget` cannot remove another one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct WaitKey {
    on: On,
    number: u64,
}

pub(crate) struct Waits<A, W> {
    /// Produce requests with acks=all. They wait for the high watermark.
    pub committed: Acknowledgements<A>,
    /// Produce requests with acks=1. They wait for this replica's own disk.
    pub durable: Acknowledgements<A>,
    bells: [Bell<W>; 4],
    /// What was rung since the shell last asked.
    pub changes: Changes,
    next_number: u64,
}

impl<A, W> Waits<A, W> {
    pub const fn new() -> Self {
        Self {
            committed: Acknowledgements::new(),
            durable: Acknowledgements::new(),
            bells: [const { Bell::new() }; 4],
            changes: Changes::NONE,
            next_number: 0,
        }
    }

    /// The same acknowledgements as other values, and no wake-ups.
    pub fn map_acks<B, V>(self, mut map: impl FnMut(A) -> B) -> Waits<B, V> {
        let committed = self.committed.map(&mut map);
        let durable = self.durable.map(map);
        Waits { committed, durable, changes: self.changes, ..Waits::new() }
    }

    /// Keeps `wake` until the next ring or until `deadline`. It is returned once.
    pub fn wait(&mut self, on: On, deadline: Instant, wake: W) -> WaitKey {
        let number = self.next_number;
        self.next_number += 1;
        self.bells[on as usize].wait(number, deadline, wake);
        WaitKey { on, number }
    }

    pub fn forget(&mut self, key: WaitKey) {
        self.bells[key.on as usize].forget(key.number);
    }

    pub fn ring(&mut self, on: On, effects: &mut Vec<Effect<A, W>>) {
        self.changes.add(on);
        self.bells[on as usize].ring(effects);
    }

    /// Wakes all waiting requests. Those that wait for an acknowledgement fail with `why`.
    pub fn dismiss(&mut self, why: NotCommitted, effects: &mut Vec<Effect<A, W>>) {
        self.committed.dismiss(why, effects);
        self.durable.dismiss(why, effects);
        self.ring_all(effects);
    }

    /// Fails the acknowledgements of a replica that no longer leads. Those with `acks=all` go on waiting if their records are below
    /// `end`, and they have a deadline.
    pub fn dismiss_above(&mut self, end: Offset, effects: &mut Vec<Effect<A, W>>) {
        let why = NotCommitted::NotLeader;
        let stays = |wanted, deadline| wanted <= end && deadline != Instant::NEVER;
        self.committed.dismiss_unless(stays, why, effects);
        self.durable.dismiss(why, effects);
    }

    /// Wakes all waiting requests.
    pub fn ring_all(&mut self, effects: &mut Vec<Effect<A, W>>) {
        for on in [On::HighWatermark, On::LogEnd, On::LowWatermark, On::Confirmation] {
            self.ring(on, effects);
        }
    }

    pub fn expire(&mut self, now: Instant, effects: &mut Vec<Effect<A, W>>) {
        self.committed.expire(now, effects);
        self.durable.expire(now, effects);
        for bell in &mut self.bells {
            bell.expire(now, effects);
        }
    }

    /// Whether a request waits for the acknowledgement of records below `end`.
    pub fn has_acks_up_to(&self, end: Offset) -> bool {
        let first = [&self.committed, &self.durable].map(|queue| queue.waiting.front());
        first.into_iter().flatten().any(|(wanted, ..)| *wanted <= end)
    }

    /// No deadline is earlier than this.
    pub fn next_deadline(&self) -> Instant {
        let bells = self.bells.iter().map(|bell| bell.earliest);
        bells
            .chain([self.committed.earliest, self.durable.earliest])
            .min()
            .unwrap_or(Instant::NEVER)
    }
}

/// Requests that wait for an offset, in log order.
pub(crate) struct Acknowledgements<A> {
    waiting: VecDeque<(Offset, Instant, A)>,
    earliest: Instant,
}

impl<A> Acknowledgements<A> {
    const fn new() -> Self {
        Self { waiting: VecDeque::new(), earliest: Instant::NEVER }
    }

    fn map<B>(self, mut map: impl FnMut(A) -> B) -> Acknowledgements<B> {
        let waiting = self.waiting.into_iter().map(|(end, until, ack)| (end, until, map(ack)));
        Acknowledgements { waiting: waiting.collect(), earliest: self.earliest }
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub fn push(&mut self, end: Offset, deadline: Instant, ack: A) {
        self.earliest = self.earliest.min(deadline);
        if self.waiting.back().is_none_or(|(last, ..)| *last <= end) {
            self.waiting.push_back((end, deadline, ack));
        } else {
            // A duplicate may come after later batches. It waits only for its own end offset.
            let place = self.waiting.partition_point(|(other, ..)| *other <= end);
            self.waiting.insert(place, (end, deadline, ack));
        }
    }

    /// Acknowledges the requests that wait for an offset up to `end`.
    pub fn release<W>(&mut self, end: Offset, effects: &mut Vec<Effect<A, W>>) {
        while let Some((_, _, ack)) = self.waiting.pop_front_if(|(wanted, ..)| *wanted <= end) {
            effects.push(Effect::Acknowledge { ack, outcome: Ok(()) });
        }
        if self.waiting.is_empty() {
            self.earliest = Instant::NEVER;
        }
    }

    pub fn dismiss<W>(&mut self, why: NotCommitted, effects: &mut Vec<Effect<A, W>>) {
        self.earliest = Instant::NEVER;
        let all = self.waiting.drain(..);
        effects.extend(all.map(|(_, _, ack)| Effect::Acknowledge { ack, outcome: Err(why) }));
    }

    /// Fails the requests whose offset and deadline do not pass `stays`.
    fn dismiss_unless<W>(
        &mut self,
        stays: impl Fn(Offset, Instant) -> bool,
        why: NotCommitted,
        effects: &mut Vec<Effect<A, W>>,
    ) {
        for (end, deadline, ack) in core::mem::take(&mut self.waiting) {
            if stays(end, deadline) {
                self.waiting.push_back((end, deadline, ack));
            } else {
                effects.push(Effect::Acknowledge { ack, outcome: Err(why) });
            }
        }
        self.earliest = self.next_deadline();
    }

    fn expire<W>(&mut self, now: Instant, effects: &mut Vec<Effect<A, W>>) {
        if now < self.earliest {
            return;
        }
        assert!(self.earliest <= self.next_deadline(), "no deadline is before the earliest one");
        // Most producers have the same timeout, so the oldest requests expire first. The others stay in their places.
        while let Some((_, _, ack)) = self.waiting.pop_front_if(|(_, deadline, _)| *deadline <= now)
        {
            effects.push(Effect::Acknowledge { ack, outcome: Err(NotCommitted::TimedOut) });
        }
        self.earliest = self.next_deadline();
        if self.earliest <= now {
            self.dismiss_unless(|_, deadline| deadline > now, NotCommitted::TimedOut, effects);
        }
    }

    fn next_deadline(&self) -> Instant {
        let deadlines = self.waiting.iter().map(|(_, deadline, _)| *deadline);
        deadlines.min().unwrap_or(Instant::NEVER)
    }
}

/// Wake-ups that are all returned at once.
struct Bell<W> {
    /// Sorted by number. `None` if the wake-up was removed.
    waiting: VecDeque<(u64, Instant, Option<W>)>,
    forgotten: usize,
    earliest: Instant,
}

impl<W> Bell<W> {
    const fn new() -> Self {
        Self { waiting: VecDeque::new(), forgotten: 0, earliest: Instant::NEVER }
    }

    fn wait(&mut self, number: u64, deadline: Instant, wake: W) {
        self.earliest = self.earliest.min(deadline);
        assert!(
            self.waiting.back().is_none_or(|(last, ..)| *last < number),
            "wake-ups are sorted by number"
        );
        self.waiting.push_back((number, deadline, Some(wake)));
    }

    fn forget(&mut self, number: u64) {
        let Ok(place) = self.waiting.binary_search_by_key(&number, |(number, ..)| *number) else {
            return; // It has already been returned.
        };
        if self.waiting[place].2.take().is_none() {
            return;
        }
        self.forgotten += 1;
        // Usually the newest or the oldest is removed, which frees its place at once. Other removed places are
        // freed once they are more than half.
        while self.waiting.pop_back_if(|(.., wake)| wake.is_none()).is_some()
            || self.waiting.pop_front_if(|(.., wake)| wake.is_none()).is_some()
        {
            self.forgotten -= 1;
        }
        if self.forgotten > self.waiting.len() / 2 {
            self.waiting.retain(|(.., wake)| wake.is_some());
            self.forgotten = 0;
        }
        if self.waiting.is_empty() {
            self.earliest = Instant::NEVER;
        }
    }

    fn ring<A>(&mut self, effects: &mut Vec<Effect<A, W>>) {
        self.forgotten = 0;
        self.earliest = Instant::NEVER;
        effects.extend(self.waiting.drain(..).filter_map(|(.., wake)| wake.map(Effect::Wake)));
    }

    fn expire<A>(&mut self, now: Instant, effects: &mut Vec<Effect<A, W>>) {
        if now < self.earliest {
            return;
        }
        self.earliest = Instant::NEVER;
        for (_, deadline, wake) in &mut self.waiting {
            if *deadline > now {
                if wake.is_some() {
                    self.earliest = self.earliest.min(*deadline);
                }
            } else if let Some(wake) = wake.take() {
                effects.push(Effect::Wake(wake));
            }
        }
        self.waiting.retain(|(.., wake)| wake.is_some());
        self.forgotten = 0;
    }
}
