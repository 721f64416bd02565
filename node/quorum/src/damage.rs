//! What a node says about a damaged or missing metadata log.
//!
//! The remedy for a damaged partition is wrong here. A voter that truncates its log forgets committed changes, and the quorum
//! can then assign producer ids and epochs a second time.

use anyhow::{anyhow, ensure};
use flowstone_log::decode_offsets;
use flowstone_log::names::{CUT_ALLOWED, RECOVERY_POINTS};
use flowstone_metadata::LoadError;
use flowstone_metadata::format::METADATA_LOG_DIR;
use flowstone_raft::Role;
use flowstone_runtime::fs;
use flowstone_store::{ReadError, StorageError, is_cut_allowed};
use flowstone_types::{CLUSTER_METADATA, Offset};
use std::path::Path;

/// Refuses a controller whose metadata log is gone. With an empty log, it would vote under its old
/// directory id for candidates that lack committed changes.
///
/// The recovery point in `log_dir` shows that there was a log. A newly formatted directory has none,
/// and a repair removes it. Call this before `log_dir` is opened, which may create the log again.
pub async fn refuse_missing_log(log_dir: &Path) -> anyhow::Result<()> {
    // An unreadable directory or file is reported when the directory is opened.
    let dir = log_dir.join(METADATA_LOG_DIR);
    if fs::exists(&dir).await.unwrap_or(true) {
        return Ok(());
    }
    let bytes = fs::read(&log_dir.join(RECOVERY_POINTS)).await.unwrap_or_default();
    let points = decode_offsets(&String::from_utf8_lossy(&bytes)).unwrap_or_default();
    let end = points.get(&(CLUSTER_METADATA.to_owned(), 0)).copied().unwrap_or(Offset::ZERO);
    ensure!(
        end <= Offset::ZERO,
        "{} is missing, but it had records up to offset {end}: a controller must not vote without them. If you have moved the \
         directory, move it back. {}",
        dir.display(),
        remedy(Role::Controller)
    );
    Ok(())
}

/// Refuses the operator's permission to truncate the metadata log of a controller.
pub async fn refuse_truncation(log_dir: &Path, role: Role) -> anyhow::Result<()> {
    let dir = log_dir.join(METADATA_LOG_DIR);
    ensure!(
        role != Role::Controller || !is_cut_allowed(&dir).await,
        "a controller must not truncate its metadata log: remove {}. {}",
        dir.join(CUT_ALLOWED).display(),
        remedy(role)
    );
    Ok(())
}

/// Gives an error of the start the remedy for the metadata log, if the error is about damage.
pub fn explain(error: anyhow::Error, role: Role) -> anyhow::Error {
    let is_damage = matches!(error.downcast_ref(), Some(ReadError::Corrupt { .. }))
        || error.downcast_ref().is_some_and(LoadError::is_damage);
    let what = match error.downcast_ref() {
        Some(StorageError::DamagedLog { path, position, offset, why, .. }) => {
            format!("{} is damaged at byte {position} ({why}), at offset {offset}", path.display())
        }
        Some(StorageError::Damaged { path, .. }) => {
            format!("{} is damaged, or does not match the metadata log", path.display())
        }
        _ if is_damage => format!("{error:#}"),
        _ => return error,
    };
    anyhow!("{what}. {}", remedy(role))
}

fn remedy(role: Role) -> String {
    let with_quorum = if role == Role::Controller {
        "replace this controller".to_owned()
    } else {
        format!("delete this broker's {METADATA_LOG_DIR}, and start the broker again")
    };
    format!(
        "If other controllers have a quorum, {with_quorum}. Otherwise, stop all nodes, and run `flowstone metadata inspect` and \
         `flowstone metadata recover`. See docs/repair-metadata.md"
    )
}
