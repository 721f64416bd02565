//! The partitions that a connection fetches, and which of them the next response must look at.
//!
//! A partition of a session rests once the client has all its records and offsets. Only its watch,
//! or a request that names it, makes it due again. Without a session, all partitions are due in
//! each request.
//!
//! A partition may also rest behind the records that it has just sent. A consumer's partition does
//! so once the next request names their end. A follower that acknowledges responses names nothing:
//! its position moves with each response, and its durable end with each acknowledgement. The high
//! watermark of those records goes with the next records, or with [`Places::take_late`]. If it has
//! not moved by then, the partition rests until it does.
//!
//! Invariants: a partition that rests has a watch at its replica, or that watch has reported a change.
//! An acknowledgement counts only for records that were sent since a request last named their partition.

mod acknowledged;

use super::sent::Responses;
use super::wanted::{Said, Wanted};
use super::watch::{ChangeList, Watch, WatchRef};
use flowstone_base::refusal::Refusal;
use flowstone_partition::Isolation;
use flowstone_types::{Instant, NodeId, PartitionId};
use std::sync::Arc;

/// The partitions whose high watermarks the follower must learn soon, also without further records.
#[derive(Default)]
struct LateHighWatermarks {
    slots: Vec<u32>,
    /// When they are read again.
    due_at: Option<Instant>,
}

/// The partitions of a session, or of the last fetch without one.
pub struct Places<K> {
    slots: Vec<Option<Place<K>>>,
    free: Vec<u32>,
    /// The slots that are due, in the order in which they are served.
    due: Vec<u32>,
    changes: Arc<ChangeList>,
    standpoint: Option<Standpoint>,
    /// Grows whenever earlier lookups become invalid.
    lookups: u64,
    /// Whether the partitions of a fetch without a session stay in memory after its response.
    are_kept: bool,
    responses: Responses,
    /// Whether the client is a follower that acknowledges responses.
    is_acknowledged: bool,
    /// The slots whose durable end the current request has raised.
    flushed: Vec<u32>,
    late: LateHighWatermarks,
}

/// One partition that a connection fetches.
pub struct Place<K> {
    /// What the client wants from the partition.
    pub wanted: Wanted<K>,
    found: Option<(u64, Result<Found, Box<Refusal>>)>,
    /// The topic's name, if a lookup has noted it. It is kept after the topic is deleted.
    topic_name: Option<Arc<str>>,
    watch: Watch,
    said: Option<Said>,
    is_due: bool,
    /// The number of the last request that has named the partition.
    named_in: u64,
    /// The partition rests if the next request names this offset.
    rests_at: Option<i64>,
    /// Whether it is in `flushed`.
    is_flushed: bool,
    /// Whether it is in `late`.
    is_late: bool,
}

/// A partition that exists, and that the client may read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Found {
    /// Its identity.
    pub id: PartitionId,
    /// The shard that owns it.
    pub owner: usize,
}

/// The state on which responses depend, besides the partitions themselves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Standpoint {
    /// The follower and its broker epoch. `None` for a consumer.
    pub follower: Option<(NodeId, i64)>,
    /// Which records the client gets.
    pub isolation: Isolation,
    /// Changes when the client's permissions must be checked again, even for partitions without
    /// traffic.
    pub access: [Option<u64>; 3],
    /// The shard, and the generation of its metadata.
    pub metadata: (usize, u64),
}

/// What a response has for a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// Nothing until the partition changes.
    Rests,
    /// Records, or other news, after which more may follow.
    GoesOn,
    /// All records that a consumer may read. They end at this offset.
    RestsAt(i64),
    /// Records for a follower that acknowledges responses.
    Sent {
        /// The offset after them.
        end: i64,
        /// Whether nothing follows until the partition changes.
        rests: bool,
    },
    /// The response has no room for the partition's records.
    LeftOut,
    /// The partition's records are on their way from tiered storage.
    AwaitsStore,
    /// An error.
    Refused,
}

impl<K> Default for Places<K> {
    fn default() -> Self {
        let (slots, free, due) = Default::default();
        Self {
            slots,
            free,
            due,
            changes: Arc::default(),
            standpoint: None,
            lookups: 0,
            are_kept: true,
            responses: Responses::default(),
            is_acknowledged: false,
            flushed: Vec::new(),
            late: LateHighWatermarks::default(),
        }
    }
}

impl<K> Place<K> {
    /// The result of its latest lookup.
    pub fn found(&self) -> Result<Found, &Refusal> {
        let (_, found) = self.found.as_ref().expect("what is due is looked up first");
        found.as_ref().copied().map_err(|refusal| &**refusal)
    }

    /// The name of its topic, if a lookup has noted one.
    pub fn topic_name(&self) -> Option<&str> {
        self.topic_name.as_deref()
    }

    /// The watch that a read leaves at the partition.
    pub const fn watch(&self) -> &WatchRef {
        self.watch.as_ref()
    }

    /// Notes that a follower which reports its high watermark now knows the high watermark of the
    /// response.
    fn note_high_watermark(&mut self) {
        if let Some(said) = self.said.filter(|_| self.wanted.high_watermark != i64::MAX) {
            self.wanted.high_watermark = said.high_watermark;
        }
    }

    /// Notes the offsets that the response reports for the partition. Returns whether the last
    /// response reported other offsets.
    pub fn says(&mut self, now: Said) -> bool {
        self.said.replace(now) != Some(now)
    }
}

impl<K> Places<K> {
    /// How many partitions there are, due or not.
    pub const fn count(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// The partitions that are due, in the order in which they are served.
    pub fn due(&self) -> impl ExactSizeIterator<Item = &Place<K>> {
        (0..self.due.len()).map(|at| self.at(at))
    }

    /// The due partition at this index.
    pub fn at(&self, at: usize) -> &Place<K> {
        self.slots[self.due[at] as usize].as_ref().expect("what is due exists")
    }

    /// As `at`, but mutable, to note what the response says.
    pub fn at_mut(&mut self, at: usize) -> &mut Place<K> {
        self.slots[self.due[at] as usize].as_mut().expect("what is due exists")
    }

    /// Where the partitions report their changes.
    pub fn changes(&self) -> &ChangeList {
        &self.changes
    }

    /// Makes the changed partitions due. Makes all partitions due if the client's permissions may
    /// have changed.
    pub fn refresh(&mut self, standpoint: Standpoint) {
        let Self { slots, due, changes, .. } = self;
        changes.take(|slot| make_due(slots, due, slot));
        let Some(before) = self.standpoint.replace(standpoint) else { return };
        if before == standpoint {
            return;
        }
        self.lookups += 1;
        if before != (Standpoint { metadata: before.metadata, ..standpoint }) {
            self.outdate(before.follower != standpoint.follower);
        }
    }

    /// Makes all partitions due for a new lookup and a new read. With `is_other_reader`, earlier
    /// watches do not count.
    pub fn outdate(&mut self, is_other_reader: bool) {
        self.lookups += 1;
        for slot in (0..).take(self.slots.len()) {
            make_due(&mut self.slots, &mut self.due, slot);
            let Some(place) = &mut self.slots[slot as usize] else { continue };
            place.rests_at = None;
            if is_other_reader {
                place.watch = Watch::new(&self.changes, slot);
            }
        }
    }

    /// Looks up the partitions that are due, unless an earlier result is valid. A refusal lasts for one request. `find` may note
    /// the name of a partition's topic, for later lookups.
    pub fn look_up(&mut self, find: impl Fn(&K, &mut Option<Arc<str>>) -> Result<Found, Refusal>) {
        let lookups = self.lookups;
        for at in 0..self.due.len() {
            let place = self.at_mut(at);
            if place.found.as_ref().is_none_or(|(made_in, _)| *made_in != lookups) {
                let found = find(&place.wanted.key, &mut place.topic_name);
                place.found = Some((lookups, found.map_err(Box::new)));
            }
        }
    }

    /// Notes that the fetch of a session waits. Its later rounds skip the partitions that are at
    /// rest and have no news. `resting` has an item for each partition that is due.
    pub fn rest_unchanged(&mut self, mut resting: impl Iterator<Item = Option<Said>>) {
        self.due.retain(|slot| {
            let place = self.slots[*slot as usize].as_mut().expect("what is due exists");
            let said = resting.next().flatten();
            place.is_due = said.is_none() || said != place.said;
            if self.is_acknowledged && said.is_some() && place.is_due {
                self.late.note(place, *slot);
            }
            place.is_due
        });
    }

    /// Notes that the response is not sent. Its partitions stay due.
    pub fn unanswered(&mut self, is_session: bool) {
        let outcome =
            |place: &Place<K>| place.found().map_or(Outcome::Refused, |_| Outcome::GoesOn);
        let outcomes: Vec<_> = self.due().map(outcome).collect();
        self.answered(outcomes, is_session);
    }

    /// A response was made, with these outcomes for the partitions that are due. In a session, the next response begins with the
    /// partitions that await the store, and then the first one that had no room.
    pub fn answered(&mut self, outcomes: impl IntoIterator<Item = Outcome>, is_session: bool) {
        let mut outcomes = outcomes.into_iter();
        let mut kept = 0;
        let mut first = None;
        let mut awaiting = Vec::new();
        self.due.retain(|slot| {
            let place = self.slots[*slot as usize].as_mut().expect("what is due exists");
            match outcomes.next().expect("each has an outcome") {
                Outcome::Rests => place.is_due = !is_session,
                Outcome::AwaitsStore if is_session => {
                    awaiting.push(*slot);
                    return false;
                }
                Outcome::GoesOn | Outcome::AwaitsStore => {}
                Outcome::RestsAt(end) => place.rests_at = Some(end),
                Outcome::Sent { end, rests } => {
                    assert!(self.is_acknowledged, "other clients name their next position");
                    assert!(end > place.wanted.offset, "records end behind their position");
                    self.responses.add(*slot, end);
                    place.wanted.offset = end;
                    // The logs cannot diverge within a leader epoch. A follower names the
                    // partition again after the first batch of an earlier epoch.
                    place.wanted.last_fetched_epoch = -1;
                    place.is_due = !rests;
                    if rests {
                        self.late.note(place, *slot);
                    }
                }
                Outcome::LeftOut => first = first.or(Some(kept)),
                // A follower that is refused does not count as fetching.
                Outcome::Refused => {
                    place.found = None;
                    place.watch = Watch::new(&self.changes, *slot);
                }
            }
            if self.is_acknowledged {
                place.note_high_watermark();
            }
            kept += usize::from(place.is_due);
            place.is_due
        });
        self.responses.finish();
        if is_session {
            self.due.rotate_left(first.unwrap_or(0));
            if !awaiting.is_empty() {
                self.due.splice(..0, awaiting);
            }
        } else if !self.are_kept {
            *self = Self::default();
        }
    }

    /// Adds a partition, which is due. Returns its slot.
    pub(super) fn add(&mut self, wanted: Wanted<K>) -> u32 {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            u32::try_from(self.slots.len() - 1).expect("a request has fewer partitions")
        });
        self.slots[slot as usize] = Some(self.place(wanted, slot));
        self.due.push(slot);
        slot
    }

    /// Notes that a request names the partition of this slot.
    pub(super) fn update(&mut self, slot: u32, wanted: Wanted<K>) {
        let place = self.slots[slot as usize].as_mut().expect("the session has it");
        let Wanted { offset, durable, .. } = wanted;
        if wanted.without_key() != (Wanted { offset, durable, ..place.wanted.without_key() }) {
            place.rests_at = None;
        }
        place.wanted = wanted;
        place.named_in = self.responses.current();
        make_due(&mut self.slots, &mut self.due, slot);
    }

    /// Call this after the request has named all its partitions. The partitions that continue right
    /// after their last records begin to rest.
    pub(super) fn rest_continued(&mut self) {
        self.due.retain(|slot| {
            let place = self.slots[*slot as usize].as_mut().expect("what is due exists");
            place.is_due = place.rests_at.take() != Some(place.wanted.offset);
            place.is_due
        });
    }

    /// Removes the partitions of these slots.
    pub(super) fn remove(&mut self, slots: impl Iterator<Item = u32>) {
        for slot in slots {
            self.slots[slot as usize] = None;
            self.free.push(slot);
        }
        self.due.retain(|slot| self.slots[*slot as usize].is_some());
        self.late.slots.retain(|slot| self.slots[*slot as usize].is_some());
    }

    fn place(&self, wanted: Wanted<K>, slot: u32) -> Place<K> {
        let watch = Watch::new(&self.changes, slot);
        Place {
            wanted,
            found: None,
            topic_name: None,
            watch,
            said: None,
            is_due: true,
            named_in: self.responses.current(),
            rests_at: None,
            is_flushed: false,
            is_late: false,
        }
    }
}

impl<K: PartialEq> Places<K> {
    /// Takes the partitions of a request without a session. Lookups and watches are kept where the last request had the same
    /// partition in the same place. Clients begin with another partition each time, so the old order is rotated first.
    pub(super) fn replace(&mut self, all: Vec<Wanted<K>>, are_kept: bool) {
        self.are_kept = are_kept;
        let count = all.len();
        let first =
            all.first().and_then(|first| self.due().position(|it| it.wanted.key == first.key));
        self.due.rotate_left(first.unwrap_or(0));
        for (at, wanted) in all.into_iter().enumerate() {
            match self.due.get(at).copied() {
                Some(_) if self.at(at).wanted.key == wanted.key => self.at_mut(at).wanted = wanted,
                Some(slot) => *self.at_mut(at) = self.place(wanted, slot),
                None => drop(self.add(wanted)),
            }
        }
        if self.due.len() > count {
            let rest = self.due.split_off(count);
            self.remove(rest.into_iter());
        }
    }
}

/// A slot may be empty, or have another partition by now. That only costs one unneeded read.
fn make_due<K>(slots: &mut [Option<Place<K>>], due: &mut Vec<u32>, slot: u32) {
    if let Some(place) = &mut slots[slot as usize]
        && !std::mem::replace(&mut place.is_due, true)
    {
        due.push(slot);
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::fetch::watch::Watches;
    use flowstone_types::Uuid;
    use flowstone_wire::ErrorCode;
    use std::cell::RefCell;

    const CONSUMER: Standpoint = Standpoint {
        follower: None,
        isolation: Isolation::ReadUncommitted,
        access: [None; 3],
        metadata: (0, 0),
    };

    pub fn want(key: char, offset: i64) -> Wanted<char> {
        Wanted {
            key,
            offset,
            durable: offset,
            max_bytes: 1,
            current_leader_epoch: -1,
            last_fetched_epoch: -1,
            log_start: -1,
            high_watermark: i64::MAX,
        }
    }

    pub fn due(places: &Places<char>) -> String {
        places.due().map(|place| place.wanted.key).collect()
    }

    /// Answers a request without a session. Returns the keys that were looked up. `?` is refused.
    fn looked_up(places: &mut Places<char>, keys: &str) -> String {
        let looked_up = RefCell::new(String::new());
        places.replace(keys.chars().map(|key| want(key, 0)).collect(), true);
        places.look_up(|key, _| {
            looked_up.borrow_mut().push(*key);
            let found = Found { id: PartitionId { topic: Uuid(7), index: 0 }, owner: 0 };
            if *key == '?' { Err(ErrorCode::UnknownTopicId.into()) } else { Ok(found) }
        });
        assert_eq!((due(places), places.count()), (keys.to_owned(), keys.len()));
        let outcome = |key| if key == '?' { Outcome::Refused } else { Outcome::Rests };
        places.answered(keys.chars().map(outcome), false);
        looked_up.take()
    }

    fn session(keys: &str) -> Places<char> {
        let mut places = Places::default();
        places.replace(keys.chars().map(|key| want(key, 0)).collect(), true);
        places.refresh(CONSUMER);
        places
    }

    #[test]
    fn what_is_asked_for_again_is_not_looked_up_again() {
        let mut places = Places::default();
        for (keys, new) in [
            ("abcd", "abcd"),
            ("abcd", ""),
            ("bcda", ""),
            ("bcxa", "x"),
            ("bc", ""),
            ("bcde", "de"),
            ("", ""),
            ("aa", "aa"),
            ("aa?", "?"),
            ("aa?", "?"),
        ] {
            assert_eq!(looked_up(&mut places, keys), new, "{keys}");
        }
    }

    #[test]
    fn a_partition_rests_until_it_changes() {
        let mut places = session("abc");
        let mut partition = Watches::default();
        partition.add_for_high_watermark(places.at(1).watch());
        places.answered([Outcome::Rests, Outcome::Rests, Outcome::GoesOn], true);
        places.refresh(Standpoint { metadata: (1, 5), ..CONSUMER });
        assert_eq!(due(&places), "c", "new metadata tells the partitions that it concerns");
        partition.high_watermark_changed(|_| {});
        places.refresh(CONSUMER);
        assert_eq!(due(&places), "cb");
    }

    #[test]
    fn other_permissions_concern_all_partitions() {
        let mut places = session("abc");
        places.answered([Outcome::Rests; 3], true);
        places.refresh(Standpoint { access: [Some(1), None, None], ..CONSUMER });
        assert_eq!(due(&places), "abc");
    }

    #[test]
    fn who_found_no_room_comes_first() {
        use Outcome::{GoesOn, LeftOut, Rests};
        let mut places = session("abcde");
        places.answered([Rests, GoesOn, LeftOut, Rests, LeftOut], true);
        assert_eq!(due(&places), "ceb");
        places.answered([GoesOn; 3], true);
        assert_eq!(due(&places), "ceb", "there was room for all");
        places.answered([GoesOn, Outcome::AwaitsStore, LeftOut], true);
        assert_eq!(due(&places), "ebc");
    }

    #[test]
    fn a_fetch_that_waits_keeps_only_partitions_with_news() {
        let mut places = session("abcd");
        let said = Said { high_watermark: 3, log_start: 0 };
        assert!((0..3).all(|at| places.at_mut(at).says(said)));
        let moved = Said { high_watermark: 4, ..said };
        places.rest_unchanged([Some(said), Some(moved), None, Some(said)].into_iter());
        assert_eq!(due(&places), "bcd");
    }

    #[test]
    fn only_news_is_said() {
        let mut places = session("a");
        let said = Said { high_watermark: 3, log_start: 0 };
        assert!(places.at_mut(0).says(said), "the first answer always");
        assert!(!places.at_mut(0).says(said));
        assert!(places.at_mut(0).says(Said { high_watermark: 4, ..said }));
    }
}
