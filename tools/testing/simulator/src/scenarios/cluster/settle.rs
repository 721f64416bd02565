//! What a cluster must come to once its faults have ended and nothing is written.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_batch::{BatchHeader, ControlType, Record};
use flowstone_metadata::Image;
use flowstone_runtime::sim::Control;
use flowstone_runtime::{now, sleep};
use flowstone_types::{NodeId, Offset, PartitionId, is_compacted_internal_topic};
use flowstone_wire::ErrorCode;

use super::member::Member;
use super::operator::Operator;
use super::witness::Witness;
use crate::client::fetch_request;
use crate::link::Link;
use crate::records::records_of;
use crate::workload::code;

/// How long it may take.
const SETTLES_WITHIN: Duration = Duration::from_mins(1);
/// How often it is looked at.
const LOOK: Duration = Duration::from_millis(100);

/// Waits until every node follows the metadata, no reassignment is under way, and every replica is in sync and has the same
/// bytes as its leader. Replicas of a compacted topic have the same last values.
pub async fn settles(control: &Control, operator: &Operator) {
    let witness = operator.witness();
    let until = now().after(SETTLES_WITHIN);
    let (_, offset) = witness.image();
    loop {
        operator.tidy().await;
        let members = operator.in_service();
        let Err(what) = is_settled(control, &members, witness, offset).await else { return };
        assert!(now() < until, "not settled after {SETTLES_WITHIN:?}: {what}");
        sleep(LOOK).await;
    }
}

async fn is_settled(
    control: &Control,
    members: &[&Member],
    witness: &Witness,
    offset: Offset,
) -> Result<(), String> {
    let (image, _) = witness.image();
    for member in members {
        let id = NodeId(member.id);
        assert!(control.is_running(member.machine), "node {id} has ended");
        if witness.followed_by(id) < offset {
            return Err(format!("node {id} does not follow the metadata log"));
        }
        if member.is_broker() && !image.is_active(id) {
            return Err(format!("broker {id} is fenced"));
        }
    }
    for topic in image.topics.iter() {
        for (index, told) in topic.partitions() {
            let id = PartitionId { topic: topic.id, index };
            let is_moving = !told.adding.is_empty() || !told.removing.is_empty();
            if is_moving || told.isr.len() < told.replicas.len() {
                return Err(format!("{}-{index} is {told:?}", topic.name));
            }
            let states = told.replicas.iter().map(|node| witness.replica(id, *node));
            let states: Option<Vec<_>> = states.collect();
            let states = states.ok_or_else(|| format!("{}-{index} lacks a log", topic.name))?;
            let end = states[0].end;
            if states.iter().any(|it| it.end != end || it.high_watermark != end) {
                return Err(format!("{}-{index} has the replicas {states:?}", topic.name));
            }
            let start = states.iter().map(|it| it.start).max().expect("it has replicas");
            let is_compacted = is_compacted_internal_topic(&topic.name);
            let mut first = None;
            let mut expected = None;
            for member in members.iter().filter(|it| told.replicas.contains(&NodeId(it.id))) {
                let log = read(control, member, &image, id, start, end).await?;
                if is_compacted {
                    // No assertion: a pass may have come between two fetches.
                    let found = table_of(&log);
                    let expected = expected.get_or_insert_with(|| found.clone());
                    if found != *expected {
                        let name = &topic.name;
                        let node = member.id;
                        return Err(format!(
                            "{name}-{index} has {found:?} on node {node}, not {expected:?}"
                        ));
                    }
                    continue;
                }
                let is_equal = *first.get_or_insert_with(|| log.clone()) == log;
                assert!(is_equal, "{}-{index} has other bytes on node {}", topic.name, member.id);
            }
        }
    }
    Ok(())
}

/// The batches that one replica has between two offsets.
pub async fn read(
    control: &Control,
    member: &Member,
    image: &Image,
    id: PartitionId,
    mut from: Offset,
    end: Offset,
) -> Result<Vec<Bytes>, String> {
    let name = &image.topics.with_id(id.topic).expect("it is of this image").name;
    let mut link = Link::new(&Rc::from([member.address(control)]));
    let mut log = Vec::new();
    while from < end {
        let failed =
            |why: &str| format!("node {} at {name}-{}, {from}: {why}", member.id, id.index);
        let request = fetch_request(name, id.index, from.0);
        let response = link.ask(11, &request).await.ok_or_else(|| failed("no answer"))?;
        let answer = &response.responses[0].partitions[0];
        let bytes = answer.records.clone().unwrap_or_default();
        if code(answer.error_code) != ErrorCode::None || bytes.is_empty() {
            return Err(failed(code(answer.error_code).name()));
        }
        for (at, header, batch) in flowstone_batch::batches(&bytes).map_while(Result::ok) {
            if header.base_offset < end {
                log.push(bytes.slice(at..at + batch.len()));
            }
            from = header.last_offset().plus(1);
        }
    }
    Ok(log)
}

/// The last committed value of each key in these batches.
fn table_of(batches: &[Bytes]) -> BTreeMap<Bytes, Bytes> {
    let mut committed = Vec::new();
    let mut open = BTreeMap::<i64, Vec<Record>>::new();
    for batch in batches {
        let header = BatchHeader::parse(batch).expect("a whole batch");
        let read = records_of(batch);
        if header.attributes.is_control() {
            let ended = open.remove(&header.producer_id.0).unwrap_or_default();
            if read.iter().any(|marker| ControlType::of(marker) == Ok(Some(ControlType::Commit))) {
                committed.extend(ended);
            }
        } else if header.attributes.is_transactional() {
            open.entry(header.producer_id.0).or_default().extend(read);
        } else {
            committed.extend(read);
        }
    }
    committed.sort_by_key(|record| record.offset);
    let last: BTreeMap<_, _> = committed.into_iter().map(|it| (it.key, it.value)).collect();
    last.into_iter().filter_map(|(key, value)| Some((key?, value?))).collect()
}
