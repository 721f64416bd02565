//! Turns the data of a scrape into the series that the table of metrics asks for.

use super::{Cluster, OfPartition, OfShard, Scrape};
use crate::cluster::node_apis;
use crate::metrics::text::{QUANTILE_LABELS, QUANTILES, Series};
use crate::metrics::transactions::OfTransactions;
use crate::share::dead_letter_writes::DeadLetterCounts;
use crate::share::figures::OfShares;
use flowstone_base::life::Stage;
use flowstone_base::settings;
use flowstone_metadata::floor::leaves_one_rack;
use flowstone_metadata::{ConfigResource, Image};
use flowstone_quorum::Figures;
use flowstone_quotas::Figures as QuotaFigures;
use flowstone_replicas::replication::broker_address;
use flowstone_replicas::traffic::Totals;
use flowstone_runtime::Space;
use flowstone_shard::connections::client_memory::ClientMemory;
use flowstone_shard::counters::counts::{Counted, Logins, OfApi};
use flowstone_types::NodeId;
use flowstone_wire::{Api, ErrorCode};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

/// These have a series before they happen. A series that begins above 0 has no rate, so the first burst would not show.
const COMMON_PRODUCE_ERRORS: [ErrorCode; 9] = [
    ErrorCode::CorruptMessage,
    ErrorCode::NotLeaderOrFollower,
    ErrorCode::RequestTimedOut,
    ErrorCode::MessageTooLarge,
    ErrorCode::NotEnoughReplicas,
    ErrorCode::TopicAuthorizationFailed,
    ErrorCode::InvalidTimestamp,
    ErrorCode::KafkaStorageError,
    ErrorCode::InvalidRecord,
];

impl Scrape {
    /// One figure of share groups, added up over the shards.
    pub fn shares(&self, of: impl Fn(&OfShares) -> u64) -> u64 {
        self.shards.iter().map(|shard| of(&shard.shares)).sum()
    }

    /// One counter of dead letters for each group.
    pub fn dead_letters(&self, out: &mut Series<'_>, of: impl Fn(&DeadLetterCounts) -> u64) {
        let mut sums = BTreeMap::<&str, u64>::new();
        for (group, counts) in self.shards.iter().flat_map(|shard| &shard.shares.dead_letters) {
            *sums.entry(group).or_default() += of(counts);
        }
        for (group, sum) in sums {
            out.put(&[group], sum);
        }
    }

    /// One figure of transactions, added up over the shards.
    pub fn transactions(&self, of: impl Fn(&OfTransactions) -> u64) -> u64 {
        self.shards.iter().map(|shard| of(&shard.transactions)).sum()
    }

    /// The log directories whose volumes can be read.
    pub fn volumes(&self) -> impl Iterator<Item = (&str, &Space)> {
        self.dirs.iter().filter_map(|dir| Some((dir.path.as_str(), dir.space.as_ref()?)))
    }

    /// The partitions of all shards.
    pub fn partitions(&self) -> impl Iterator<Item = &OfPartition> {
        self.shards.iter().flat_map(|shard| &shard.partitions)
    }

    /// One traffic counter: the total, and by topic.
    pub fn traffic(&self, out: &mut Series<'_>, of: fn(&Totals) -> u64) {
        let by_topic = self.by_topic.get_or_init(|| {
            let mut by_topic: BTreeMap<Arc<str>, Totals> = BTreeMap::new();
            for partition in self.partitions() {
                let totals = by_topic.entry(Arc::clone(&partition.topic)).or_default();
                *totals = totals.plus(partition.traffic);
            }
            for (id, refused) in self.shards.iter().flat_map(|shard| &shard.refused) {
                if let Some(topic) = self.image.topics.with_id(*id) {
                    let totals = by_topic.entry(Arc::clone(&topic.name)).or_default();
                    *totals = totals.plus(*refused);
                }
            }
            by_topic
        });
        out.put(&[""], self.traffic_total(of));
        for (topic, totals) in by_topic {
            out.put(&[topic], of(totals));
        }
    }

    /// The records that do not fit their schemas. Only topics that had some get a series.
    pub fn invalid_records(&self, out: &mut Series<'_>) {
        let mut by_topic: BTreeMap<&str, u64> = BTreeMap::new();
        let all = self.shards.iter().flat_map(|shard| &shard.refused);
        for (id, totals) in all.filter(|(_, totals)| totals.invalid_records > 0) {
            if let Some(topic) = self.image.topics.with_id(*id) {
                *by_topic.entry(&topic.name).or_default() += totals.invalid_records;
            }
        }
        out.put(&[""], self.traffic_total(|totals| totals.invalid_records));
        for (topic, count) in by_topic {
            out.put(&[topic], count);
        }
    }

    /// One traffic counter of all partitions together.
    pub fn traffic_total(&self, of: fn(&Totals) -> u64) -> u64 {
        let apart =
            self.shards.iter().flat_map(|shard| shard.refused.values().chain([&shard.apart]));
        apart.map(of).sum::<u64>()
            + self.partitions().map(|partition| of(&partition.traffic)).sum::<u64>()
    }

    /// One counter of all shards together.
    pub fn sum(&self, of: fn(&OfShard) -> u64) -> u64 {
        self.shards.iter().map(of).sum()
    }

    /// The lag of each follower.
    pub fn lags(&self, out: &mut Series<'_>) {
        for partition in self.partitions() {
            if let Some(lag) = partition.lag {
                out.put(&[&partition.topic, &partition.index.to_string()], lag);
            }
        }
    }

    /// One figure of each log.
    pub fn logs(&self, out: &mut Series<'_>, of: fn(&OfPartition) -> i64) {
        for partition in self.partitions() {
            out.put(&[&partition.topic, &partition.index.to_string()], of(partition));
        }
    }

    /// The damaged segments of each log that has any.
    pub fn damaged_segments(&self, out: &mut Series<'_>) {
        for (topic, index, segments) in self.shards.iter().flat_map(|shard| &shard.damaged) {
            out.put(&[topic, &index.to_string()], segments);
        }
    }

    /// Whether this node leads the partition.
    pub fn leads(&self, partition: &OfPartition) -> bool {
        let topic = self.image.topics.named(&partition.topic);
        let told = topic.and_then(|topic| topic.partition(partition.index));
        told.is_some_and(|told| told.leader == self.node.id)
    }

    /// One figure of each log that this node leads, so that the cluster has each partition once.
    pub fn led_logs(&self, out: &mut Series<'_>, of: fn(&OfPartition) -> i64) {
        for partition in self.partitions().filter(|partition| self.leads(partition)) {
            out.put(&[&partition.topic, &partition.index.to_string()], of(partition));
        }
    }

    /// One figure of each shard.
    pub fn by_shard(&self, out: &mut Series<'_>, of: fn(&OfShard) -> f64) {
        for (index, shard) in self.shards.iter().enumerate() {
            out.put(&[&index.to_string()], of(shard));
        }
    }

    /// The memory of each shard, by use.
    pub fn memory_by_kind(&self, out: &mut Series<'_>) {
        for (index, shard) in self.shards.iter().enumerate() {
            let index = index.to_string();
            let store = &shard.store;
            out.put(&[&index, "tails"], store.tail_bytes);
            out.put(&[&index, "reads"], store.read_bytes);
            out.put(&[&index, "indexes"], store.index_bytes);
            out.put(&[&index, "catalogues"], shard.catalogue_bytes);
            out.put(&[&index, "waiting"], store.waiting_bytes);
            out.put(&[&index, "arriving"], shard.arriving_bytes);
            out.put(&[&index, "requests"], shard.request_bytes);
            out.put(&[&index, "responses"], shard.response_bytes);
            out.put(&[&index, "pinned"], shard.pinned_bytes);
        }
    }

    /// The limits of a shard that has its even part of the memory.
    pub fn memory_limits(&self, out: &mut Series<'_>) {
        let even = ClientMemory::new(self.node.memory.shares);
        out.put(&["store"], self.node.memory.shard_bytes);
        out.put(&["arriving"], even.request_budgets().map(|it| it.limit()).sum::<u64>());
        out.put(&["requests"], even.unanswered.limit());
        out.put(&["responses"], even.response_budgets().iter().map(|it| it.limit()).sum::<u64>());
    }

    /// What was counted under each name.
    fn requests(&self) -> &BTreeMap<&'static str, OfApi> {
        self.requests.get_or_init(|| {
            let mut all: BTreeMap<&str, OfApi> = BTreeMap::new();
            for (counted, of_api) in self.shards.iter().flat_map(|shard| &shard.requests) {
                for name in request_names(*counted) {
                    let sum = all.entry(name);
                    sum.and_modify(|sum| sum.add(of_api)).or_insert_with(|| of_api.clone());
                }
            }
            all
        })
    }

    /// Requests, by API and version.
    pub fn requests_by_version(&self, out: &mut Series<'_>) {
        for (name, of_api) in self.requests() {
            for (version, count) in &of_api.by_version {
                out.put(&[name, &version.to_string()], count);
            }
        }
    }

    /// Returned error codes, by API.
    pub fn requests_by_error(&self, out: &mut Series<'_>) {
        for (name, of_api) in self.requests() {
            for (code, count) in &of_api.by_error {
                let error = ErrorCode::from_number(*code).map_or("UNKNOWN", ErrorCode::name);
                out.put(&[name, error], count);
            }
            let common = COMMON_PRODUCE_ERRORS.iter().filter(|_| *name == "Produce");
            for error in common.filter(|it| !of_api.by_error.contains_key(&(**it as i16))) {
                out.put(&[name, error.name()], 0);
            }
        }
    }

    /// The node's id and roles.
    pub fn node_info(&self, out: &mut Series<'_>) {
        let roles = self.node.config.roles;
        let names = [roles.broker.then_some("broker"), roles.controller.then_some("controller")];
        let names: Vec<&str> = names.into_iter().flatten().collect();
        out.put(&[&self.node.id.to_string(), &names.join(",")], 1);
    }

    /// Latencies of requests, by API.
    pub fn request_times(&self, out: &mut Series<'_>) {
        for (name, of_api) in self.requests() {
            let times = of_api.quantiles_ms(QUANTILES);
            let mut quantiles = [("", 0.0); QUANTILES.len()];
            for (place, pair) in quantiles.iter_mut().zip(QUANTILE_LABELS.into_iter().zip(times)) {
                *place = pair;
            }
            out.summary(&[name], of_api.count(), &quantiles);
        }
    }

    /// One series for each partition with a replica on this node. It is 1 if this node leads the partition and
    /// `is` holds for the number of replicas in sync and `min.insync.replicas`.
    pub fn by_partition(&self, out: &mut Series<'_>, is: fn(usize, usize) -> bool) {
        for topic in self.image.topics.iter() {
            let min_isr = self.min_isr(&topic.name);
            for (index, partition) in topic.partitions() {
                if partition.replicas.contains(&self.node.id) {
                    let is_led = partition.leader == self.node.id;
                    let min_isr = partition.effective_min_isr(min_isr);
                    let holds = is_led && is(partition.isr.len(), min_isr);
                    out.put(&[&topic.name, &index.to_string()], u8::from(holds));
                }
            }
        }
    }

    /// Connections, by listener and shard. A listener without connections is reported as 0.
    pub fn connections_by_listener(&self, out: &mut Series<'_>) {
        for listener in &self.node.listeners {
            for (index, shard) in self.shards.iter().enumerate() {
                let open = shard.connections.get(listener.name).copied().unwrap_or(0);
                out.put(&[listener.name, &index.to_string()], open);
            }
        }
    }

    /// Counts of authentications, by listener and shard.
    pub fn logins(&self, out: &mut Series<'_>, of: fn(Logins) -> u64) {
        for listener in self.node.listeners.iter().filter(|it| it.protocol.has_authentication()) {
            for (index, shard) in self.shards.iter().enumerate() {
                let logins = shard.logins.get(listener.name).copied().unwrap_or_default();
                out.put(&[listener.name, &index.to_string()], of(logins));
            }
        }
    }

    /// The requests with an unsupported version, of all shards together.
    pub fn refused_versions(&self, out: &mut Series<'_>) {
        let mut all = BTreeMap::<(&str, i16), u64>::new();
        for (request, count) in self.shards.iter().flat_map(|shard| &shard.refused_versions) {
            *all.entry(*request).or_default() += count;
        }
        for ((api, version), count) in all {
            out.put(&[api, &version.to_string()], count);
        }
    }

    /// One figure of the clients that have quotas.
    pub fn quotas(&self, out: &mut Series<'_>, of: fn(&QuotaFigures) -> Option<f64>) {
        for used in self.shards.iter().flat_map(|shard| &shard.quotas) {
            if let Some(value) = of(used) {
                out.put(&[used.kind.name(), &used.user, &used.client_id], value);
            }
        }
    }

    /// When the certificate of each listener ends, in seconds since 1970.
    pub fn certificates(&self, out: &mut Series<'_>) {
        for (listener, end) in self.shards.iter().flat_map(|shard| &shard.certificates_end) {
            out.put(&[listener], end.0 / 1000);
        }
    }

    /// Whether the last renewal of each listener's stores has failed.
    pub fn failed_renewals(&self, out: &mut Series<'_>) {
        for shard in &self.shards {
            for (listener, _) in &shard.certificates_end {
                out.put(&[listener], u8::from(shard.failed_renewals.contains(listener)));
            }
        }
    }

    /// The average idle share of the shards.
    pub fn idle_share(&self) -> f64 {
        let sum: f64 = self.shards.iter().map(|shard| shard.idle_share).sum();
        sum / self.shards.len() as f64
    }

    /// Flushes of all shards.
    pub fn flushes(&self) -> u64 {
        self.shards.iter().map(|shard| shard.store.commits.flushes).sum()
    }

    /// One figure of this node's replica of the metadata log. Nothing is written before the log is open.
    pub fn raft<T: Display>(&self, out: &mut Series<'_>, of: impl FnOnce(&Figures) -> T) {
        if let Some(raft) = &self.raft {
            out.put(&[], of(raft));
        }
    }

    /// The same figure, for nodes that are brokers.
    pub fn of_broker<T: Display>(&self, out: &mut Series<'_>, of: impl FnOnce(&Figures) -> T) {
        if self.node.config.roles.broker {
            self.raft(out, of);
        }
    }

    /// One figure of the whole cluster, if this node is the active controller.
    pub fn of_active_controller(&self, out: &mut Series<'_>, figure: usize) {
        if self.quorum.is_some() {
            out.put(&[], figure);
        }
    }

    /// This broker's address and id, if clients are told of it.
    pub fn broker_info(&self, out: &mut Series<'_>) {
        let me = self.node.id;
        let address = broker_address::address(&self.image, me, &self.config.inter_broker_listener);
        if let Some(address) = address.filter(|_| self.image.is_active(me)) {
            out.put(&[&address.to_string(), &me.0.to_string()], 1);
        }
    }

    /// Replicas assigned to this node that cannot be written to.
    pub fn offline_replicas(&self) -> usize {
        let writable = self.partitions().filter(|partition| partition.writable).count();
        self.cluster().replicas.saturating_sub(writable)
    }

    /// Kafka's number for the broker's state.
    pub fn broker_state(&self) -> u8 {
        match self.stage {
            Stage::Starting => 1,
            Stage::Ready => 3,
            Stage::Stopping => 7,
            Stage::Ended => 0,
        }
    }

    /// The counts over the image.
    pub fn cluster(&self) -> &Cluster {
        self.cluster.get_or_init(|| count(&self.image, self.node.id, &|topic| self.min_isr(topic)))
    }

    fn min_isr(&self, topic: &str) -> usize {
        let set = self.image.configs.get(&ConfigResource::topic(topic)).is_some();
        let own = || settings::topic_config(&self.config, &self.image, topic);
        let min = if set { own().min_insync_replicas } else { self.min_isr };
        usize::try_from(min).unwrap_or(0)
    }
}

/// The names under which a request is counted. Kafka counts each fetch a second time, by who sent it.
fn request_names(counted: Counted) -> impl Iterator<Item = &'static str> {
    let by_sender = if counted.is_from_follower { "FetchFollower" } else { "FetchConsumer" };
    let api = Api::from_key(counted.key);
    let of_nodes = || node_apis::of_key(counted.key).map(node_apis::name);
    let name = api.map(|api| api.row().name).or_else(of_nodes);
    name.into_iter().chain((api == Some(Api::Fetch)).then_some(by_sender))
}

fn count(image: &Image, me: NodeId, min_isr: &dyn Fn(&str) -> usize) -> Cluster {
    let mut all = Cluster::default();
    all.active_brokers = image.brokers.keys().filter(|broker| image.is_active(**broker)).count();
    all.fenced_brokers = image.brokers.len() - all.active_brokers;
    for topic in image.topics.iter() {
        let min_isr = min_isr(&topic.name);
        for (_, partition) in topic.partitions() {
            all.partitions += 1;
            all.replicas += usize::from(partition.replicas.contains(&me));
            all.leaderless += usize::from(partition.leader == NodeId::NONE);
            all.imbalanced += usize::from(
                partition
                    .replicas
                    .first()
                    .is_some_and(|first| *first != partition.leader && !image.is_drained(*first)),
            );
            if partition.leader == me {
                let in_sync = partition.isr.len();
                // As in Kafka: more than there are replicas cannot be asked for.
                let min_isr = partition.effective_min_isr(min_isr);
                all.leaders += 1;
                all.under_replicated += usize::from(in_sync < partition.replicas.len());
                all.under_min_isr += usize::from(in_sync < min_isr);
                all.at_min_isr += usize::from(in_sync == min_isr);
                let rack = |node: &NodeId| image.rack(*node);
                all.in_one_rack += usize::from(leaves_one_rack(
                    partition.replicas.iter().map(rack),
                    partition.isr.iter().map(rack),
                ));
            }
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Kafka's `Partition.effectiveMinIsr`.
    #[test]
    fn no_more_replicas_can_be_missing_than_there_are() {
        let image = crate::api::image_with("t", 1);
        let counts = count(&image, NodeId(1), &|_| 2);
        assert_eq!((counts.leaders, counts.under_min_isr, counts.at_min_isr), (1, 0, 1));
    }

    /// The label values that dashboards for Kafka's exporters select.
    #[test]
    fn requests_are_told_as_kafkas_exporters_do() {
        let names = |api: Api, is_from_follower| {
            request_names(Counted { key: api as i16, is_from_follower })
        };
        let registration = Counted { key: 62, is_from_follower: false };
        assert!(request_names(registration).eq(["BrokerRegistration"]));
        assert!(names(Api::Fetch, false).eq(["Fetch", "FetchConsumer"]));
        assert!(names(Api::Fetch, true).eq(["Fetch", "FetchFollower"]));
        assert!(names(Api::Produce, false).eq(["Produce"]));
        assert_eq!(QUANTILE_LABELS, ["0.50", "0.75", "0.95", "0.98", "0.99", "0.999"]);
    }
}
