//! Incremental fetch sessions (KIP-227).
//!
//! A session remembers which partitions a consumer wants. Requests then name only what changed, and responses
//! contain only what is new.
//!
//! A session belongs to its connection and ends with it. A client that reconnects gets
//! FETCH_SESSION_ID_NOT_FOUND and opens a new one. A connection has one session at most, so there is no cache
//! that needs a limit or eviction.
//!
//! Pure: no clock, no I/O; session ids arrive as values.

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

/// One partition that a consumer wants, as its request says.
#[derive(Clone, PartialEq, Debug)]
pub struct Wanted<K> {
    /// The partition.
    pub key: K,
    /// First offset wanted.
    pub offset: i64,
    /// Maximum number of bytes to return from it.
    pub max_bytes: i32,
    /// The leader epoch that the consumer knows; -1 for none.
    pub current_leader_epoch: i32,
    /// The epoch of the last record that the consumer has; -1 for none.
    pub last_fetched_epoch: i32,
    /// The log start offset of a follower.
    pub log_start: i64,
    /// The high watermark of a follower; `i64::MAX` if it does not tell it.
    pub high_watermark: i64,
}

impl<K> Wanted<K> {
    /// The same without the key.
    pub fn without_key(&self) -> Wanted<()> {
        Wanted {
            key: (),
            offset: self.offset,
            max_bytes: self.max_bytes,
            current_leader_epoch: self.current_leader_epoch,
            last_fetched_epoch: self.last_fetched_epoch,
            log_start: self.log_start,
            high_watermark: self.high_watermark,
        }
    }
}

/// What the last answer for a partition said. If that has not changed, the next response leaves the partition
/// out.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Said {
    /// The high watermark in that answer.
    pub high_watermark: i64,
    /// The log start offset in that answer.
    pub log_start: i64,
}

struct Followed<K> {
    wanted: Wanted<K>,
    said: Option<Said>,
}

struct Session<K> {
    id: i32,
    /// The epoch that the next incremental request must carry.
    next_epoch: i32,
    /// The order in which partitions are served. After a full response, the partitions that had no room come
    /// first.
    order: Vec<K>,
    partitions: HashMap<K, Followed<K>>,
    room: Taken,
}

/// The sessions of one connection: none or one.
pub struct Sessions<K> {
    open: Option<Session<K>>,
    room: SessionRoom,
}

/// The session fields of a fetch request.
#[derive(Clone, Copy, Debug)]
pub struct Asked {
    /// Session id; 0 for none.
    pub id: i32,
    /// 0 opens a session. -1 ends the session, or asks for none. Other values continue it.
    pub epoch: i32,
}

/// Why a session cannot continue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SessionError {
    /// FETCH_SESSION_ID_NOT_FOUND
    IdNotFound,
    /// INVALID_FETCH_SESSION_EPOCH
    InvalidEpoch,
}

/// What to fetch, and how to answer.
#[derive(Debug, PartialEq)]
pub struct Plan<K> {
    /// The partitions, in the order in which they are served.
    pub wanted: Vec<Wanted<K>>,
    /// The session id for the response; 0 for none.
    pub session_id: i32,
    /// Whether partitions without changes are left out of the response.
    pub incremental: bool,
}

/// Maximum number of partitions in one session. They are remembered as long as the connection lives, so a
/// client must not be able to add names without limit.
pub const SESSION_PARTITIONS_MAX: usize = 100_000;

impl<K: Clone + Eq + Hash> Sessions<K> {
    /// No session yet. Its partitions will take room of `room`.
    pub fn new(room: SessionRoom) -> Self {
        Self { open: None, room }
    }

    /// Applies a request to the session, and returns what to fetch. A new session gets `new_id`.
    pub fn plan(
        &mut self,
        asked: Asked,
        wanted: Vec<Wanted<K>>,
        forgotten: &[K],
        new_id: i32,
    ) -> Result<Plan<K>, SessionError> {
        match asked.epoch {
            // "A request with epoch -1 ends the session and is answered in full" (KIP-227).
            -1 => {
                self.open.take_if(|session| session.id == asked.id);
                Ok(Plan { wanted, session_id: 0, incremental: false })
            }
            0 => {
                self.open = None; // Its room is free for the next.
                self.open = Session::open(new_id, &wanted, self.room.session());
                let session_id = self.open.as_ref().map_or(0, |session| session.id);
                Ok(Plan { wanted, session_id, incremental: false })
            }
            epoch => {
                let session = self.open.as_mut().filter(|session| session.id == asked.id);
                let session = session.ok_or(SessionError::IdNotFound)?;
                if epoch != session.next_epoch {
                    return Err(SessionError::InvalidEpoch);
                }
                session.next_epoch = if epoch == i32::MAX { 1 } else { epoch + 1 };
                if !session.update(wanted, forgotten) {
                    self.open = None; // The client asks in full next, and goes without a session.
                    return Err(SessionError::IdNotFound);
                }
                Ok(Plan { wanted: session.wanted(), session_id: session.id, incremental: true })
            }
        }
    }

    /// Makes the next response begin with the partition at `place` of the last plan, because this response had
    /// no room for it.
    pub fn go_on_with(&mut self, place: usize) {
        if let Some(session) = &mut self.open {
            // A full request may name a partition twice.
            let place = place.min(session.order.len());
            session.order.rotate_left(place);
        }
    }

    /// Notes the answer for `key`. Returns whether the response must contain it. `always` is for answers with
    /// records or an error.
    pub fn is_news(&mut self, key: &K, now: Said, always: bool) -> bool {
        let Some(followed) = self.open.as_mut().and_then(|s| s.partitions.get_mut(key)) else {
            return true;
        };
        let before = followed.said.replace(now);
        always || before != Some(now)
    }
}

impl<K: Clone + Eq + Hash> Session<K> {
    /// `None` if there is no room: the request is then answered in full, as Kafka does when its cache is full.
    fn open(id: i32, wanted: &[Wanted<K>], mut room: Taken) -> Option<Self> {
        if !room.resize(wanted.len()) {
            return None;
        }
        let (order, partitions) = (Vec::new(), HashMap::new());
        let mut session = Self { id, next_epoch: 1, order, partitions, room };
        (!wanted.is_empty() && session.update(wanted.to_vec(), &[])).then_some(session)
    }

    /// Returns whether there is room for the partitions.
    fn update(&mut self, wanted: Vec<Wanted<K>>, forgotten: &[K]) -> bool {
        for one in wanted {
            if let Some(followed) = self.partitions.get_mut(&one.key) {
                followed.wanted = one;
            } else {
                self.order.push(one.key.clone());
                self.partitions.insert(one.key.clone(), Followed { wanted: one, said: None });
            }
        }
        if !forgotten.is_empty() {
            for key in forgotten {
                self.partitions.remove(key);
            }
            self.order.retain(|key| self.partitions.contains_key(key));
        }
        self.order.len() <= SESSION_PARTITIONS_MAX && self.room.resize(self.order.len())
    }

    /// All partitions, in their order.
    fn wanted(&self) -> Vec<Wanted<K>> {
        self.order.iter().map(|key| self.partitions[key].wanted.clone()).collect()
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

    #[test]
    fn no_two_shards_have_one_session_id() {
        let shards = [SessionIds::new(0, 2), SessionIds::new(1, 2)];
        let ids: Vec<i32> = (0..6).map(|n| shards[n % 2].next()).collect();
        assert_eq!(ids, [1, 2, 3, 4, 5, 6]);
        shards[1].next.set(i32::MAX / 2 - 1);
        assert_eq!((shards[1].next(), shards[1].next()), (i32::MAX - 1, 2), "it begins again");
    }

    fn want(key: char, offset: i64) -> Wanted<char> {
        Wanted {
            key,
            offset,
            max_bytes: 1,
            current_leader_epoch: -1,
            last_fetched_epoch: -1,
            log_start: -1,
            high_watermark: i64::MAX,
        }
    }

    fn opened() -> Sessions<char> {
        let mut sessions = Sessions::new(SessionRoom::new(3));
        let plan =
            sessions.plan(Asked { id: 0, epoch: 0 }, vec![want('a', 0), want('b', 0)], &[], 7);
        assert_eq!(plan.unwrap().session_id, 7);
        sessions
    }

    #[test]
    fn an_incremental_request_names_only_what_changed() {
        let mut sessions = opened();
        let plan = sessions.plan(Asked { id: 7, epoch: 1 }, vec![want('b', 5)], &[], 8).unwrap();
        assert_eq!(plan.wanted, [want('a', 0), want('b', 5)], "all of them");
        assert!(plan.incremental);
        let plan = sessions.plan(Asked { id: 7, epoch: 2 }, vec![want('c', 1)], &['a'], 8).unwrap();
        assert_eq!(plan.wanted, [want('b', 5), want('c', 1)]);
    }

    #[test]
    fn who_found_no_room_comes_first() {
        let mut sessions = opened();
        let order = |sessions: &mut Sessions<char>, epoch| {
            let plan = sessions.plan(Asked { id: 7, epoch }, vec![], &[], 8).unwrap();
            plan.wanted.iter().map(|wanted| wanted.key).collect::<String>()
        };
        assert_eq!(order(&mut sessions, 1), "ab");
        sessions.go_on_with(1);
        assert_eq!(order(&mut sessions, 2), "ba");
        sessions.go_on_with(0);
        assert_eq!(order(&mut sessions, 3), "ba", "there was room for all");
    }

    #[test]
    fn a_session_that_outgrows_the_room_ends_and_its_client_goes_without() {
        let room = SessionRoom::new(3);
        let (mut one, mut two) = (Sessions::new(room.clone()), Sessions::new(room));
        let open = Asked { id: 0, epoch: 0 };
        assert_eq!(one.plan(open, vec![want('a', 0), want('b', 0)], &[], 7).unwrap().session_id, 7);
        let both = vec![want('a', 0), want('b', 0)];
        let plan = two.plan(open, both.clone(), &[], 8).unwrap();
        assert_eq!((plan.session_id, plan.wanted.len()), (0, 2), "answered all the same");
        let more = vec![want('c', 0), want('d', 0)];
        let grown = one.plan(Asked { id: 7, epoch: 1 }, more, &[], 9);
        assert_eq!(grown, Err(SessionError::IdNotFound));
        assert_eq!(two.plan(open, both, &[], 8).unwrap().session_id, 8, "its room is free");
    }

    #[test]
    fn ids_and_epochs_are_checked() {
        let mut sessions = opened();
        let plan = |s: &mut Sessions<char>, id, epoch| s.plan(Asked { id, epoch }, vec![], &[], 9);
        assert_eq!(plan(&mut sessions, 8, 1), Err(SessionError::IdNotFound));
        assert_eq!(plan(&mut sessions, 7, 2), Err(SessionError::InvalidEpoch));
        assert!(plan(&mut sessions, 7, 1).is_ok(), "a refused request changes nothing");
        assert!(!plan(&mut sessions, 7, -1).unwrap().incremental, "-1 ends the session");
        assert_eq!(plan(&mut sessions, 7, 2), Err(SessionError::IdNotFound));
    }

    #[test]
    fn the_epoch_wraps_to_one() {
        let mut sessions = opened();
        sessions.open.as_mut().unwrap().next_epoch = i32::MAX;
        assert!(sessions.plan(Asked { id: 7, epoch: i32::MAX }, vec![], &[], 0).is_ok());
        assert!(sessions.plan(Asked { id: 7, epoch: 1 }, vec![], &[], 0).is_ok());
    }

    #[test]
    fn only_news_is_said() {
        let mut sessions = opened();
        let said = Said { high_watermark: 3, log_start: 0 };
        assert!(sessions.is_news(&'a', said, false), "the first answer always");
        assert!(!sessions.is_news(&'a', said, false));
        assert!(sessions.is_news(&'a', said, true), "records always");
        assert!(sessions.is_news(&'a', Said { high_watermark: 4, ..said }, false));
    }
}
