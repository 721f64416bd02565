//! Asks the kernel about a log directory without blocking a shard.

use flowstone_host::{Root, is_dir_encrypted};
use flowstone_runtime::offload;
use flowstone_store::LogDir;
use std::path::PathBuf;

/// Whether the disks below a directory are encrypted. `None` if the kernel does not tell.
pub async fn is_encrypted(dir: &LogDir) -> Option<bool> {
    let absolute = std::path::absolute(dir.path()).ok()?;
    offload(move || is_dir_encrypted(&Root(PathBuf::from("/")), absolute.to_str()?).ok()).await
}
