//! The data of one scrape: figures of each shard, the cluster's image, and the process.

mod series;

use super::process::{self, Process};
use super::registry::OfRegistry;
use super::transactions::OfTransactions;
use crate::broker::Broker;
use crate::share::figures::OfShares;
use crate::{disk_encryption, tiered_status};
use flowstone_base::life::Stage;
use flowstone_base::node::{LISTENER_SHARD, Node};
use flowstone_base::remote_counters::ByTopic;
use flowstone_config::Config;
use flowstone_coordinators::GroupFigures;
use flowstone_metadata::Image;
use flowstone_quorum::{Figures, MetadataQuorum};
use flowstone_quotas::Figures as QuotaFigures;
use flowstone_raft::QuorumDescription;
use flowstone_replicas::traffic::Totals;
use flowstone_runtime::{
    Histogram, Memory, Sent, Space, busy_nanos, guarded_clock, loop_delays, memory, now, offload,
    pinned_bytes, wall_clock,
};
use flowstone_security::policy::decisions;
use flowstone_shard::counters::counts::{Counted, Logins, OfApi};
use flowstone_shard::stages::{SlowCounts, Times};
use flowstone_store::{CleaningUsage, Usage};
use flowstone_types::{Offset, Timestamp, Uuid};
use flowstone_wire::tiered::TieredStatus;
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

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
    /// Tiered storage, if this broker has a store.
    pub tiered: Option<TieredStatus>,
    /// The schema registry.
    pub registry: OfRegistry,
    stage: Stage,
    min_isr: i32,
    /// The configuration in force.
    config: Box<Config>,
    cluster: OnceCell<Cluster>,
    by_topic: OnceCell<BTreeMap<Arc<str>, Totals>>,
    /// The ends of partitions that other brokers lead, as far as groups of this one have committed offsets there.
    pub ends_elsewhere: ReadableEnds,
    /// The ends of these partitions and of those that are led here.
    pub readable_ends: OnceCell<ReadableEnds>,
    /// Each group and topic with its lag in seconds.
    pub lag_seconds: Vec<(Arc<str>, Arc<str>, u64)>,
    /// The memory of the coordinators, by kind.
    pub coordinator_memory: [(&'static str, flowstone_state_memory::Usage); 2],
    requests: OnceCell<BTreeMap<&'static str, OfApi>>,
}

/// One shard's figures.
pub struct OfShard {
    /// Time that it worked, in nanoseconds.
    pub busy_nanos: u64,
    /// Messages that it has sent to shards, and received.
    pub messages: u64,
    /// Partitions that it has taken over from other shards.
    pub partitions_moved: u64,
    /// Jobs in its mailbox.
    pub mailbox_jobs: usize,
    /// Open connections, by listener.
    pub connections: BTreeMap<&'static str, usize>,
    /// Clients that were authenticated, and those that were refused, by listener.
    pub logins: BTreeMap<&'static str, Logins>,
    /// When the certificate of each listener ends. One shard tells it.
    pub certificates_end: Vec<(String, Timestamp)>,
    /// The listeners that keep their old stores, because the new ones cannot be used.
    pub failed_renewals: Vec<String>,
    /// Connections closed or refused because of what their client did.
    pub peer_faults: u64,
    /// Requests with an unsupported version, by API and version.
    pub refused_versions: BTreeMap<(&'static str, i16), u64>,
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
    /// The topic, the index and the number of damaged segments of each log that has any.
    damaged: Vec<(Arc<str>, i32, usize)>,
    arriving_bytes: u64,
    request_bytes: u64,
    response_bytes: u64,
    pinned_bytes: usize,
    catalogue_bytes: u64,
    /// Bytes of the fetch responses that it has sent.
    pub fetched: Sent,
    idle_share: f64,
    /// The groups that it coordinates.
    pub groups: Vec<GroupFigures>,
    /// Its work on tiered storage.
    pub remote: ByTopic,
    /// Where its time goes.
    pub stages: Box<OfStages>,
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
    /// Proposals to remove a silent follower from an ISR.
    pub silent_removals: u64,
    /// Replicas that have left their ISR because their disk was slow.
    pub slow_removals: u64,
    /// Leaders that are cut off, and send their clients away.
    pub cut_off: u64,
    /// Its replicas.
    pub partitions: Vec<OfPartition>,
    apart: Totals,
    /// The batches that never reached a partition, by topic.
    refused: BTreeMap<Uuid, Totals>,
    requests: BTreeMap<Counted, OfApi>,
}

/// Where the time of one shard goes.
pub struct OfStages {
    pub times: Times,
    pub slow: SlowCounts,
    pub loop_delays: Histogram,
    /// By the path of the log directory.
    pub commits: Vec<(String, Histogram)>,
}

impl OfStages {
    fn look(shard: &Broker) -> Box<Self> {
        let commits = shard.store.commit_times();
        Box::new(Self {
            times: shard.stages.times(),
            slow: shard.stages.slow_counts(),
            loop_delays: loop_delays(),
            commits: commits
                .map(|(dir, times)| (dir.path().display().to_string(), times))
                .collect(),
        })
    }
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
    /// Partitions led by this node with replicas in several racks, and an ISR in one.
    pub in_one_rack: usize,
    /// Partitions with a replica on this node.
    replicas: usize,
}

impl OfShard {
    async fn look(broker: &Broker) -> Self {
        let groups = broker.coordinators().groups.figures().await;
        let transactions = OfTransactions::look(broker).await;
        let partitions = broker.replicas.all();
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
        let exists = |topic: &str| broker.view.image().topics.named(topic).is_some();
        let remote = broker.replicas.tier.as_ref().map(|tier| tier.counters.by_topic(exists));
        let changes = &broker.replicas.work.isrs;
        let certificates_end = if broker.index == LISTENER_SHARD {
            broker.security.tls.certificates_end()
        } else {
            Vec::new()
        };
        let mut connections = BTreeMap::new();
        broker.connections.for_each(|connection| {
            *connections.entry(connection.listener).or_default() += 1;
        });
        Self {
            busy_nanos: busy_nanos(),
            messages: broker.mail.messages(),
            partitions_moved: broker.metrics.partitions_moved.get(),
            mailbox_jobs: broker.mail.queue_depths().nth(broker.index).unwrap_or(0),
            connections,
            logins: broker.metrics.logins(),
            certificates_end,
            failed_renewals: broker.security.tls.loaded.borrow().failures.keys().cloned().collect(),
            peer_faults: broker.peer_log.count(),
            refused_versions: broker.metrics.refused_versions.borrow().clone(),
            denials: broker.security.denials.rate.total(),
            denials_per_minute: broker.security.denials.rate.rate(now()),
            policy: broker.security.policy.get().map_or_default(decisions::Decisions::counts),
            quotas: broker.quotas.paces.borrow().figures(now()),
            store: broker.store.usage(),
            cleaning: broker.store.cleaning(guarded_clock()),
            damaged: (broker.store.damaged_logs().iter())
                .map(|log| (Arc::clone(log.topic()), log.id().index, log.damage().len()))
                .filter(|(.., segments)| *segments > 0)
                .collect(),
            arriving_bytes: broker.connections.memory.request_bytes(),
            request_bytes: broker.connections.memory.unanswered_bytes(),
            response_bytes: broker.connections.memory.response_bytes(),
            pinned_bytes: pinned_bytes(),
            catalogue_bytes: broker.replicas.tier.as_ref().map_or(0, |tier| tier.catalogue_bytes()),
            fetched: broker.connections.fetched.get(),
            idle_share: broker.metrics.idle_share(),
            groups,
            remote: remote.unwrap_or_default(),
            stages: OfStages::look(broker),
            transactions,
            shares: OfShares::look(broker.shares()),
            isr_shrinks: changes.shrinks.get(),
            isr_expands: changes.expands.get(),
            isr_refused: changes.refused.get(),
            silent_removals: broker.replicas.work.stalls.silent_removals.get(),
            slow_removals: broker.replicas.work.stalls.slow_removals.get(),
            cut_off: broker.replicas.work.stalls.cut_off_leaders.get(),
            partitions: partitions.collect(),
            apart: broker.metrics.apart(),
            refused: broker.metrics.refused(),
            requests: broker.metrics.requests(),
        }
    }
}

impl Scrape {
    /// Collects the figures of every shard. Runs on the shard that has the controller and the listeners.
    pub async fn gather(broker: &Rc<Broker>) -> Self {
        let shards =
            broker.survey(|broker: Rc<Broker>| async move { OfShard::look(&broker).await }).await;
        let mut dirs = Vec::new();
        for (dir, volume) in broker.node.dirs.iter().zip(&broker.node.volumes) {
            let path = dir.path().display().to_string();
            let space = volume.space().await;
            let is_encrypted = disk_encryption::is_encrypted(dir).await;
            dirs.push(OfDir { path, is_offline: dir.failure().is_some(), space, is_encrypted });
        }
        let tiered = tiered_status::gather(broker).await;
        let (image, image_offset) = broker.view.image_at();
        let quorum = broker.quorum().replica();
        Self {
            node: Arc::clone(&broker.node),
            image,
            image_offset,
            quorum: quorum.and_then(MetadataQuorum::describe),
            raft: quorum.map(MetadataQuorum::figures),
            committed: quorum.map_or(Offset::ZERO, MetadataQuorum::committed_end),
            metadata_problems: broker.metrics.metadata_problems.get(),
            shards,
            accepts_failed: broker.metrics.accepts_failed.get(),
            audit: broker.security.audit.counts().map(|counts| OfAudit {
                topic: broker.node.config.settings.audit_topic.is_some().then(|| {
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
            tiered,
            registry: OfRegistry::look(broker),
            stage: broker.life.stage(),
            min_isr: broker.view.config().topic(None).min_insync_replicas,
            config: Box::new((*broker.view.config()).clone()),
            cluster: OnceCell::new(),
            by_topic: OnceCell::new(),
            ends_elsewhere: ReadableEnds::new(),
            readable_ends: OnceCell::new(),
            lag_seconds: Vec::new(),
            coordinator_memory: broker.coordinators().memory.usage(),
            requests: OnceCell::new(),
        }
    }
}

/// How old the last applied metadata record is. The active controller is never behind.
pub fn metadata_lag_ms(raft: &Figures) -> i64 {
    if raft.is_active { 0 } else { (wall_clock().0 - raft.applied_at.0).max(0) }
}
