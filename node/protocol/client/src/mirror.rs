//! Flowstone's mirror topics: batches keep the offsets of their source, and producers are refused until the promotion.
//!
//! `source` is any text that identifies the origin of the batches. A topic takes batches from one source only.

use std::collections::BTreeMap;

use bytes::Bytes;
use flowstone_config::Value;
pub use flowstone_config::{MirrorState, REGISTRY_OWNER_KEY as REGISTRY_OWNER};
use flowstone_types::Offset;
pub use flowstone_types::SCHEMAS_TOPIC as SCHEMAS;
use flowstone_wire::messages::ProduceRequest;
use flowstone_wire::messages::produce_request::TopicProduceData;
use flowstone_wire::mirror::{MirrorWrite, SINCE_VERSION};
use flowstone_wire::{ErrorCode, topic_name};

use crate::{Cluster, Configs, Error, IsolationLevel, Network, Topic, check};

/// The timestamp of ListOffsets for the end of a log.
const LATEST: i64 = -1;

/// The source of a topic that `flowstone tiered restore --read-only` has created. A backup or a mirror continues that topic.
pub const FROM_STORE: &str = "tiered storage";

/// Whether the topic with these configs has only the records of a tiered store, and waits for later ones.
pub fn is_from_store(configs: &Configs) -> bool {
    matches!(state_of(configs), (state, FROM_STORE) if !state.is_writable())
}

/// Whether this source is a topic in another cluster, and neither a backup nor a tiered store.
pub fn names_cluster(source: &str) -> bool {
    source.contains('/')
}

/// The configs that make a topic a mirror of `source`. Apache Kafka refuses them, and so does a cluster with an older broker.
pub fn marking(source: &str) -> Configs {
    let configs =
        [(MirrorState::KEY, MirrorState::Following.name()), (MirrorState::SOURCE_KEY, source)];
    configs.map(|(key, value)| (key.to_owned(), value.to_owned())).into()
}

/// The state and the source of a topic with these configs.
pub fn state_of(configs: &Configs) -> (MirrorState, &str) {
    let state = configs.get(MirrorState::KEY).and_then(|text| MirrorState::parse(text.trim()));
    (
        state.unwrap_or(MirrorState::None),
        configs.get(MirrorState::SOURCE_KEY).map_or("", String::as_str),
    )
}

impl<N: Network> Cluster<N> {
    /// Makes an existing topic a mirror topic. The records that it has must be those of the source.
    pub async fn mark_mirror(&mut self, topic: &str, source: &str) -> Result<(), Error> {
        self.alter_topic_configs(topic, &marking(source), &[]).await
    }

    /// Writes whole batches at their own offsets, and waits for all in-sync replicas. Returns the partition's end offset.
    ///
    /// The source has no other batches from offset `from` to the last of these, and the partition must have reached `from`.
    /// So `from` is 0 for the first write, and then the offset that the previous write has returned. Batches below the
    /// partition's end are skipped.
    pub async fn write_mirrored(
        &mut self,
        (topic, partition): (&str, i32),
        source: &str,
        from: i64,
        batches: &Bytes,
    ) -> Result<i64, Error> {
        let write = MirrorWrite::Batches { source: source.to_owned(), from: Offset(from) };
        self.write_until_taken((topic, partition), &write, batches).await
    }

    /// The last stable offset of each partition that has an open transaction.
    pub async fn open_transactions(&mut self, topic: &Topic) -> Result<BTreeMap<i32, i64>, Error> {
        let name = &topic.name;
        let indices = topic.indices();
        let ends = self.offsets(name, &indices, LATEST).await?;
        let mut stable =
            self.visible_offsets(name, &indices, LATEST, IsolationLevel::ReadCommitted).await?;
        stable.retain(|index, offset| ends.get(index).is_some_and(|end| *offset < *end));
        Ok(stable)
    }

    /// A sentence for each partition of a mirror topic whose promotion would abort transactions.
    pub async fn transactions_to_abort(&mut self, topic: &str) -> Result<Vec<String>, Error> {
        let layout = self.topic(topic).await?;
        let sentence = |(index, offset)| {
            format!(
                "{topic}-{index} has open transactions from offset {offset} on. They are aborted, although other partitions may have them as committed"
            )
        };
        Ok(self.open_transactions(&layout).await?.into_iter().map(sentence).collect())
    }

    /// Makes a mirror topic writable, and aborts its open transactions. Returns the offset at which the source's records
    /// end in each partition. After a failure, a second call completes the promotion.
    pub async fn promote(&mut self, topic: &str) -> Result<BTreeMap<i32, i64>, Error> {
        let state = |state: MirrorState| {
            Configs::from([(MirrorState::KEY.to_owned(), state.name().to_owned())])
        };
        if state_of(&self.topic_config(topic).await?.own).0.is_writable() {
            return Err(Error::Invalid(format!("{topic} is not a read-only mirror topic")));
        }
        self.alter_topic_configs(topic, &state(MirrorState::Promoting), &[]).await?;
        let ends = self.forget_source(topic).await?;
        self.alter_topic_configs(topic, &state(MirrorState::Promoted), &[]).await?;
        Ok(ends)
    }

    /// Appends the control records of a promotion to a topic that is `promoting`. Returns the offsets at which they begin.
    pub async fn forget_source(&mut self, topic: &str) -> Result<BTreeMap<i32, i64>, Error> {
        self.forget(topic);
        let mut ends = BTreeMap::new();
        for index in self.topic(topic).await?.indices() {
            ends.insert(index, self.write_promotion((topic, index)).await?);
        }
        Ok(ends)
    }

    /// The same for one partition.
    pub async fn write_promotion(&mut self, to: (&str, i32)) -> Result<i64, Error> {
        self.write_until_taken(to, &MirrorWrite::Promote, &Bytes::new()).await
    }

    async fn write_until_taken(
        &mut self,
        to: (&str, i32),
        write: &MirrorWrite,
        batches: &Bytes,
    ) -> Result<i64, Error> {
        let deadline = self.network().now().after(self.timeout * crate::produce::ATTEMPTS_MAX);
        loop {
            match self.write_once(to, write, batches).await {
                // POLICY_VIOLATION: the leader may not have the topic's latest configs yet.
                Err(error)
                    if (error.may_pass() || error.is(ErrorCode::PolicyViolation))
                        && self.network().now() < deadline =>
                {
                    self.forget(to.0);
                    self.network().sleep(crate::RETRY_EVERY).await;
                }
                done => return done,
            }
        }
    }

    async fn write_once(
        &mut self,
        (topic, index): (&str, i32),
        write: &MirrorWrite,
        batches: &Bytes,
    ) -> Result<i64, Error> {
        let layout = self.topic(topic).await?;
        let leader =
            layout.by_leader(&[index])?.into_keys().next().expect("one partition has one leader");
        self.node(leader).await?.version_in::<ProduceRequest>(SINCE_VERSION..=i16::MAX)?;
        let partition = write.to_partition(index).with_records(Some(batches.clone()));
        let data = TopicProduceData::default().with_partition_data(vec![partition]);
        let request = ProduceRequest::default()
            .with_acks(-1)
            .with_timeout_ms(self.timeout.as_millis() as i32);
        let response = self.call(leader, |version| {
            let by_id = version >= crate::produce::TOPIC_IDS_SINCE;
            request.with_topic_data(vec![if by_id {
                data.with_topic_id(layout.id)
            } else {
                data.with_name(topic_name(topic))
            }])
        });
        let mut answers =
            response.await?.responses.into_iter().flat_map(|it| it.partition_responses);
        let what = || format!("write to mirror topic {topic}-{index}");
        let answer =
            answers.next().ok_or_else(|| Error::Invalid(format!("{} has no answer", what())))?;
        check(what, answer.error_code, answer.error_message.as_deref())?;
        Ok(answer.base_offset)
    }
}
