//! The data of one scrape: figures of each shard, the cluster's image, and the process.

use super::counts::{Counted, Logins, OfApi};
use super::process::{self, Process};
use super::shares::OfShares;
use super::text::Series;
use super::transactions::OfTransactions;
use crate::cluster::node_apis;
use crate::shard::Shard;
use flowstone_base::life::Stage;
use flowstone_base::node::{LISTENER_SHARD, Node};
use flowstone_base::settings;
use flowstone_config::Config;
use flowstone_coordinators::GroupFigures;
use flowstone_host::{Root, is_dir_encrypted};
use flowstone_metadata::{ConfigResource, Image};
use flowstone_quorum::{Figures, MetadataQuorum};
use flowstone_quotas::Figures as QuotaFigures;
use flowstone_raft::QuorumDescription;
use flowstone_replicas::replication::broker_address;
use flowstone_replicas::traffic::Totals;
use flowstone_runtime::{
    Memory, Sent, Space, busy_nanos, memory, now, offload, pinned_bytes, wall_clock,
};
use flowstone_security::policy::decisions;
use flowstone_store::{CleaningUsage, Usage};
use flowstone_types::{NodeId, Offset, Timestamp, Uuid};
use flowstone_wire::{Api, ErrorCode};
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// The quantiles of a summary.
const QUANTILES: [f64; 6] = [0.5, 0.75, 0.95, 0.98, 0.99, 0.999];
/// Written as Kafka's exporters do: the median is "0.50".
const QUANTILE_LABELS: [&str; 6] = ["0.50", "0.75", "0.95", "0.98", "0.99", "0.999"];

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

/// High watermarks, by topic and partition.
pub type ReadableEnds = BTreeMap<Arc<str>, BTreeMap<i32, i64>>;

/// Everything that metrics are read from. It refers to no shard, so that another thread can write the text.
pub struct Scrape {
    /// This node.
    pub node: Arc<Node>,
    /// The image of the cluster.
    pub image: Arc<Image>,
    /// The image holds the metadata log below this offset.
    pub image_offset: Offset,
    /// The metadata quorum, if this node leads it.
    pub quorum: Option<QuorumDescription>,
    /// This node's replica of the metadata log.
    pub raft: Option<Figures>,
    /// The offset below which this node knows the metadata log to be committed.
    pub committed: Offset,
    /// Dynamic broker configs of the image that could not be applied.
    pub metadata_problems: u64,
    /// The shards, by number.
    pub shards: Vec<OfShard>,
    /// Connections that could not be accepted.
    pub accepts_failed: u64,
    /// The audit log, if it is on.
    pub audit: Option<OfAudit>,
    /// The process's I/O buffers.
    pub buffers: Memory,
    /// The process.
    pub process: Process,
    /// The data directories.
    pub dirs: Vec<OfDir>,
    stage: Stage,
    min_isr: i32,
    /// The configuration in force.
    config: Config,
    cluster: OnceCell<Cluster>,
    by_topic: OnceCell<BTreeMap<Arc<str>, Totals>>,
    /// The ends of partitions that other brokers lead, as far as groups of this one have committed offsets there.
    pub ends_elsewhere: ReadableEnds,
    /// The ends of these partitions and of those that are led here.
    pub readable_ends: OnceCell<ReadableEnds>,
    requests: OnceCell<BTreeMap<&'static str, OfApi>>,
}

/// One shard's figures.
pub struct OfShard {
    /// Time that it worked, in nanoseconds.
    pub busy_nanos: u64,
    /// Jobs in its mailbox.
    pub mailbox_jobs: usize,
    /// Open connections, by listener.
    pub connections: BTreeMap<&'static str, usize>,
    /// Clients that were authenticated, and those that were refused, by listener.
    pub logins: BTreeMap<&'static str, Logins>,
    /// When the certificate of each listener ends. One shard tells it.
    pub certificates_end: Vec<(String, Timestamp)>,
    /// Connections closed or refused because of what their client did.
    pub peer_faults: u64,
    /// What clients were not allowed to do.
    pub denials: u64,
    /// The same, in the last minute.
    pub denials_per_minute: f64,
    /// The decisions of the policy.
    pub policy: decisions::Counts,
    /// What clients with a quota use. One shard tells it.
    quotas: Vec<QuotaFigures>,
    /// Memory and flushes of its store.
    pub store: Usage,
    /// How far its compacted logs are behind.
    pub cleaning: CleaningUsage,
    arriving_bytes: u64,
    request_bytes: u64,
    response_bytes: u64,
    pinned_bytes: usize,
    /// Bytes of the fetch responses that it has sent.
    pub fetched: Sent,
    idle_share: f64,
    /// The groups that it coordinates.
    pub groups: Vec<GroupFigures>,
    /// Its transactions.
    pub transactions: OfTransactions,
    /// Its share partitions.
    pub shares: OfShares,
    /// ISRs of its partitions that have lost replicas.
    pub isr_shrinks: u64,
    /// ISRs that have got replicas back.
    pub isr_expands: u64,
    /// Changes of ISRs that the controller has refused.
    pub isr_refused: u64,
    partitions: Vec<OfPartition>,
    apart: Totals,
    /// The batches that never reached a partition, by topic.
    refused: BTreeMap<Uuid, Totals>,
    requests: BTreeMap<Counted, OfApi>,
}

/// One partition's figures.
pub struct OfPartition {
    /// Its topic,
    pub topic: Arc<str>,
    /// and its number there.
    pub index: i32,
    traffic: Totals,
    /// Whether it can be written to.
    writable: bool,
    /// Bytes of its log.
    pub size: u64,
    /// Log start offset.
    pub start: Offset,
    /// Log end offset.
    pub end: Offset,
    /// Offset up to which consumers may read.
    pub high_watermark: Offset,
    /// Number of segments.
    pub segments: usize,
    /// Records that this replica is behind its leader. `None` if it does not follow.
    pub lag: Option<u64>,
}

/// The audit log.
pub struct OfAudit {
    /// If it has a topic: the lines that wait for it, and those that were dropped.
    pub topic: Option<(u64, u64)>,
    /// The number of its last line.
    pub last: u64,
    /// Events that are missing.
    pub lost: u64,
    /// Writes that failed.
    pub failures: u64,
}

/// A log directory.
pub struct OfDir {
    /// Its path.
    pub path: String,
    /// Whether it is offline.
    pub is_offline: bool,
    /// Its volume. `None` if that cannot be read.
    pub space: Option<Space>,
    /// Whether the disks below it are encrypted. `None` if the kernel does not tell.
    pub is_encrypted: Option<bool>,
}

/// Counts over the cluster's image.
#[derive(Clone, Copy, Default)]
pub struct Cluster {
    /// Brokers that are not fenced.
    pub active_brokers: usize,
    /// Brokers that are fenced.
    pub fenced_brokers: usize,
    /// All partitions.
    pub partitions: usize,
    /// Partitions without a leader.
    pub leaderless: usize,
    /// Partitions whose leader is not their first replica.
    pub imbalanced: usize,
    /// Partitions that this node leads.
    pub leaders: usize,
    /// Partitions led by this node with replicas out of sync.
    pub under_replicated: usize,
    /// Partitions led by this node with fewer replicas in sync than `min.insync.replicas`.
    pub under_min_isr: usize,
    /// Partitions led by this node with exactly `min.insync.replicas` in sync.
    pub at_min_isr: usize,
    /// Partitions with a replica on this node.
    replicas: usize,
}

impl OfShard {
    async fn look(shard: &Shard) -> Self {
        let groups = shard.coordinators.figures().await;
        let transactions = OfTransactions::look(shard).await;
        let partitions = shard.replicas.all();
        let partitions = partitions.iter().map(|partition| OfPartition {
            topic: Arc::clone(&partition.topic),
            index: partition.id.index,
            traffic: partition.traffic.totals(),
            writable: partition.is_writable(),
            size: partition.log.size(),
            start: partition.log.log_start(),
            end: partition.log.log_end(),
            high_watermark: partition.high_watermark(),
            segments: partition.log.segment_count(),
            lag: partition.lag(),
        });
        let changes = &shard.replicas.work.isrs;
        let certificates_end = if shard.index == LISTENER_SHARD {
            shard.security.tls.certificates_end()
        } else {
            Vec::new()
        };
        let mut connections = BTreeMap::new();
        shard.connections.for_each(|connection| {
            *connections.entry(connection.listener).or_default() += 1;
        });
        Self {
            busy_nanos: busy_nanos(),
            mailbox_jobs: shard.mail.queue_depths().nth(shard.index).unwrap_or(0),
            connections,
            logins: shard.metrics.logins(),
            certificates_end,
            peer_faults: shard.peer_log.count(),
            denials: shard.security.denials.rate.total(),
            denials_per_minute: shard.security.denials.rate.rate(now()),
            policy: shard
                .security
                .policy
                .get()
                .map(decisions::Decisions::counts)
                .unwrap_or_default(),
            quotas: shard.quotas.paces.borrow().figures(now()),
            store: shard.store.usage(),
            cleaning: shard.store.cleaning(wall_clock()),
            arriving_bytes: shard.connections.memory.arriving.used(),
            request_bytes: shard.connections.memory.requests.used(),
            response_bytes: shard.connections.memory.responses.used(),
            pinned_bytes: pinned_bytes(),
            fetched: shard.connections.fetched.get(),
            idle_share: shard.metrics.idle_share(),
            groups,
            transactions,
            shares: OfShares::look(&shard.shares),
            isr_shrinks: changes.shrinks.get(),
            isr_expands: changes.expands.get(),
            isr_refused: changes.refused.get(),
            partitions: partitions.collect(),
            apart: shard.metrics.apart(),
            refused: shard.metrics.refused(),
            requests: shard.metrics.requests(),
        }
    }
}

impl Scrape {
    /// One figure of share groups, added up over the shards.
    pub fn shares(&self, of: impl Fn(&OfShares) -> u64) -> u64 {
        self.shards.iter().map(|shard| of(&shard.shares)).sum()
    }

    /// One figure of transactions, added up over the shards.
    pub fn transactions(&self, of: impl Fn(&OfTransactions) -> u64) -> u64 {
        self.shards.iter().map(|shard| of(&shard.transactions)).sum()
    }

    /// Collects the figures of every shard. Runs on the shard that has the controller and the listeners.
    pub async fn gather(shard: &Rc<Shard>) -> Self {
        let shards =
            shard.on_all(|shard: Rc<Shard>| async move { OfShard::look(&shard).await }).await;
        let mut dirs = Vec::new();
        for (dir, volume) in shard.node.dirs.iter().zip(&shard.node.volumes) {
            let (path, space) = (dir.path().display().to_string(), volume.space().await);
            let absolute = std::path::absolute(dir.path());
            let is_encrypted = offload(move || {
                let absolute = absolute.ok()?;
                is_dir_encrypted(&Root(PathBuf::from("/")), absolute.to_str()?).ok()
            });
            let is_encrypted = is_encrypted.await;
            dirs.push(OfDir { path, is_offline: dir.failure().is_some(), space, is_encrypted });
        }
        let (image, image_offset) = shard.view.image_at();
        let quorum = shard.cluster.quorum.replica();
        Self {
            node: Arc::clone(&shard.node),
            image,
            image_offset,
            quorum: quorum.and_then(MetadataQuorum::describe),
            raft: quorum.map(MetadataQuorum::figures),
            committed: quorum.map_or(Offset::ZERO, MetadataQuorum::committed_end),
            metadata_problems: shard.metrics.metadata_problems.get(),
            shards,
            accepts_failed: shard.metrics.accepts_failed.get(),
            audit: shard.security.audit.counts().map(|counts| OfAudit {
                topic: shard.node.config.settings.audit_topic.is_some().then(|| {
                    let waiting =
                        counts.last.load(Relaxed).saturating_sub(counts.copied.load(Relaxed));
                    (waiting, counts.not_copied.load(Relaxed))
                }),
                last: counts.last.load(Relaxed),
                lost: counts.lost.load(Relaxed),
                failures: counts.failures.load(Relaxed),
            }),
            buffers: memory(),
            process: offload(process::look).await,
            dirs,
            stage: shard.life.stage(),
            min_isr: shard.view.config().topic(None).min_insync_replicas,
            config: (*shard.view.config()).clone(),
            cluster: OnceCell::new(),
            by_topic: OnceCell::new(),
            ends_elsewhere: ReadableEnds::new(),
            readable_ends: OnceCell::new(),
            requests: OnceCell::new(),
        }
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
            out.put(&[&index, "indexes"], store.index_bytes);
            out.put(&[&index, "waiting"], store.waiting_bytes);
            out.put(&[&index, "arriving"], shard.arriving_bytes);
            out.put(&[&index, "requests"], shard.request_bytes);
            out.put(&[&index, "responses"], shard.response_bytes);
            out.put(&[&index, "pinned"], shard.pinned_bytes);
        }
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
                    let min_isr = min_isr.min(partition.replicas.len());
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

/// How old the last applied metadata record is. The active controller is never behind.
pub fn metadata_lag_ms(raft: &Figures) -> i64 {
    if raft.is_active { 0 } else { (wall_clock().0 - raft.applied_at.0).max(0) }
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
            all.imbalanced += usize::from(partition.replicas.first() != Some(&partition.leader));
            if partition.leader == me {
                let in_sync = partition.isr.len();
                // As in Kafka: more than there are replicas cannot be asked for.
                let min_isr = min_isr.min(partition.replicas.len());
                all.leaders += 1;
                all.under_replicated += usize::from(in_sync < partition.replicas.len());
                all.under_min_isr += usize::from(in_sync < min_isr);
                all.at_min_isr += usize::from(in_sync == min_isr);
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
