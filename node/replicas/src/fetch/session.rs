//! Incremental fetch sessions (KIP-227).
//!
//! A session remembers which partitions a consumer wants. Requests then name only what changed, and responses
//! contain only what is new. The broker looks only at the partitions that changed (`places.rs`).
//!
//! A session belongs to its connection and ends with it. A client that reconnects gets
//! FETCH_SESSION_ID_NOT_FOUND and opens a new one. A connection has one session at most, so there is no cache
//! that needs a limit or eviction.
//!
//! Pure: no clock, no I/O; session ids arrive as values.

use super::places::Places;
pub use super::wanted::{Said, Wanted};
use flowstone_base::session_room::{SessionRoom, Taken};
use flowstone_types::Uuid;
use flowstone_wire::messages::TopicName;
use std::cell::Cell;
use std::collections::HashMap;
use std::hash::{Hash, Hasher};

/// How a consumer names a partition: by topic id since version 13, by name before. A partition that does not
/// exist stays in the session, and is reported as unknown each time.
#[derive(Clone, Eq, Debug)]
pub struct PartitionKey {
    /// The topic name. It is empty if the id is given.
    pub topic: TopicName,
    /// The topic id. It is zero if the name is given.
    pub topic_id: Uuid,
    /// The partition index.
    pub index: i32,
}

impl PartitionKey {
    /// Whether both belong to the same topic.
    ///
    /// Empty names are not compared. glibc's `memcmp` would do a masked load from an unmapped address, which
    /// costs 80 ns. In a fetch of 16 partitions, that was an eighth of the time.
    pub fn is_beside(&self, other: &Self) -> bool {
        self.topic_id == other.topic_id
            && self.topic.len() == other.topic.len()
            && (self.topic.is_empty() || self.topic == other.topic)
    }
}

impl PartialEq for PartitionKey {
    fn eq(&self, other: &Self) -> bool {
        self.index == other.index && self.is_beside(other)
    }
}

impl Hash for PartitionKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.topic_id, self.index).hash(state);
        if !self.topic.is_empty() {
            self.topic.hash(state);
        }
    }
}

struct Session<K> {
    id: i32,
    /// The epoch that the next incremental request must carry.
    next_epoch: i32,
    /// The slot of each partition in `places`.
    slots: HashMap<K, u32>,
    places: Places<K>,
    room: Taken,
}

/// The sessions of one connection: none or one.
pub struct Sessions<K> {
    open: Option<Box<Session<K>>>,
    /// The partitions of the last fetch without a session.
    plain: Option<Box<Places<K>>>,
    plain_room: Taken,
    room: SessionRoom,
}

/// The session fields of a fetch request.
#[derive(Clone, Copy, Debug)]
pub struct Asked {
    /// Session id; 0 for none.
    pub id: i32,
    /// 0 opens a session. -1 ends the session, or asks for none. Other values continue it.
    pub epoch: i32,
    /// Whether another broker asks.
    pub is_follower: bool,
    /// Whether the request has a name that is longer than any topic's. The room counts partitions,
    /// not bytes, so it has no space for such a name.
    pub has_long_name: bool,
}

/// Why a session cannot continue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SessionError {
    /// FETCH_SESSION_ID_NOT_FOUND
    IdNotFound,
    /// INVALID_FETCH_SESSION_EPOCH
    InvalidEpoch,
    /// FETCH_SESSION_ID_NOT_FOUND. The follower has left too many records unacknowledged, so its session has ended.
    TooManyUnacknowledged,
}

/// What to fetch, and how to answer.
pub struct Plan<'a, K> {
    /// The partitions.
    pub places: &'a mut Places<K>,
    /// The session id for the response; 0 for none.
    pub session_id: i32,
    /// Whether partitions without changes are left out of the response.
    pub incremental: bool,
    /// The slot of each partition. `None` without a session.
    slots: Option<&'a HashMap<K, u32>>,
}

impl<K: Eq + Hash> Plan<'_, K> {
    /// The follower has the records of all but the last `unflushed` responses durably, and those of
    /// the partitions `ahead` below these offsets. A request without a session has no earlier responses.
    pub fn acknowledge(&mut self, unflushed: u32, ahead: impl Iterator<Item = (K, i64)>) {
        let Some(slots) = self.slots else { return };
        self.places.acknowledge(unflushed);
        for (key, durable) in ahead {
            if let Some(slot) = slots.get(&key) {
                self.places.raise_durable(*slot, durable);
            }
        }
    }
}

/// Maximum number of partitions in one session. They are remembered as long as the connection lives, so a
/// client must not be able to add names without limit.
pub const SESSION_PARTITIONS_MAX: usize = 100_000;

impl<K: Clone + Eq + Hash> Sessions<K> {
    /// No session yet. Its partitions will take room of `room`.
    pub fn new(room: SessionRoom) -> Self {
        Self { open: None, plain: None, plain_room: room.without_session(), room }
    }

    /// Applies a request to the session, and returns what to fetch. A new session gets `new_id`.
    pub fn plan(
        &mut self,
        asked: Asked,
        wanted: impl IntoIterator<Item = Wanted<K>>,
        forgotten: &[K],
        new_id: i32,
    ) -> Result<Plan<'_, K>, SessionError> {
        let fits = |room: &mut Taken, count| {
            !asked.has_long_name && count <= SESSION_PARTITIONS_MAX && room.resize(count)
        };
        match asked.epoch {
            // "A request with epoch -1 ends the session and is answered in full" (KIP-227).
            -1 => {
                self.open.take_if(|session| session.id == asked.id);
                return Ok(self.without_session(asked, Vec::from_iter(wanted)));
            }
            0 => {
                self.open = None; // Its room is free for the next.
                let wanted = Vec::from_iter(wanted);
                let mut room = self.room.session(asked.is_follower);
                let count = wanted.len();
                if count == 0 || !fits(&mut room, count) {
                    // As Kafka does when its cache is full.
                    return Ok(self.without_session(asked, wanted));
                }
                let slots = HashMap::with_capacity(count);
                let places = Places::default();
                let mut session = Session { id: new_id, next_epoch: 1, slots, places, room };
                session.update(wanted, &[]);
                self.open = Some(Box::new(session));
                self.plain = None;
                self.plain_room.resize(0);
            }
            epoch => {
                let session = self.open.as_mut().filter(|session| session.id == asked.id);
                let session = session.ok_or(SessionError::IdNotFound)?;
                if epoch != session.next_epoch {
                    return Err(SessionError::InvalidEpoch);
                }
                session.next_epoch = if epoch == i32::MAX { 1 } else { epoch + 1 };
                session.update(wanted, forgotten);
                if !fits(&mut session.room, session.slots.len()) {
                    self.open = None; // The client asks in full next, and goes without a session.
                } else if session.places.has_too_many_unacknowledged() {
                    self.open = None;
                    return Err(SessionError::TooManyUnacknowledged);
                }
            }
        }
        let session = self.open.as_mut().ok_or(SessionError::IdNotFound)?;
        let session_id = session.id;
        let incremental = asked.epoch != 0;
        Ok(Plan {
            places: &mut session.places,
            session_id,
            incremental,
            slots: Some(&session.slots),
        })
    }

    /// Notes that the client has logged in again, and may have other permissions.
    pub fn outdate(&mut self) {
        self.plain = None;
        if let Some(session) = &mut self.open {
            session.places.outdate(false);
        }
    }

    fn without_session(&mut self, asked: Asked, wanted: Vec<Wanted<K>>) -> Plan<'_, K> {
        // The list of partitions never gives memory back.
        let count = wanted.len().max(self.plain_room.count());
        let are_kept = !asked.has_long_name && self.plain_room.resize(count);
        if !are_kept {
            self.plain_room.resize(0);
        }
        let places = self.plain.get_or_insert_default();
        places.replace(wanted, are_kept);
        Plan { places, session_id: 0, incremental: false, slots: None }
    }
}

impl<K: Clone + Eq + Hash> Session<K> {
    fn update(&mut self, wanted: impl IntoIterator<Item = Wanted<K>>, forgotten: &[K]) {
        for one in wanted {
            if let Some(slot) = self.slots.get(&one.key) {
                self.places.update(*slot, one);
            } else {
                self.slots.insert(one.key.clone(), self.places.add(one));
            }
        }
        if !forgotten.is_empty() {
            self.places.remove(forgotten.iter().filter_map(|key| self.slots.remove(key)));
        }
        self.places.rest_continued();
    }
}

/// Ids for the sessions of one shard. They are positive. Each shard uses its own remainder, so no two shards
/// use the same id.
pub struct SessionIds {
    shard: i32,
    shards: i32,
    next: Cell<i32>,
}

impl SessionIds {
    /// For shard `index` of `shards`.
    pub fn new(index: usize, shards: usize) -> Self {
        let small = |count| i32::try_from(count).expect("a node has few shards");
        Self { shard: small(index), shards: small(shards), next: Cell::new(0) }
    }

    /// The next id.
    pub fn next(&self) -> i32 {
        let next = self.next.get();
        self.next.set(if next >= i32::MAX / self.shards - 1 { 0 } else { next + 1 });
        next * self.shards + self.shard + 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fetch::places::Outcome;
    use crate::fetch::places::tests::{due, want};
    use flowstone_types::Instant;

    #[test]
    fn no_two_shards_have_one_session_id() {
        let shards = [SessionIds::new(0, 2), SessionIds::new(1, 2)];
        let ids: Vec<i32> = (0..6).map(|n| shards[n % 2].next()).collect();
        assert_eq!(ids, [1, 2, 3, 4, 5, 6]);
        shards[1].next.set(i32::MAX / 2 - 1);
        assert_eq!((shards[1].next(), shards[1].next()), (i32::MAX - 1, 2), "it begins again");
    }

    fn of_consumer(id: i32, epoch: i32) -> Asked {
        Asked { id, epoch, is_follower: false, has_long_name: false }
    }

    /// The session id and the partitions that are due.
    fn ask(
        sessions: &mut Sessions<char>,
        (id, epoch): (i32, i32),
        named: &str,
        forgotten: &[char],
    ) -> Result<(i32, String), SessionError> {
        let wanted = named.chars().map(|key| want(key, 0));
        let plan = sessions.plan(of_consumer(id, epoch), wanted, forgotten, 7)?;
        assert_eq!(plan.incremental, epoch > 0);
        Ok((plan.session_id, due(plan.places)))
    }

    fn opened(room: SessionRoom) -> Sessions<char> {
        let mut sessions = Sessions::new(room);
        assert_eq!(ask(&mut sessions, (0, 0), "ab", &[]), Ok((7, "ab".into())));
        sessions
    }

    #[test]
    fn an_incremental_request_names_only_what_changed() {
        let mut sessions = opened(SessionRoom::new(3));
        let plan = sessions.plan(of_consumer(7, 1), vec![want('b', 5)], &[], 8).unwrap();
        let wanted: Vec<_> = plan.places.due().map(|place| place.wanted.clone()).collect();
        assert_eq!(wanted, [want('a', 0), want('b', 5)]);
        assert_eq!(ask(&mut sessions, (7, 2), "c", &['a', 'x']), Ok((7, "bc".into())));
    }

    #[test]
    fn a_partition_that_rests_is_due_once_it_is_named() {
        let mut sessions = opened(SessionRoom::new(3));
        sessions.open.as_mut().unwrap().places.answered([Outcome::Rests; 2], true);
        assert_eq!(ask(&mut sessions, (7, 1), "", &[]), Ok((7, String::new())));
        assert_eq!(ask(&mut sessions, (7, 2), "b", &[]), Ok((7, "b".into())));
        sessions.outdate();
        assert_eq!(ask(&mut sessions, (7, 3), "", &[]), Ok((7, "ba".into())));
    }

    #[test]
    fn a_consumer_that_continues_behind_the_last_records_causes_no_read() {
        let other_epoch = Wanted { current_leader_epoch: 3, ..want('a', 5) };
        for (named, is_outdated, due_then) in [
            (vec![want('a', 5)], false, ""),
            (vec![want('a', 5)], true, "ab"),
            (vec![want('a', 4)], false, "a"),
            (vec![want('a', 5), want('a', 6)], false, "a"),
            (vec![other_epoch], false, "a"),
            (vec![], false, "a"),
        ] {
            let mut sessions = opened(SessionRoom::new(3));
            let places = &mut sessions.open.as_mut().unwrap().places;
            places.answered([Outcome::RestsAt(5), Outcome::Rests], true);
            if is_outdated {
                sessions.outdate();
            }
            let plan = sessions.plan(of_consumer(7, 1), named.clone(), &[], 8).unwrap();
            assert_eq!(due(plan.places), due_then, "{named:?}");
        }
    }

    /// The session of a follower, with the partitions `a` and `b`.
    struct Follower {
        sessions: Sessions<char>,
        epoch: i32,
    }

    impl Follower {
        fn new() -> Self {
            let mut follower = Self { sessions: Sessions::new(SessionRoom::new(3)), epoch: 0 };
            follower
                .ask(&[want('a', 0), want('b', 0)], &[])
                .unwrap()
                .acknowledge(0, [].into_iter());
            follower
        }

        fn ask(&mut self, named: &[Wanted<char>], forgotten: &[char]) -> Option<Plan<'_, char>> {
            let asked = Asked { is_follower: true, ..of_consumer(7, self.epoch) };
            self.epoch += 1;
            self.sessions.plan(asked, named.to_vec(), forgotten, 7).ok()
        }

        /// Answers with the records of all partitions below `end`.
        fn send(&mut self, end: i64) {
            let places = &mut self.sessions.open.as_mut().unwrap().places;
            places.outdate(false);
            places.answered(vec![Outcome::Sent { end, rests: false }; places.count()], true);
        }
    }

    fn durable(plan: &Plan<'_, char>) -> Vec<(char, i64)> {
        plan.places.due().map(|place| (place.wanted.key, place.wanted.durable)).collect()
    }

    #[test]
    fn an_acknowledgement_raises_the_durable_ends_to_those_of_its_responses() {
        let mut follower = Follower::new();
        follower.send(5);
        follower.ask(&[], &[]);
        follower.send(9);
        let mut plan = follower.ask(&[], &[]).unwrap();
        plan.acknowledge(2, [].into_iter());
        assert_eq!(durable(&plan), [('a', 0), ('b', 0)]);
        plan.acknowledge(1, [('b', 99), ('x', 1)].into_iter());
        assert_eq!(durable(&plan), [('a', 5), ('b', 9)], "only what was sent counts");
    }

    /// The follower has not appended the records of `a`, or has truncated them. `c` gets the slot of `b`.
    #[test]
    fn an_acknowledgement_does_not_count_for_a_partition_that_was_named_or_forgotten() {
        let mut follower = Follower::new();
        follower.send(5);
        follower.ask(&[want('a', 0)], &['b']);
        follower.sessions.open.as_mut().unwrap().places.answered([Outcome::GoesOn], true);
        follower.ask(&[want('c', 0)], &[]);
        follower.send(9);
        let mut plan = follower.ask(&[], &[]).unwrap();
        plan.acknowledge(1, [].into_iter());
        assert_eq!(durable(&plan), [('a', 0), ('c', 0)]);
        plan.acknowledge(0, [].into_iter());
        assert_eq!(durable(&plan), [('a', 9), ('c', 9)]);
    }

    #[test]
    fn the_session_of_a_follower_that_acknowledges_nothing_ends() {
        let mut follower = Follower::new();
        let ended = (1..10_000).find(|end| {
            follower.send(*end);
            follower.ask(&[], &[]).is_none()
        });
        assert_eq!(ended, Some(16_384 / 2 + 3));
    }

    #[test]
    fn a_high_watermark_that_no_records_carry_is_read_later() {
        let mut follower = Follower::new();
        let places = &mut follower.sessions.open.as_mut().unwrap().places;
        for high_watermark in [0, 5] {
            assert_eq!(places.late_due_at(|| Instant(3)), Instant::NEVER);
            for at in 0..due(places).len() {
                places.at_mut(at).says(Said { high_watermark, log_start: 0 });
            }
            if high_watermark == 0 {
                places.answered([Outcome::Sent { end: 5, rests: true }, Outcome::Rests], true);
                assert_eq!([3, 4].map(|at| places.late_due_at(|| Instant(at))), [Instant(3); 2]);
            } else {
                places.answered([Outcome::Rests], true);
            }
            assert_eq!(due(places), "");
            places.take_late();
            assert_eq!(due(places), if high_watermark == 0 { "a" } else { "" });
        }
    }

    #[test]
    fn a_high_watermark_that_has_not_moved_is_not_read_again_until_it_moves() {
        let mut follower = Follower::new();
        let places = &mut follower.sessions.open.as_mut().unwrap().places;
        let said = Said { high_watermark: 0, log_start: 0 };
        places.at_mut(0).says(said);
        places.answered([Outcome::Sent { end: 5, rests: true }, Outcome::Rests], true);
        places.take_late();
        places.answered([Outcome::Rests], true);
        assert_eq!(places.late_due_at(|| Instant(3)), Instant::NEVER);
        for (high_watermark, due_at) in [(0, Instant::NEVER), (5, Instant(3))] {
            places.outdate(false);
            places.rest_unchanged([Some(Said { high_watermark, ..said }), None].into_iter());
            assert_eq!(places.late_due_at(|| Instant(3)), due_at);
            places.answered(vec![Outcome::Rests; due(places).len()], true);
        }
    }

    #[test]
    fn a_session_that_outgrows_the_room_ends_and_its_client_goes_without() {
        let room = SessionRoom::new(3);
        let mut one = opened(room.clone());
        let mut two = Sessions::new(room);
        assert_eq!(ask(&mut two, (0, 0), "ab", &[]), Ok((0, "ab".into())), "answered all the same");
        assert_eq!(ask(&mut one, (7, 1), "cd", &[]), Err(SessionError::IdNotFound));
        assert_eq!(ask(&mut two, (0, 0), "ab", &[]), Ok((7, "ab".into())), "its room is free");
    }

    #[test]
    fn a_follower_gets_a_session_when_consumers_have_used_up_their_room() {
        let room = SessionRoom::new(2);
        let _consumer = opened(room.clone());
        let open = |sessions: &mut Sessions<char>| {
            let asked = Asked { is_follower: true, ..of_consumer(0, 0) };
            sessions.plan(asked, vec![want('a', 0), want('b', 0)], &[], 8).unwrap().session_id
        };
        let mut first = Sessions::new(room.clone());
        let mut second = Sessions::new(room);
        assert_eq!(open(&mut first), 8);
        assert_eq!(open(&mut second), 0, "followers have a limit too");
    }

    #[test]
    fn partitions_without_a_session_are_kept_only_if_they_have_room() {
        let room = SessionRoom::new(4);
        let mut all = [(); 2].map(|()| Sessions::new(room.clone()));
        for (sessions, kept) in all.iter_mut().zip(["aa", ""]) {
            let plan = sessions.plan(of_consumer(0, -1), vec![want('a', 0); 2], &[], 8).unwrap();
            plan.places.answered([Outcome::Rests; 2], false);
            assert_eq!(due(plan.places), kept);
        }
        opened(room);
    }

    #[test]
    fn a_long_name_ends_the_session_and_is_not_kept_after_the_response() {
        let long = |id, epoch| Asked { has_long_name: true, ..of_consumer(id, epoch) };
        let mut sessions = opened(SessionRoom::new(3));
        let refused = sessions.plan(long(7, 1), vec![want('x', 0)], &[], 8).err();
        assert_eq!(refused, Some(SessionError::IdNotFound));
        assert!(sessions.open.is_none());
        for (asked, kept) in [(long(0, 0), ""), (long(0, -1), ""), (of_consumer(0, -1), "x")] {
            let plan = sessions.plan(asked, vec![want('x', 0)], &[], 8).unwrap();
            assert_eq!(plan.session_id, 0);
            plan.places.answered([Outcome::Rests], false);
            assert_eq!(due(plan.places), kept);
        }
    }

    #[test]
    fn ids_and_epochs_are_checked() {
        let mut sessions = opened(SessionRoom::new(3));
        let mut ask = |id, epoch| ask(&mut sessions, (id, epoch), "", &[]).map(|(id, _)| id);
        assert_eq!(ask(8, 1), Err(SessionError::IdNotFound));
        assert_eq!(ask(7, 2), Err(SessionError::InvalidEpoch));
        assert_eq!(ask(7, 1), Ok(7), "a refused request changes nothing");
        assert_eq!(ask(7, -1), Ok(0), "-1 ends the session");
        assert_eq!(ask(7, 2), Err(SessionError::IdNotFound));
    }

    #[test]
    fn the_epoch_wraps_to_one() {
        let mut sessions = opened(SessionRoom::new(3));
        sessions.open.as_mut().unwrap().next_epoch = i32::MAX;
        assert!(ask(&mut sessions, (7, i32::MAX), "", &[]).is_ok());
        assert!(ask(&mut sessions, (7, 1), "", &[]).is_ok());
    }
}
