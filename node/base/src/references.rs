//! Reads the files of `config.providers` that dynamic configs refer to, on another thread than the shard's.
//!
//! Such a file may be on a network file system that does not answer.

use flowstone_config::{Config, References};
use flowstone_runtime::{deadline, now, offload};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// How long a read may take. New metadata may wait meanwhile, so this is well below `broker.session.timeout.ms`.
const READ_MAX: Duration = Duration::from_secs(3);
/// Reads that may be under way. Each one that hangs takes one of the eight threads that also compute handshakes.
const READS_MAX: usize = 4;

static READS: AtomicUsize = AtomicUsize::new(0);

/// Resolves the references in these values. `config` is the configuration of the node's file.
pub async fn read<'a>(config: &Config, values: impl Iterator<Item = &'a String>) -> References {
    let texts: Vec<String> = values.filter(|text| References::are_in(text)).cloned().collect();
    if texts.is_empty() || !config.has_providers() {
        return References::default();
    }
    let failed = References::failed(&texts, "the files of config.providers do not answer in time");
    let one_more = |reads| (reads < READS_MAX).then_some(reads + 1);
    if READS.fetch_update(Ordering::Relaxed, Ordering::Relaxed, one_more).is_err() {
        return failed;
    }
    let config = config.clone();
    let read = offload(move || {
        let references = config.read_references(&texts);
        READS.fetch_sub(1, Ordering::Relaxed);
        references
    });
    deadline(now().after(READ_MAX), read).await.unwrap_or(failed)
}
