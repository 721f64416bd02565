//! Seeded histories of a consumer group, with lost answers, refused writes, restarts and changing topics.

use crate::cluster::seeds;
use crate::consumers::{Consumer, Consumers, assert_kafka_loads, config, joining, names};
use crate::harness::{Coordinator, commit_by};
use flowstone_coordinators::{Answer, Config, ConsumerHeartbeat, Error, Refusal, Request};
use flowstone_random::Random;
use flowstone_types::Uuid;
use std::collections::{BTreeMap, BTreeSet};

const TOPICS: [&str; 3] = ["t", "u", "v"];
const SUBSCRIPTIONS: [&[&str]; 5] = [&TOPICS, &TOPICS, &["t"], &["u", "v"], &[]];

struct History {
    c: Coordinator,
    config: Config,
    dice: Random,
    sizes: [i32; 3],
    /// The clients that run, by their place. A static member has its place as its instance id.
    clients: BTreeMap<usize, Consumer>,
    started: usize,
}

#[test]
fn partitions_have_one_owner_and_the_log_has_the_state() {
    for seed in seeds(25) {
        let mut config = config();
        config.consumer.assignment_interval_ms = [0, 1_000][seed as usize % 2];
        let c = Coordinator::with(config.clone());
        let mut history = History {
            c,
            config,
            dice: Random::new(seed),
            sizes: [0; 3],
            clients: BTreeMap::new(),
            started: 0,
        };
        for _ in 0..200 {
            history.step();
            history.assert_one_owner();
        }
        history.assert_convergence();
        assert_kafka_loads(&history.c.log);
        for _ in 0..5 {
            let cleaned = history.dice.below(history.c.log.len());
            history.assert_replay(cleaned);
        }
    }
}

impl History {
    fn step(&mut self) {
        let place = self.dice.below(6);
        match self.dice.below(20) {
            0 => {
                let topic = self.dice.below(3);
                self.sizes[topic] += 1 + self.dice.below(3) as i32;
                self.c.cluster.add(TOPICS[topic], Uuid(topic as u128 + 1), self.sizes[topic]);
            }
            1 => self.stop(place),
            2 => {
                let topics = names(SUBSCRIPTIONS[self.dice.below(5)]);
                self.clients.entry(place).and_modify(|client| client.join.topics = Some(topics));
            }
            3 => {
                self.assert_replay(0);
                self.c = self.c.reloaded(self.config.clone());
            }
            4 => self.c.pass(500),
            5 | 6 if self.clients.contains_key(&place) => {
                self.c.beat(self.clients[&place].request()).expect("lost answers fence nobody");
            }
            7 if self.clients.contains_key(&place) => self.refused_beat(place),
            8 => self.commit(place),
            _ => self.beat(place),
        }
    }

    fn beat(&mut self, place: usize) {
        let client = self.clients.entry(place).or_insert_with(|| {
            self.started += 1;
            Consumer::new(ConsumerHeartbeat {
                instance: (place < 2).then(|| place.to_string().into()),
                assignor: (place == 5).then(|| "range".into()),
                regex: (place == 4).then(|| "v.*".into()),
                ..joining(&format!("m{}", self.started), SUBSCRIPTIONS[self.dice.below(5)])
            })
        });
        if client.beat(&mut self.c).expect("a member").resolve.is_some() {
            self.c.resolve("v.*", &["v"]);
        }
    }

    fn refused_beat(&mut self, place: usize) {
        let before = self.c.describe_consumers();
        self.c.prompt = false;
        let id = self.c.ask(Request::ConsumerHeartbeat(self.clients[&place].request().into()));
        if self.c.writes_under_way() > 0 {
            self.c.refuse(Refusal::Unavailable);
            let want = Answer::ConsumerHeartbeat(Err(Error::CoordinatorNotAvailable.into()));
            assert_eq!(self.c.take(id), Some(want));
        }
        self.c.prompt = true;
        assert_eq!(self.c.describe_consumers(), before);
    }

    fn stop(&mut self, place: usize) {
        let Some(client) = self.clients.remove(&place) else { return };
        let epoch = if client.join.instance.is_some() { -2 } else { -1 };
        self.c.beat(ConsumerHeartbeat { epoch, ..client.request() }).expect("leaves");
    }

    /// An owner may commit, whichever answers it has missed.
    fn commit(&mut self, place: usize) {
        let Some(client) = self.clients.get(&place) else { return };
        for (topic, partition) in client.partitions() {
            let mut commit =
                commit_by(&client.join.member, client.epoch, TOPICS[topic.0 as usize - 1], 1);
            commit.topics[0].id = topic;
            commit.topics[0].partitions[0].partition = partition;
            assert_eq!(self.c.commit(commit), None);
        }
    }

    fn assert_one_owner(&self) {
        let mut owned = BTreeSet::new();
        for partition in self.clients.values().flat_map(Consumer::partitions) {
            assert!(owned.insert(partition), "{partition:?} has two owners");
        }
    }

    fn assert_replay(&mut self, cleaned: usize) {
        let mut loaded = self.c.compacted(self.config.clone(), cleaned);
        assert_eq!(loaded.describe_consumers(), self.c.describe_consumers());
    }

    fn assert_convergence(&mut self) {
        for _ in 0..7 {
            for place in 0..6 {
                self.beat(place);
                self.assert_one_owner();
            }
            self.c.pass(1_000);
        }
        assert_eq!(self.c.consumer_group().state, "Stable");
        let is_read = |name: &str| {
            name == "v"
                || self.clients.values().any(|it| it.join.topics.as_ref().unwrap().contains(name))
        };
        let wanted: i32 = TOPICS
            .iter()
            .zip(self.sizes)
            .filter(|(name, _)| is_read(name))
            .map(|(_, size)| size)
            .sum();
        assert_eq!(self.clients.values().flat_map(Consumer::partitions).count(), wanted as usize);
    }
}
