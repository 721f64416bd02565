//! Three failovers and returns between a plant and a cloud, which has a shorter retention and a reader of its own.
//!
//! Tombstones expire, unclean elections replace records, a mirror process sleeps through a promotion, and commands are
//! interrupted. All orders have one timestamp and no producer id. The rule: a command that succeeds has lost, exposed and
//! revived nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_batch::{Codec, Record};
use flowstone_client::{Acks, Acl, Committed, Configs, Error, NewTopic, Outgoing, Producer};
use flowstone_mirror::{Config, Flow, FlowConfig, Promotion, Surveyed, fork_topic, join_all};
use flowstone_plan::Difference;
use flowstone_runtime::sim::{Control, World};
use flowstone_runtime::{deadline, now, sleep, wall_clock};
use flowstone_types::Uuid;
use flowstone_wire::messages::DeleteTopicsRequest;
use flowstone_wire::messages::delete_topics_request::DeleteTopicState;
use flowstone_wire::{ErrorCode, topic_name};

use super::mirrored::{Client, ONE_REPLICA, Process, client, list, read, surely};
use crate::network::Simulated;
use crate::scenarios::cluster::{EAGER_CLEANER, Member, SHORT_SESSIONS, members_with};
use crate::seeds::Stats;

const ORDERS: &str = "orders";
/// A quiet topic, whose records only the plant keeps.
const HISTORY: &str = "history";
/// A compacted topic.
const TABLE: &str = "table";
const TOPICS: [&str; 3] = [HISTORY, ORDERS, TABLE];
const GROUP: &str = "billing";
const PROPERTIES: &str = "min.insync.replicas=1\nunclean.leader.election.enable=true\n\
    group.initial.rebalance.delay.ms=0\nsuper.users=User:ANONYMOUS\n\
    authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n";
const SHORTER_RETENTION: (&str, &str) = ("a->b.config.properties.exclude", "retention.ms");
const MONTH_MS: i64 = 30 * 24 * 3_600_000;
/// Longer than the session of a mirror process and a failover.
const STALE_FOR: Duration = Duration::from_secs(16);
const STEP: Duration = Duration::from_millis(300);

/// Plays it.
pub fn play(world: &World) -> Stats {
    play_with(world, 3)
}

/// With one broker at each site, and so without unclean elections.
pub fn play_short(world: &World) -> Stats {
    play_with(world, 1)
}

fn play_with(world: &World, brokers: i32) -> Stats {
    let control = world.control();
    let properties =
        [SHORT_SESSIONS, EAGER_CLEANER, PROPERTIES, if brokers == 1 { ONE_REPLICA } else { "" }]
            .concat();
    let sites = [7, 8].map(|id| {
        let members = members_with(world, brokers, true, &properties, || 1);
        let members: Vec<_> = members.into_iter().map(|it| it.in_cluster(Uuid(id))).collect();
        let addresses = members.iter().map(|it| it.address(&control)).collect();
        Site { control: control.clone(), members, addresses }
    });
    let (mirrors, configs) = (
        ["mirror 1", "mirror 2"].map(|name| world.machine(name)),
        flows(&sites[0].addresses, &sites[1].addresses, &[SHORTER_RETENTION]),
    );
    world.run(async move {
        let chance = |one_in: u64| control.random().is_multiple_of(one_in);
        let host = Rc::new(Process(control.clone()));
        let flows = move || configs.clone().map(|it| Flow::new(it, Simulated, Simulated, host.clone()));
        let boot = |machine| {
            let flows = flows.clone();
            control.boot(machine, 1, move |_| {
                let flows = flows();
                async move { panic!("{:?}", join_all(flows.iter().map(Flow::run), 2).await) }
            });
        };
        for site in &sites {
            for member in &site.members {
                member.format(&control).await;
                site.boot(member);
            }
        }
        let ([plant, cloud], expires, today) = (&sites, chance(2), wall_clock().0);
        plant.create(HISTORY, &[("retention.ms", "-1")]).await;
        plant.create(ORDERS, &[("retention.ms", "-1")]).await;
        plant.create(TABLE, &[("cleanup.policy", "compact"), ("delete.retention.ms", if expires { "1500" } else { "3600000" })]).await;
        plant.allow("User:clerk").await;
        cloud.allow("User:analyst").await;
        plant.write(HISTORY, None, true, today - MONTH_MS).await;
        let (owned, mut stats) = (plant.owned().await, Stats::default());
        mirrors.into_iter().for_each(boot);
        plant.write_orders(today).await;
        cloud.until_copy_of(plant).await;
        for round in 0..3 {
            control.set_time_limit(now().after(Duration::from_mins(2)));
            let (old, new, commands) = (&sites[round % 2], &sites[(round + 1) % 2], flows());
            let (is_unclean, is_stale, is_down) = (brokers > 1 && chance(3), chance(3), chance(3));
            control.note(format_args!("round {round}: expires {expires}, unclean {is_unclean}, stale {is_stale}, down {is_down}"));
            old.work(today).await;
            if is_unclean {
                old.elect_uncleanly(today).await;
            }
            if is_down {
                for mirror in mirrors {
                    control.crash(mirror);
                }
            } else if is_stale {
                control.pause(mirrors[0], STALE_FOR);
            }
            old.work(today).await;

            let wait = if is_down { Duration::ZERO } else { 2 * STALE_FOR };
            let planned = promote(&control, &commands[round % 2], Some(wait), &|_| {}).await;
            control.note(format_args!("the planned promotion: {planned:?}"));
            if planned.is_ok() {
                assert!(old.values(ORDERS).await.is_subset(&new.values(ORDERS).await), "the promotion has lost orders");
                assert_eq!(new.table().await, old.table().await, "the promotion has lost or revived keys");
                assert!(new.offset().await >= old.offset().await, "the group reads records again");
                assert!(old.send(ORDERS, None, true, today).await.is_err(), "both sites take producers");
            } else {
                assert!(is_unclean || is_down || expires, "nothing prevents the promotion: {planned:?}");
                interrupted(&control, async || promote(&control, &commands[round % 2], None, &|_| {}).await).await;
                old.work(today).await;
            }
            if is_down {
                mirrors.into_iter().for_each(boot);
            }
            new.work(today).await;
            while expires && new.records(TABLE).await.iter().any(|it| it.value.is_none()) {
                new.write(TABLE, Some(u8::MAX), true, wall_clock().0).await;
                sleep(STEP).await;
            }

            let (before, table) = (old.values(ORDERS).await, new.table().await);
            let backwards = surely(async || returning(&commands[round % 2]).await).await;
            assert!(backwards.is_empty(), "the topics in use can return");
            interrupted(&control, async || give_back(&commands[(round + 1) % 2], &|_| {}).await).await;
            old.until_copy_of(new).await;
            let (after, saved) = (old.values(ORDERS).await, old.take_fork(ORDERS).await);
            assert_eq!(saved, &before - &after, "the fork topic must have exactly the orders that were removed");
            assert_eq!(old.table().await, table, "the return has lost or revived keys");
            assert_eq!(plant.owned().await, owned, "the plant's configs, ACLs or history have changed");
            assert!(old.take_fork(HISTORY).await.is_empty(), "a quiet topic has forked");
            old.take_fork(TABLE).await;
            stats.acknowledged = after.len() as u64;
        }
        stats
    })
}

/// The flow from the plant, and the flow from the cloud, with `more` keys.
pub(crate) fn flows(
    plant: &[SocketAddr],
    cloud: &[SocketAddr],
    more: &[(&str, &str)],
) -> [FlowConfig; 2] {
    let keys = [
        ("clusters", "a,b"),
        ("a.bootstrap.servers", &list(plant)),
        ("b.bootstrap.servers", &list(cloud)),
        ("a.request.timeout.ms", "3000"),
        ("b.request.timeout.ms", "3000"),
        ("a->b.enabled", "true"),
        ("b->a.enabled", "true"),
        ("mode", "exact"),
        ("replication.policy.class", "org.apache.kafka.connect.mirror.IdentityReplicationPolicy"),
        ("refresh.topics.interval.seconds", "2"),
    ];
    let config = Config::parse(
        keys.iter().chain(more).map(|&(key, value)| (key.to_owned(), value.to_owned())),
    );
    config.expect("the keys are right").flows.try_into().expect("there are two flows")
}

/// Ends a command at a random moment, and then repeats it until it succeeds.
async fn interrupted(control: &Control, command: impl AsyncFn() -> Result<(), Error>) {
    let limit = Duration::from_millis(control.random() % (50 << (control.random() % 6)));
    let mut result = deadline(now().after(limit), Box::pin(command())).await;
    while result != Some(Ok(())) {
        control.note(format_args!("the command has ended with {result:?}"));
        sleep(STEP).await;
        result = Some(Box::pin(command()).await);
    }
}

/// `flowstone mirror promote --all --yes`. Without a time to wait, it is forced, and does not ask the source.
pub(crate) async fn promote(
    control: &Control,
    flow: &Flow<Simulated>,
    wait: Option<Duration>,
    show: &dyn Fn(&[Difference]),
) -> Result<(), Error> {
    let note = |line: String| control.note(line);
    let names = flow.mirror_topics(&mut flow.clients().1, |_| true, false).await?;
    let mut promotion = Promotion::new(flow, names, &note);
    let promoted = Box::pin(async {
        if let Some(deadline) = wait.map(|wait| now().after(wait)) {
            promotion.catch_up(deadline).await?;
            show(&promotion.plan().await?);
            promotion.fence(deadline).await?;
            promotion.hand_over().await?;
        }
        promotion.promote().await.map_err(|(_, error)| error)
    });
    let promoted = promoted.await;
    promotion.unfence().await;
    promoted
}

async fn returning(flow: &Flow<Simulated>) -> Result<Vec<Surveyed>, Error> {
    let (mut source, mut target) = flow.clients();
    Ok(flow
        .survey(&mut source, &mut target)
        .await?
        .into_iter()
        .filter(Surveyed::can_return)
        .collect())
}

/// `flowstone mirror return --all --yes`.
pub(crate) async fn give_back(
    flow: &Flow<Simulated>,
    show: &dyn Fn(&[Difference]),
) -> Result<(), Error> {
    let mut clients = flow.clients();
    for topic in returning(flow).await? {
        let plan = flow.plan_return(&mut clients, &topic).await?;
        assert!(plan.gaps.is_empty(), "no record has expired: {plan:?}");
        show(&flow.differences(&mut clients, &[&topic]).await?);
        flow.give_back(&mut clients, &topic, &plan, &drop).await?;
    }
    Ok(())
}

/// A cluster, and what its clients do. Each topic has one partition.
struct Site {
    control: Control,
    members: Vec<Member>,
    addresses: Vec<SocketAddr>,
}

impl Site {
    fn boot(&self, member: &Member) {
        member.boot_probed(&self.control, 16 << 20, Rc::new(drop));
    }

    async fn ask<T>(&self, call: impl AsyncFn(&mut Client) -> Result<T, Error>) -> T {
        Box::pin(surely(async || call(&mut client(&self.addresses)).await)).await
    }

    async fn create(&self, name: &str, configs: &[(&str, &str)]) {
        let configs =
            configs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        let replication_factor = self.members.len().min(2) as i16;
        let topic = NewTopic { name: name.to_owned(), partitions: 1, replication_factor, configs };
        self.ask(async |it| match it.create_topic(&topic).await {
            Err(error) if error.is(ErrorCode::TopicAlreadyExists) => Ok(()),
            created => created,
        })
        .await;
    }

    /// Lets a principal read the orders.
    async fn allow(&self, principal: &str) {
        let (resource_name, principal, host) =
            (ORDERS.to_owned(), principal.to_owned(), "*".to_owned());
        let acls = [Acl {
            resource_type: 2,
            resource_name,
            pattern_type: 3,
            principal,
            host,
            operation: 3,
            permission: 3,
        }];
        self.ask(async |it| it.create_acls(&acls).await).await;
        sleep(STEP).await;
    }

    /// What no failover may change.
    async fn owned(&self) -> (Vec<Configs>, BTreeSet<Acl>, BTreeSet<Bytes>) {
        let mut configs = Vec::new();
        for topic in TOPICS {
            let own = self.ask(async |it| it.topic_config(topic).await).await.own;
            configs.push(
                own.into_iter().filter(|it| !it.0.starts_with("flowstone.mirror.")).collect(),
            );
        }
        (configs, self.ask(async |it| it.acls().await).await, self.values(HISTORY).await)
    }

    async fn send(
        &self,
        topic: &str,
        key: Option<u8>,
        has_value: bool,
        timestamp: i64,
    ) -> Result<i64, Error> {
        let (mut cluster, value) =
            (client(&self.addresses), has_value.then(|| self.control.random().to_string().into()));
        let record =
            Outgoing { key: key.map(|it| vec![it]), value, headers: Vec::new(), timestamp };
        let mut producer = Producer::new(&mut cluster, topic, Acks::Leader, Codec::None).await?;
        Ok(producer.send(&mut cluster, &[(0, vec![record])].into()).await?[&0])
    }

    /// Returns when consumers get a record. With `acks=1`, a change of the leader may lose the first one.
    async fn write(&self, topic: &str, key: Option<u8>, has_value: bool, timestamp: i64) {
        loop {
            let offset = surely(async || self.send(topic, key, has_value, timestamp).await).await;
            for _ in 0..100 {
                if self.end(topic).await > offset {
                    return;
                }
                sleep(STEP / 3).await;
            }
        }
    }

    async fn write_orders(&self, today: i64) {
        for _ in 0..=self.control.random() % 4 {
            self.write(ORDERS, None, true, today).await;
        }
    }

    /// Writes orders, changes and deletes keys, and moves the group to any offset.
    async fn work(&self, today: i64) {
        self.write_orders(today).await;
        for _ in 0..4 {
            let (key, deletes) =
                (self.control.random() % 6, self.control.random().is_multiple_of(3));
            self.write(TABLE, Some(key as u8), !deletes, wall_clock().0).await;
        }
        let offset = (self.control.random() % self.end(ORDERS).await as u64) as i64;
        let offsets =
            [((ORDERS.to_owned(), 0), Committed { offset, metadata: String::new() })].into();
        self.ask(async |it| {
            let coordinator = it.coordinator(GROUP).await?;
            it.commit_offsets(coordinator, GROUP, &offsets).await
        })
        .await;
    }

    /// The leader of the orders takes some alone, and is then replaced by its follower.
    async fn elect_uncleanly(&self, today: i64) {
        let partition =
            async || self.ask(async |it| it.topic_soon(ORDERS).await).await.partitions.remove(0);
        let (control, before) = (&self.control, partition().await);
        let follower =
            before.replicas.iter().find(|it| **it != before.leader).expect("there are two");
        let [leader, follower] =
            [before.leader, *follower].map(|id| &self.members[id as usize - 1]);
        control.crash(follower.machine);
        self.write_orders(today).await;
        sleep(10 * STEP).await;
        control.crash(leader.machine);
        self.boot(follower);
        while partition().await.leader != follower.id {
            sleep(STEP).await;
        }
        self.boot(leader);
        // Until the preferred replicas lead again.
        sleep(30 * STEP).await;
    }

    async fn end(&self, topic: &str) -> i64 {
        self.ask(async |it| it.offsets(topic, &[0], -1).await).await[&0]
    }

    async fn offset(&self) -> Option<i64> {
        let offsets = self.ask(async |it| {
            let coordinator = it.coordinator(GROUP).await?;
            it.group_offsets(coordinator, GROUP).await
        });
        offsets.await.into_values().map(|it| it.offset).next()
    }

    async fn records(&self, topic: &str) -> Vec<Record> {
        self.ask(async |it| read(it, topic, 0).await).await.0
    }

    async fn values(&self, topic: &str) -> BTreeSet<Bytes> {
        self.records(topic).await.into_iter().filter_map(|it| it.value).collect()
    }

    async fn table(&self) -> BTreeMap<Bytes, Bytes> {
        let last: BTreeMap<_, _> =
            self.records(TABLE).await.into_iter().map(|it| (it.key, it.value)).collect();
        last.into_iter().filter_map(|(key, value)| key.zip(value)).collect()
    }

    async fn until_copy_of(&self, source: &Self) {
        for topic in TOPICS {
            while self.end(topic).await < source.end(topic).await {
                sleep(STEP).await;
            }
        }
        assert_eq!(
            self.records(ORDERS).await,
            source.records(ORDERS).await,
            "the sites have other orders"
        );
    }

    /// Reads a fork topic, if there is one, and deletes it.
    async fn take_fork(&self, topic: &str) -> BTreeSet<Bytes> {
        let name = [fork_topic(topic)];
        if self.ask(async |it| it.partition_counts(&name).await).await.is_empty() {
            return BTreeSet::new();
        }
        let values = self.values(&name[0]).await;
        let wanted = DeleteTopicState::default().with_name(Some(topic_name(&name[0])));
        let request =
            DeleteTopicsRequest::default().with_topics(vec![wanted]).with_timeout_ms(1000);
        self.ask(async |it| it.call_any(|_| request.clone()).await).await;
        values
    }
}
