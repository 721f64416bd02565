//! Reads the files of `config.providers` that dynamic configs refer to, on another thread than the shard's.
//!
//! Such a file may be on a network file system that does not answer.

use flowstone_config::{Config, References};
use flowstone_runtime::{deadline, now, offload};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// How long a read may take. New metadata may wait meanwhile, so this is well below `broker.session.timeout.ms`.
const READ_MAX: Duration = Duration::from_secs(3);
/// Reads that may be under way. Each one that hangs takes a thread of `offload`, and a small host has eight.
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
    if READS.try_update(Ordering::Relaxed, Ordering::Relaxed, one_more).is_err() {
        return failed;
    }
    let config = Box::new(config.clone());
    let read = offload(move || {
        let references = config.read_references(&texts);
        READS.fetch_sub(1, Ordering::Relaxed);
        references
    });
    deadline(now().after(READ_MAX), read).await.unwrap_or(failed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_config::{File, Outside};
    use flowstone_runtime::{Plan, launch, sleep};
    use std::sync::atomic::AtomicBool;

    const FILE: &[u8] = b"\
process.roles=broker,controller
node.id=1
listeners=PLAINTEXT://:9092,CONTROLLER://:9093
controller.listener.names=CONTROLLER
controller.quorum.bootstrap.servers=localhost:9093
log.dirs=/data
config.providers=dir
";
    const MILLI: Duration = Duration::from_millis(1);

    static IS_STALLED: AtomicBool = AtomicBool::new(true);
    static BEGUN: AtomicUsize = AtomicUsize::new(0);

    async fn stall_and_recover() {
        let outside = Outside {
            read: |_| {
                BEGUN.fetch_add(1, Ordering::SeqCst);
                while IS_STALLED.load(Ordering::SeqCst) {
                    std::thread::sleep(MILLI);
                }
                Ok(b"secret".to_vec())
            },
            variable: |_| None,
        };
        let file = File { name: "server.properties", bytes: FILE };
        let config = Config::load_with(Some(file), &[], outside).unwrap().config;
        let texts = ["${dir:/mount:file}".to_owned()];
        let late =
            References::failed(&texts, "the files of config.providers do not answer in time");

        let began = now();
        assert_eq!(read(&config, texts.iter()).await, late);
        assert!(now().since(began) >= READ_MAX);
        let read_briefly = || deadline(now().after(MILLI), Box::pin(read(&config, texts.iter())));
        for _ in 1..READS_MAX {
            assert_eq!(read_briefly().await, None);
        }
        assert_eq!(read_briefly().await, Some(late), "it does not wait");

        IS_STALLED.store(false, Ordering::SeqCst);
        while READS.load(Ordering::SeqCst) > 0 {
            sleep(MILLI).await;
        }
        assert_eq!(BEGUN.load(Ordering::SeqCst), READS_MAX);
        while read(&config, texts.iter()).await != config.read_references(&texts) {
            sleep(MILLI).await;
        }
    }

    #[test]
    fn files_that_do_not_answer_take_limited_time_and_threads() {
        launch(Plan { cpus: vec![0] }, |_| async {
            let guard = now().after(Duration::from_mins(2));
            deadline(guard, Box::pin(stall_and_recover())).await.expect("a read hangs");
        })
        .unwrap();
    }
}
