//! Old records that are damaged on a disk or lost in the tiered store. Each step begins in a calm cluster.

use std::path::{Path, PathBuf};
use std::time::Duration;

use flowstone_batch::{BatchHeader, HEADER_LEN};
use flowstone_client::{Error, check};
use flowstone_runtime::{fs, now, random_u64, sleep};
use flowstone_segments::{Part, names};
use flowstone_types::Offset;
use flowstone_wire::ErrorCode;

use super::audit::audit_before_removal;
use super::commands::{configure, expire};
use super::history::{Step, Target};
use super::ledger::TopicPartition;
use super::run::Run;
use super::table::Row;
use super::trouble::Trouble;
use super::{UNDISTURBED, consumers, faults, monitor, nodes};
use crate::client::fetch_request;
use crate::scenarios::cluster::Member;

/// The checksum of a batch covers the bytes from here on.
const CHECKED_FROM: usize = 21;
/// Where the first entry of a transaction index has the offset of its marker.
const MARKER_AT: u64 = 18;
/// A broker that starts usually repairs a lost segment within this time.
const REPAIRED_WITHIN_MS: u64 = 2_000;

/// One byte of a replica.
struct Place {
    path: PathBuf,
    position: u64,
    byte: u8,
    /// The offset of its batch.
    offset: Offset,
}

/// A batch in a segment before the active one.
struct OldBatch {
    path: PathBuf,
    position: usize,
    header: BatchHeader,
    bytes: Vec<u8>,
    /// Whether its segment has no gap before it and after it. Only then does each other base offset contradict the log.
    is_pinned: bool,
}

impl OldBatch {
    fn place(&self, at: usize) -> Place {
        let position = (self.position + at) as u64;
        Place {
            path: self.path.clone(),
            position,
            byte: self.bytes[at],
            offset: self.header.base_offset,
        }
    }
}

/// A byte of an old segment changes, and a consumer asks for its batch. `cluster health` fails until that batch is served again.
pub async fn damage_batch(run: &Run, step: Step) -> Option<()> {
    let step = Step { topic: "plain", ..step };
    let site = run.site();
    let partition = step.partition();
    roll_segments(run, step).await;
    let member = site.find(step)?;
    let batch = old_batch(run, member, partition, site.replica(partition, member.id)?.start)?;
    let place = batch.place(batch.bytes.len() - 1);
    run.tell(format_args!("damage offset {} of {partition} on node {}", place.offset, member.id));
    overwrite(run, member, &place, !place.byte).await;
    let began = now();
    let mut was_healthy = false;
    while let Err(error) = fetch(run, member.id, partition, place.offset).await {
        if error.is(ErrorCode::CorruptMessage) {
            assert!(!was_healthy, "Honest: the cluster reports no damage: {partition}: {error}");
            was_healthy = monitor::is_healthy(run).await;
            if !was_healthy && site.members.len() == 1 {
                run.tell("restore the segment from a copy");
                overwrite(run, member, &place, place.byte).await;
            }
        }
        run.wait_again(began, format!("a damaged batch stops consumers: {error}")).await;
    }
    Some(())
}

/// A bit in the header of an old batch changes.
pub async fn damage_header(run: &Run, step: Step) -> Option<()> {
    require_other_replica(run)?;
    damage_replica(run, step, async |member, start| {
        let batch = old_batch(run, member, step.partition(), start)?;
        // Most bits are under the checksum, so the others are chosen more often.
        let end = if draw(3) == 0 { HEADER_LEN } else { CHECKED_FROM };
        let start = if batch.is_pinned { 0 } else { size_of::<Offset>() };
        let at = start + draw(end - start);
        let place = batch.place(at);
        run.tell(format_args!("damage byte {at} of the batch at offset {}", place.offset));
        run.control.corrupt(
            member.machine,
            &place.path,
            place.position,
            &[place.byte ^ (1 << draw(8))],
        );
        Some(place.offset)
    })
    .await
}

/// An old segment is removed, emptied, or cut within a batch. If all its batches are lost, its transaction index may be lost too.
pub async fn lose_segment(run: &Run, step: Step) -> Option<()> {
    require_other_replica(run)?;
    damage_replica(run, step, async |member, start| {
        let OldBatch { path, position, header, .. } =
            old_batch(run, member, step.partition(), start)?;
        let left = [None, Some(0), Some(position + HEADER_LEN / 2)][draw(3)];
        let aborted = path.with_extension("txnindex");
        let loses_index = left.is_none_or(|it| it == 0) && draw(4) > 0;
        run.tell(format_args!(
            "leave {left:?} bytes of {}, and lose its .txnindex: {loses_index}",
            path.display()
        ));
        let loss = async move {
            if loses_index && fs::exists(&aborted).await? {
                fs::remove_file(&aborted).await?;
            }
            match left {
                Some(left) => {
                    fs::write_atomic(&path, fs::read(&path).await?[..left].to_vec()).await?;
                }
                None => fs::remove_file(&path).await?,
            }
            fs::sync_dir(path.parent().expect("it is in a partition's directory")).await
        };
        member.on_disk(&run.control, loss).await;
        Some(header.base_offset)
    })
    .await
}

/// An entry of a transaction index gets another version, or a marker outside of its segment.
pub async fn damage_transaction_index(run: &Run, step: Step) -> Option<()> {
    damage_replica(run, step, async |member, start| {
        let mut indexes = files_of(run, member, step.partition(), "txnindex");
        indexes.retain(|(_, bytes)| !bytes.is_empty());
        let (path, _) = pick(indexes)?;
        run.tell(format_args!("damage {}", path.display()));
        run.control.corrupt(member.machine, &path, [1, MARKER_AT][draw(2)], &[0x80]);
        Some(start)
    })
    .await
}

/// Runs `damage` with the step's broker and its local start offset, while that broker is stopped. Then reads the offset that `damage`
/// returns, until the broker serves it. If the step is long, the broker loses power at about the time of the repair.
async fn damage_replica(
    run: &Run,
    step: Step,
    damage: impl AsyncFnOnce(&Member, Offset) -> Option<Offset>,
) -> Option<()> {
    let site = run.site();
    let partition = step.partition();
    roll_segments(run, step).await;
    let member = site.find(step)?;
    let start = site.replica(partition, member.id)?.local_start;
    site.is_supervised.set(false);
    nodes::stop(run, member).await;
    run.tell(format_args!("damage {partition} on node {}", member.id));
    let offset = damage(member, start).await;
    site.start();
    run.note_trouble(Trouble::Other);
    if step.length > UNDISTURBED {
        sleep(Duration::from_millis(random_u64() % REPAIRED_WITHIN_MS)).await;
        // The stop has changed the broker's role.
        let row = Row::named("cut-power")?;
        let roles = [Target::Leader, Target::Follower, Target::LastFollower];
        let mut cuts = roles.map(|target| Step { row, target, ..step }).into_iter();
        if let Some(cut) = cuts.find(|cut| site.find(*cut).is_some_and(|it| it.id == member.id)) {
            faults::cut_power(run, cut);
        }
    }
    run.until_calm().await;
    let began = now();
    while let Err(error) = fetch(run, member.id, partition, offset?).await
        && !error.is(ErrorCode::OffsetOutOfRange)
    {
        run.note_trouble(Trouble::Other);
        run.wait_again(began, format!("a damaged replica is not repaired: {error}")).await;
    }
    // A batch with a damaged leader epoch is served before its repair. A leader may have handed over.
    run.note_trouble(Trouble::Other);
    sleep(UNDISTURBED).await;
    run.until_calm().await;
    Some(())
}

/// A repair needs another replica. The second site has none, and serves after its promotion.
fn require_other_replica(run: &Run) -> Option<()> {
    (run.site().members.len() > 1).then_some(())
}

/// Gives the step's topic several segments, in a calm cluster. Only `plain` has none by itself.
async fn roll_segments(run: &Run, step: Step) {
    run.until_calm().await;
    if step.topic == "plain" {
        configure(run, step.topic, &[("segment.ms", "1000")]).await;
        sleep(UNDISTURBED).await;
        configure(run, step.topic, &[("segment.ms", "604800000")]).await;
    }
}

/// The files of a replica with this extension, the oldest first.
fn files_of(
    run: &Run,
    member: &Member,
    partition: TopicPartition,
    extension: &str,
) -> Vec<(PathBuf, Vec<u8>)> {
    let name = partition.to_string();
    let mut files = run.control.files(member.machine);
    files.retain(|path, _| {
        path.parent().is_some_and(|it| it.ends_with(Path::new(&name)))
            && path.extension().is_some_and(|it| it == extension)
    });
    files.into_iter().collect()
}

/// Any batch of a replica from the offset `start` on, in a segment before the active one.
fn old_batch(
    run: &Run,
    member: &Member,
    partition: TopicPartition,
    start: Offset,
) -> Option<OldBatch> {
    let mut segments = files_of(run, member, partition, "log");
    segments.pop();
    let mut found = Vec::new();
    for (path, bytes) in &segments {
        let all: Vec<_> = flowstone_batch::batches(bytes).map_while(Result::ok).collect();
        let continues = |at: usize| {
            let before = at.checked_sub(1).and_then(|before| all.get(before));
            before
                .zip(all.get(at))
                .is_some_and(|(a, b)| a.1.last_offset().plus(1) == b.1.base_offset)
        };
        for (at, (position, header, bytes)) in all.iter().enumerate() {
            found.extend((header.base_offset >= start).then(|| OldBatch {
                path: path.clone(),
                position: *position,
                header: *header,
                bytes: bytes.to_vec(),
                is_pinned: continues(at) && continues(at + 1),
            }));
        }
    }
    pick(found)
}

fn draw(count: usize) -> usize {
    random_u64() as usize % count
}

fn pick<T>(mut all: Vec<T>) -> Option<T> {
    (!all.is_empty()).then(|| all.swap_remove(draw(all.len())))
}

/// Changes a byte while its node is stopped, so that no cache has the former one.
async fn overwrite(run: &Run, member: &Member, place: &Place, byte: u8) {
    run.site().is_supervised.set(false);
    nodes::stop(run, member).await;
    run.control.corrupt(member.machine, &place.path, place.position, &[byte]);
    run.site().start();
    run.until_calm().await;
    run.note_trouble(Trouble::Other);
}

/// The store loses the oldest records, and a consumer asks for them. Local retention goes on, and total retention passes them.
pub async fn lose_object(run: &Run, _: Step) -> Option<()> {
    let site = run.site();
    let partition = TopicPartition::first("tiered");
    run.until_calm().await;
    audit_before_removal(run).await;
    sleep(UNDISTURBED).await;
    run.until_calm().await;
    let state = site.leading_replica(partition).filter(|_| site.is_tiered(partition.topic))?;
    let is_read = consumers::LEVELS.iter().all(|(_, name)| {
        run.clients.positions.borrow().get(&(partition, *name)) >= Some(&state.local_start.0)
    });
    if state.local_start <= state.start || !is_read {
        return None;
    }
    run.tell(format_args!("lose the objects with offset {} of {partition}", state.start));
    let prefix = names::partition_prefix(partition.topic, state.id);
    let oldest = prefix.clone()..names::before_offset(&prefix, state.start.plus(1));
    let is_lost = |key: &String| oldest.contains(key) && key.ends_with(Part::Log.suffix());
    run.bucket.objects.borrow_mut().retain(|key, _| !is_lost(key));
    _ = fetch(run, site.leader(partition)?, partition, state.start).await;
    sleep(UNDISTURBED).await;
    let began = now();
    let end = run.ledger.borrow().last_offset(partition).unwrap_or(0);
    while site.leading_replica(partition).is_none_or(|it| it.local_start.0 < end) {
        run.wait_again(began, format!("local retention has stopped: {partition}")).await;
    }
    expire(run, partition.topic, state.high_watermark).await;
    Some(())
}

/// One attempt to read an offset from a replica.
async fn fetch(run: &Run, broker: i32, partition: TopicPartition, at: Offset) -> Result<(), Error> {
    let request = fetch_request(partition.topic, partition.index, at.0);
    let response = run.client().call_in(broker, 11, &request).await?;
    check(|| partition.to_string(), response.responses[0].partitions[0].error_code, None)
}
