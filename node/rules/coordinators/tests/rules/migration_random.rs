//! Seeded histories of a group whose members restart with either protocol, with failovers and a growing topic.

use crate::consumers::{Consumer, Consumers, assert_kafka_loads, config, joining};
use crate::harness::{Coordinator, TOPIC_ID, sync};
use crate::migration::{assignment, join_owning};
use flowstone_coordinators::{Answer, Config, ConsumerHeartbeat, Error, Joined, RequestId, Text};
use flowstone_random::Random;
use std::collections::{BTreeMap, BTreeSet};

const PLACES: usize = 3;

struct History {
    c: Coordinator,
    config: Config,
    dice: Random,
    partitions: i32,
    /// The clients that run, by their place. A static member has its place as its instance id.
    clients: BTreeMap<usize, Client>,
    statics: usize,
    started: u128,
}

enum Client {
    Classic(Classic),
    Consumer(Box<Consumer>),
}

/// A client of the classic protocol with a cooperative assignor.
struct Classic {
    id: Text,
    instance: Option<String>,
    fresh: u128,
    generation: i32,
    owned: Vec<i32>,
    next: Next,
}

enum Next {
    Join,
    Await(RequestId),
    Heartbeat,
}

#[test]
fn partitions_have_one_owner_while_members_change_their_protocol() {
    for seed in (0..100).chain([820]) {
        println!("seed {seed}");
        let mut config = Config { initial_rebalance_delay_ms: 0, ..config() };
        config.consumer.assignment_interval_ms = [0, 1_000][seed as usize % 2];
        let mut history = History {
            c: Coordinator::with(config.clone()),
            config,
            dice: Random::new(seed),
            partitions: 3,
            clients: BTreeMap::new(),
            statics: seed as usize / 2 % (PLACES + 1),
            started: 0,
        };
        history.c.cluster.add("t", TOPIC_ID, history.partitions);
        for _ in 0..20 + history.dice.below(100) {
            history.step();
            history.owned();
        }
        // All sessions of stopped members end.
        for _ in 0..70 {
            for place in history.clients.keys().copied().collect::<Vec<_>>() {
                history.act(place);
                history.owned();
            }
            history.c.pass(1_000);
        }
        assert!(
            history.clients.is_empty() || history.owned().into_iter().eq(0..history.partitions)
        );
        assert_kafka_loads(&history.c.log);
    }
}

impl History {
    fn step(&mut self) {
        let place = self.dice.below(PLACES);
        match self.dice.below(30) {
            0 => {
                self.c = self.c.reloaded(self.config.clone());
                for client in self.clients.values_mut() {
                    if let Client::Classic(Classic { next: next @ Next::Await(_), .. }) = client {
                        *next = Next::Join;
                    }
                }
            }
            // The classic clients here do not watch the topic.
            1 if self.c.describe_consumers().is_ok() => {
                self.partitions += 1;
                self.c.cluster.add("t", TOPIC_ID, self.partitions);
            }
            2 | 3 => self.c.pass(300),
            4..7 => self.stop(place),
            _ => self.act(place),
        }
    }

    fn act(&mut self, place: usize) {
        let client = self.clients.entry(place).or_insert_with(|| {
            self.started += 1;
            let instance = (place < self.statics).then(|| place.to_string());
            if self.dice.below(3) == 0 {
                let join = joining(&format!("m{}", self.started), &["t"]);
                let instance = instance.map(Text::from);
                Client::Consumer(Consumer::new(ConsumerHeartbeat { instance, ..join }).into())
            } else {
                let id = Text::default();
                let fresh = self.started << 32;
                let owned = Vec::new();
                Client::Classic(Classic {
                    id,
                    instance,
                    fresh,
                    generation: -1,
                    owned,
                    next: Next::Join,
                })
            }
        });
        match client {
            Client::Consumer(client) => _ = client.beat(&mut self.c).expect("a member"),
            Client::Classic(client) => client.act(&mut self.c, self.partitions),
        }
    }

    fn stop(&mut self, place: usize) {
        match self.clients.remove(&place) {
            Some(Client::Consumer(client)) => {
                let epoch = if client.join.instance.is_some() { -2 } else { -1 };
                self.c.beat(ConsumerHeartbeat { epoch, ..client.request() }).expect("leaves");
            }
            Some(Client::Classic(Classic { id, instance: None, .. })) => {
                self.c.leave(&[(&id, "")]);
            }
            Some(Client::Classic(_)) | None => {}
        }
    }

    /// The partitions that have an owner. None has two.
    fn owned(&self) -> BTreeSet<i32> {
        let mut all = BTreeSet::new();
        for client in self.clients.values() {
            let owned = match client {
                Client::Classic(client) => client.owned.clone(),
                Client::Consumer(client) => client.indexes(),
            };
            assert!(owned.into_iter().all(|it| all.insert(it)), "a partition has two owners");
        }
        all
    }
}

impl Classic {
    fn act(&mut self, c: &mut Coordinator, partitions: i32) {
        let result = match self.next {
            Next::Join => {
                self.fresh += 1;
                let mut join = join_owning(&self.id, &self.owned).fresh(self.fresh);
                if let Some(instance) = &self.instance {
                    join = join.instance(instance);
                }
                Ok(Next::Await(c.ask(join.request())))
            }
            Next::Heartbeat => c.heartbeat(&self.id, self.generation).map(|()| Next::Heartbeat),
            Next::Await(id) => match c.take(id) {
                None => return,
                Some(Answer::Join(Ok(joined))) => {
                    let assignments = assign(&joined, partitions);
                    self.id = joined.member;
                    self.generation = joined.generation;
                    Ok(Next::Await(c.ask(sync(&self.id, self.generation, assignments))))
                }
                Some(Answer::Join(Err(refused))) if refused.error == Error::MemberIdRequired => {
                    self.id = refused.member;
                    Ok(Next::Join)
                }
                Some(Answer::Join(Err(refused))) => Err(refused.error),
                Some(Answer::Sync(synced)) => synced.map(|synced| {
                    let bytes = &synced.assignment;
                    let assigned =
                        indexes(bytes.get(2..bytes.len().saturating_sub(4)).unwrap_or(&[]));
                    let revokes = self.owned.iter().any(|it| !assigned.contains(it));
                    self.owned = assigned;
                    if revokes { Next::Join } else { Next::Heartbeat }
                }),
                Some(other) => panic!("{other:?}"),
            },
        };
        self.next = result.unwrap_or_else(|error| {
            if error != Error::RebalanceInProgress {
                self.owned.clear();
            }
            if matches!(error, Error::UnknownMemberId | Error::FencedInstanceId) {
                self.id = Text::default();
            }
            Next::Join
        });
    }
}

/// The leader's assignments. A partition that another member owns goes to nobody in this generation.
fn assign(joined: &Joined, partitions: i32) -> Vec<(Text, bytes::Bytes)> {
    let mut members: Vec<_> =
        joined.members.iter().map(|it| (it.member.clone(), indexes(&it.metadata[13..]))).collect();
    members.sort();
    let is_free = |at: &i32| members.iter().all(|(_, owned)| !owned.contains(at));
    let share = |(first, (id, owned)): (i32, &(Text, Vec<i32>))| {
        let all = (first..partitions).step_by(members.len());
        let all: Vec<_> = all.filter(|at| owned.contains(at) || is_free(at)).collect();
        (id.clone(), assignment(&all))
    };
    (0..).zip(&members).map(share).collect()
}

/// The partitions in a list with topic "t".
fn indexes(listed: &[u8]) -> Vec<i32> {
    let (all, _) = listed.get(11..).unwrap_or(&[]).as_chunks();
    all.iter().copied().map(i32::from_be_bytes).collect()
}
