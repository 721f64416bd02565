//! The steps that replace a node's metadata log by the snapshot of a plan, and that raise its log starts.
//!
//! Invariants: the old log is renamed, never deleted. After a crash between two steps, the repair can be run again.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use flowstone_log::{
    MetaProperties, decode_offsets, encode_offsets, encode_partition_metadata, names,
};
use flowstone_metadata::format::METADATA_LOG_DIR;
use flowstone_types::{CLUSTER_METADATA, NodeId, Uuid};

use crate::disk::{Directory, Disk, DiskError};
use crate::plan::Plan;
use crate::saved::{NodeState, Replica};

/// A change of the disk. Each one must be on stable storage before the next one begins.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Replaces a file atomically, and creates its directory if that is missing.
    Write {
        /// The file.
        path: String,
        /// Its content.
        bytes: Bytes,
    },
    /// Renames a directory.
    Rename {
        /// The old path.
        from: String,
        /// The new path.
        to: String,
    },
}

/// Why a plan cannot be applied to a node.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InstallError {
    /// A file cannot be read.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The plan was made without the node.
    #[error("none of the state files is of node {0}: inspect this node too")]
    NotInspected(NodeId),
    /// The node has run since it was inspected.
    #[error(
        "the data of node {0} has changed since its state file was written. Stop all nodes, and inspect each of them again"
    )]
    Changed(NodeId),
}

/// The steps for the node whose state is `now`. There are none if the node has the snapshot already. `nodes` are the state
/// files of the plan.
pub fn install(
    disk: &dyn Disk,
    metadata_dir: &str,
    now: &NodeState,
    nodes: &[NodeState],
    plan: &Plan,
) -> Result<Vec<Step>, InstallError> {
    let id = NodeId(now.config.node_id);
    let is_this =
        |node: &&NodeState| (node.config.node_id, &node.cluster_id) == (id.0, &now.cluster_id);
    let then = nodes.iter().find(is_this).ok_or(InstallError::NotInspected(id))?;
    if now.metadata.id() == plan.id {
        return Ok(Vec::new());
    }
    // An interrupted repair leaves no metadata log.
    let has_same_log = now.metadata.id() == then.metadata.id() || !now.metadata.exists();
    // The state files of older releases have no segments.
    let bare = |log: &Replica| Replica { segments: Vec::new(), ..log.clone() };
    let has_same_disks = now.metadata_directory == then.metadata_directory
        && now.replicas.iter().map(bare).eq(then.replicas.iter().map(bare));
    if !has_same_log || !has_same_disks {
        return Err(InstallError::Changed(id));
    }
    let dir = Directory::open(disk, metadata_dir)?;
    let earlier = dir.entries.iter().filter(|entry| {
        entry.name.starts_with(METADATA_LOG_DIR) && entry.name.ends_with(names::STRAY_DIR)
    });
    let unique = (plan.id.end.0 as u128) << 32 | earlier.count() as u128;
    let retired = |suffix| dir.path_of(&names::retired_dir(CLUSTER_METADATA, 0, unique, suffix));
    // A start removes a directory with this suffix, if the repair is interrupted.
    let new = retired(names::DELETE_DIR);
    let current = dir.path_of(METADATA_LOG_DIR);
    let topic_id = encode_partition_metadata(Uuid::METADATA_TOPIC).into();
    let mut steps = Vec::from([
        Step::Write { path: format!("{new}/{}", plan.id), bytes: plan.snapshot.clone() },
        Step::Write { path: format!("{new}/{}", names::PARTITION_METADATA), bytes: topic_id },
    ]);
    if dir.find(METADATA_LOG_DIR).is_some() {
        steps.push(Step::Rename { from: current.clone(), to: retired(names::STRAY_DIR) });
    }
    // These files are outside the log's directory. With the old offsets, a start would take the new log for damaged.
    for name in [names::RECOVERY_POINTS, names::LOG_STARTS, names::HIGH_WATERMARKS] {
        if let Ok(mut offsets) = decode_offsets(&dir.text(name)?)
            && offsets.remove(&(CLUSTER_METADATA.into(), 0)).is_some()
        {
            let bytes = encode_offsets(&offsets).into();
            steps.push(Step::Write { path: dir.path_of(name), bytes });
        }
    }
    steps.push(Step::Rename { from: new, to: current });
    Ok(steps)
}

/// The steps that give a broker's logs the starts of [`Plan::log_starts`]. They follow the steps of [`install`], which
/// refuses a node whose logs have changed.
pub fn raise_log_starts(
    disk: &dyn Disk,
    log_dirs: &[String],
    plan: &Plan,
) -> Result<Vec<Step>, DiskError> {
    let mut steps = Vec::new();
    for path in log_dirs {
        let dir = Directory::open(disk, path)?;
        let Ok(owner) = MetaProperties::decode(&dir.text(names::META_PROPERTIES)?) else {
            continue;
        };
        let here = (owner.node_id, owner.directory_id.unwrap_or(Uuid::ZERO));
        let mut starts = decode_offsets(&dir.text(names::LOG_STARTS)?).unwrap_or_default();
        // The steps of `install` remove this entry.
        starts.remove(&(CLUSTER_METADATA.into(), 0));
        let mut is_raised = false;
        for it in plan.log_starts.iter().filter(|it| (it.broker, it.directory) == here) {
            let key = (it.partition.0.as_str().into(), it.partition.1);
            if starts.get(&key).is_none_or(|start| *start < it.start) {
                starts.insert(key, it.start);
                is_raised = true;
            }
        }
        if is_raised {
            let bytes = encode_offsets(&starts).into();
            steps.push(Step::Write { path: dir.path_of(names::LOG_STARTS), bytes });
        }
    }
    Ok(steps)
}
