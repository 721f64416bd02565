//! What share consumers have got and acknowledged, and the rules for that.
//!
//! - A record is not delivered after an acceptance or a rejection that a broker has confirmed.
//! - After a confirmed release, a record has a higher delivery count. No count is above the limit.
//! - Each committed record is accepted or rejected, or has used up its deliveries. No other record is delivered.
//! - With a dead-letter topic, each record that was not accepted has a dead letter with its value. A record that was neither
//!   rejected nor used up has none.
//!
//! As in Kafka, a leader that has not heard of its successor still hands out records, though it confirms no acknowledgement.
//! It serves no new session. So a confirmation binds the broker that gave it, and all sessions that begin later.

use std::collections::BTreeMap;
use std::net::SocketAddr;

/// `group.share.delivery.count.limit`.
pub const DELIVERIES_MAX: i16 = 10;
/// Deliveries of one record in a row whose responses may be lost. They count, though no consumer has seen them.
const UNSEEN_MAX: i16 = 4;

/// A partition and an offset.
pub type Place = (i32, i64);

/// Orders the events of all consumers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct Tick(u64);

/// A ShareFetch.
#[derive(Clone, Copy, Debug)]
pub struct Fetch {
    pub broker: SocketAddr,
    pub session_began: Tick,
    pub sent: Tick,
}

/// One delivery of a record.
#[derive(Clone, Copy, Debug)]
pub struct Delivery {
    pub place: Place,
    /// The value of the record.
    pub transaction: usize,
    pub count: i16,
}

#[derive(Debug)]
struct Confirmation {
    broker: SocketAddr,
    at: Tick,
    /// The delivery that was released. `None` after an acceptance or a rejection.
    released: Option<i16>,
}

#[derive(Default, Debug)]
struct History {
    transaction: usize,
    count_max: i16,
    /// Acceptances and rejections that were sent and not refused.
    ends: usize,
    /// The rejections among them.
    rejections: usize,
    confirmations: Vec<Confirmation>,
}

impl History {
    const fn may_be_used_up(&self) -> bool {
        self.count_max + UNSEEN_MAX >= DELIVERIES_MAX
    }
}

#[derive(Default)]
pub struct Ledger {
    records: BTreeMap<Place, History>,
    last: Tick,
}

impl Ledger {
    pub const fn tick(&mut self) -> Tick {
        self.last.0 += 1;
        self.last
    }

    pub fn delivered(&mut self, delivery: Delivery, fetch: Fetch) {
        let Delivery { place, transaction, count } = delivery;
        let new = || History { transaction, ..History::default() };
        let history = self.records.entry(place).or_insert_with(new);
        assert_eq!(history.transaction, transaction, "the record at {place:?} has changed");
        assert!(
            (1..=DELIVERIES_MAX).contains(&count),
            "a count outside of the limit: {delivery:?}"
        );
        history.count_max = history.count_max.max(count);
        for earlier in &history.confirmations {
            let since =
                if earlier.broker == fetch.broker { fetch.sent } else { fetch.session_began };
            match earlier.released {
                _ if since < earlier.at => {}
                None => panic!(
                    "delivered after its acknowledgement: {delivery:?}, {fetch:?}, {earlier:?}"
                ),
                Some(released) => assert!(
                    count > released,
                    "the delivery count went back: {delivery:?}, {fetch:?}, {earlier:?}"
                ),
            }
        }
    }

    /// An acceptance or a rejection is sent.
    pub fn ending(&mut self, place: Place, is_rejection: bool) {
        self.history(place).rejections += usize::from(is_rejection);
        self.history(place).ends += 1;
    }

    /// The broker has answered that it has no effect.
    pub fn end_refused(&mut self, place: Place, is_rejection: bool) {
        self.history(place).rejections -= usize::from(is_rejection);
        self.history(place).ends -= 1;
    }

    pub fn confirmed(&mut self, delivery: Delivery, is_release: bool, broker: SocketAddr) {
        let at = self.tick();
        let released = is_release.then_some(delivery.count);
        self.history(delivery.place).confirmations.push(Confirmation { broker, at, released });
    }

    fn history(&mut self, place: Place) -> &mut History {
        self.records.get_mut(&place).expect("it was delivered")
    }

    /// Checks the dead-letter topic at the end. `letters` has the source and the value of each of its records.
    pub fn judge_dead_letters(&self, letters: &[(Place, usize)]) {
        for (place, transaction) in letters {
            let history = self.records.get(place);
            let is_right = history.is_some_and(|it| {
                it.transaction == *transaction && (it.rejections > 0 || it.may_be_used_up())
            });
            assert!(is_right, "the record at {place:?} has a wrong dead letter: {history:?}");
        }
        for (place, history) in self.records.iter().filter(|(_, it)| it.ends == it.rejections) {
            assert!(
                letters.contains(&(*place, history.transaction)),
                "the record at {place:?} has no dead letter: {history:?}"
            );
        }
    }

    /// The checks at the end. `committed` has the transaction of each committed record, by partition.
    pub fn judge(&self, committed: &[Vec<usize>]) {
        for (partition, committed) in (0..).zip(committed) {
            let records = self.records.range((partition, 0)..(partition + 1, 0));
            let delivered: Vec<_> = records.map(|(_, history)| history.transaction).collect();
            assert_eq!(
                delivered, *committed,
                "the share group got other records of partition {partition}"
            );
        }
        for (place, history) in &self.records {
            assert!(
                history.ends > 0 || history.may_be_used_up(),
                "the record at {place:?} is lost: {history:?}"
            );
        }
    }
}
