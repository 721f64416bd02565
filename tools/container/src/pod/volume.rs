//! What a pod's volume knows of its cluster.

use std::fmt;
use std::path::Path;

use flowstone_config::properties;

use super::{Layout, joined, read_keys};
use crate::{Files, read_text};

/// The file of a [`Record`]. It is outside the log directory, so it is found after a change of `log.dirs`.
pub const RECORD: &str = "/var/lib/kafka/data/flowstone-pod.properties";
/// The chart's `log.dirs`.
const LOG_DIR: &str = "/var/lib/kafka/data/logs";

/// The facts that never change in the life of a cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Membership {
    /// The cluster id.
    pub cluster_id: String,
    /// The node ids of the voters, in ascending order.
    pub voters: Vec<i32>,
}

/// What a pod writes to its volume before its node starts.
#[derive(Debug)]
pub struct Record {
    /// The cluster of the volume.
    pub membership: Membership,
    /// Whether the pod has agreed to found that cluster, and waits for the other voters.
    pub is_founding: bool,
    /// The directory with the metadata log.
    pub metadata_dir: String,
    /// The log directories.
    pub log_dirs: Vec<String>,
    /// The security protocols between the nodes.
    pub protocols: String,
}

/// The state of a pod's volume.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Volume {
    /// No node has used it.
    Empty,
    /// Its pod has agreed to found this cluster. Its node has not run.
    Founding(Membership),
    /// It belongs to the cluster with this id, but has no metadata log.
    Formatted(String),
    /// It has a metadata log.
    Used(Membership),
}

impl Record {
    /// `None` if the volume has none.
    pub fn read(files: &dyn Files) -> Result<Option<Self>, String> {
        if !files.exists(RECORD) {
            return Ok(None);
        }
        let mut keys = read_keys(files, RECORD)?;
        let mut parse = || {
            Some(Self {
                membership: Membership::parse(
                    &keys.remove("cluster.id")?,
                    &keys.remove("voters")?,
                )?,
                is_founding: keys.remove("founding")?.parse().ok()?,
                metadata_dir: keys.remove("metadata.log.dir")?,
                log_dirs: keys
                    .remove("log.dirs")
                    .unwrap_or_default()
                    .split_terminator(',')
                    .map(str::to_owned)
                    .collect(),
                protocols: keys.remove("protocols")?,
            })
        };
        let damaged = || format!("{RECORD} is damaged. Copy it from the volume of another pod");
        parse().map(Some).ok_or_else(damaged)
    }

    /// Fails if `wanted` lacks a log directory that has partitions. A directory that cannot be read may be removed.
    pub fn check_log_dirs(&self, files: &dyn Files, wanted: &[String]) -> Result<(), String> {
        let is_partition = |name: &String| {
            name.rsplit_once('-').is_some_and(|(topic, index)| {
                topic != "__cluster_metadata" && index.parse::<u32>().is_ok()
            })
        };
        let is_used = |dir: &&String| files.list(dir).is_ok_and(|it| it.iter().any(is_partition));
        self.log_dirs.iter().filter(is_used).try_for_each(|dir| check_log_dir(dir, wanted))
    }

    /// The content of the file.
    pub fn text(&self) -> String {
        [
            properties::line("cluster.id", &self.membership.cluster_id),
            properties::line("voters", &joined(&self.membership.voters)),
            properties::line("founding", &self.is_founding.to_string()),
            properties::line("metadata.log.dir", &self.metadata_dir),
            properties::line("log.dirs", &self.log_dirs.join(",")),
            properties::line("protocols", &self.protocols),
        ]
        .concat()
    }
}

/// Fails if the value `clusterId` is not the id of the cluster.
pub(super) fn check_cluster_id(required: &str, cluster_id: &str) -> Result<(), String> {
    if required == cluster_id {
        return Ok(());
    }
    Err(format!(
        "clusterId is {required}, but this cluster has the id {cluster_id}, which cannot change. Remove or correct the value"
    ))
}

/// Fails if `wanted` lacks `dir`, which has partitions.
pub(super) fn check_log_dir(dir: &str, wanted: &[String]) -> Result<(), String> {
    if wanted.iter().any(|it| Path::new(it) == Path::new(dir)) {
        return Ok(());
    }
    Err(format!(
        "log.dirs lacks {dir}, which has partitions. Undo the change, and move them with `flowstone partitions move-disk`"
    ))
}

/// Why the metadata log cannot be in `wanted`.
pub(super) fn moved_metadata(before: &str, wanted: &str) -> String {
    format!(
        "the data of the pod is in {before}, and not in {wanted}. Undo the change of log.dirs or metadata.log.dir"
    )
}

impl Volume {
    /// Fails if `metadata_dir` hides the directory that the pod has used so far.
    pub fn examine(
        files: &dyn Files,
        layout: &Layout,
        record: Option<&Record>,
        metadata_dir: &str,
    ) -> Result<Self, String> {
        let meta = format!("{metadata_dir}/meta.properties");
        if !files.exists(&meta) {
            let before = record.map_or(LOG_DIR, |it| &it.metadata_dir);
            if files.exists(&format!("{before}/meta.properties")) {
                return Err(moved_metadata(before, metadata_dir));
            }
        }
        let cluster_id = match record {
            _ if files.exists(&meta) => read_keys(files, &meta)?
                .remove("cluster.id")
                .ok_or_else(|| format!("{meta} has no cluster.id"))?,
            Some(record) => record.membership.cluster_id.clone(),
            None => return Ok(Self::Empty),
        };
        let log = format!("{metadata_dir}/__cluster_metadata-0");
        if !files.exists(&log) {
            let founding = record.filter(|it| it.is_founding).map(|it| it.membership.clone());
            return Ok(founding.map_or(Self::Formatted(cluster_id), Self::Founding));
        }
        let voters = match record {
            Some(record) => record.membership.voters.clone(),
            None => voters_of_last_run(files, &log)?.unwrap_or_else(|| layout.possible_voters()),
        };
        Ok(Self::Used(Membership { cluster_id, voters }))
    }

    /// The cluster that the volume belongs to.
    pub fn cluster_id(&self) -> Option<&str> {
        match self {
            Self::Empty => None,
            Self::Formatted(id) => Some(id),
            Self::Founding(it) | Self::Used(it) => Some(&it.cluster_id),
        }
    }

    /// Reads what [`fmt::Display`] writes.
    pub fn parse(text: &str) -> Option<Self> {
        match text.split_whitespace().collect::<Vec<_>>()[..] {
            ["empty"] => Some(Self::Empty),
            ["founding", id, voters] => Membership::parse(id, voters).map(Self::Founding),
            ["formatted", id] => Some(Self::Formatted(id.to_owned())),
            ["used", id, voters] => Membership::parse(id, voters).map(Self::Used),
            _ => None,
        }
    }
}

impl fmt::Display for Volume {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Empty => write!(f, "empty"),
            Self::Founding(it) => write!(f, "founding {} {}", it.cluster_id, joined(&it.voters)),
            Self::Formatted(id) => write!(f, "formatted {id}"),
            Self::Used(it) => write!(f, "used {} {}", it.cluster_id, joined(&it.voters)),
        }
    }
}

impl Membership {
    fn parse(cluster_id: &str, voters: &str) -> Option<Self> {
        let voters = voters.split(',').map(|id| id.parse().ok()).collect::<Option<_>>()?;
        Some(Self { cluster_id: cluster_id.to_owned(), voters })
    }
}

/// The `voterId` fields of `quorum-state`. A dynamic quorum has its voters in the log instead.
fn voters_of_last_run(files: &dyn Files, log: &str) -> Result<Option<Vec<i32>>, String> {
    let path = format!("{log}/quorum-state");
    if !files.exists(&path) {
        return Ok(None);
    }
    let text = read_text(files, &path, "the voters")?;
    let fields = text.split(r#""voterId":"#).skip(1);
    let mut voters: Vec<i32> =
        fields.filter_map(|rest| rest.split('}').next()?.parse().ok()).collect();
    voters.sort_unstable();
    Ok(Some(voters).filter(|it| !it.is_empty()))
}
