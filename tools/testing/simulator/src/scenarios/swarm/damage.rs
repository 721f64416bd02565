//! Old records that are damaged on a disk or lost in the tiered store. Each step begins in a calm cluster.

use std::path::{Path, PathBuf};

use flowstone_client::{Error, check};
use flowstone_runtime::{now, random_u64, sleep};
use flowstone_segments::{Part, names};
use flowstone_types::Offset;
use flowstone_wire::ErrorCode;

use super::audit::audit_before_removal;
use super::commands::{configure, expire};
use super::history::Step;
use super::ledger::TopicPartition;
use super::run::Run;
use super::trouble::Trouble;
use super::{UNDISTURBED, consumers, monitor, nodes};
use crate::client::fetch_request;
use crate::scenarios::cluster::Member;

/// One byte of a replica.
struct Place {
    path: PathBuf,
    position: u64,
    byte: u8,
    /// The offset of its batch.
    offset: Offset,
}

/// A byte of an old segment changes, and a consumer asks for its batch. `cluster health` fails until that batch is served again.
pub async fn damage_batch(run: &Run, step: Step) -> Option<()> {
    let step = Step { topic: "plain", ..step };
    let site = run.site();
    let partition = step.partition();
    run.until_calm().await;
    configure(run, step.topic, &[("segment.ms", "1000")]).await;
    sleep(UNDISTURBED).await;
    configure(run, step.topic, &[("segment.ms", "604800000")]).await;
    let member = site.find(step)?;
    let place = old_byte(run, member, partition)?;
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

/// The last byte of any batch that a replica serves from a segment before its active one.
fn old_byte(run: &Run, member: &Member, partition: TopicPartition) -> Option<Place> {
    let start = run.site().replica(partition, member.id)?.start;
    let name = partition.to_string();
    let mut segments = run.control.files(member.machine);
    segments.retain(|path, _| {
        path.parent().is_some_and(|it| it.ends_with(Path::new(&name)))
            && path.extension().is_some_and(|it| it == "log")
    });
    segments.pop_last();
    let mut places = Vec::new();
    for (path, bytes) in &segments {
        for (at, header, batch) in flowstone_batch::batches(bytes).map_while(Result::ok) {
            let last = at + batch.len() - 1;
            let offset = header.base_offset;
            let place =
                Place { path: path.clone(), position: last as u64, byte: bytes[last], offset };
            places.extend((offset >= start).then_some(place));
        }
    }
    let drawn = (random_u64() as usize).checked_rem(places.len())?;
    Some(places.swap_remove(drawn))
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
