//! Records of the cluster's own topics in words: the metadata log, `__consumer_offsets` and `__transaction_state`.

use std::collections::BTreeMap;

use bytes::Bytes;
use clap::ValueEnum;
use flowstone_batch::{ControlType, EndTxnMarker, Record};
use flowstone_coordinators::{
    ConsumerGroupCurrentMemberAssignmentValue as Current,
    ConsumerGroupMemberMetadataValue as Member, ConsumerGroupMetadataValue as Epoch,
    ConsumerGroupRegularExpressionValue as Regex,
    ConsumerGroupTargetAssignmentMemberValue as Target,
    ConsumerGroupTargetAssignmentMetadataValue as TargetEpoch, EntryKey, GroupMetadataKey,
    GroupMetadataValue, OffsetCommitKey, OffsetCommitValue,
    ShareGroupCurrentMemberAssignmentValue as ShareCurrent,
    ShareGroupMemberMetadataValue as ShareMember, ShareGroupMetadataValue as ShareEpoch,
    ShareGroupStatePartitionMetadataValue as ShareTopics,
    ShareGroupTargetAssignmentMemberValue as ShareTarget,
    ShareGroupTargetAssignmentMetadataValue as ShareTargetEpoch,
    StreamsGroupCurrentMemberAssignmentValue as StreamsCurrent,
    StreamsGroupMemberMetadataValue as StreamsMember, StreamsGroupMetadataValue as StreamsEpoch,
};
use flowstone_metadata::MetadataRecord;
use flowstone_metadata::format::METADATA_LOG_DIR;
use flowstone_raft::control::ControlRecord;
use flowstone_schema::{Field, Message};
use flowstone_share::{ShareKey, ShareSnapshotValue, ShareUpdateValue};
use flowstone_transactions::{TransactionLogKey, TransactionLogValue};
use flowstone_wire::messages::streams::{TaskAssignment, Topology};
use serde_json::{Value, json};

use super::json::to_json;
use crate::client::{assigned, subscribed};

/// The record type of a streams group's target epoch. Its value is that of a consumer group.
const STREAMS_TARGET_EPOCH: i16 = 20;

/// How records are told.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Decoder {
    /// Key and value as text
    Text,
    /// Records of the metadata log
    Metadata,
    /// Committed offsets and groups
    Offsets,
    /// The state of share partitions
    ShareState,
    /// States of transactional ids
    Transactions,
}

impl Decoder {
    /// By the name of the partition's directory.
    pub fn of_directory(name: &str) -> Self {
        match flowstone_log::names::parse_partition_dir(name) {
            _ if name == METADATA_LOG_DIR => Self::Metadata,
            Some(("__consumer_offsets", _)) => Self::Offsets,
            Some(("__transaction_state", _)) => Self::Transactions,
            Some((flowstone_types::SHARE_GROUP_STATE, _)) => Self::ShareState,
            _ => Self::Text,
        }
    }

    /// What a record of a data batch says.
    pub fn data(self, record: &Record) -> Result<Value, String> {
        let mut told = match self {
            Self::Text => {
                json!({ "key": text(record.key.as_ref()), "value": text(record.value.as_ref()) })
            }
            Self::Metadata => metadata(record.value.as_deref().unwrap_or_default())?,
            Self::Offsets => offsets(record)?,
            Self::ShareState => share_state(record)?,
            Self::Transactions => transaction(record)?,
        };
        if !record.headers.is_empty() {
            let header = |(name, value): (&[u8], Option<&[u8]>)| json!({ "name": escaped(name), "value": value.map(escaped) });
            told["headers"] = record.headers.iter().map(header).collect();
        }
        Ok(told)
    }
}

/// A metadata record's value.
pub fn metadata(value: &[u8]) -> Result<Value, String> {
    let (record, version) = MetadataRecord::decode(value).map_err(|error| error.to_string())?;
    Ok(json!({ "type": record.name(), "version": version, "fields": to_json(record.view()) }))
}

fn offsets(record: &Record) -> Result<Value, String> {
    let key = record.key.as_deref().unwrap_or_default();
    let (kind, key) = numbered(key).ok_or("a key without a type")?;
    let read = |error: flowstone_schema::DecodeError| error.to_string();
    let (name, key, value) = match kind {
        0 | OffsetCommitKey::KEY => {
            let key = to_json(OffsetCommitKey::decode(0, key).map_err(read)?.view());
            ("OffsetCommit", key, versioned::<OffsetCommitValue>(record.value.as_ref())?)
        }
        GroupMetadataKey::KEY => {
            let key = to_json(GroupMetadataKey::decode(0, key).map_err(read)?.view());
            ("GroupMetadata", key, group(record.value.as_ref())?)
        }
        Epoch::KEY => of_consumers::<GroupMetadataKey, Epoch>(key, record)?,
        Member::KEY => of_consumers::<EntryKey, Member>(key, record)?,
        TargetEpoch::KEY => of_consumers::<GroupMetadataKey, TargetEpoch>(key, record)?,
        Target::KEY => of_consumers::<EntryKey, Target>(key, record)?,
        Current::KEY => of_consumers::<EntryKey, Current>(key, record)?,
        Regex::KEY => of_consumers::<EntryKey, Regex>(key, record)?,
        StreamsEpoch::KEY => of_consumers::<GroupMetadataKey, StreamsEpoch>(key, record)?,
        StreamsMember::KEY => of_consumers::<EntryKey, StreamsMember>(key, record)?,
        StreamsCurrent::KEY => of_consumers::<EntryKey, StreamsCurrent>(key, record)?,
        STREAMS_TARGET_EPOCH => named::<GroupMetadataKey, TargetEpoch>(
            "StreamsGroupTargetAssignmentMetadata",
            key,
            record,
        )?,
        TaskAssignment::KEY => {
            named::<EntryKey, TaskAssignment>("StreamsGroupTargetAssignmentMember", key, record)?
        }
        Topology::KEY => named::<GroupMetadataKey, Topology>("StreamsGroupTopology", key, record)?,
        ShareEpoch::KEY => of_consumers::<GroupMetadataKey, ShareEpoch>(key, record)?,
        ShareMember::KEY => of_consumers::<EntryKey, ShareMember>(key, record)?,
        ShareTargetEpoch::KEY => of_consumers::<GroupMetadataKey, ShareTargetEpoch>(key, record)?,
        ShareTarget::KEY => of_consumers::<EntryKey, ShareTarget>(key, record)?,
        ShareCurrent::KEY => of_consumers::<EntryKey, ShareCurrent>(key, record)?,
        ShareTopics::KEY => of_consumers::<GroupMetadataKey, ShareTopics>(key, record)?,
        other => {
            let (key, value) = (text(record.key.as_ref()), text(record.value.as_ref()));
            return Ok(json!({ "type": format!("type {other}"), "key": key, "value": value }));
        }
    };
    Ok(json!({ "type": name, "key": key, "value": value }))
}

fn share_state(record: &Record) -> Result<Value, String> {
    let (name, key, value) = match numbered(record.key.as_deref().unwrap_or_default()) {
        Some((ShareSnapshotValue::KEY, key)) => {
            of_consumers::<ShareKey, ShareSnapshotValue>(key, record)?
        }
        Some((ShareUpdateValue::KEY, key)) => {
            of_consumers::<ShareKey, ShareUpdateValue>(key, record)?
        }
        _ => return Err("a key of an unknown type".to_owned()),
    };
    Ok(json!({ "type": name, "key": key, "value": value }))
}

/// The name, the key and the value of a group's record.
fn of_consumers<K: Message, V: Message>(
    key: &[u8],
    record: &Record,
) -> Result<(&'static str, Value, Value), String> {
    named::<K, V>(V::NAME.trim_end_matches("Value"), key, record)
}

/// The same for a record whose value has another name here than in Kafka.
fn named<K: Message, V: Message>(
    name: &'static str,
    key: &[u8],
    record: &Record,
) -> Result<(&'static str, Value, Value), String> {
    let key = to_json(K::decode(0, key).map_err(|error| error.to_string())?.view());
    Ok((name, key, versioned::<V>(record.value.as_ref())?))
}

fn transaction(record: &Record) -> Result<Value, String> {
    let key = record.key.as_deref().and_then(numbered).ok_or("a key without a type")?;
    let (TransactionLogKey::KEY, key) = key else { return Decoder::Text.data(record) };
    let (name, key, value) =
        named::<TransactionLogKey, TransactionLogValue>("TransactionLog", key, record)?;
    Ok(json!({ "type": name, "key": key, "value": value }))
}

/// A group's generation, with what consumers tell each other in words.
fn group(value: Option<&Bytes>) -> Result<Value, String> {
    let mut told = versioned::<GroupMetadataValue>(value)?;
    let Some((version, body)) = value.and_then(|value| numbered(value)) else { return Ok(told) };
    let group = GroupMetadataValue::decode(version, body).map_err(|error| error.to_string())?;
    if group.protocol_type == "consumer" {
        for (member, told) in
            group.members.iter().zip(told["members"].as_array_mut().into_iter().flatten())
        {
            if let Some(topics) = subscribed(&member.subscription) {
                told["subscription"] = json!(topics);
            }
            if let Some(partitions) = assigned(&member.assignment) {
                let partitions = partitions.into_iter().collect::<BTreeMap<_, _>>();
                told["assignment"] = json!(partitions);
            }
        }
    }
    Ok(told)
}

/// A value behind its version; null for a tombstone.
fn versioned<M: Message>(value: Option<&Bytes>) -> Result<Value, String> {
    let Some(value) = value else { return Ok(Value::Null) };
    let (version, body) = numbered(value).ok_or("a value without a version")?;
    Ok(to_json(M::decode(version, body).map_err(|error| error.to_string())?.view()))
}

/// What a control record says.
pub fn control(record: &Record, of_quorum: Option<&ControlRecord>) -> Result<Value, String> {
    let kind = ControlType::of(record).map_err(|error| error.to_string())?;
    let Some(kind) = kind else { return Ok(json!({ "type": "unknown control record" })) };
    let name = format!("{kind:?}");
    match kind {
        ControlType::Abort | ControlType::Commit => {
            let marker = EndTxnMarker::parse(record.value.as_deref().unwrap_or_default());
            let epoch = marker.map_err(|error| error.to_string())?.coordinator_epoch;
            Ok(json!({ "type": name, "fields": { "coordinator_epoch": epoch } }))
        }
        _ => Ok(json!({ "type": name, "fields": of_quorum.map(quorum_fields) })),
    }
}

fn quorum_fields(record: &ControlRecord) -> Value {
    to_json(match record {
        ControlRecord::LeaderChange(record) => record.view(),
        ControlRecord::SnapshotHeader(record) => record.view(),
        ControlRecord::SnapshotFooter(record) => record.view(),
        ControlRecord::KraftVersion(record) => record.view(),
        ControlRecord::KraftVoters(record) => record.view(),
        ControlRecord::Other => return json!("Other"),
    })
}

fn numbered(bytes: &[u8]) -> Option<(i16, &[u8])> {
    let (number, rest) = bytes.split_first_chunk()?;
    Some((i16::from_be_bytes(*number), rest))
}

fn text(bytes: Option<&Bytes>) -> Option<String> {
    bytes.map(|bytes| escaped(bytes))
}

/// UTF-8 as it is, other bytes escaped.
fn escaped(bytes: &[u8]) -> String {
    std::str::from_utf8(bytes).map_or_else(|_| bytes.escape_ascii().to_string(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_batch::Headers;
    use flowstone_types::{Offset, Timestamp};

    /// `line` ends with the key and the value in hexadecimal.
    fn decoded(directory: &str, line: &str) -> Value {
        let mut words = line.rsplit(' ').map(|hex| {
            let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
            (0..hex.len()).step_by(2).map(byte).collect::<Bytes>()
        });
        let value = words.next();
        let key = words.next();
        let headers = Headers::default();
        let record = Record { offset: Offset::ZERO, timestamp: Timestamp(0), key, value, headers };
        Decoder::of_directory(directory).data(&record).unwrap()
    }

    #[test]
    fn kafkas_records_of_streams_groups_and_transactions_are_decoded() {
        let groups =
            include_str!("../../../../../node/rules/coordinators/tests/golden/kafka-4.3.1.txt");
        let lines = groups.lines().filter(|line| line.starts_with("streams-"));
        let all: Vec<_> = lines.map(|line| decoded("__consumer_offsets-0", line)).collect();
        assert!(all.iter().all(|it| it["type"].as_str().unwrap().starts_with("StreamsGroup")));
        assert_eq!(all[1]["value"]["subtopologies"][0]["source_topics"], json!(["t"]));
        let states =
            include_str!("../../../../../node/rules/transactions/tests/golden/kafka-4.3.1.txt");
        let first = decoded("__transaction_state-0", states.lines().next().unwrap());
        assert_eq!(first["key"]["transactional_id"], "tx");
    }
}
