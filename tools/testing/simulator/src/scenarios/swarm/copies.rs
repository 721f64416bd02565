//! A second site: the mirror with its failovers and returns.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_batch::BatchBuilder;
use flowstone_client::{Acl, Configs, Error, IsolationLevel};
use flowstone_mirror::{Flow, fork_topic, join_all};
use flowstone_plan::{self as plan, Difference, Effect};
use flowstone_runtime::sim::{MachineId, World};
use flowstone_runtime::{deadline, now, random_u64, sleep, wall_clock};
use flowstone_types::{Instant, Offset, Timestamp, Uuid};

use super::audit::{audit, read_log};
use super::clients::MONTH_MS;
use super::commands::{configure, create_unjudged, delete_topic};
use super::consumers::EARLIEST;
use super::disasters::halt;
use super::groups::{self, LOCAL_GROUP, TRAVELLING_GROUP};
use super::history::Step;
use super::ledger::{ANY_OFFSET, Excuse, Subject, TopicPartition};
use super::mirror_commands::{give_back, promote, report_equal, returning};
use super::registry::{self, SCHEMAS};
use super::report::{Irreversible, reached};
use super::run::{Client, Run, TICK};
use super::site::Site;
use super::{guests, large};
use crate::client::{metadata_request, one_record, produce_request};
use crate::network::Simulated;
use crate::scenarios::transactions::mirrored;
use crate::scenarios::transactions::mirrored::flows;

/// How long a planned promotion waits for the copy.
const PROMOTION_WAIT: Duration = Duration::from_secs(30);
/// Longer than the session of a mirror process and a failover.
const STALE_MAX: Duration = Duration::from_secs(16);
/// A quiet topic with a reader in each site. Its record is so old that only the first site keeps it.
const HISTORY: TopicPartition = TopicPartition::first("history");

/// The configs, the ACLs and the values that the first site has for [`HISTORY`].
type Owned = (Configs, Vec<Acl>, BTreeSet<Bytes>);

pub struct Copies {
    /// Each has a mirror process.
    machines: Vec<MachineId>,
    /// Whether the other site has not returned since the last promotion.
    is_split: Cell<bool>,
    /// The records that unclean elections since the last promotion may have put at offsets which the copy had already.
    pub diverged: RefCell<Vec<Excuse>>,
    owned: RefCell<Option<Owned>>,
}

impl Copies {
    pub fn new(world: &World, processes: usize) -> Self {
        let (is_split, diverged, owned) = Default::default();
        let machines = (0..processes).map(|_| world.machine("mirror")).collect();
        Self { machines, is_split, diverged, owned }
    }

    pub fn start_mirror(&self, run: &Run) {
        self.stop_mirror(run);
        for machine in &self.machines {
            let flows = Cell::new(Some(both_flows(run)));
            run.control.boot(*machine, 1, move |_| {
                let flows = flows.take().expect("it has one shard");
                async move { panic!("{:?}", join_all(flows.iter().map(Flow::run), 2).await) }
            });
        }
    }

    pub fn stop_mirror(&self, run: &Run) {
        self.machines.iter().for_each(|it| run.control.crash(*it));
    }
}

/// One of two mirror processes sleeps. That is no fault of a cluster, so the next steps do not wait for its end.
pub fn pause_mirror(run: &Run, step: Step) -> Option<()> {
    let machine = Some(run.copies.machines[0]).filter(|it| run.control.is_running(*it))?;
    run.tell("pause a mirror process");
    run.control.pause(machine, step.length.min(STALE_MAX));
    Some(())
}

/// Whether the mirror may stop, and ask the operator. It must if its source has lost records or tombstones.
pub fn may_stop(run: &Run) -> bool {
    run.has("second-site") && (run.has("unclean-elections") || run.has("short-tombstones"))
}

/// The topics that the mirror copies.
pub fn topics(run: &Run) -> Vec<&'static str> {
    let others = [(registry::ROW, SCHEMAS), ("own-configs", HISTORY)].into_iter();
    run.topics
        .iter()
        .copied()
        .chain(others.filter(|it| run.has(it.0)).map(|it| it.1.topic))
        .collect()
}

/// The flow from each site.
fn both_flows(run: &Run) -> [Flow<Simulated>; 2] {
    let host = Rc::new(mirrored::Process(run.control.clone()));
    let topics = topics(run).join(",");
    let mut keys = vec![("topics", &*topics), ("sync.topic.acls.interval.seconds", "1")];
    keys.extend(
        run.has("own-configs").then_some(("a->b.config.properties.exclude", "retention.ms")),
    );
    let configs = flows(&run.sites[0].addresses(), &run.sites[1].addresses(), &keys);
    [0, 1].map(|at| Flow::new(configs[at].clone(), Simulated, Simulated, host.clone()))
}

pub async fn start_mirror(run: &Run) {
    run.copies.start_mirror(run);
    until_copied(run).await;
}

/// Gives each site its own retention and its own reader of [`HISTORY`]. No failover may change those of the first site.
pub async fn give_own_configs(run: &Run) {
    let TopicPartition { topic, index } = HISTORY;
    // `wipe-voters` empties the disks of two nodes.
    create_unjudged(run, topic, 1, 3).await;
    configure(run, topic, &[("retention.ms", "-1")]).await;
    let mut batch = BatchBuilder::new(Offset::ZERO);
    batch.push(Timestamp(wall_clock().0 - MONTH_MS), None, Some(b"old"), &[]);
    large::write(run, HISTORY, &batch.build()).await;
    let [clerk, analyst] = ["clerk", "analyst"].map(|user| [guests::allowing(user, topic)]);
    run.insist("CreateAcls", async |it| it.create_acls(&clerk).await).await;
    ask_copy(run, "CreateAcls", async |it| it.create_acls(&analyst).await).await;
    ask_copy(run, "ListOffsets", async |it| it.offsets(topic, &[index], -1).await).await;
    run.copies.owned.replace(Some(owned(run).await));
}

async fn owned(run: &Run) -> Owned {
    let mut configs =
        run.insist("DescribeConfigs", async |it| it.topic_config(HISTORY.topic).await).await.own;
    configs.retain(|key, _| !key.starts_with("flowstone.mirror."));
    let acls = run.insist("DescribeAcls", async |it| it.acls().await).await;
    let acls = acls.into_iter().filter(|it| it.resource_name == HISTORY.topic).collect();
    (configs, acls, values(run, run.site(), HISTORY.topic).await)
}

/// A planned promotion of the other site. If the mirror has had to stop, a forced one follows.
pub async fn fail_over(run: &Run, _: Step) -> Option<()> {
    promote_other_site(run).await;
    Some(())
}

async fn promote_other_site(run: &Run) {
    reunite(run).await;
    run.clients.hold().await;
    run.until_calm().await;
    excuse_records_of_copy(run).await;
    let flow = &both_flows(run)[run.active.get()];
    let attempt = async |wait| {
        Box::pin(promote(&run.control, flow, Some(wait), &|plan| consent(run, plan))).await
    };
    // An attempt that gives up must leave the topics as they were.
    let is_done = random_u64().is_multiple_of(3) && attempt(Duration::ZERO).await.is_ok();
    let result = if is_done { Ok(()) } else { attempt(PROMOTION_WAIT).await };
    run.tell(format_args!("promote the other site: {result:?}"));
    if let Err(error) = result {
        let has_cause = run.has("short-tombstones") || !run.copies.diverged.borrow().is_empty();
        assert!(has_cause, "Live: a planned promotion fails: {error}");
        return promote_by_force(run).await;
    }
    for partition @ TopicPartition { topic, index } in run.partitions() {
        let request = produce_request(topic, index, one_record(b"late"));
        let response = run.insist("a produce", async |it| {
            it.call_in(run.site().leader(partition).unwrap_or(-1), 9, &request).await
        });
        let code = response.await.responses[0].partition_responses[0].error_code;
        assert!(code != 0, "Gone: both sites take producers: {partition}");
    }
    switch(run).await;
}

/// The active site is lost with the records that are not mirrored, and the other site is promoted by force.
pub async fn lose_site(run: &Run, _: Step) -> Option<()> {
    reunite(run).await;
    promote_by_force(run).await;
    Some(())
}

async fn promote_by_force(run: &Run) {
    run.tell("lose the site, and promote the other one by force");
    // The mirror may be among the first processes that end.
    run.copies.stop_mirror(run);
    sleep(Duration::from_millis(random_u64() % 2 * 500)).await;
    halt(run).await;
    excuse_what_copy_lacks(run).await;
    registry::excuse_what_copy_lacks(run).await;
    run.copies.start_mirror(run);
    let flow = &both_flows(run)[run.active.get()];
    repeat(run, "a forced promotion", async || promote(&run.control, flow, None, &|_| {}).await)
        .await;
    switch(run).await;
}

/// The same, and the lost site is built again with empty disks.
pub async fn rebuild_site(run: &Run, step: Step) -> Option<()> {
    lose_site(run, step).await?;
    run.tell("build the lost site again");
    let lost = run.other_site();
    lost.witness().dismiss();
    for member in &lost.members {
        member.replace_disk(&run.control).await;
    }
    lost.forget_metadata();
    for partition in run.partitions().into_iter().filter(|_| run.active.get() == 1) {
        let place = (partition, LOCAL_GROUP);
        let times = Instant(0)..now();
        run.excuse(Excuse::of_commits(place, "the loss of all disks", ANY_OFFSET, times));
    }
    Some(())
}

/// Looks at the copy before a forced promotion. The promotion must keep all that the copy has, but for its open transactions.
async fn excuse_what_copy_lacks(run: &Run) {
    let name = "a forced promotion";
    for excuse in run.copies.diverged.take() {
        let times = excuse.times.start..now();
        groups::excuse(run, excuse.partition, excuse.name, times.clone());
        run.excuse(Excuse { times, ..excuse });
    }
    let committed = ask_copy(run, "OffsetFetch", async |client| {
        let coordinator = client.coordinator(TRAVELLING_GROUP).await?;
        groups::offsets(run, client, coordinator, TRAVELLING_GROUP).await
    });
    let committed = if run.has("groups") { committed.await } else { groups::Offsets::new() };
    for partition in run.partitions() {
        let stable = offset_of_copy(run, partition, -1, IsolationLevel::ReadCommitted).await;
        let end = offset_of_copy(run, partition, -1, IsolationLevel::ReadUncommitted).await;
        let floors = [
            (Subject::Records, end),
            (Subject::Transactions, stable),
            (Subject::Commits(TRAVELLING_GROUP), committed.get(&partition).copied().unwrap_or(0)),
            // The return moves it back to the fork.
            (Subject::Commits(LOCAL_GROUP), end),
        ];
        for (subject, floor) in floors {
            let excuse = Excuse::of(partition, name, floor..i64::MAX, Instant(0)..now());
            run.excuse(Excuse { subject, ..excuse });
        }
    }
    excuse_records_of_copy(run).await;
    let site = run.other_site();
    let broker = run.other_site().brokers().next().expect("it has one").id;
    for &topic in run.topics.iter().filter(|_| run.has("guests")) {
        if run
            .insist("a login", async |_| {
                guests::may_read(site, broker, guests::READER, topic).await
            })
            .await
        {
            run.ledger.borrow_mut().excuse_reader(topic, guests::READER, name);
        }
    }
}

/// Looks at the copy before a promotion. It keeps the records that DeleteRecords has removed from the original.
async fn excuse_records_of_copy(run: &Run) {
    for partition in run.partitions() {
        let start = offset_of_copy(run, partition, EARLIEST, IsolationLevel::ReadUncommitted).await;
        let name = "a copy has its own log start";
        let excuse = Excuse::of(partition, name, start..i64::MAX, Instant(0)..now());
        run.ledger.borrow_mut().excuse_revival(&excuse);
    }
}

async fn offset_of_copy(
    run: &Run,
    TopicPartition { topic, index }: TopicPartition,
    time: i64,
    level: IsolationLevel,
) -> i64 {
    ask_copy(run, "ListOffsets", async |it| it.visible_offsets(topic, &[index], time, level).await)
        .await[&index]
}

/// Repeats a call to the other site until it succeeds.
async fn ask_copy<T>(
    run: &Run,
    what: &str,
    call: impl AsyncFn(&mut Client) -> Result<T, Error>,
) -> T {
    let addresses = run.other_site().addresses();
    let what = format!("{what} of the copy");
    run.insist(&what, async |_| call(&mut mirrored::client(&addresses)).await).await
}

/// At the end, the clients use the first site. A mirror that may have stopped gets a failover first.
pub async fn come_home(run: &Run) {
    if run.active.get() == 0 && may_stop(run) {
        promote_other_site(run).await;
    }
    if run.active.get() == 1 {
        promote_other_site(run).await;
    }
    if let Some(before) = run.copies.owned.take() {
        assert_eq!(
            owned(run).await,
            before,
            "Kept: a failover has changed the first site's own topic"
        );
    }
}

/// The operator goes on after each plan. Each site has its own ACLs, so a reader whom the plan names beforehand may return.
fn consent(run: &Run, plan: &[Difference]) {
    for row in plan.iter().filter(|row| row.effect != Effect::Changes) {
        run.tell(format_args!(
            "  the plan {} the {} of {}",
            row.effect.name(),
            row.subject,
            row.topic
        ));
        if let Some(&topic) = run.topics.iter().find(|it| **it == row.topic)
            && matches!(&row.subject, plan::Subject::Acl(rule) if rule.to_string().contains(guests::READER))
        {
            run.ledger.borrow_mut().excuse_reader(
                topic,
                guests::READER,
                "the plan has named the ACL",
            );
        }
    }
}

/// Lets the other site catch up, if there is one. A mirror stops at records that were deleted before it read them.
pub async fn catch_up(run: &Run) {
    if run.has("second-site") {
        reunite(run).await;
        until_copied(run).await;
    }
}

async fn switch(run: &Run) {
    reached(Irreversible::Promotion);
    run.active.update(|it| 1 - it);
    run.copies.is_split.set(true);
    run.copies.diverged.take();
    run.site().take_changes();
    run.site().start();
    run.disturbed_at.set(now());
    run.until_calm().await;
    run.kafka.take();
    audit(run).await;
}

/// Starts the other site, and makes it the copy of the active one: `flowstone mirror return`.
async fn reunite(run: &Run) {
    if !run.copies.is_split.get() {
        return;
    }
    run.until_calm().await;
    run.tell("return: the other site becomes the copy");
    let other = run.other_site();
    let began = now();
    run.copies.stop_mirror(run);
    other.start();
    sleep(Duration::from_secs(1)).await;
    while let Err(why) = other.check_settled(&[]) {
        other.start();
        run.wait_again(began, why).await;
    }
    let flows = both_flows(run);
    let flow = &flows[run.active.get()];
    let backwards = &flows[1 - run.active.get()];
    let in_use = run.insist("a survey", async |_| returning(backwards).await).await;
    assert!(in_use.is_empty(), "Kept: a return would replace the topics that are in use");
    let before = values(run, other, "plain").await;
    for topic in run.topics.iter().filter(|_| run.has("early-clients")) {
        _ = mirrored::client(&other.addresses()).call_any(|_| metadata_request(topic)).await;
    }
    if run.has("short-tombstones") {
        run.clients.hold().await;
        until_tombstones_expire(run).await;
    }
    run.copies.start_mirror(run);
    let earlier = forks(run, other);
    repeat(run, "a return", async || return_once(run, flow, other, &earlier).await).await;
    reached(Irreversible::Return);
    run.copies.is_split.set(false);
    until_copied(run).await;
    if run.has("short-tombstones") {
        run.clients.release();
    }
    let after = values(run, other, "plain").await;
    let saved = values(run, other, &fork_topic("plain")).await;
    assert!(
        (&before - &after).is_subset(&saved),
        "Kept: a return has removed records that no fork topic has"
    );
    // A fork begins before the transactions that were open.
    assert!(
        saved.is_disjoint(&after) || run.has("transactions"),
        "Kept: a fork topic has records that were not removed"
    );
}

/// The committed values in all partitions of a topic, if the site has that topic.
async fn values(run: &Run, site: &Site, topic: &str) -> BTreeSet<Bytes> {
    let image = site.image();
    let mut all = BTreeSet::new();
    for (index, _) in image.topics.named(topic).iter().flat_map(|it| it.partitions()) {
        let found = run.insist("a read", async |_| {
            mirrored::read(&mut mirrored::client(&site.addresses()), topic, index).await
        });
        all.extend(found.await.0.into_iter().filter_map(|it| it.value));
    }
    all
}

async fn until_tombstones_expire(run: &Run) {
    for TopicPartition { topic, index } in run.partitions_of("compacted") {
        run.insist("the expiry of tombstones", async |client| {
            let (records, _) = mirrored::read(client, topic, index).await?;
            let tombstone = records.iter().find(|it| it.value.is_none());
            tombstone.map_or(Ok(()), |it| Err(Error::Invalid(format!("{it:?} stays"))))
        })
        .await;
    }
}

/// The name and the id of each fork topic of a site.
fn forks(run: &Run, site: &Site) -> Vec<(String, Uuid)> {
    let image = site.image();
    let fork = |topic: &str| {
        let name = fork_topic(topic);
        let id = image.topics.named(&name)?.id;
        Some((name, id))
    };
    topics(run).into_iter().filter_map(fork).collect()
}

/// One attempt of a return. If it refuses because of one of the `earlier` fork topics, the operator deletes that topic.
async fn return_once(
    run: &Run,
    flow: &Flow<Simulated>,
    site: &Site,
    earlier: &[(String, Uuid)],
) -> Result<(), Error> {
    let result = Box::pin(give_back(flow, &|plan| consent(run, plan))).await;
    let Err(error) = result else { return Ok(()) };
    for (name, id) in earlier {
        if error.to_string().contains(&format!("{name} has the records of an earlier fork")) {
            run.tell(format_args!("delete {name}"));
            delete_topic(&mut mirrored::client(&site.addresses()), name, *id).await?;
        }
    }
    Err(error)
}

/// Waits until the other site has what the active one has now.
async fn until_copied(run: &Run) {
    for partition in run.partitions().into_iter().chain(run.has(registry::ROW).then_some(SCHEMAS)) {
        let TopicPartition { topic, index } = partition;
        let end = run.insist("ListOffsets", async |it| it.offsets(topic, &[index], -1).await).await
            [&index];
        ask_copy(run, "the mirroring", async |client| {
            let copied = client.offsets(topic, &[index], -1).await?[&index];
            let lag = || Error::Invalid(format!("{partition} has {copied} of {end} records"));
            (copied >= end).then_some(()).ok_or_else(lag)
        })
        .await;
    }
}

/// Waits until `flowstone mirror status` shows no lag and `verify` finds no difference. The copy must have everything then.
pub async fn judge_mirror(run: &Run) {
    if !run.has("second-site") || run.copies.is_split.get() {
        return;
    }
    let flow = &both_flows(run)[run.active.get()];
    run.insist("mirror status or verify", async |_| report_equal(flow).await).await;
    for partition in run.partitions() {
        let log =
            ask_copy(run, "a read", async |it| read_log(run, it, partition.topic, partition).await)
                .await;
        let dishonest = |why| format!("Honest: the mirror reports an equal copy: {why}");
        run.judge(|ledger| ledger.judge_copy(partition, &log).map_err(dishonest));
    }
}

/// Interrupts a command at a random moment, and then repeats it until it succeeds.
async fn repeat(run: &Run, what: &str, command: impl AsyncFn() -> Result<(), Error>) {
    let limit = Duration::from_millis(random_u64() % (50 << (random_u64() % 6)));
    if deadline(now().after(limit), Box::pin(command())).await != Some(Ok(())) {
        sleep(TICK).await;
        run.insist(what, async |_| command().await).await;
    }
}
