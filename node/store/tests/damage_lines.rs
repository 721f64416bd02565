//! What a damaged log writes into the operator's log: told, and not once for each reader that asks.

#[path = "all/common/mod.rs"]
#[expect(dead_code, reason = "the other test binary uses the rest")]
mod common;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use common::*;
use flowstone_runtime::sim::{Control, DiskOperation, MachineId, World};
use flowstone_runtime::{fs, sleep};
use flowstone_store::{LogConfig, ReadError};
use flowstone_types::Offset;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

/// Counts lines of levels WARN and ERROR.
struct Errors(Arc<AtomicUsize>);

impl Subscriber for Errors {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= Level::WARN
    }

    fn event(&self, _: &Event<'_>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

#[test]
fn a_thousand_fetches_of_a_corrupt_batch_are_told_of_once_a_minute() {
    told_once_a_minute(|control, machine, path| control.corrupt(machine, path, 1_000, &[1, 2, 3]));
}

#[test]
fn a_thousand_fetches_that_the_disk_fails_are_told_of_once_a_minute() {
    told_once_a_minute(|control, machine, path| {
        control.fail_next(machine, DiskOperation::Read, &path.to_string_lossy(), u32::MAX);
    });
}

#[test]
fn a_thousand_fetches_of_an_old_message_format_are_told_of_once_a_minute() {
    told_once_a_minute(|control, machine, path| control.corrupt(machine, path, 0, OLD_MESSAGE));
}

/// Fetches a batch of the first segment again and again, after `harm` was done to that.
fn told_once_a_minute(harm: impl Fn(&Control, MachineId, &Path) + Copy + 'static) {
    let lines = Arc::new(AtomicUsize::new(0));
    tracing::subscriber::with_default(Errors(Arc::clone(&lines)), || {
        let world = World::new(1);
        let machine = world.machine("node");
        let control = world.control();
        world.boot(machine, 1, move |_| {
            let control = control.clone();
            let lines = Arc::clone(&lines);
            async move {
                let (_, store) = store_with(Path::new("/data"), |config| {
                    config.memory_bytes = 64 << 10;
                })
                .await;
                let config = LogConfig { segment_bytes: 20_000, ..LogConfig::default() };
                let (log, ear) = open(&store, config).await;
                for number in 0..100 {
                    append(&log, batch(number, 3_000));
                }
                ear.until_durable(100).await;
                let path = Path::new("/data/topic-0/00000000000000000000.log");
                assert!(fs::exists(path).await.unwrap());
                harm(&control, machine, path);
                for (fetches, told) in [(1_000, 1), (1_000, 2)] {
                    for _ in 0..fetches {
                        let read = log.read(Offset(0), Offset(100), 1, true).await;
                        let is_refused = matches!(
                            read,
                            Err(ReadError::Corrupt { .. }
                                | ReadError::OldFormat { .. }
                                | ReadError::Storage(_))
                        );
                        assert!(is_refused, "{read:?}");
                    }
                    assert_eq!(lines.load(Ordering::Relaxed), told);
                    sleep(Duration::from_mins(1)).await;
                }
            }
        });
        let control = world.control();
        world.run(async move { control.ended(machine).await });
    });
}
