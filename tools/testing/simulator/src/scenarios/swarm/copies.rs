//! A second copy of the topics: the mirror with its failovers and returns, and the backup with its restores.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use flowstone_backup::{restore, run as backup};
use flowstone_batch::Record;
use flowstone_client::{Error, IsolationLevel};
use flowstone_mirror::verify::verify;
use flowstone_mirror::{Flow, fork_topic, join_all};
use flowstone_plan::{self as plan, Difference, Effect};
use flowstone_protect::Comparison;
use flowstone_runtime::sim::{MachineId, World};
use flowstone_runtime::{deadline, now, random_u64, sleep};
use flowstone_types::{Instant, Uuid};

use super::audit::{audit, read_log};
use super::commands::delete_topic;
use super::consumers::EARLIEST;
use super::disasters::halt;
use super::groups::{self, LOCAL_GROUP, TRAVELLING_GROUP};
use super::guests;
use super::history::Step;
use super::ledger::{Excuse, Subject, TopicPartition};
use super::registry::{self, SCHEMAS};
use super::report::{Irreversible, reached};
use super::run::{Client, Run, TICK};
use super::site::Site;
use crate::client::metadata_request;
use crate::network::Simulated;
use crate::scenarios::transactions::backup::processes::{Bucket, Command, Process};
use crate::scenarios::transactions::failover::{flows, give_back, promote};
use crate::scenarios::transactions::mirrored;

/// How long a planned promotion waits for the copy.
const PROMOTION_WAIT: Duration = Duration::from_secs(30);

pub struct Copies {
    /// The machine of the mirror or of the backup.
    machine: MachineId,
    /// Whether the other site has not returned since the last promotion.
    is_split: Cell<bool>,
    archive: Bucket,
    /// The backup has all that was acknowledged with `acks=all` before this time.
    backed_up_at: Cell<Instant>,
    /// The partitions at that time.
    backed_up: RefCell<Vec<TopicPartition>>,
    restores: Cell<u32>,
}

impl Copies {
    pub fn new(world: &World) -> Self {
        let (is_split, archive, backed_up, restores) = Default::default();
        let (machine, backed_up_at) = (world.machine("copies"), Cell::new(Instant(0)));
        Self { machine, is_split, archive, backed_up_at, backed_up, restores }
    }

    pub fn start_mirror(&self, run: &Run) {
        let flows = Cell::new(Some(both_flows(run)));
        run.control.crash(self.machine);
        run.control.boot(self.machine, 1, move |_| {
            let flows = flows.take().expect("it has one shard");
            async move { panic!("{:?}", join_all(flows.iter().map(Flow::run), 2).await) }
        });
    }

    pub fn stop_mirror(&self, run: &Run) {
        run.control.crash(self.machine);
    }
}

/// The topics that the mirror copies.
fn topics(run: &Run) -> Vec<&'static str> {
    run.topics.iter().copied().chain(run.has(registry::ROW).then_some(SCHEMAS.topic)).collect()
}

/// The flow from each site.
fn both_flows(run: &Run) -> [Flow<Simulated>; 2] {
    let host = Rc::new(mirrored::Process(run.control.clone()));
    let keys = [("topics", &*topics(run).join(",")), ("sync.topic.acls.interval.seconds", "1")];
    let configs = flows(&run.sites[0].addresses(), &run.sites[1].addresses(), &keys);
    configs.map(|config| Flow::new(config, Simulated, Simulated, host.clone()))
}

pub async fn start_mirror(run: &Run) {
    run.copies.start_mirror(run);
    until_copied(run).await;
}

/// A planned promotion of the other site. If it fails, the clients stay.
pub async fn fail_over(run: &Run, _: Step) -> Option<()> {
    reunite(run).await;
    run.clients.hold().await;
    run.until_calm().await;
    excuse_records_of_copy(run).await;
    let flow = &both_flows(run)[run.active.get()];
    let result =
        Box::pin(promote(&run.control, flow, Some(PROMOTION_WAIT), &|plan| consent(run, plan)))
            .await;
    run.tell(format_args!("promote the other site: {result:?}"));
    if result.is_ok() {
        switch(run).await;
    }
    audit(run).await;
    result.ok()
}

/// The active site is lost with the records that are not mirrored, and the other site is promoted by force.
pub async fn lose_site(run: &Run, _: Step) -> Option<()> {
    reunite(run).await;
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
    audit(run).await;
    Some(())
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
    if run.active.get() == 1 {
        run.excuse(Excuse {
            subject: Subject::Commits(LOCAL_GROUP),
            ..Excuse::all("the loss of all disks")
        });
    }
    Some(())
}

/// Looks at the copy before a forced promotion. The promotion must keep all that the copy has, but for its open transactions.
async fn excuse_what_copy_lacks(run: &Run) {
    let name = "a forced promotion";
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
            let (offsets, times) = (floor..i64::MAX, Instant(0)..now());
            run.excuse(Excuse { subject, offsets, times, ..Excuse::of(partition, name) });
        }
    }
    excuse_records_of_copy(run).await;
    let (site, broker) =
        (run.other_site(), run.other_site().brokers().next().expect("it has one").id);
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
        let excuse = Excuse::of(partition, "a copy has its own log start");
        run.ledger.borrow_mut().excuse_revival(&Excuse { offsets: start..i64::MAX, ..excuse });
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
    let (addresses, what) = (run.other_site().addresses(), format!("{what} of the copy"));
    run.insist(&what, async |_| call(&mut mirrored::client(&addresses)).await).await
}

/// At the end, the clients use the first site.
pub async fn come_home(run: &Run) {
    if run.active.get() == 1 {
        let step = run.history.steps[0];
        let is_home = fail_over(run, step).await.is_some();
        assert!(is_home, "Live: the first site cannot take its topics back");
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
    run.site().take_changes();
    run.site().start();
    run.disturbed_at.set(now());
    run.until_calm().await;
    run.kafka.take();
}

/// Starts the other site, and makes it the copy of the active one: `flowstone mirror return`.
async fn reunite(run: &Run) {
    if !run.copies.is_split.get() {
        return;
    }
    run.until_calm().await;
    run.tell("return: the other site becomes the copy");
    let (other, began) = (run.other_site(), now());
    run.copies.stop_mirror(run);
    other.start();
    sleep(Duration::from_secs(1)).await;
    while let Err(why) = other.check_settled(&[]) {
        other.start();
        run.wait_again(began, why).await;
    }
    for topic in run.topics.iter().filter(|_| run.has("early-clients")) {
        _ = mirrored::client(&other.addresses()).call_any(|_| metadata_request(topic)).await;
    }
    run.copies.start_mirror(run);
    let flow = &both_flows(run)[run.active.get()];
    let earlier = forks(run, other);
    repeat(run, "a return", async || return_once(run, flow, other, &earlier).await).await;
    reached(Irreversible::Return);
    run.copies.is_split.set(false);
    until_copied(run).await;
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
        run.judge(|ledger| ledger.judge_copy(partition, &log, Instant::NEVER).map_err(dishonest));
    }
}

async fn report_equal(flow: &Flow<Simulated>) -> Result<(), Error> {
    let (mut source, mut target) = flow.clients();
    let topics = flow.survey(&mut source, &mut target).await?;
    let mut status = flow.status(&mut source, &mut target, &topics).await?;
    flow.find_differences(&topics, &mut status, false).await?;
    if let Some(behind) = status.iter().flatten().find(|it| it.lag() > 0) {
        return Err(Error::Invalid(format!("{behind:?}")));
    }
    for (topic, index) in
        topics.iter().flat_map(|it| it.source.indices().into_iter().map(move |index| (it, index)))
    {
        let compare = |own: &Record, copy: Option<&Record>| {
            Ok(if copy == Some(own) { Comparison::Equal } else { Comparison::Different })
        };
        let found =
            Box::pin(verify(&mut source, &mut target, (topic, index), compare, |_, _| {})).await?;
        if let Some(difference) = found.difference {
            return Err(Error::Invalid(difference));
        }
    }
    Ok(())
}

/// Interrupts a command at a random moment, and then repeats it until it succeeds.
async fn repeat(run: &Run, what: &str, command: impl AsyncFn() -> Result<(), Error>) {
    let limit = Duration::from_millis(random_u64() % (50 << (random_u64() % 6)));
    if deadline(now().after(limit), Box::pin(command())).await != Some(Ok(())) {
        sleep(TICK).await;
        run.insist(what, async |_| command().await).await;
    }
}

/// `flowstone backup run --once`.
pub async fn back_up(run: &Run) {
    run.until_calm().await;
    run.copies.backed_up_at.set(now().before(Duration::from_secs(1)));
    run.copies.backed_up.replace(run.partitions());
    let options = backup::Options { once: true, ..backup::Options::default() };
    run.insist("a backup", async |_| perform(run, Command::Run(options.clone())).await).await;
}

/// `flowstone backup restore --as`, into the cluster of the original.
pub async fn restore_copy(run: &Run, step: Step) -> Option<()> {
    run.copies.restores.update(|it| it + 1);
    let (topic, name) = (step.topic, format!("restored-{}", run.copies.restores.get()));
    run.tell(format_args!("restore {topic} as {name}"));
    let (topics, new_name) = (vec![topic.to_owned()], Some(name.clone()));
    let options =
        restore::Options { topics, new_name, no_groups: true, ..restore::Options::default() };
    run.until_calm().await;
    run.insist("a restore", async |_| perform(run, Command::Restore(options.clone())).await).await;
    let partitions = run.copies.backed_up.borrow().clone();
    for partition in partitions.into_iter().filter(|it| it.topic == topic) {
        let log = run.insist("a read", async |it| read_log(run, it, &name, partition).await).await;
        run.judge(|ledger| ledger.judge_copy(partition, &log, run.copies.backed_up_at.get()));
    }
    guests::judge(run, topic, &name).await;
    Some(())
}

async fn perform(run: &Run, command: Command) -> Result<(), Error> {
    let Copies { machine, archive, .. } = &run.copies;
    let (control, cluster) = (run.control.clone(), run.site().addresses().into());
    let process = Process { control, machine: *machine, cluster, bucket: archive.clone(), command };
    let result = process.boot().await.expect("nothing kills it");
    run.control.ended(*machine).await;
    result.map_err(|error| Error::Invalid(error.to_string()))
}
