//! Reads the state of a stopped node: its metadata, and where each of its logs ends.
//!
//! Invariant: a log ends where the node's next start will find its end. So records count that are only in the journal.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;
use flowstone_config::Config;
use flowstone_log::journal::{FRAME_HEAD_BYTES, Frame, Next, Walk, frame_len};
use flowstone_log::{
    End, Epochs, FileKind, KeptLog, MetaProperties, Offsets, RemotePart, decode_clean_shutdown,
    decode_offsets, decode_partition_metadata, names,
};
use flowstone_metadata::LoadError;
use flowstone_metadata::format::METADATA_LOG_DIR;
use flowstone_raft::QuorumState;
use flowstone_raft::control::VoterEndpoint;
use flowstone_types::{
    CLUSTER_METADATA, CONSUMER_OFFSETS, LeaderEpoch, Offset, SHARE_GROUP_STATE, TRANSACTION_STATE,
    Timestamp, Uuid,
};

use crate::deletions::RETENTION_KEYS;
use crate::disk::{Directory, Disk, DiskError, Segment, segments_from};
use crate::metadata_log;
use crate::restore::UNCLEAN_KEY;
use crate::saved::{InternalTopic, NodeConfig, NodeState, Replica, SegmentSummary, TopicDefault};

/// Why a node cannot be inspected.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InspectError {
    /// A file cannot be read.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// `meta.properties` is missing or damaged.
    #[error(
        "{0} is not formatted. On a new disk, run `flowstone format` with the cluster's id and --no-initial-controllers"
    )]
    NotFormatted(String),
    /// `meta.properties` names another node or cluster.
    #[error("{path} belongs to node {} of cluster {}: check node.id and log.dirs", .owner.node_id, .owner.cluster_id)]
    Foreign {
        /// The log directory.
        path: String,
        /// Its `meta.properties`.
        owner: MetaProperties,
    },
    /// The metadata has records that this release cannot apply.
    #[error("cannot apply the metadata in {path}: {error}. Use the release that the node has run")]
    Metadata {
        /// The directory of the metadata log.
        path: String,
        /// The reason.
        error: LoadError,
    },
}

/// Reads the log directories of a stopped node. `host_name` is for listeners without a host.
pub fn inspect(
    disk: &dyn Disk,
    config: &Config,
    host_name: &str,
    now: Timestamp,
) -> Result<NodeState, InspectError> {
    let Config { metadata_dir, data_dirs, .. } = config;
    let mut state = NodeState { saved_at_ms: now.0, ..NodeState::default() };
    state.config = node_config(config, host_name);
    for path in config.all_dirs() {
        let log_dir = LogDir::open(disk, path, config.settings.remote_storage_enable)?;
        let dir = &log_dir.dir;
        let owner = &log_dir.owner;
        if path == metadata_dir {
            state.cluster_id.clone_from(&owner.cluster_id);
        }
        if (owner.node_id.0, &owner.cluster_id) != (state.config.node_id, &state.cluster_id) {
            return Err(InspectError::Foreign { path: path.into(), owner: log_dir.owner });
        }
        let clean = decode_clean_shutdown(&dir.text(names::CLEAN_SHUTDOWN)?);
        let flushed = dir.text(names::FLUSHED)?.lines().nth(1).and_then(|line| line.parse().ok());
        state.broker_epoch = state.broker_epoch.max(clean.max(flushed).unwrap_or(-1));
        if path == metadata_dir {
            state.metadata_directory = log_dir.id();
            log_dir.read_metadata(&mut state)?;
        }
        if state.config.is_broker && data_dirs.contains(path) {
            state.directories.push(log_dir.id());
            for entry in dir.entries.iter().filter(|entry| entry.is_dir) {
                state.replicas.extend(log_dir.replica(&entry.name)?);
                state.kept_logs.extend(log_dir.kept_log(&entry.name)?);
            }
        }
    }
    Ok(state)
}

fn node_config(config: &Config, host_name: &str) -> NodeConfig {
    let settings = &config.settings;
    let listeners = config.controller_listeners.iter().map(|own| {
        let advertised = config.advertised.iter().find(|told| told.listener == own.listener);
        let told = advertised.unwrap_or(own);
        let host = told.host.clone().unwrap_or_else(|| host_name.into());
        VoterEndpoint { name: own.listener.clone(), host, port: told.port, ..Default::default() }
    });
    let config_of = |(key, value): (&str, String)| TopicDefault {
        key: key.into(),
        value,
        ..TopicDefault::default()
    };
    let internal = [
        (
            CONSUMER_OFFSETS,
            settings.offsets_topic_partitions,
            vec![("segment.bytes", settings.offsets_topic_segment_bytes.to_string())],
        ),
        (
            TRANSACTION_STATE,
            settings.transaction_log_partitions,
            vec![
                ("segment.bytes", settings.transaction_log_segment_bytes.to_string()),
                ("min.insync.replicas", settings.transaction_log_min_isr.to_string()),
                (UNCLEAN_KEY, "false".to_string()),
            ],
        ),
        (
            SHARE_GROUP_STATE,
            settings.share_topic_partitions,
            vec![
                ("segment.bytes", settings.share_topic_segment_bytes.to_string()),
                ("min.insync.replicas", settings.share_topic_min_isr.to_string()),
            ],
        ),
    ];
    let internal =
        internal.into_iter().filter(|_| config.roles.broker).map(|(name, partitions, configs)| {
            let configs = configs.into_iter().map(config_of).collect();
            InternalTopic { name: name.into(), partitions, configs, ..InternalTopic::default() }
        });
    let default = |key: &&str| Some(config_of((key, config.topic_default(key)?)));
    NodeConfig {
        topic_defaults: RETENTION_KEYS.iter().chain([&UNCLEAN_KEY]).filter_map(default).collect(),
        node_id: settings.node_id,
        is_broker: config.roles.broker,
        controller_listeners: listeners.filter(|_| config.roles.controller).collect(),
        static_voters: config.static_voters.iter().map(|(id, ..)| *id).collect(),
        internal_topics: internal.collect(),
        denies_without_acls: !settings.allow_if_no_acl,
        ..NodeConfig::default()
    }
}

/// Batches of one epoch that follow each other in the journal.
#[derive(Clone, Copy)]
struct Journaled {
    segment: Offset,
    epoch: LeaderEpoch,
    start: Offset,
    end: Offset,
    max_timestamp: Timestamp,
}

/// The batches in the journal, by topic id and partition.
type Journal = BTreeMap<(Uuid, i32), Vec<Journaled>>;

struct LogDir<'a> {
    dir: Directory<'a>,
    owner: MetaProperties,
    recovery_points: Offsets,
    starts: Offsets,
    high_watermarks: Offsets,
    journal: Journal,
    /// Whether the broker has tiered storage.
    has_store: bool,
}

impl<'a> LogDir<'a> {
    fn open(disk: &'a dyn Disk, path: &str, has_store: bool) -> Result<Self, InspectError> {
        let dir = Directory::open(disk, path)?;
        let owner = MetaProperties::decode(&dir.text(names::META_PROPERTIES)?);
        let owner = owner.map_err(|_| InspectError::NotFormatted(path.into()))?;
        // A start ignores a damaged checkpoint too.
        let offsets = |name| dir.text(name).map(|text| decode_offsets(&text).unwrap_or_default());
        let recovery_points = offsets(names::RECOVERY_POINTS)?;
        let starts = offsets(names::LOG_STARTS)?;
        let high_watermarks = offsets(names::HIGH_WATERMARKS)?;
        let mut journal = Journal::new();
        for entry in dir.entries.iter().filter(|entry| entry.name.starts_with(names::JOURNAL)) {
            read_journal(disk, &dir.path_of(&entry.name), &mut journal)?;
        }
        Ok(Self { dir, owner, recovery_points, starts, high_watermarks, journal, has_store })
    }

    fn id(&self) -> Uuid {
        self.owner.directory_id.unwrap_or(Uuid::ZERO)
    }

    fn journaled(&self, topic: Uuid, index: i32) -> &[Journaled] {
        self.journal.get(&(topic, index)).map_or(&[], Vec::as_slice)
    }

    fn read_metadata(&self, state: &mut NodeState) -> Result<(), InspectError> {
        if self.dir.find(METADATA_LOG_DIR).is_none() {
            return Ok(());
        }
        let dir = self.dir.child(METADATA_LOG_DIR)?;
        let journaled = self.journaled(Uuid::METADATA_TOPIC, 0).iter().map(|run| run.end).max();
        let flushed = self.recovery_points.get(&(CLUSTER_METADATA.into(), 0)).copied();
        let epoch = QuorumState::parse(&dir.text(QuorumState::FILE)?).ok().map(|it| it.epoch);
        state.quorum_epoch = epoch.map_or(0, |epoch| epoch.0);
        let flushed = flushed.max(journaled).unwrap_or_default();
        state.metadata = metadata_log::read(&dir, flushed, epoch.unwrap_or(LeaderEpoch(i32::MAX)))?;
        Ok(())
    }

    /// The replica in a directory. `None` if the name is not that of a partition.
    fn replica(&self, name: &str) -> Result<Option<Replica>, DiskError> {
        let future = names::parse_future_dir(name);
        let parsed = names::parse_partition_dir(name).or(future);
        let Some((topic, index)) = parsed.filter(|(topic, _)| *topic != CLUSTER_METADATA) else {
            return Ok(None);
        };
        let dir = self.dir.child(name)?;
        let topic_id = decode_partition_metadata(&dir.text(names::PARTITION_METADATA)?);
        let key = (topic.into(), index);
        let stored = |offsets: &Offsets| offsets.get(&key).copied().filter(|_| future.is_none());
        let replica = Replica {
            topic: topic.into(),
            topic_id: topic_id.unwrap_or(Uuid::ZERO),
            index,
            is_future: future.is_some(),
            start: stored(&self.starts).unwrap_or_default().0,
            high_watermark: stored(&self.high_watermarks).unwrap_or_default().0,
            ..Replica::default()
        };
        let is_clean = self.dir.find(names::CLEAN_SHUTDOWN).is_some()
            && [&self.dir, &dir].iter().all(|dir| dir.find(names::DISTRUSTED).is_none());
        self.read_log(&dir, replica, stored(&self.recovery_points), is_clean).map(Some)
    }

    /// The log of a deleted topic in a directory. `None` if it is not kept for an undelete.
    fn kept_log(&self, name: &str) -> Result<Option<Replica>, DiskError> {
        let partition = name.rsplit_once('.').and_then(|(it, _)| names::parse_partition_dir(it));
        let Some((id, (topic, index))) = names::parse_kept_dir(name).zip(partition) else {
            return Ok(None);
        };
        let dir = self.dir.child(name)?;
        let Some(kept) = KeptLog::decode(&dir.text(names::KEPT)?) else { return Ok(None) };
        let replica = Replica {
            topic: topic.into(),
            topic_id: id.topic,
            index,
            start: kept.start.0,
            high_watermark: kept.high_watermark.0,
            ..Replica::default()
        };
        self.read_log(&dir, replica, Some(kept.recovery_point), false).map(Some)
    }

    /// Completes `stored`, which has what the names and the checkpoints say about a log.
    fn read_log(
        &self,
        dir: &Directory<'_>,
        stored: Replica,
        flushed: Option<Offset>,
        is_clean: bool,
    ) -> Result<Replica, DiskError> {
        let files = dir.segments();
        let segments = files.iter().map(|segment| summary(dir, *segment));
        let mut segments: Vec<SegmentSummary> = segments.collect::<Result<_, _>>()?;
        let stored_start = Offset(stored.start);
        let first = files.first().map_or_default(|it| it.base);
        let mut start = stored_start.max(first);
        let mut epochs = Epochs::decode(&dir.text(names::EPOCHS)?).unwrap_or_default();
        // The next start reads such a log from its start, and truncates it at the damage.
        let is_cut_allowed = dir.find(names::CUT_ALLOWED).is_some();
        let end = match flushed.filter(|_| !is_cut_allowed) {
            Some(end) if is_clean && !files.is_empty() && !epochs.is_empty() => end,
            flushed => {
                let journaled = self.journaled(stored.topic_id, stored.index);
                scan(dir, flushed.unwrap_or_default(), journaled, &mut epochs, &mut segments)?
            }
        }
        .max(start);
        let part = RemotePart::decode(&dir.text(names::TIERED)?);
        if let Some(part) = part.filter(|it| files.last().is_some_and(|last| last.base >= it.end)) {
            start = part.log_start(stored_start, first).min(end);
            epochs.prepend(&part.epochs);
        } else if self.has_store && epochs.entries().first().is_some_and(|it| it.1 <= stored_start)
        {
            // Apache Kafka has no such file. Both its checkpoints reach back to the log start.
            start = stored_start;
        }
        epochs.truncate_from_end(end);
        let last_epoch = epochs.latest().filter(|_| start < end).unwrap_or(LeaderEpoch::NONE);
        Ok(Replica {
            directory: self.id(),
            start: start.0,
            end: end.0,
            last_epoch: last_epoch.0,
            epochs: epochs.encode(),
            high_watermark: stored.high_watermark.min(end.0),
            segments,
            ..stored
        })
    }
}

/// The summary of a closed segment. The last entry of its time index has its largest timestamp.
fn summary(dir: &Directory<'_>, segment: Segment) -> Result<SegmentSummary, DiskError> {
    const ENTRY_BYTES: u64 = 12;
    let name = names::segment_file(segment.base, FileKind::TimeIndex);
    let last = dir.find(&name).and_then(|file| file.bytes.checked_sub(ENTRY_BYTES));
    let entry = last.map(|at| dir.disk.read(&dir.path_of(&name), at, 8)).transpose()?;
    let timestamp = entry.and_then(|bytes| bytes.first_chunk().copied());
    Ok(SegmentSummary {
        base: segment.base.0,
        bytes: segment.bytes as i64,
        max_timestamp: timestamp.map_or(-1, i64::from_be_bytes),
        ..SegmentSummary::default()
    })
}

/// Finds the end of a log that was not closed, and corrects its epochs and summaries. The log was flushed below `flushed`.
fn scan(
    dir: &Directory<'_>,
    flushed: Offset,
    journaled: &[Journaled],
    epochs: &mut Epochs,
    summaries: &mut [SegmentSummary],
) -> Result<Offset, DiskError> {
    let segments = dir.segments();
    let open = segments_from(&segments, flushed);
    let mut end = Offset::ZERO;
    let mut is_whole = true;
    for (segment, summary) in open.iter().zip(&mut summaries[segments.len() - open.len()..]) {
        if !is_whole && end < segment.base {
            break; // Recovery drops the segments after a torn one.
        }
        end = segment.base;
        summary.bytes = 0;
        let mut found = |epoch, start: Offset, after: Offset, time: Timestamp| {
            if after > end {
                epochs.found(epoch, start);
                end = after;
                summary.max_timestamp = summary.max_timestamp.max(time.0);
            }
        };
        let ended = dir.each_batch(*segment, |header, batch| {
            let after = header.last_offset().plus(1);
            found(header.leader_epoch, header.base_offset, after, header.max_timestamp);
            summary.bytes += batch.len() as i64;
            Ok::<_, DiskError>(())
        })?;
        let mut runs: Vec<_> = journaled.iter().filter(|run| run.segment == segment.base).collect();
        runs.sort_by_key(|run| run.start);
        for run in runs {
            found(run.epoch, run.start, run.end, run.max_timestamp);
        }
        is_whole = ended == End::Clean;
    }
    Ok(end)
}

/// Adds the batches of one journal file, up to the first frame that is torn or damaged.
fn read_journal(disk: &dyn Disk, path: &str, journal: &mut Journal) -> Result<(), DiskError> {
    let frame_at = |at| match frame_len(&disk.read(path, at, FRAME_HEAD_BYTES)?) {
        Some(len) => disk.read(path, at, len).map(|bytes| Frame::parse(&bytes)),
        None => Ok(None),
    };
    let mut walk = Walk::default();
    while walk.found(frame_at(walk.at())?) == Next::Read {}
    for (at, frame) in walk.end().frames {
        let bytes = disk.read(path, at, frame.len)?;
        for entry in frame.entries.into_iter().filter(|entry| entry.is_whole) {
            let runs = journal.entry((entry.topic_id, entry.index)).or_default();
            let piece = bytes.get(entry.bytes).unwrap_or_default();
            for (_, header, _) in flowstone_batch::batches(piece).map_while(Result::ok) {
                let segment = entry.segment;
                let epoch = header.leader_epoch;
                let (start, end) = (header.base_offset, header.last_offset().plus(1));
                let max_timestamp = header.max_timestamp;
                match runs.last_mut() {
                    Some(last)
                        if (last.segment, last.epoch, last.end) == (segment, epoch, start) =>
                    {
                        last.end = end;
                        last.max_timestamp = last.max_timestamp.max(max_timestamp);
                    }
                    _ => runs.push(Journaled { segment, epoch, start, end, max_timestamp }),
                }
            }
        }
    }
    Ok(())
}
