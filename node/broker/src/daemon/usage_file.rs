//! The file `flowstone-usage`, which keeps the users of topics over restarts. A crash loses the last minute.

use flowstone_base::life::Stage;
use flowstone_runtime::{fs, offload, sleep, spawn, wall_clock};
use flowstone_shard::shard::Shard;
use flowstone_wire::usage::Usage;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tracing::warn;

/// The file is in `metadata.log.dir`.
const NAME: &str = "flowstone-usage";
const SAVE_EVERY: Duration = Duration::from_mins(1);

fn path(shard: &Shard) -> PathBuf {
    shard.node.metadata_dir.path().join(NAME)
}

/// Reads the file, and writes it from now on whenever its content has changed.
pub async fn start(shard: &Rc<Shard>) {
    if !shard.node.config.roles.broker {
        return;
    }
    let mut saved = Vec::new();
    if let Ok(bytes) = fs::read(&path(shard)).await {
        if let Some(usage) = Usage::from_bytes(&bytes) {
            shard.node.status.users.restore(usage);
        } else {
            let path = path(shard);
            warn!("{} is damaged: `flowstone who` shows only the use from now on", path.display());
        }
        saved = bytes;
    }
    let shard = Rc::clone(shard);
    spawn(async move {
        loop {
            sleep(SAVE_EVERY).await;
            if shard.life.stage() >= Stage::Stopping {
                return;
            }
            saved = save(&shard, &saved).await;
        }
    });
}

/// Writes the file of a broker that has served and stops.
pub async fn stop(shard: &Shard) {
    if shard.node.config.roles.broker {
        save(shard, &[]).await;
    }
}

/// Writes the file unless it has this content. Returns its content.
async fn save(shard: &Shard, saved: &[u8]) -> Vec<u8> {
    let node = Arc::clone(&shard.node);
    let image = shard.view.image();
    node.status.users.note_waiting(wall_clock());
    node.status
        .users
        .retain(|id| image.topics.with_id(id).is_some() || image.kept.undeletable(id).is_some());
    let bytes = offload(move || node.status.users.usage(None).to_bytes()).await;
    if bytes != saved
        && let Err(error) = fs::write_atomic(&path(shard), bytes.clone()).await
    {
        warn!(%error, "cannot write {}: `flowstone who` may lack recent use after a restart", path(shard).display());
        return Vec::new();
    }
    bytes
}
