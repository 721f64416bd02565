//! Disks that are lost or go back in time, and the repairs that the manual has for that.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use flowstone_log::names::STRAY_DIR;
use flowstone_metadata::format::METADATA_LOG_DIR;
use flowstone_metadata::{Image, ResourceKind};
use flowstone_repair::{Backup, Outcome, REPAIR_PENDING_KEY};
use flowstone_runtime::{fs, now, random_u64, sleep};
use flowstone_segments::{Part, names};
use flowstone_types::{Instant, NodeId};
use flowstone_wire::messages::CreateTopicsRequest;
use flowstone_wire::messages::create_topics_request::CreatableTopic;
use flowstone_wire::tiered::RestoreTopic;
use flowstone_wire::topic_name;

use super::audit::audit;
use super::clients::{Producer, Style};
use super::commands::{configure, is_written, local_start};
use super::faults::Harm;
use super::history::Step;
use super::ledger::{ANY_OFFSET, Acks, Excuse};
use super::report::{Irreversible, reached};
use super::run::{Run, TICK};
use super::site::SECOND_DISK;
use super::trouble::Trouble;
use super::{UNDISTURBED, copies, groups, monitor};
use crate::client::alteration;
use crate::scenarios::cluster::repair::{back_up, inspect, install, plan_with_answers};
use crate::scenarios::cluster::{DATA, Member};
use crate::workload::pause;

/// How long nodes get to elect a controller, and to notice that they cannot run.
const START: Duration = Duration::from_secs(6);
/// Here Flowstone is meant to serve less than Apache Kafka, which would use the store's offsets a second time. The manual
/// asks for `flowstone tiered restore` before any client connects. A producer with `acks=0` does not repeat a refused record.
const BEHIND_STORE: &str = "a restored leader refuses acks=0 until `tiered restore` has run";

/// Kills the clients and all nodes of the active site, and ends its faults.
pub async fn halt(run: &Run) {
    let site = run.site();
    site.is_supervised.set(false);
    run.note_trouble(Trouble::Other);
    run.excuse_unreplicated("acks=1 to a broker that fails", Acks::One, None);
    for member in &site.members {
        run.crash(member);
    }
    run.faults.end(run, |_| true);
    run.clients.hold().await;
}

/// Starts the nodes of the active site, in any order and not at once, and then its clients.
async fn resume(run: &Run) {
    start_nodes(run).await;
    run.clients.release();
}

async fn start_nodes(run: &Run) {
    let site = run.site();
    let mut stopped: Vec<_> = site.members.iter().filter(|it| !site.runs(it.id)).collect();
    stopped.sort_by_cached_key(|it| (!it.is_controller(), random_u64()));
    for member in stopped {
        site.boot(member);
        pause(600).await;
    }
    site.start();
    run.disturbed_at.set(now());
    run.until_calm().await;
    run.kafka.take();
}

/// All nodes lose power at once, so `written` topics may lose their ends. No aborted record returns, and no group skips a later record.
pub async fn cut_all_power(run: &Run, step: Step) -> Option<()> {
    let name = "a power failure of all replicas of a written topic";
    let site = run.site();
    run.until_calm().await;
    audit(run).await;
    sleep(UNDISTURBED + step.length.min(START)).await;
    run.tell("cut the power of all nodes");
    site.witness().dismiss();
    site.members.iter().for_each(|member| run.cut_power(member));
    halt(run).await;
    let before = Instant(0)..now();
    let written: Vec<_> =
        run.partitions().into_iter().filter(|it| is_written(run, it.topic)).collect();
    for partition in &written {
        run.excuse(Excuse::of(*partition, name, ANY_OFFSET, before.clone()));
    }
    run.calm_watermarks.take();
    start_nodes(run).await;
    for partition in written {
        let mut producer = Producer::new(run, partition, "audit", Style::AcksAll);
        let began = now();
        while let Err(error) = producer.write().await {
            run.wait_again(began, format!("a write fails: {partition}: {error}")).await;
        }
        let first_new = run.ledger.borrow().last_offset(partition).expect("it is acknowledged");
        groups::judge_not_beyond(run, partition, first_new).await;
        groups::excuse(run, partition, name, before.clone());
    }
    run.clients.release();
    Some(())
}

/// One broker gets an empty disk, while the others are in sync.
pub async fn wipe_broker(run: &Run, step: Step) -> Option<()> {
    let member =
        stop_calmly(run, step, |it| it.is_broker() && run.site().members.len() > 1).await?;
    member.replace_disk(&run.control).await;
    resume(run).await;
    Some(())
}

/// A partition's directory is removed from a stopped broker.
pub async fn remove_directory(run: &Run, step: Step) -> Option<()> {
    let topic = step.topic;
    let is_alone = run.site().members.len() == 1;
    // Without another copy, nothing is left to judge.
    if is_alone && (topic != "tiered" || run.has("transactions")) {
        return None;
    }
    run.until_calm().await;
    let offsets = local_start(run, step.partition()).await..i64::MAX;
    let member = stop_calmly(run, step, Member::is_broker).await?;
    if is_alone {
        let times = Instant(0)..now();
        run.excuse(Excuse::of(step.partition(), "the loss of the only disk", offsets, times));
        run.site().witness().dismiss();
    }
    remove(run, member, Path::new(DATA).join(step.partition().to_string())).await;
    resume(run).await;
    Some(())
}

/// A broker starts without its second disk. After the step's length, it starts again with it.
pub async fn unmount_disk(run: &Run, step: Step) -> Option<()> {
    const AWAY: &str = "/unmounted";
    let member = stop_calmly(run, step, Member::is_broker).await?;
    let rename = async |from: &'static str, to: &'static str| {
        fs::rename(Path::new(from), Path::new(to)).await?;
        fs::sync_dir(Path::new("/")).await
    };
    member.on_disk(&run.control, async move { rename(SECOND_DISK, AWAY).await }).await;
    run.replica_replaced_at.set(now());
    run.faults.begin(run, step, Harm::MissingDisk, Some(member.id));
    run.site().start();
    run.clients.release();
    sleep(step.length).await;
    run.site().is_supervised.set(false);
    run.crash(member);
    member.on_disk(&run.control, async move { rename(AWAY, SECOND_DISK).await }).await;
    run.site().start();
    Some(())
}

/// A remote segment whose records are still on the disks is cut off. Without that second copy, nothing is left to judge.
pub async fn damage_object(run: &Run, _: Step) -> Option<()> {
    const KEY: &str = "local.retention.ms";
    let segments = || -> Vec<String> {
        let objects = run.bucket.objects.borrow();
        objects.keys().filter(|it| it.ends_with(Part::Log.suffix())).cloned().collect()
    };
    run.until_calm().await;
    configure(run, "tiered", &[(KEY, "600000")]).await;
    sleep(5 * TICK).await;
    let earlier = segments();
    sleep(UNDISTURBED).await;
    let key = segments().into_iter().find(|it| !earlier.contains(it));
    if let Some(key) = &key {
        run.tell(format_args!("damage {key}"));
        run.bucket.objects.borrow_mut().entry(key.clone()).and_modify(|object| {
            object.bytes.truncate(random_u64() as usize % object.bytes.len());
        });
    }
    configure(run, "tiered", &[(KEY, "1000")]).await;
    // During an outage, a replica would rely on its earlier check.
    sleep(START).await;
    key.map(drop)
}

/// The disks of the stopped nodes are copied, and are put back after the step's length.
pub async fn restore_disks(run: &Run, step: Step) -> Option<()> {
    halt(run).await;
    restore_snapshots(run, step).await
}

/// The same with snapshots that all disks take at one moment. The tiered store stays as it is.
pub async fn restore_snapshots(run: &Run, step: Step) -> Option<()> {
    let site = run.site();
    let name = "an older copy of the disks";
    let since = now().before(Duration::from_secs(1));
    let copied: Vec<_> =
        run.partitions().into_iter().map(|it| (it, run.replicated_below(it))).collect();
    run.tell("copy all disks");
    let copies: Vec<_> = site.members.iter().map(|it| run.control.image(it.machine)).collect();
    run.excuse_unreplicated(name, Acks::One, None);
    if !site.is_supervised.get() {
        resume(run).await;
    }
    sleep(step.length.min(START)).await;
    run.tell("restore all disks");
    halt(run).await;
    for (partition, copied_below) in copied {
        run.excuse(Excuse::of(partition, name, copied_below..i64::MAX, since..now()));
        groups::excuse(run, partition, name, since..now());
    }
    let last_epoch = run
        .partitions_of("tiered")
        .filter_map(|it| site.partition(it))
        .map(|it| it.leader_epoch.0)
        .max();
    site.witness().dismiss();
    for (member, copy) in site.members.iter().zip(&copies) {
        run.control.insert_disk(member.machine, copy);
        run.control.set_disk_faults(member.machine, site.healthy_disk.clone());
        run.control.set_capacity(member.machine, site.capacity.get());
    }
    site.forget_metadata();
    start_nodes(run).await;
    let started_at = now();
    if run.has("early-clients") {
        run.clients.release();
        sleep(UNDISTURBED).await;
    }
    if let Some(last_epoch) = last_epoch {
        restore_tiered(run, last_epoch).await;
    }
    for partition in run.partitions_of("tiered").filter(|_| run.has("early-clients")) {
        let excuse = Excuse::of(partition, BEHIND_STORE, ANY_OFFSET, started_at..now());
        run.excuse(Excuse { acks: Acks::Zero, ..excuse });
    }
    run.clients.release();
    Some(())
}

/// The steps of `flowstone tiered restore`. The store has no epoch above `last_epoch`.
async fn restore_tiered(run: &Run, last_epoch: i32) {
    let Some(topic_id) = run.site().image().topics.named("tiered").map(|it| it.id) else { return };
    run.tell("let the topic continue behind its store");
    let leader_epoch = last_epoch + 1;
    let partitions = run.partition_counts.borrow()["tiered"];
    let field = RestoreTopic { topic_id, partitions, leader_epoch, ..RestoreTopic::default() };
    let topic = CreatableTopic::default().with_name(topic_name("tiered"));
    let topics = vec![field.add_to(topic.with_replication_factor(-1))];
    let request = CreateTopicsRequest::default().with_topics(topics).with_timeout_ms(1000);
    run.insist("the restore of a tiered topic", async |client| {
        let code = client.call_any(|_| request.clone()).await?.topics[0].error_code;
        flowstone_client::check(|| "tiered".to_owned(), code, None)
    })
    .await;
    sleep(START).await;
    run.bucket.objects.borrow_mut().retain(|key, _| !key.starts_with(names::BROKERS));
    let began = now();
    while run.site().is_tiered("tiered") && !monitor::brokers_hold_store(run).await {
        run.wait_again(began, "a broker cannot take over the store".to_owned()).await;
    }
    run.until_calm().await;
}

/// The voters lose the metadata, but for the active controller of combined nodes. `flowstone metadata recover` follows.
pub async fn lose_quorum(run: &Run, _: Step) -> Option<()> {
    let site = run.site();
    let survivor =
        site.controller().filter(|_| site.members.len() > 1 && !run.faults.has(Harm::Flaky))?;
    // Some broker must have the last changes.
    sleep(Duration::from_millis(300)).await;
    site.brokers().find(|it| run.faults.spare(it.id) && site.image().is_active(NodeId(it.id)))?;
    run.tell("lose the quorum, and recover it");
    halt(run).await;
    for voter in site.voters().filter(|it| !it.is_broker() || it.id != survivor) {
        remove(run, voter, Path::new(DATA).join(METADATA_LOG_DIR)).await;
    }
    repair(run, None, &site.image()).await;
    Some(())
}

/// Two voters start with empty disks while the third is down. The operator repairs the cluster if a node refuses to run.
pub async fn wipe_voters(run: &Run, _: Step) -> Option<()> {
    let site = run.site();
    let wiped: Vec<_> = site.voters().skip(1).collect();
    wiped.first()?;
    run.until_calm().await;
    if !outlives_wipe(run, &wiped) {
        return None;
    }
    run.tell("start two voters with empty disks, and then the other nodes");
    halt(run).await;
    let known = site.image();
    site.witness().dismiss();
    for voter in &wiped {
        voter.replace_disk(&run.control).await;
    }
    // The empty quorum has some elections.
    for _ in 0..=random_u64() % 8 {
        for voter in &wiped {
            run.crash(voter);
            site.boot(voter);
        }
        sleep(START / 2).await;
    }
    // systemd starts a node again that has ended.
    for _ in 0..2 {
        site.members.iter().filter(|it| !site.runs(it.id)).for_each(|it| site.boot(it));
        sleep(START).await;
    }
    if site.members.iter().all(|it| site.runs(it.id)) {
        site.forget_metadata();
        resume(run).await;
        return Some(());
    }
    run.tell("a node has ended: recover the quorum");
    halt(run).await;
    for voter in &wiped {
        remove(run, voter, Path::new(DATA).join(METADATA_LOG_DIR)).await;
    }
    repair(run, None, &known).await;
    Some(())
}

/// Whether the other brokers are certain to keep all records if they are killed, and these nodes lose their disks.
fn outlives_wipe(run: &Run, wiped: &[&Member]) -> bool {
    let is_wiped = |id: &NodeId| wiped.iter().any(|it| it.id == id.0);
    let image = run.site().image();
    copies::topics(run).into_iter().filter_map(|name| image.topics.named(name)).all(|topic| {
        topic.partitions().all(|(_, told)| {
            // As in Kafka, a killed replica with unflushed records is not eligible, and an empty one may lead (KIP-966).
            let may_lead_empty = is_written(run, &topic.name) && told.replicas.iter().any(is_wiped);
            !may_lead_empty && !told.replicas.iter().all(is_wiped)
        })
    })
}

/// Only the tiered store and a backup of the metadata are left. `flowstone metadata restore` follows.
pub async fn lose_all_disks(run: &Run, _: Step) -> Option<()> {
    let site = run.site();
    run.until_calm().await;
    let backup = back_up(&run.control, &site.voters().cloned().collect::<Vec<_>>()).await;
    let mut lost = Vec::new();
    for partition in run.partitions() {
        let start = if partition.topic == "tiered" { local_start(run, partition).await } else { 0 };
        lost.push((partition, start..i64::MAX));
    }
    run.tell("lose all disks");
    halt(run).await;
    for (partition, offsets) in lost {
        let name = "the loss of all disks";
        run.excuse(Excuse::of(partition, name, offsets, Instant(0)..now()));
        groups::excuse(run, partition, name, Instant(0)..now());
    }
    site.witness().dismiss();
    for member in &site.members {
        member.replace_disk(&run.control).await;
    }
    repair(run, Some(&backup), &site.image()).await;
    Some(())
}

/// Inspects all nodes, installs the plan, starts the cluster, and confirms the repair. Asked about a topic, the operator goes by `known`.
async fn repair(run: &Run, backup: Option<&Backup>, known: &Image) {
    let site = run.site();
    let mut states = Vec::new();
    for member in &site.members {
        states.push(inspect(&run.control, member).await);
    }
    let plan = plan_with_answers(backup, &states, &[], known);
    let plan = plan.unwrap_or_else(|error| panic!("Live: a repair has no plan: {error}"));
    for node in
        site.members.iter().filter(|it| it.is_controller() || plan.nodes.contains(&NodeId(it.id)))
    {
        install(&run.control, node, &states, &plan).await;
        if run.has("small-disks") {
            remove_old_metadata_logs(run, node).await;
        }
    }
    reached(Irreversible::MetadataRepair);
    for change in &plan.partitions {
        assert!(change.outcome != Outcome::Undecided, "Live: a repair cannot decide: {change:?}");
    }
    site.forget_metadata();
    resume(run).await;
    let request = alteration((ResourceKind::Broker, ""), REPAIR_PENDING_KEY, None);
    run.insist("the confirmation of a repair", async |client| {
        let code = client.call_any(|_| request.clone()).await?.responses[0].error_code;
        flowstone_client::check(|| "configs".to_owned(), code, None)
    })
    .await;
}

/// A repair keeps the old metadata log until the operator deletes it. A small disk has no space for both logs.
async fn remove_old_metadata_logs(run: &Run, member: &Member) {
    let is_old = |dir: &&Path| {
        let name = dir.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with(METADATA_LOG_DIR) && name.ends_with(STRAY_DIR)
    };
    let files = run.control.image(member.machine).paths();
    let dirs: BTreeSet<_> = files.iter().filter_map(|it| it.parent()).filter(is_old).collect();
    for dir in dirs {
        remove(run, member, dir.to_owned()).await;
    }
}

/// Waits for a calm cluster, and kills the step's node if it `fits`.
async fn stop_calmly(run: &Run, step: Step, fits: impl Fn(&Member) -> bool) -> Option<&Member> {
    run.until_calm().await;
    let member = run.site().find(step).filter(|it| fits(it))?;
    run.tell(format_args!("{} of node {}", step.row.name, member.id));
    run.site().is_supervised.set(false);
    run.note_trouble(Trouble::Other);
    run.excuse_unreplicated("acks=1 to a broker that fails", Acks::One, Some(member.id));
    run.crash(member);
    run.clients.hold().await;
    // The controller has replaced the broker by then.
    sleep(run.history.session() * u32::from(run.site().members.len() > 1)).await;
    Some(member)
}

async fn remove(run: &Run, member: &Member, path: PathBuf) {
    let removal = async move {
        if fs::exists(&path).await? {
            fs::remove_dir_all(&path).await?;
        }
        fs::sync_dir(Path::new(DATA)).await
    };
    member.on_disk(&run.control, removal).await;
}
