//! The small text files of a log directory, in Kafka's formats.

use alloc::borrow::ToOwned;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use core::fmt::Write;
use flowstone_types::{NodeId, Offset, Uuid};

/// A malformed text file. The reader falls back to a safe value, or refuses the file.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CorruptCheckpoint {
    /// The version is unknown. Checkpoints have version 0.
    #[error("unknown version")]
    Version,
    /// A line that does not parse.
    #[error("a line does not parse")]
    Line,
    /// More or fewer entries than the file says.
    #[error("not as many entries as announced")]
    Count,
    /// A required property is missing or malformed.
    #[error("{0} is missing or malformed")]
    Property(&'static str),
}

/// The entries of a checkpoint file. The file has a version line, a count line, and one line for
/// each entry.
pub(crate) struct Lines<'a> {
    lines: core::str::Lines<'a>,
    left: usize,
}

impl<'a> Lines<'a> {
    pub(crate) fn open(text: &'a str) -> Result<Self, CorruptCheckpoint> {
        let mut lines = text.lines();
        if lines.next().map(str::trim) != Some("0") {
            return Err(CorruptCheckpoint::Version);
        }
        let left =
            lines.next().and_then(|n| n.trim().parse().ok()).ok_or(CorruptCheckpoint::Count)?;
        Ok(Self { lines, left })
    }
}

impl<'a> Iterator for Lines<'a> {
    type Item = Result<&'a str, CorruptCheckpoint>;

    fn next(&mut self) -> Option<Self::Item> {
        let line = self.lines.next();
        match (line, self.left) {
            (None, 0) => None,
            (Some(line), 1..) => {
                self.left -= 1;
                Some(Ok(line))
            }
            (None, 1..) | (Some(_), 0) => {
                *self = Self { lines: "".lines(), left: 0 };
                Some(Err(CorruptCheckpoint::Count))
            }
        }
    }
}

/// One offset per partition of a log directory.
pub type Offsets = BTreeMap<(String, i32), Offset>;

/// The text of an offset checkpoint (`recovery-point-`, `log-start-`, `replication-offset-checkpoint`).
pub fn encode_offsets(offsets: &Offsets) -> String {
    let mut text = offsets_head(offsets.len());
    for ((topic, partition), offset) in offsets {
        write_offset(&mut text, topic, *partition, *offset);
    }
    text
}

pub(crate) fn offsets_head(count: usize) -> String {
    format!("0\n{count}\n")
}

pub(crate) fn write_offset(text: &mut String, topic: &str, partition: i32, offset: Offset) {
    let _ = writeln!(text, "{topic} {partition} {offset}");
}

/// Reads an offset checkpoint.
pub fn decode_offsets(text: &str) -> Result<Offsets, CorruptCheckpoint> {
    let mut offsets = Offsets::new();
    for line in Lines::open(text)? {
        let mut words = line?.split_ascii_whitespace();
        let (Some(topic), Some(partition), Some(offset), None) =
            (words.next(), words.next(), words.next(), words.next())
        else {
            return Err(CorruptCheckpoint::Line);
        };
        let partition = partition.parse().map_err(|_| CorruptCheckpoint::Line)?;
        let offset: i64 = offset.parse().map_err(|_| CorruptCheckpoint::Line)?;
        offsets.insert((topic.to_owned(), partition), Offset(offset));
    }
    Ok(offsets)
}

/// The text of `partition.metadata`.
pub fn encode_partition_metadata(topic: Uuid) -> String {
    format!("version: 0\ntopic_id: {topic}")
}

/// The topic id in a `partition.metadata`.
pub fn decode_partition_metadata(text: &str) -> Result<Uuid, CorruptCheckpoint> {
    let mut fields = text.lines().filter_map(|line| line.split_once(": "));
    if fields.next() != Some(("version", "0")) {
        return Err(CorruptCheckpoint::Version);
    }
    match fields.next() {
        Some(("topic_id", id)) => {
            id.trim().parse().map_err(|_| CorruptCheckpoint::Property("topic_id"))
        }
        _ => Err(CorruptCheckpoint::Property("topic_id")),
    }
}

/// The file `meta.properties`, version 1. It names the cluster and the node that own a log
/// directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MetaProperties {
    /// The cluster's id.
    pub cluster_id: String,
    /// The node that formatted the directory.
    pub node_id: NodeId,
    /// The directory's own id (KIP-858); Kafka before 3.7 wrote none.
    pub directory_id: Option<Uuid>,
}

impl MetaProperties {
    /// The file's text.
    pub fn encode(&self) -> String {
        let mut text = format!("cluster.id={}\n", self.cluster_id);
        if let Some(id) = self.directory_id {
            let _ = writeln!(text, "directory.id={id}");
        }
        let _ = write!(text, "node.id={}\nversion=1\n", self.node_id);
        text
    }

    /// Whether a ZooKeeper-mode broker wrote the file. Kafka's migration to KRaft does not change
    /// the file. So the directory is [`NotKraft`] only if its node has no metadata log.
    pub fn began_with_zookeeper(text: &str) -> bool {
        properties(text).get("version").is_some_and(|it| it == "0")
    }

    /// Reads the file. A directory that began with ZooKeeper has version 0.
    pub fn decode(text: &str) -> Result<Self, CorruptCheckpoint> {
        let mut known = properties(text);
        let id_key = match known.get("version").map(String::as_str) {
            Some("0") => "broker.id",
            Some("1") => "node.id",
            _ => return Err(CorruptCheckpoint::Version),
        };
        let node = known.get(id_key).and_then(|id| id.parse().ok());
        let directory_id = match known.get("directory.id") {
            Some(id) => Some(id.parse().map_err(|_| CorruptCheckpoint::Property("directory.id"))?),
            None => None,
        };
        Ok(Self {
            cluster_id: known
                .remove("cluster.id")
                .ok_or(CorruptCheckpoint::Property("cluster.id"))?,
            node_id: NodeId(node.ok_or(CorruptCheckpoint::Property(id_key))?),
            directory_id,
        })
    }
}

/// A log directory whose topics are in ZooKeeper. A node would find no topic for its partitions.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "this is the data of a broker with ZooKeeper. First move its cluster to KRaft with Kafka 3.9, or mirror it (docs/migration.md). \
     If it has moved, and this node has lost its metadata log, write version=1 in this file, and node.id for broker.id"
)]
pub struct NotKraft;

/// Reads Java's properties format. Ids need only the escape `\`.
fn properties(text: &str) -> BTreeMap<&str, String> {
    let lines = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', '!']));
    let pairs = lines.filter_map(|line| line.split_once('='));
    pairs.map(|(key, value)| (key.trim(), value.trim().replace('\\', ""))).collect()
}

/// The text of `.kafka_cleanshutdown` (KIP-966). `broker_epoch` is -1 if the broker has no epoch.
pub fn encode_clean_shutdown(broker_epoch: i64) -> String {
    format!(r#"{{"version":0,"brokerEpoch":{broker_epoch}}}"#)
}

/// The broker epoch in a `.kafka_cleanshutdown`, if it can be read. Earlier builds write
/// `"broker_epoch":"42"`.
pub fn decode_clean_shutdown(text: &str) -> Option<i64> {
    let names = [r#""brokerEpoch""#, r#""broker_epoch""#];
    let (_, value) = names.iter().find_map(|name| text.split_once(name))?;
    let value = value.trim_start().strip_prefix(':')?;
    value.split([',', '}']).next()?.trim().trim_matches('"').parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    #[test]
    fn offset_checkpoints_are_kafkas() {
        let mut offsets = Offsets::new();
        offsets.insert(("b".to_string(), 0), Offset(7));
        offsets.insert(("a".to_string(), 12), Offset(3));
        let text = encode_offsets(&offsets);
        assert_eq!(text, "0\n2\na 12 3\nb 0 7\n");
        assert_eq!(decode_offsets(&text), Ok(offsets));
        for bad in ["", "0\n", "0\n1\n", "0\n1\na 1\n", "0\n1\na 1 2 3\n", "0\n1\na 1 2\nb 1 2\n"] {
            assert!(decode_offsets(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn identities_are_kafkas() {
        let id = Uuid::METADATA_TOPIC;
        let text = encode_partition_metadata(id);
        assert_eq!(text, "version: 0\ntopic_id: AAAAAAAAAAAAAAAAAAAAAQ");
        assert_eq!(decode_partition_metadata(&text), Ok(id));
        assert!(decode_partition_metadata("version: 1\ntopic_id: x").is_err());

        let written_by_kafka = "#\n#Fri Nov 20 10:00:00 UTC 2026\ncluster.id=4L6g3nShT-eMCtK--X86sw\n\
                                directory.id=MkU3OEVBNTcwNTJENDM2Qg\nnode.id=1\nversion=1\n";
        let meta = MetaProperties::decode(written_by_kafka).unwrap();
        assert_eq!((meta.cluster_id.as_str(), meta.node_id), ("4L6g3nShT-eMCtK--X86sw", NodeId(1)));
        assert_eq!(MetaProperties::decode(&meta.encode()), Ok(meta));
        assert!(MetaProperties::decode("version=0\nbroker.id=1\n").is_err());
    }

    #[test]
    fn a_directory_of_zookeeper_is_read_once_its_broker_has_moved_to_kraft() {
        let text = "broker.id=7\ncluster.id=4L6g3nShT-eMCtK--X86sw\nversion=0\n";
        assert_eq!(MetaProperties::decode(text).unwrap().node_id, NodeId(7));
        assert!(MetaProperties::began_with_zookeeper(text));
        assert!(!MetaProperties::began_with_zookeeper("version=1"));
    }

    #[test]
    fn the_clean_shutdown_marker_carries_the_broker_epoch() {
        // As Kafka 4.3.1 writes it.
        assert_eq!(encode_clean_shutdown(14), r#"{"version":0,"brokerEpoch":14}"#);
        for (text, epoch) in [
            (r#"{"version":0,"brokerEpoch":14}"#, Some(14)),
            (r#"{ "brokerEpoch" : -1 , "version" : 0 }"#, Some(-1)),
            (r#"{"version":"0","broker_epoch":"42"}"#, Some(42)), // An earlier build.
            (r#"{"version":0,"brokerEpoch":null}"#, None),
            ("", None),
        ] {
            assert_eq!(decode_clean_shutdown(text), epoch, "{text}");
        }
    }
}
