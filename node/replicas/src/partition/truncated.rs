//! Saves the records that a follower truncates while a repair of the metadata waits for its confirmation.
//!
//! The repair may have chosen a leader that lacks committed records. The copy is one segment in a `*-stray` directory, which no
//! broker uses or deletes.

use crate::replication::work::Work;
use flowstone_log::{FileKind, names};
use flowstone_runtime::{File, OpenOptions, fs, random_bytes, sleep};
use flowstone_store::{Log, LogState};
use flowstone_types::Offset;
use std::io;
use std::path::Path;
use std::time::Duration;
use tracing::warn;

/// Bytes that are copied at a time, unless a batch is larger. Many replicas may truncate at once.
const COPY_BYTES: usize = 64 << 10;
/// The pause after a failed copy.
const RETRY: Duration = Duration::from_secs(5);

/// Returns once the records from `from` on may be removed: their copy is on stable storage, or no repair waits.
pub async fn save(work: &Work, log: &Log, from: Offset) {
    while work.saves_truncated.get() && matches!(log.state(), LogState::Online | LogState::Full) {
        let from = from.max(log.local_start());
        let end = log.log_end();
        if from >= end {
            return;
        }
        let (topic, partition) = (&**log.topic(), log.id().index);
        let unique = u128::from_be_bytes(random_bytes());
        let name = names::retired_dir(topic, partition, unique, names::STRAY_DIR);
        let dir = log.path().with_file_name(name);
        let Err(error) = copy(log, from, end, &dir).await else {
            warn!(topic, partition, %from, %end, saved_in = %dir.display(), "saved records that this replica truncates after a repair of the metadata");
            return;
        };
        work.lines.line(|left_out| {
            warn!(topic, partition, %error, left_out, "cannot save the records that this replica must truncate. The replica waits until that works, or until the repair of the metadata is confirmed");
        });
        let _ = fs::remove_dir_all(&dir).await; // It may not exist.
        sleep(RETRY).await;
    }
}

async fn copy(log: &Log, mut from: Offset, end: Offset, dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir).await?;
    let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
    let file = File::open(&dir.join(names::segment_file(from, FileKind::Log)), options).await?;
    let mut position = 0;
    while from < end {
        let read = log.read(from, end, COPY_BYTES, true).await.map_err(io::Error::other)?;
        if read.next <= from {
            return Err(io::Error::other(format!("the log has no batch at offset {from}")));
        }
        from = read.next;
        let bytes = read.bytes as u64;
        if bytes > 0 {
            file.write_at(vec![read.joined()], position).await?;
        }
        position += bytes;
    }
    file.sync().await?;
    file.close().await?;
    fs::sync_dir(dir).await?;
    fs::sync_dir(dir.parent().expect("it is in a log directory")).await
}
