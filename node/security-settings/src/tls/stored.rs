//! The dynamic configs of this broker as its disk has them, for the start.
//!
//! A renewal may have set the path of a new store, and the old one may be gone or trust more CAs. The node needs the new one before it takes
//! part in the metadata quorum. Whether the last configs are committed is not known then: if they are not, the stores are
//! read again soon.

use super::load::{Loaded, load, load_blocking};
use bytes::Bytes;
use flowstone_config::{Config, Overrides};
use flowstone_log::names::{FileKind, partition_dir};
use flowstone_metadata::log::{Entry, read_batch};
use flowstone_metadata::{ConfigResource, MetadataRecord};
use flowstone_raft::SnapshotId;
use flowstone_runtime::fs;
use flowstone_types::{CLUSTER_METADATA, NodeId, Offset};
use std::io;
use std::path::Path;
use tracing::warn;

/// Who reads the files. A shard must not block, and a tool has no runtime.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Caller {
    /// A node that starts.
    Shard,
    /// `flowstone info`.
    Tool,
}

impl Caller {
    async fn load(self, config: &Config) -> Loaded {
        match self {
            Self::Shard => load(config).await,
            Self::Tool => load_blocking(config),
        }
    }

    async fn names(self, dir: &Path) -> io::Result<Vec<String>> {
        let name =
            |entry: io::Result<std::fs::DirEntry>| Ok(entry?.file_name().display().to_string());
        match self {
            Self::Shard => Ok(fs::read_dir(dir).await?.into_iter().map(|it| it.name).collect()),
            Self::Tool => std::fs::read_dir(dir)?.map(name).collect(),
        }
    }

    async fn read(self, path: &Path) -> io::Result<Bytes> {
        match self {
            Self::Shard => fs::read(path).await.map(Bytes::from),
            Self::Tool => std::fs::read(path).map(Bytes::from),
        }
    }
}

/// Reads all stores for the start. Those of dynamic configs come first. If they cannot be used, those of `server.properties` stand
/// in, unless they may trust more.
pub async fn load_for_start(config: &Config, caller: Caller) -> anyhow::Result<Loaded> {
    if !config.settings.metrics_tls && !config.protocols.iter().any(|(_, it)| it.has_tls()) {
        return Ok(Loaded::default());
    }
    let set = dynamic_configs(config, caller).await;
    if !set.keys().any(|key| key.contains(".ssl.")) {
        return caller.load(config).await.whole(config);
    }
    let dynamic = caller.load(&config.with_dynamic(None, Some(&set)).0).await;
    let is_usable = |tls: &Loaded| tls.failures.is_empty() && !tls.has_expired();
    if is_usable(&dynamic) || set.keys().any(|key| key.contains(".ssl.truststore.")) {
        return dynamic.whole(config);
    }
    let of_file = caller.load(config).await;
    let falls_back =
        is_usable(&of_file) || of_file.failures.is_empty() && !dynamic.failures.is_empty();
    if falls_back { of_file } else { dynamic }.whole(config)
}

/// The dynamic configs that the disk has for this broker.
async fn dynamic_configs(config: &Config, caller: Caller) -> Overrides {
    let dir = Path::new(&config.metadata_dir).join(partition_dir(CLUSTER_METADATA, 0));
    let broker = ConfigResource::broker(NodeId(config.settings.node_id));
    read(&dir, &broker, caller).await.unwrap_or_else(|error| {
        // A new node has no log.
        if error.kind() != io::ErrorKind::NotFound {
            warn!("cannot read dynamic configs in {}: {error}", dir.display());
        }
        Overrides::new()
    })
}

/// Reads the newest snapshot and the log. What the log has before the end of the snapshot is passed over.
async fn read(dir: &Path, of: &ConfigResource, caller: Caller) -> io::Result<Overrides> {
    let names = caller.names(dir).await?.into_iter();
    let is_segment = |name: &String| name.ends_with(FileKind::Log.suffix());
    let (mut segments, others): (Vec<_>, Vec<_>) = names.partition(is_segment);
    segments.sort();
    let newest = others.iter().filter_map(|name| SnapshotId::from_file_name(name)).max();
    let mut set = Overrides::new();
    let covered = newest.map_or(Offset::ZERO, |id| id.end);
    let snapshot = newest.map(|id| (id.to_string(), Offset::ZERO));
    for (name, from) in snapshot.into_iter().chain(segments.into_iter().map(|name| (name, covered)))
    {
        let file = caller.read(&dir.join(name)).await?;
        // What follows the last batch of a segment is free space.
        for (at, header, _) in flowstone_batch::batches(&file).map_while(Result::ok) {
            let batch = file.slice(at..at + header.total_len());
            if header.last_offset() >= from
                && let Ok((_, Entry::Records(records))) = read_batch(&batch)
            {
                for record in records {
                    take(&mut set, of, record);
                }
            }
        }
    }
    Ok(set)
}

fn take(set: &mut Overrides, of: &ConfigResource, record: MetadataRecord) {
    let MetadataRecord::ConfigRecord(config) = record else { return };
    let config = *config;
    if config.resource_type != of.kind.number() || config.resource_name != of.name {
        return;
    }
    match config.value {
        Some(value) => drop(set.insert(config.name, value)),
        None => drop(set.remove(&config.name)),
    }
}
