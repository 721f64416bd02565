//! The records of MirrorMaker 2's internal topics, byte for byte.

use bytes::BufMut;
use flowstone_client::Outgoing;
use flowstone_types::Timestamp;
use serde_json::{Value, json};

use crate::state::Position;

const CONNECTOR: &str = "MirrorSourceConnector";
const VERSION: i16 = 0;

/// How far a partition is copied. MirrorMaker 2 writes and reads only the source's offset.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Progress {
    /// Where the copy continues in the source.
    pub next: Position,
    /// The target's offset after the last record, or -1.
    pub target_end: i64,
    /// The ids of the topics in the source and in the target.
    pub topic_ids: Option<(String, String)>,
    /// The fingerprint of the field rule. It is empty without a rule.
    pub rule: String,
}

impl Progress {
    /// Its key. Connect finds a key by its bytes, so the order of the fields is Java's.
    pub fn key(alias: &str, topic: &str, partition: i32) -> Vec<u8> {
        let alias = json!(alias);
        let topic = json!(topic);
        format!(r#"["{CONNECTOR}",{{"cluster":{alias},"partition":{partition},"topic":{topic}}}]"#)
            .into()
    }

    /// The topic and the partition of a key, if the key is one of the cluster `alias`.
    pub fn partition_of(alias: &str, key: &[u8]) -> Option<(String, i32)> {
        let key: Value = serde_json::from_slice(key).ok()?;
        let fields =
            key.get(1).filter(|fields| key[0] == CONNECTOR && fields["cluster"] == alias)?;
        Some((fields["topic"].as_str()?.to_owned(), fields["partition"].as_i64()?.try_into().ok()?))
    }

    /// Its value.
    pub fn value(&self) -> Vec<u8> {
        let mut value = json!({ "offset": self.next.offset - 1, "leader_epoch": self.next.epoch, "target_end": self.target_end });
        if let Some((source, target)) = &self.topic_ids {
            (value["source_id"], value["target_id"]) = (json!(source), json!(target));
        }
        if let Some(batch) = self.next.batch {
            value["batch"] = json!(batch);
        }
        if !self.rule.is_empty() {
            value["rule"] = json!(self.rule);
        }
        value.to_string().into()
    }

    /// Reads a value of the mirror or of MirrorMaker 2.
    pub fn parse(value: &[u8]) -> Option<Self> {
        let value: Value = serde_json::from_slice(value).ok()?;
        let text = |name: &str| value[name].as_str().map(str::to_owned);
        let next = Position {
            offset: value["offset"].as_i64()?.checked_add(1)?.max(0),
            epoch: value["leader_epoch"].as_i64().and_then(|it| it.try_into().ok()).unwrap_or(-1),
            batch: value["batch"].as_u64().and_then(|it| it.try_into().ok()),
        };
        Some(Self {
            next,
            target_end: value["target_end"].as_i64().unwrap_or(-1),
            topic_ids: text("source_id").zip(text("target_id")),
            rule: text("rule").unwrap_or_default(),
        })
    }
}

pub fn heartbeat(source: &str, target: &str, now: Timestamp) -> Outgoing {
    let (mut key, mut value) = (Vec::new(), Vec::new());
    put_text(&mut key, source);
    put_text(&mut key, target);
    value.put_i16(VERSION);
    value.put_i64(now.0);
    keyed(key, value, now)
}

/// `topic` is the name in the target.
pub fn checkpoint(
    group: &str,
    (topic, partition): &(String, i32),
    (upstream, downstream): (i64, i64),
    metadata: &str,
    now: Timestamp,
) -> Outgoing {
    let (mut key, mut value) = (Vec::new(), Vec::new());
    put_text(&mut key, group);
    put_text(&mut key, topic);
    key.put_i32(*partition);
    value.put_i16(VERSION);
    value.put_i64(upstream);
    value.put_i64(downstream);
    put_text(&mut value, metadata);
    keyed(key, value, now)
}

pub fn keyed(key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>, now: Timestamp) -> Outgoing {
    let (key, value) = (Some(key.into()), Some(value.into()));
    Outgoing { key, value, headers: Vec::new(), timestamp: now.0 }
}

fn put_text(bytes: &mut Vec<u8>, text: &str) {
    let text = &text[..text.floor_char_boundary(i16::MAX as usize)];
    bytes.put_i16(text.len() as i16);
    bytes.put_slice(text.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_progress_of_mirror_maker_is_read() {
        let key = br#"["MirrorSourceConnector",{"cluster":"A","partition":3,"topic":"t"}]"#;
        assert_eq!(Progress::key("A", "t", 3), key);
        assert_eq!(Progress::partition_of("A", key), Some(("t".to_owned(), 3)));
        assert_eq!(Progress::partition_of("B", key), None);
        let theirs = Progress::parse(br#"{"offset":41}"#).unwrap();
        assert_eq!(
            theirs,
            Progress {
                next: Position::at(42),
                target_end: -1,
                topic_ids: None,
                rule: String::new()
            }
        );
        let ours = Progress {
            next: Position { offset: 42, epoch: 2, batch: Some(7) },
            target_end: 50,
            topic_ids: Some(("a".into(), "b".into())),
            rule: "r".into(),
        };
        assert_eq!(Progress::parse(&ours.value()), Some(ours));
        for other in [&b"null"[..], b"7", b"[1,2]", b"{", br#"{"offset":9223372036854775807}"#] {
            assert_eq!((Progress::parse(other), Progress::partition_of("A", other)), (None, None));
        }
    }

    #[test]
    fn the_progress_of_0_2_0_keeps_its_bytes() {
        let value = br#"{"leader_epoch":2,"offset":41,"rule":"r","source_id":"a","target_end":50,"target_id":"b"}"#;
        let progress = Progress::parse(value).unwrap();
        assert_eq!(progress.next, Position { offset: 42, epoch: 2, batch: None });
        assert_eq!(progress.value(), value);
    }

    #[test]
    fn heartbeats_and_checkpoints_have_mirror_makers_bytes() {
        let beat = heartbeat("A", "B", Timestamp(5));
        assert_eq!(beat.key.unwrap(), b"\0\x01A\0\x01B");
        assert_eq!(beat.value.unwrap(), b"\0\0\0\0\0\0\0\0\0\x05");
        let point = checkpoint("g", &("t".to_owned(), 1), (2, 3), "m", Timestamp(5));
        assert_eq!(point.key.unwrap(), b"\0\x01g\0\x01t\0\0\0\x01");
        assert_eq!(point.value.unwrap(), b"\0\0\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03\0\x01m");
    }
}
