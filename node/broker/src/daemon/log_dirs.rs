//! Opens the node's log directories. Checks first that they belong to this node and are formatted.
//!
//! `meta.properties` says whose a directory is (cluster id, node id, directory id). Any other directory is
//! refused: an operator may have mounted the wrong disk, and writing to it would destroy data.

use crate::cluster::{cordons, flushed_run};
use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use flowstone_base::memory_balance::MemoryBalance;
use flowstone_base::memory_plan::MemoryPlan;
use flowstone_base::node::{ListenerPlan, Node, Status};
use flowstone_base::session_room::SessionRoom;
use flowstone_base::volumes::Volume;
use flowstone_config::Config;
use flowstone_log::{MetaProperties, NotKraft, names};
use flowstone_metadata::format::{
    BOOTSTRAP_CHECKPOINT, Endpoint, Format, METADATA_LOG_DIR, first_snapshot,
    misplaced_metadata_log,
};
use flowstone_metadata::{MetadataRecord, MetadataVersion, snapshot_file};
use flowstone_remote_settings::RemoteSettings;
use flowstone_runtime::{fs, random_bytes, wall_clock};
use flowstone_store::{Action, LogDir, StorageError};
use flowstone_types::{CLUSTER_METADATA, NodeId, Uuid};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use tracing::{info, warn};

/// Opens the directories of `log.dirs`, after checks that they belong to this node. A directory that cannot
/// be read, written or recovered is offline, and the others serve, as in Kafka (KIP-112). The directory of the
/// metadata log must work. A directory that is missing or not formatted is an error.
pub async fn open(
    config: &Config,
    unlocked: &BTreeMap<PathBuf, StorageError>,
    shards: usize,
    memory: MemoryPlan,
    listeners: Vec<ListenerPlan>,
) -> anyhow::Result<Node> {
    let mut opened = Vec::new();
    let node = open_each(config, unlocked, shards, memory, listeners, &mut opened).await;
    if node.is_err() {
        leave_as_they_were(&opened).await;
    }
    node
}

/// After a start that was refused, or stopped before the broker registered, puts back the clean shutdown markers that were there before it.
pub async fn leave_as_they_were(dirs: &[LogDir]) {
    for dir in dirs {
        if let Err(why) = dir.put_marker_back().await {
            warn!("the next start will check all logs in {}: {why}", dir.path().display());
        }
    }
}

async fn open_each(
    config: &Config,
    unlocked: &BTreeMap<PathBuf, StorageError>,
    shards: usize,
    memory: MemoryPlan,
    listeners: Vec<ListenerPlan>,
    all: &mut Vec<LogDir>,
) -> anyhow::Result<Node> {
    let tiered = RemoteSettings::read(config).map_err(anyhow::Error::msg)?;
    check_metadata_dir(config).await?;
    let mut found: Vec<(PathBuf, Result<MetaProperties, StorageError>)> = Vec::new();
    for path in config.all_dirs().map(PathBuf::from) {
        let meta = match unlocked.get(&path) {
            None => identity(config, &path).await?,
            Some(why) => Err(why.clone()),
        };
        if let Ok(meta) = &meta {
            let others = found.iter().filter_map(|(path, meta)| Some((path, meta.as_ref().ok()?)));
            check(config, &path, meta, others)?;
        }
        found.push((path, meta));
    }
    if config.roles.controller {
        flowstone_quorum::refuse_missing_log(Path::new(&config.metadata_dir)).await?;
    }
    let readable = found
        .iter()
        .filter_map(|(path, meta)| Some((path.as_path(), meta.as_ref().ok()?.directory_id?)));
    flushed_run::remove_if_refuted(Path::new(&config.metadata_dir), readable.collect())
        .await
        .with_context(|| {
            format!("cannot remove {} from {}", names::FLUSHED, config.metadata_dir)
        })?;
    let mut dirs = Vec::new();
    let mut metadata_dir = None;
    let mut cluster_id = String::new();
    let mut direct_io = !config.settings.data_buffered;
    for (path, meta) in found {
        let (id, opened) = match meta {
            Ok(meta) => {
                cluster_id = meta.cluster_id;
                let id = meta.directory_id.expect("`check` wants one");
                (id, open_one(&path, id, direct_io).await)
            }
            Err(why) => (Uuid::ZERO, Err(why)),
        };
        let is_metadata = path == Path::new(&config.metadata_dir);
        let dir = match opened {
            Ok((dir, is_direct)) => {
                direct_io = is_direct;
                dir
            }
            // The process lacks file descriptors or memory. That is not the trouble of one directory.
            Err(why @ StorageError::Exhausted { .. }) => return Err(why.into()),
            Err(why @ StorageError::DiskFull(_)) if is_metadata => bail!(
                "{} cannot be recovered: {why}. Grow the file system or delete other files from it, and start again. Do not delete the journal: it has acknowledged records",
                path.display()
            ),
            Err(why) if is_metadata => {
                bail!("the log directory with the metadata log cannot be opened: {why}")
            }
            Err(why) => LogDir::offline(path.clone(), id, why),
        };
        all.push(dir.clone());
        if is_metadata {
            metadata_dir = Some(dir.clone());
        }
        if config.data_dirs.iter().any(|data| Path::new(data) == path) {
            dirs.push(dir);
        }
    }
    let metadata_dir = metadata_dir.expect("it is among all");
    ensure!(
        dirs.iter().any(|dir| dir.failure().is_none()),
        "none of the log directories can be opened: check {}",
        config.data_dirs.join(", ")
    );
    // The metadata log is created in this directory and nowhere else, however full the others are.
    metadata_dir.adopt(CLUSTER_METADATA, 0);
    report_old_images(&dirs);
    cordons::apply(&dirs, config);
    let status = Status::default();
    status.cleaner.reconfigure(flowstone_base::settings::cleaner(&config.settings, &memory));
    let data_shards = flowstone_base::node::data_shards(config, shards);
    let times_max = flowstone_runtime::shard_shares_max();
    let balance = MemoryBalance::new(data_shards.len(), memory.shard_bytes, times_max);
    Ok(Node {
        id: NodeId(config.settings.node_id),
        cluster_id,
        incarnation: fresh_id(),
        volumes: dirs.iter().map(|dir| Volume::of(dir.path())).collect(),
        dirs,
        metadata_dir,
        tiered,
        direct_io,
        shards,
        data_shards,
        memory,
        memory_balance: balance.into(),
        listeners,
        started: wall_clock(),
        session_room: SessionRoom::within(memory.session_bytes),
        status,
        config: config.clone(),
    })
}

/// Fails if the metadata log is in another log directory than the configuration says.
async fn check_metadata_dir(config: &Config) -> anyhow::Result<()> {
    for dir in config.all_dirs() {
        match fs::exists(&Path::new(dir).join(METADATA_LOG_DIR)).await {
            Ok(true) | Err(_) if *dir == config.metadata_dir => break,
            Ok(true) => bail!(misplaced_metadata_log(dir, &config.metadata_dir)),
            Ok(false) | Err(_) => {} // A directory that cannot be read is reported when it is opened.
        }
    }
    Ok(())
}

/// Reads whose a directory is. The inner error means that its `meta.properties` is unreadable or damaged.
async fn identity(
    config: &Config,
    path: &Path,
) -> anyhow::Result<Result<MetaProperties, StorageError>> {
    let file = path.join(names::META_PROPERTIES);
    let bytes = match fs::read(&file).await {
        Ok(bytes) => bytes,
        Err(why) if why.kind() == io::ErrorKind::NotFound => bail!(
            "{} is not formatted. If its disk is not mounted, mount it. For a new node, run `{}`. For an added disk, \
             run `flowstone format --ignore-formatted -c FILE`",
            path.display(),
            config.format_command()
        ),
        Err(why) => return Ok(Err(StorageError::io(Action::Read, &file)(why))),
    };
    let text = String::from_utf8_lossy(&bytes);
    if MetaProperties::began_with_zookeeper(&text) {
        let metadata_log = Path::new(&config.metadata_dir).join(METADATA_LOG_DIR);
        ensure!(fs::exists(&metadata_log).await?, "{}: {NotKraft}", file.display());
    }
    let meta = MetaProperties::decode(&text);
    Ok(meta.map_err(|why| StorageError::Damaged { path: file, what: why.to_string() }))
}

fn check<'a>(
    config: &Config,
    path: &Path,
    meta: &MetaProperties,
    others: impl Iterator<Item = (&'a PathBuf, &'a MetaProperties)>,
) -> anyhow::Result<()> {
    ensure!(
        meta.node_id.0 == config.settings.node_id,
        "{} belongs to node {}, this is node {}: check node.id and log.dirs",
        path.display(),
        meta.node_id,
        config.settings.node_id
    );
    ensure!(
        meta.directory_id.is_some(),
        "{} has no directory.id: it was written by Kafka before 3.7; start Apache Kafka 3.7 or later on it once",
        path.display()
    );
    for (other, theirs) in others {
        ensure!(
            meta.cluster_id == theirs.cluster_id,
            "{} belongs to cluster {}, {} to cluster {}: check log.dirs",
            path.display(),
            meta.cluster_id,
            other.display(),
            theirs.cluster_id
        );
        ensure!(
            meta.directory_id != theirs.directory_id,
            "{} and {} have the same directory.id: one is a copy of the other: remove the copy from log.dirs",
            other.display(),
            path.display()
        );
    }
    Ok(())
}

/// Formats the node's directories if none of them is formatted. So `flowstoned dev` needs no
/// `flowstone format`.
pub async fn format_if_new(config: &Config, listeners: &[ListenerPlan]) -> anyhow::Result<()> {
    // The directory of the metadata log comes first: `Format` puts the controller's first records there.
    let paths: Vec<PathBuf> = config.all_dirs().map(PathBuf::from).collect();
    for path in &paths {
        make(path).await.with_context(|| format!("cannot create {}", path.display()))?;
        if fs::exists(&path.join(names::META_PROPERTIES)).await? {
            return Ok(());
        }
    }
    let controller = listeners.iter().find(|listener| listener.for_controllers);
    let controller = controller.context("a dev node has a listener for controllers")?;
    let format = Format {
        cluster_id: fresh_id().to_string(),
        node_id: NodeId(config.settings.node_id),
        version: MetadataVersion::LATEST,
        features: Vec::new(),
        credentials: Vec::new(),
        standalone: Some(Endpoint {
            listener: controller.name.to_owned(),
            host: controller.advertised.host.clone(),
            port: controller.advertised.port,
        }),
        directory_ids: paths.iter().map(|_| fresh_id()).collect(),
    };
    for file in format.files(wall_clock())? {
        let path = paths[file.dir].join(&file.path);
        if let Some(parent) = path.parent() {
            make(parent).await.with_context(|| format!("cannot create {}", parent.display()))?;
        }
        fs::write_atomic(&path, file.bytes.to_vec())
            .await
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}

/// Creates a directory if it does not exist, and puts its name on stable storage. Without its name, everything
/// in it would be lost.
async fn make(path: &Path) -> io::Result<()> {
    if fs::exists(path).await? {
        return Ok(());
    }
    fs::create_dir_all(path).await?;
    for parent in path.ancestors().skip(1) {
        // The parent of a relative path's first part is the working directory.
        let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
        fs::sync_dir(parent).await?;
    }
    Ok(())
}

/// Opens a directory. Also returns whether direct I/O is wanted and possible there. Creates no file for that: the disk may be full.
async fn open_one(
    path: &Path,
    id: Uuid,
    wants_direct: bool,
) -> Result<(LogDir, bool), StorageError> {
    let space = fs::space(path).await.map_err(StorageError::io(Action::Find, path))?;
    let dir = path.display();
    let kind = space.kind;
    info!(%dir, file_system = kind, usable_mib = space.usable >> 20, "data directory");
    if matches!(kind, "tmpfs" | "ramfs") {
        warn!(
            "{dir} is on {kind}: its records take memory, and are lost when the host or the container stops. Put log.dirs on a disk"
        );
    }
    let file = path.join(names::META_PROPERTIES);
    let is_direct = wants_direct
        && fs::supports_direct(&file).await.map_err(StorageError::io(Action::Open, &file))?;
    if wants_direct && !is_direct {
        warn!(
            "{dir} is on {kind}, which cannot do direct I/O: all log directories use the page cache, which is as durable but slower. Put log.dirs on ext4 or XFS"
        );
    }
    Ok((LogDir::open(path, id).await?, is_direct))
}

/// A random id. It is never a reserved one.
pub fn fresh_id() -> Uuid {
    loop {
        if let Some(id) = Uuid::from_random(random_bytes()) {
            return id;
        }
    }
}

/// Warns about directories that were last closed by an earlier run than the others. They were restored from an
/// old image, or were not in `log.dirs` for a while. Newer records are missing there, or the metadata does not
/// know them. After a kill there is no marker, so such a directory cannot be checked.
fn report_old_images(dirs: &[LogDir]) {
    let closed = dirs.iter().filter_map(LogDir::clean_broker_epoch);
    let Some(newest) = closed.max() else { return };
    for dir in dirs {
        if let Some(epoch) = dir.clean_broker_epoch()
            && epoch < newest
        {
            warn!(
                dir = %dir.path().display(),
                epoch,
                newest,
                "this log directory was last closed by an earlier run than the others. If it was restored from a \
                 backup, it lacks newer records"
            );
        }
    }
}

/// The records that formatting left for the first controller. Kafka 4.4 writes no `bootstrap.checkpoint`, and puts them into
/// the 0-0 snapshot (KIP-1170).
pub async fn bootstrap_records(node: &Node) -> anyhow::Result<Vec<MetadataRecord>> {
    let dir = node.metadata_dir.path();
    let mut path = dir.join(BOOTSTRAP_CHECKPOINT);
    if !fs::exists(&path).await? {
        path = dir.join(first_snapshot());
    }
    if !fs::exists(&path).await? {
        return Ok(Vec::new());
    }
    let file = Bytes::from(fs::read(&path).await?);
    let (_, records) = snapshot_file::read_records(&file)
        .with_context(|| format!("{} is damaged", path.display()))?;
    Ok(records)
}
