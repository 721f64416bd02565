//! Who uses which topic on this broker, for `flowstone who`.
//!
//! A connection keeps the counters of its topics. Only its first use of a topic takes the lock of the node's table.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};

use flowstone_types::{Timestamp, Uuid};
use flowstone_wire::usage::{TopicUsage, Usage, User, UserUsage};

/// The users that a topic lists. The others are added up in one entry for producers and one for consumers.
const USERS_OF_TOPIC_MAX: usize = 100;
/// The users of all topics. An entry takes about 250 bytes, and less than 1 KiB.
const USERS_MAX: usize = 20_000;
/// Once a minute, the table shrinks to so many users. Otherwise old ones would leave no room for those of other topics.
const USERS_KEPT_MAX: usize = USERS_MAX / 10 * 9;
/// The counters that a connection keeps. With more, it forgets them and begins again.
const COUNTERS_MAX: usize = 16_384;
/// The bytes that are kept of each text.
const TEXT_BYTES_MAX: usize = 200;

/// As much of a client's text as is kept.
pub fn shortened(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()
}

#[derive(Default, Debug)]
struct Counter {
    bytes: AtomicI64,
    last_ms: AtomicI64,
}

impl Counter {
    fn add(&self, bytes: i64, at_ms: i64) {
        self.bytes.fetch_add(bytes, Relaxed);
        if self.last_ms.load(Relaxed) < at_ms {
            self.last_ms.store(at_ms, Relaxed);
        }
    }
}

#[derive(Debug)]
struct Topic {
    since_ms: i64,
    users: Vec<(User, Arc<Counter>)>,
    /// The consumers and the producers that `users` has no room for.
    others: [Arc<Counter>; 2],
}

#[derive(Default, Debug)]
struct Table {
    topics: BTreeMap<Uuid, Topic>,
    users: usize,
}

/// The table of a node.
#[derive(Default, Debug)]
pub struct Users(Mutex<Table>);

/// The counters of one connection, by topic and by whether it produces.
#[derive(Default, Debug)]
pub struct Uses(RefCell<BTreeMap<(Uuid, bool), Arc<Counter>>>);

impl Uses {
    /// Counts bytes. `user` is called at the first use of the topic.
    pub fn count(
        &self,
        users: &Users,
        key: (Uuid, bool),
        bytes: usize,
        now: Timestamp,
        user: impl FnOnce() -> User,
    ) {
        let mut counters = self.0.borrow_mut();
        match counters.get(&key) {
            Some(_) if bytes == 0 => {}
            Some(counter) => counter.add(bytes as i64, now.0),
            None => {
                if counters.len() == COUNTERS_MAX {
                    counters.clear();
                }
                let counter = users.lock().counter(key.0, user(), now.0);
                counter.add(bytes as i64, now.0);
                counters.insert(key, counter);
            }
        }
    }
}

impl Topic {
    fn new(since_ms: i64) -> Self {
        Self { since_ms, users: Vec::new(), others: Default::default() }
    }

    /// Adds the user with the oldest last use to the others, unless all are connected. Returns whether it has.
    fn merge_oldest(&mut self) -> bool {
        let gone = self.users.iter().enumerate().filter(|(_, (_, it))| Arc::strong_count(it) == 1);
        let Some((at, _)) = gone.min_by_key(|(_, (_, it))| it.last_ms.load(Relaxed)) else {
            return false;
        };
        let (user, counter) = self.users.swap_remove(at);
        self.others[usize::from(user.is_producer)]
            .add(counter.bytes.load(Relaxed), counter.last_ms.load(Relaxed));
        true
    }
}

impl Table {
    fn counter(&mut self, topic: Uuid, mut user: User, now_ms: i64) -> Arc<Counter> {
        for text in [&mut user.principal, &mut user.client_id, &mut user.software] {
            *text = shortened(text);
        }
        let topic = self.topics.entry(topic).or_insert_with(|| Topic::new(now_ms));
        if let Some((_, counter)) = topic.users.iter().find(|(known, _)| *known == user) {
            return Arc::clone(counter);
        }
        let is_full = topic.users.len() >= USERS_OF_TOPIC_MAX || self.users >= USERS_MAX;
        if user.host.is_empty() || (is_full && !topic.merge_oldest()) {
            return Arc::clone(&topic.others[usize::from(user.is_producer)]);
        }
        self.users += usize::from(!is_full);
        let counter = Arc::default();
        topic.users.push((user, Arc::clone(&counter)));
        counter
    }

    /// Merges the oldest users of the topics that have the most. The last user of a topic stays.
    fn make_room(&mut self) {
        let mut share = USERS_OF_TOPIC_MAX;
        while self.users > USERS_KEPT_MAX && share > 1 {
            share /= 2;
            for topic in self.topics.values_mut() {
                while self.users > USERS_KEPT_MAX
                    && topic.users.len() > share
                    && topic.merge_oldest()
                {
                    self.users -= 1;
                }
            }
        }
    }
}

impl Users {
    fn lock(&self) -> MutexGuard<'_, Table> {
        self.0.lock().expect("no shard panics and lives")
    }

    /// Takes over what an earlier process has recorded.
    pub fn restore(&self, usage: Usage) {
        let mut table = self.lock();
        for TopicUsage { topic_id, since_ms, users, .. } in usage.topics {
            table.topics.entry(topic_id).or_insert_with(|| Topic::new(since_ms)).since_ms =
                since_ms;
            for UserUsage { user, bytes, last_ms, .. } in users {
                table.counter(topic_id, user, since_ms).add(bytes, last_ms);
            }
        }
    }

    /// Begins to record a topic, because the broker has a replica of it.
    pub fn begin(&self, topic: Uuid, now: Timestamp) {
        self.lock().topics.entry(topic).or_insert_with(|| Topic::new(now.0));
    }

    /// Counts the connected consumers as users now. One that waits for records of a quiet topic reads no bytes.
    pub fn note_waiting(&self, now: Timestamp) {
        for topic in self.lock().topics.values() {
            let named = topic.users.iter().filter(|(user, _)| !user.is_producer);
            let consumers = named.map(|(_, counter)| counter).chain([&topic.others[0]]);
            consumers.filter(|it| Arc::strong_count(it) > 1).for_each(|it| it.add(0, now.0));
        }
    }

    /// Forgets the topics that were deleted, and makes room for new users.
    pub fn retain(&self, exists: impl Fn(Uuid) -> bool) {
        let mut table = self.lock();
        table.topics.retain(|id, _| exists(*id));
        table.users = table.topics.values().map(|topic| topic.users.len()).sum();
        table.make_room();
    }

    /// The users of one topic, or of all.
    pub fn usage(&self, only: Option<Uuid>) -> Usage {
        let of_user = |(user, counter): (User, &Arc<Counter>)| UserUsage {
            user,
            bytes: counter.bytes.load(Relaxed),
            last_ms: counter.last_ms.load(Relaxed),
            is_connected: Arc::strong_count(counter) > 1,
            ..UserUsage::default()
        };
        let of_topic = |(id, topic): (&Uuid, &Topic)| {
            let others = [false, true].map(|is_producer| User { is_producer, ..User::default() });
            let named = topic.users.iter().map(|(user, counter)| (user.clone(), counter));
            let users = named.chain(others.into_iter().zip(&topic.others)).map(of_user);
            let users = users.filter(|it| it.last_ms > 0).collect();
            TopicUsage { topic_id: *id, since_ms: topic.since_ms, users, ..TopicUsage::default() }
        };
        let range = only.map_or(Uuid::ZERO..=Uuid(u128::MAX), |id| id..=id);
        Usage {
            topics: self.lock().topics.range(range).map(of_topic).collect(),
            ..Usage::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn produce(users: &Users, topic: u128, client_id: i64) -> Uses {
        let host = "10.0.0.1".to_owned();
        let uses = Uses::default();
        let user = || User {
            is_producer: true,
            client_id: client_id.to_string(),
            host,
            ..User::default()
        };
        uses.count(users, (Uuid(topic), true), 10, Timestamp(client_id), user);
        uses
    }

    #[test]
    fn clients_with_ever_new_ids_displace_no_connected_user_and_lose_no_byte() {
        let users = Users::default();
        let _connected = produce(&users, 1, 1);
        (2..=1000).for_each(|client_id| drop(produce(&users, 1, client_id)));
        let listed = users.usage(Some(Uuid(1))).topics.remove(0).users;
        assert_eq!(listed.len(), USERS_OF_TOPIC_MAX + 1);
        assert_eq!(listed.iter().map(|it| it.bytes).sum::<i64>(), 10_000);
        let of = |id: &str| {
            listed.iter().find(|it| it.user.client_id == id).map(|it| (it.last_ms, it.is_connected))
        };
        assert_eq!(
            ["1", "901", "902", ""].map(of),
            [Some((1, true)), None, Some((902, false)), Some((901, false))]
        );
    }

    #[test]
    fn past_users_of_other_topics_leave_room_for_those_of_a_new_one() {
        let users = Users::default();
        drop(produce(&users, 1, 1));
        for client_id in 0..USERS_MAX {
            drop(produce(
                &users,
                (client_id / USERS_OF_TOPIC_MAX + 2) as u128,
                client_id as i64 + 2,
            ));
        }
        users.retain(|_| true);
        drop(produce(&users, 1000, 50_000));
        let first = |topic| users.usage(Some(Uuid(topic))).topics.remove(0).users.remove(0);
        assert_eq!([1, 1000].map(|topic| first(topic).user.client_id), ["1", "50000"]);
        let all = users.usage(None).topics.into_iter().flat_map(|topic| topic.users);
        assert_eq!(all.map(|it| it.bytes).sum::<i64>(), 10 * (USERS_MAX as i64 + 2));
    }

    #[test]
    fn a_consumer_of_a_quiet_topic_has_used_it_until_it_left() {
        let users = Users::default();
        let uses = Uses::default();
        let user = || User { host: "10.0.0.1".to_owned(), ..User::default() };
        uses.count(&users, (Uuid(1), false), 0, Timestamp(1), user);
        users.note_waiting(Timestamp(50));
        drop(uses);
        users.note_waiting(Timestamp(60));
        assert_eq!(users.usage(None).topics[0].users[0].last_ms, 50);
    }

    #[test]
    fn a_restart_keeps_all_but_deleted_topics() {
        let (before, after) = (Users::default(), Users::default());
        (1..=300)
            .for_each(|client_id| drop(produce(&before, client_id as u128 % 2 + 1, client_id)));
        before.begin(Uuid(3), Timestamp(500));
        before.retain(|id| id != Uuid(1));
        let usage = before.usage(None);
        assert_eq!(
            usage.topics.iter().map(|it| (it.topic_id.0, it.since_ms)).collect::<Vec<_>>(),
            [(2, 1), (3, 500)]
        );
        after.restore(Usage::from_bytes(&usage.to_bytes()).unwrap());
        assert_eq!(after.usage(None), usage);
    }
}
