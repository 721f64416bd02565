//! Tiered topics under the stories of `races`, with a store that fails, hangs, loses responses and lists late.
//!
//! | file | contents |
//! | --- | --- |
//! | `twin.rs` | the untiered twin of each partition, and the rules for replicas |
//! | `store.rs` | the faults of the store, and the rules for its objects |
//! | `clients.rs` | writes records and transactions, and asks questions |
//! | `answers.rs` | compares each answer with the twin |
//! | `cases.rs` | fixed stories under the same rules |
//!
//! After the faults, a hanging store must stop neither replication nor local reads. Then each replica must apply local retention
//! and serve all its records, and the store must keep no segment that is deleted.

mod answers;
pub mod cases;
mod clients;
mod store;
mod twin;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use flowstone_broker::ReplicaState;
use flowstone_config::TopicTiering;
use flowstone_metadata::ConfigResource;
use flowstone_runtime::sim::{MachineId, World};
use flowstone_runtime::{now, random_u64, sleep};
use flowstone_types::{LeaderEpoch, NodeId, Offset, PartitionId};

use super::admin::{self, Election};
use super::faults::{End, Faults, Traffic, Way};
use super::{Cluster, RISKY, SAFE, SESSION_MS, one_in, one_of, stories, until};
use crate::scenarios::cluster::tiered_to;
use crate::seeds::Stats;
use crate::workload::pause;
use clients::Clients;
use store::{HANGS_MS_MAX, Health, Store};
use twin::{Retention, Twins};

const ROUNDS: u32 = 5;
const TOPICS: [&str; 2] = [SAFE, RISKY];
/// How long each goal may take after the faults. Brokers list the store again after up to a minute.
const REACHED_WITHIN: Duration = Duration::from_secs(100);

/// Lines of `server.properties`, of which each run has some.
const OPTIONS: [&str; 4] = [
    "follower.fetch.last.tiered.offset.enable=true\n",
    "rsm.config.compression.enabled=true\n",
    "rsm.config.chunk.size=8192\n",
    "log.index.interval.bytes=150\n",
];

/// What all tasks of a run share.
struct Run {
    cluster: Rc<Cluster>,
    twins: Rc<RefCell<Twins>>,
    store: Rc<Store>,
    /// The epochs in which a later leader with an empty log has taken a record during an outage of the store.
    begun_anew: RefCell<BTreeSet<(PartitionId, LeaderEpoch)>>,
}

/// Plays it.
pub fn play(world: &World) -> Stats {
    let control = world.control();
    let server = world.machine("store");
    let desk = world.machine("clients");
    let coin = || control.random().is_multiple_of(2);
    let retention = [Retention::None, Retention::Bytes(8_000), Retention::Ms(5_000)]
        [control.random() as usize % 3];
    let options =
        OPTIONS.into_iter().filter(|_| coin()).collect::<String>() + &retention.property();
    control.note(format_args!("{options:?}"));
    let run = Run::new(world, server, retention, &options, || 1 + usize::from(coin()));
    world.run(async move {
        let cluster = &run.cluster;
        cluster.start().await;
        for topic in TOPICS {
            admin::create(cluster, topic, &configs()).await;
        }
        // If the lowest broker lost its disk before its first object, an operator would have to adopt the store.
        until(SESSION_MS, || !run.store.bucket.objects.borrow().is_empty()).await;
        let clients = Clients::new(&run).await;
        for topic in TOPICS {
            control.spawn_on(desk, clients.another().keep_writing(topic));
            control.spawn_on(desk, clients.another().keep_asking(topic));
        }
        control.spawn_on(desk, Rc::clone(&run).administer());
        let mut faults = Faults::new(Rc::clone(cluster));
        let rarity = one_of(&[1, 2, 5]);
        for _ in 0..ROUNDS {
            run.store.set(one_of(&[Health::Good, Health::Good, Health::Flaky]));
            pause(1_500).await;
            if one_in(3) {
                run.store.set(one_of(&[Health::Flaky, Health::Refusing, Health::Hanging]));
            }
            if one_in(rarity) {
                fall_behind(cluster, &mut faults, one_of(&[SAFE, RISKY, RISKY])).await;
            } else {
                stories::play(cluster, &mut faults, one_of(&TOPICS)).await;
            }
            faults.mend().await;
        }
        cluster.is_running.set(false);
        run.finish(clients).await;
        cluster.stats.get()
    })
}

/// Replicas roll at different offsets, and soon give up their segments.
fn configs() -> [(&'static str, &'static str); 5] {
    [
        (TopicTiering::KEY, "true"),
        ("remote.log.delete.on.disable", "true"),
        ("segment.ms", one_of(&["400", "900"])),
        ("segment.jitter.ms", "300"),
        one_of(&[
            ("local.retention.ms", "200"),
            ("local.retention.ms", "1500"),
            ("local.retention.bytes", "1"),
        ]),
    ]
}

/// A replica misses records that are uploaded meanwhile. If the topic may lose them, that replica is then elected.
async fn fall_behind(cluster: &Cluster, faults: &mut Faults, topic: &str) -> Option<()> {
    let (_, told) = cluster.partition(topic)?;
    let behind = one_of(&told.replicas);
    faults.delay(behind, Traffic::Replication, Way::Sent);
    if behind == told.leader || one_in(3) {
        // It goes on with its old role and configs, and still reaches the store.
        faults.delay(behind, Traffic::Metadata, Way::Received);
        faults.delay(behind, Traffic::Heartbeats, Way::Sent);
    }
    sleep(Duration::from_millis(one_of(&[700, 2_500]))).await;
    let (_, told) = cluster.partition(topic).filter(|_| topic == RISKY)?;
    faults.release(behind, Traffic::Metadata);
    faults.release(behind, Traffic::Heartbeats);
    for node in told.isr.iter().chain(&told.eligible) {
        faults.end(*node, one_of(&End::ALL));
    }
    until(2 * SESSION_MS, || cluster.partition(topic).is_none_or(|it| it.1.leader == NodeId::NONE))
        .await;
    admin::elect(cluster, topic, Election::Unclean).await;
    pause(1_000).await;
    Some(())
}

impl Run {
    /// A cluster that is not started yet, with its store on `server`.
    fn new(
        world: &World,
        server: MachineId,
        retention: Retention,
        options: &str,
        shards: impl Fn() -> usize,
    ) -> Rc<Self> {
        let address = SocketAddr::new(world.address(server), 9000);
        let properties = format!(
            "{}transaction.state.log.num.partitions=1\ntransaction.state.log.min.isr=1\n{options}",
            tiered_to(address, 300)
        );
        let cluster = Cluster::new(world, &properties, shards);
        let twins = Rc::new(RefCell::new(Twins::new(retention)));
        let store = Store::new(&cluster, &twins);
        world.spawn_on(server, Rc::clone(&store.bucket).serve(address));
        let run = Rc::new(Self { cluster, twins, store, begun_anew: RefCell::default() });
        let watching = Rc::downgrade(&run);
        run.cluster.witness().also_check(move |node, state, log| {
            let Some(run) = watching.upgrade().filter(|_| TOPICS.contains(&&**log.topic())) else {
                return;
            };
            let before = run.twins.borrow_mut().changed(node, state, log, &run.store);
            let is_first_record =
                before.is_none_or(|it| it.end == Offset::ZERO) && state.end > Offset::ZERO;
            if let Some(epoch) = state.leads_in.filter(|it| it.0 > 0)
                && is_first_record
                && run.store.may_seem_down()
            {
                run.begun_anew.borrow_mut().insert((state.id, epoch));
            }
            let outline = |it: ReplicaState| (it.leads_in, it.start, it.local_start);
            if before.map(outline) != Some(outline(state)) {
                run.cluster
                    .control
                    .note(format_args!("node {node} has {}: {state:?}", log.topic()));
                run.store.check_copies(node, state, log);
            }
        });
        run
    }

    /// Changes the topics, until the faults have ended.
    async fn administer(self: Rc<Self>) {
        // A run has few kinds of changes, so that they meet each other, and no deletion hides a hole.
        let cluster = &self.cluster;
        let kinds = [(); 3].map(|()| random_u64() % 9);
        loop {
            pause(one_of(&[300, 2_500])).await;
            if !cluster.is_running.get() {
                return;
            }
            let topic = one_of(&TOPICS);
            match (one_of(&kinds), self.leader(topic)) {
                (0, _) if one_in(2) => admin::replace(cluster, topic, &configs()).await,
                (1 | 2, _) => {
                    self.twins.borrow_mut().disabled.insert(topic);
                    admin::configure(cluster, topic, TopicTiering::KEY, Some("false")).await;
                    pause(one_of(&[50, 2_000])).await;
                    if !one_in(4) && cluster.is_running.get() {
                        admin::configure(cluster, topic, TopicTiering::KEY, Some("true")).await;
                    }
                }
                (3 | 4, Some((node, state))) => {
                    let offset =
                        between(state.start, one_of(&[state.local_start, state.high_watermark]));
                    self.twins.borrow_mut().deletions.insert((topic, offset));
                    admin::delete_below(cluster, topic, node, offset.0).await;
                }
                (5..8, _) => admin::move_replicas(cluster, topic).await,
                _ => admin::rotate_leader(cluster, topic).await,
            }
        }
    }

    async fn finish(&self, mut clients: Clients) {
        self.store.set(Health::Good);
        for topic in TOPICS {
            reach("a replica stays out of sync", async || self.is_in_sync(topic)).await;
        }
        self.discard_lost_history(&mut clients).await;
        if self.is_store_ahead() {
            // The leader may still continue behind the store. Its followers then need the store too, as in Kafka.
            sleep(Duration::from_millis(2 * HANGS_MS_MAX)).await;
            reach("a replica stays out of sync", async || self.is_in_sync(RISKY)).await;
        }
        self.store.set(Health::Hanging);
        for topic in TOPICS {
            reach("a hanging store stops local writes or reads", async || {
                clients.write_and_read(topic).await
            })
            .await;
        }
        self.store.set(Health::Good);
        for topic in TOPICS {
            let offloaded = async || {
                clients.end_transactions(topic).await;
                self.is_in_sync(topic).and_then(|()| self.is_offloaded(topic))
            };
            reach("segments stay on a broker", offloaded).await;
            for (node, _) in self.replicas(topic) {
                let mut at = Offset::ZERO;
                reach("records cannot be read", async || {
                    clients.read_all(topic, node, &mut at).await
                })
                .await;
            }
            reach("an offset cannot be found", async || clients.list_all(topic).await).await;
        }
        reach("deleted segments stay in the store", async || self.is_swept()).await;
    }

    /// Only an unclean election leaves a leader behind the store.
    fn is_store_ahead(&self) -> bool {
        self.leader(RISKY).is_some_and(|(_, leader)| {
            self.store
                .segments()
                .iter()
                .any(|(_, it)| it.partition == leader.id && it.end > leader.end)
        })
    }

    /// An empty replica that is elected during an outage uses the store's offsets again. It then refuses records until the
    /// operator has chosen between its records and those of the store.
    async fn discard_lost_history(&self, clients: &mut Clients) -> Option<()> {
        let (id, _) = self.cluster.partition(RISKY)?;
        let first = self.twins.borrow().of.get(&id)?.logs.values().next_back()?.first()?.header;
        let has_begun_anew = first.base_offset == Offset::ZERO
            && self.begun_anew.borrow().contains(&(id, first.leader_epoch));
        if has_begun_anew {
            // The last uploads of the former leaders may still be on their way.
            sleep(Duration::from_millis(HANGS_MS_MAX)).await;
            self.cluster.control.note("discards the segments of a lost history");
            self.store.discard(id, first.leader_epoch);
            reach("a discard does not end the refusal", async || {
                clients.write_and_read(RISKY).await
            })
            .await;
        }
        Some(())
    }

    fn replicas(&self, topic: &str) -> Vec<(NodeId, ReplicaState)> {
        let Some((id, told)) = self.cluster.partition(topic) else { return Vec::new() };
        told.replicas
            .iter()
            .filter_map(|node| Some((*node, self.cluster.witness().replica(id, *node)?)))
            .collect()
    }

    /// The replica that has last been seen to lead. It may have been replaced.
    fn leader(&self, topic: &str) -> Option<(NodeId, ReplicaState)> {
        self.replicas(topic)
            .into_iter()
            .filter(|it| it.1.leads_in.is_some())
            .max_by_key(|it| it.1.leads_in)
    }

    fn is_tiered(&self, topic: &str) -> bool {
        self.cluster.witness().image().0.config(&ConfigResource::topic(topic), TopicTiering::KEY)
            == Some("true")
    }

    fn is_in_sync(&self, topic: &str) -> Result<(), String> {
        let (Some((_, told)), replicas) = (self.cluster.partition(topic), self.replicas(topic))
        else {
            return Ok(());
        };
        let have_all = replicas
            .iter()
            .all(|it| it.1.high_watermark == replicas[0].1.end && it.1.end == it.1.high_watermark);
        (have_all && told.isr.len() == told.replicas.len())
            .then_some(())
            .ok_or_else(|| format!("{topic}: {told:?}, {replicas:?}"))
    }

    /// A follower's last sealed segment may reach into the active segment of its leader.
    fn is_offloaded(&self, topic: &str) -> Result<(), String> {
        let Some((leader, state)) = self.leader(topic).filter(|_| self.is_tiered(topic)) else {
            return Ok(());
        };
        for (node, replica) in self.replicas(topic) {
            let machine = self.cluster.member(node).machine;
            let names = self.cluster.control.image(machine).paths().into_iter();
            let logs = names.filter(|it| {
                it.starts_with(format!("/data/{topic}-0"))
                    && it.extension().is_some_and(|it| it == "log")
            });
            let second =
                logs.filter_map(|it| it.file_stem()?.to_str()?.parse().ok()).map(Offset).nth(1);
            let limit = if node == leader {
                state.end.plus(-1)
            } else {
                state.local_start.min(state.end.plus(-1))
            };
            if second.is_some_and(|base| base <= limit) {
                return Err(format!("{topic} on node {node}: below {second:?}, with {replica:?}"));
            }
        }
        Ok(())
    }

    fn is_swept(&self) -> Result<(), String> {
        for (topic, segment) in self.store.segments() {
            let leader = self
                .leader(&topic)
                .filter(|it| it.1.id == segment.partition && self.is_tiered(&topic));
            if leader.is_none_or(|it| segment.end <= it.1.start) {
                return Err(format!("{topic}: {segment:?}, with {leader:?}"));
            }
        }
        Ok(())
    }
}

/// Tries until `goal` succeeds.
async fn reach(failure: &str, mut goal: impl AsyncFnMut() -> Result<(), String>) {
    let began = now();
    while let Err(why) = goal().await {
        assert!(now().since(began) < REACHED_WITHIN, "{failure}: {why}");
        sleep(Duration::from_millis(20) + now().since(began) / 4).await;
    }
}

/// Any offset from `low` to `high`, both included.
fn between(low: Offset, high: Offset) -> Offset {
    low.plus((random_u64() % ((high.0 - low.0).max(0) as u64 + 1)) as i64)
}
