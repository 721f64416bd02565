//! Reads everything as a new client does, and lets the ledger judge it.

use std::time::Duration;

use flowstone_client::Error;
use flowstone_history::RecordId;
use flowstone_mirror::join_all;
use flowstone_runtime::{deadline, now, sleep};

use super::clients::{Producer, Style};
use super::ledger::TopicPartition;
use super::run::{Client, Run};
use super::table::Kind;
use super::{UNDISTURBED, backups, commands, consumers, copies, groups, guests, large, registry};
use crate::scenarios::transactions::mirrored::read;

/// How long one attempt to read a topic may take.
const READ_WITHIN: Duration = Duration::from_secs(20);
/// A fetch gets one remote segment, so a backlog can take minutes. After this time, each progress of the slowest consumer
/// begins the wait anew.
const BACKLOG_AFTER: Duration = Duration::from_secs(50);

/// The end of a run. Each partition takes another record. Then each replica leads once, and must have everything.
pub async fn finish(run: &Run) {
    copies::come_home(run).await;
    audit(run).await;
    large::enlarge_small_disks(run);
    run.clients.is_quiet.set(false);
    join_all(run.partitions().into_iter().map(|it| use_again(run, it)), usize::MAX).await;
    sleep(UNDISTURBED).await;
    run.clients.hold().await;
    copies::judge_mirror(run).await;
    for _ in 0..run.site().brokers().count().min(3) {
        for partition in run.partitions() {
            if commands::prefer_next(run, partition).await.is_some() {
                commands::elect(run, Some(partition)).await;
            }
        }
        judge(run).await;
    }
    if run.has(registry::ROW) {
        registry::judge(run).await;
    }
    backups::restore_elsewhere(run).await;
}

/// Writes to a partition until each consumer has read one of these records, and each group has committed one.
async fn use_again(run: &Run, partition: TopicPartition) {
    let mut began = now();
    let mut producer = Producer::new(run, partition, "audit", Style::AcksAll);
    let mut first = None;
    let mut slowest = None;
    loop {
        let why = if let Err(error) = producer.write().await {
            format!("a write fails: {partition}: {error}")
        } else {
            let ledger = run.ledger.borrow();
            let positions = run.clients.positions.borrow();
            first = first.or(ledger.last_offset(partition));
            let groups = groups::all(run)
                .into_iter()
                .filter(|it| ledger.last_commit((partition, *it)) < first);
            let position = |name| positions.get(&(partition, name)).copied();
            let consumers = consumers::LEVELS.into_iter().map(|(_, name)| name);
            let consumers = consumers.filter(|it| position(*it) <= first);
            let lowest = consumers.clone().filter_map(position).min();
            if std::mem::replace(&mut slowest, lowest) < lowest
                && now().since(began) > BACKLOG_AFTER
            {
                began = now();
            }
            let Some(name) = consumers.chain(groups).next() else { return };
            format!("a consumer makes no progress: {name} in {partition}")
        };
        run.wait_again(began, why).await;
    }
}

/// Stops the clients, and judges the active site.
pub async fn audit(run: &Run) {
    run.clients.hold().await;
    judge(run).await;
    run.clients.release();
}

/// Judges the active site before a command removes records, since its excuse would also cover an earlier loss.
///
/// That waits for the end of all faults. So it plays the rest of each fault again, for the command to meet.
pub async fn audit_before_removal(run: &Run) {
    let remaining = run.faults.remaining_steps();
    run.until_calm().await;
    run.clients.hold().await;
    judge(run).await;
    run.clients.resume();
    // The excuses of these faults must also hold for a new topic of the same name.
    run.calm_watermarks.take();
    for step in remaining {
        if let Kind::Fault(begin) = step.row.kind {
            begin(run, step);
        }
    }
}

/// Judges the active site, whose clients are held.
pub async fn judge(run: &Run) {
    run.disturbed_at.set(now());
    run.until_calm().await;
    for partition in run.partitions() {
        let log = run
            .insist("a read", async |it| read_log(run, it, partition.topic, partition).await)
            .await;
        run.judge(|ledger| ledger.judge_records(partition, &log));
    }
    for &topic in &run.topics {
        guests::judge(run, topic, topic).await;
    }
    for group in groups::all(run) {
        groups::judge(run, group).await;
    }
}

/// One attempt to read the committed records of a partition, or of its copy in the topic `name`. No transaction may be open.
pub async fn read_log(
    run: &Run,
    client: &mut Client,
    name: &str,
    partition: TopicPartition,
) -> Result<Vec<(i64, RecordId)>, Error> {
    let records = match deadline(now().after(READ_WITHIN), read(client, name, partition.index))
        .await
        .transpose()?
    {
        Some((records, true)) => records,
        Some(_) => return Err(Error::Invalid(format!("a transaction stays open in {name}"))),
        None => return Err(Error::Invalid(format!("a consumer does not reach the end of {name}"))),
    };
    let identify = |record| run.judge(|ledger| ledger.identify(partition, record, true));
    Ok(records.iter().map(|it| (it.offset.0, identify(it))).collect())
}
