//! `flowstone tiered export`: brings `__remote_log_metadata` up to date, because Apache Kafka never lists the store.
//!
//! It writes only the difference, so it may be interrupted and repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::Args;
use flowstone_batch::Codec;
use flowstone_client::NewTopic;
use flowstone_types::{PartitionId, Uuid};
use flowstone_wire::tiered::TieredStatus;
use serde_json::json;

use super::inventory::{Depth, Inventory};
use super::leader::{TieredTopic, find_broker, tiered_topics};
use super::prefixes;
use super::records::{self, COPY_FINISHED, DELETE_FINISHED, DELETE_STARTED, TOPIC};
use super::store::{Store, StoreOption};
use crate::Common;
use crate::client::{
    Acks, Cluster, Fetcher, IsolationLevel, Outgoing, Producer, block_on, clock, read_properties,
    until,
};
use crate::failure::Failure;
use crate::finding::State;
use crate::output::Table;
use crate::survey;

const EXAMPLES: &str = "\
Examples:
  flowstone configs set --topic orders remote.log.copy.disable=true local.retention.ms=-2 local.retention.bytes=-2
  flowstone tiered export -c server.properties

It writes to the topic __remote_log_metadata, and does not change the store. It may be repeated.
If the topic is missing, it is created as the keys rlmm.config.remote.log.metadata.topic.* of the file describe it.";

const NOT_EXPORTED: &str = "Apache Kafka would skip tiered records. Run `flowstone tiered export`";

/// The records in one batch. Most have under 200 bytes.
const RECORDS_AT_ONCE: usize = 200;

/// `flowstone tiered export`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub struct Export {
    #[command(flatten)]
    store: StoreOption,
    /// Write nothing, and fail if Kafka would not know the store as it is
    #[arg(long)]
    check: bool,
}

/// The state of each segment that Kafka knows of one partition.
type States = BTreeMap<Uuid, i8>;

impl Export {
    pub fn run(self, common: &Common) -> anyhow::Result<()> {
        let table = self.store.open(common, async |store, it| self.export(store, it).await)?;
        Ok(table.print(common.json)?)
    }

    async fn export(&self, store: &Store, cluster: &mut Cluster) -> anyhow::Result<Table> {
        store.require_adopted()?;
        let topics = tiered_topics(cluster, &[])?;
        require_no_uploads(cluster, &topics)?;
        let others = prefixes::unknown(store, cluster, &topics).await?;
        if let Some(hidden) = others.findings.iter().find(|it| it.state == State::Unknown) {
            bail!("the export would be incomplete: {}", hidden.found);
        }
        if !cluster.topics().contains_key(TOPIC) {
            ensure!(!self.check, "there is no topic {TOPIC}. {NOT_EXPORTED}");
            block_on(cluster.create_topic(&self.new_topic()?))?;
        }
        let places = cluster.topic_soon(TOPIC)?.indices();
        // This comes before the listings, which then have each segment that Kafka has finished.
        let mut known = read_states(cluster, &places)?;
        let mut producer = block_on(Producer::new(cluster, TOPIC, Acks::All, Codec::None))?;
        let mut table = Table::new(&["topic", "partition", "added", "removed"]);
        for TieredTopic { layout, .. } in &topics {
            for index in layout.indices() {
                let inventory =
                    Inventory::take(store, cluster, layout, index, Depth::Manifests).await?;
                let place = records::place_of(inventory.id, places.len());
                let states = known.remove(&inventory.id);
                let difference =
                    Difference::of(&layout.name, inventory, &states.unwrap_or_default())?;
                let is_due = self.check && !difference.values.is_empty();
                ensure!(!is_due, "{TOPIC} is outdated for {}-{index}. {NOT_EXPORTED}", layout.name);
                for values in difference.values.chunks(RECORDS_AT_ONCE) {
                    let record = Outgoing { timestamp: clock().0, ..Outgoing::default() };
                    let batch = values
                        .iter()
                        .map(|it| Outgoing { value: Some(it.clone()), ..record.clone() });
                    block_on(producer.send(cluster, &BTreeMap::from([(place, batch.collect())])))?;
                }
                table.push([
                    json!(layout.name),
                    json!(index),
                    json!(difference.added),
                    json!(difference.removed),
                ]);
            }
        }
        Ok(table)
    }

    /// The topic as Kafka would create it. Kafka refuses another number of partitions.
    fn new_topic(&self) -> anyhow::Result<NewTopic> {
        let (properties, _) = read_properties(&self.store.config)?;
        let number = |name: &str, default: i16| {
            let key = format!("rlmm.config.remote.log.metadata.topic.{name}");
            let stated = properties
                .iter()
                .rfind(|it| it.key == key)
                .map(|it| it.value.trim().parse::<i16>());
            stated.unwrap_or(Ok(default)).with_context(|| format!("{key} must be a number"))
        };
        let configs =
            [("cleanup.policy", "delete"), ("retention.ms", "-1"), ("retention.bytes", "-1")];
        Ok(NewTopic {
            name: TOPIC.to_owned(),
            partitions: number("num.partitions", 50)?.into(),
            replication_factor: number("replication.factor", 3)?,
            configs: configs.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
        })
    }
}

/// Kafka would not know of a later upload, and the local copy might be deleted.
fn require_no_uploads(cluster: &mut Cluster, topics: &[TieredTopic]) -> anyhow::Result<()> {
    let uploading: Vec<_> =
        topics.iter().filter(|it| !it.is_copy_disabled).map(|it| it.layout.name.as_str()).collect();
    let uploads = |status: Option<TieredStatus>| status.is_some_and(|it| !it.is_read_only);
    if !uploading.is_empty() && find_broker(cluster, Duration::ZERO, uploads)?.is_some() {
        bail!(
            "Apache Kafka would miss later uploads of these topics: {}. First run for each: flowstone configs set --topic TOPIC \
             remote.log.copy.disable=true local.retention.ms=-2 local.retention.bytes=-2",
            uploading.join(", ")
        );
    }
    Ok(())
}

fn read_states(
    cluster: &mut Cluster,
    places: &[i32],
) -> anyhow::Result<BTreeMap<PartitionId, States>> {
    let ends = cluster.offsets(TOPIC, places, survey::END)?;
    let starts = cluster.offsets(TOPIC, places, survey::START)?;
    let mut fetcher = Fetcher::new(TOPIC.to_owned(), starts, IsolationLevel::ReadUncommitted);
    let mut known = BTreeMap::<PartitionId, States>::new();
    loop {
        fetcher.positions.retain(|place, next| ends.get(place).is_some_and(|end| *next < *end));
        if fetcher.positions.is_empty() {
            return Ok(known);
        }
        let fetched = until(cluster.timeout, || {
            Ok(block_on(fetcher.poll(cluster, Duration::from_millis(100), drop))?)
        })?;
        for partition in fetched {
            for record in &partition.records {
                let at = || format!("offset {} of {TOPIC}-{}", record.offset, partition.partition);
                match records::read(record.value.as_deref().unwrap_or_default()).with_context(at)? {
                    Some((id, segment, DELETE_FINISHED)) => {
                        known.entry(id).or_default().remove(&segment)
                    }
                    Some((id, segment, state)) => {
                        known.entry(id).or_default().insert(segment, state)
                    }
                    None => None,
                };
            }
        }
    }
}

/// The records that Kafka lacks for one partition.
#[derive(Default)]
struct Difference {
    values: Vec<Vec<u8>>,
    added: u64,
    removed: u64,
}

impl Difference {
    /// Duplicates are left out: Kafka looks only at the nearest segment that begins before an offset.
    fn of(topic: &str, mut inventory: Inventory, known: &States) -> Result<Self, Failure> {
        let partition = inventory.id;
        let mut difference = Self::default();
        let changed = |id, state| records::changed(topic, partition, id, state, clock());
        let stored: BTreeSet<Uuid> = inventory.segments.iter().map(|it| it.id.id).collect();
        inventory.segments.retain(|it| known.get(&it.id.id) != Some(&DELETE_STARTED));
        inventory.told.tiered_end = inventory.local_start.0;
        let found = inventory.reconcile();
        if let Some(hole) = found.holes.first() {
            return Err(Failure::Damaged(format!(
                "{topic}-{} has no readable segment with offset {}, so the export is incomplete. `flowstone tiered verify` shows why",
                partition.index, hole.start
            )));
        }
        for manifest in found.counted.iter().filter_map(|it| inventory.manifest(it.segment_id())) {
            let id = manifest.metadata.segment.id;
            match known.get(&id) {
                Some(&COPY_FINISHED) => continue,
                Some(_) => {}
                None => difference.values.push(records::added(topic, manifest)),
            }
            difference.values.push(changed(id, COPY_FINISHED));
            difference.added += 1;
        }
        for (id, _) in
            known.iter().filter(|(id, state)| **state == COPY_FINISHED && !stored.contains(*id))
        {
            difference
                .values
                .extend([DELETE_STARTED, DELETE_FINISHED].map(|state| changed(*id, state)));
            difference.removed += 1;
        }
        Ok(difference)
    }
}
