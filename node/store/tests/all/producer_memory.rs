//! The limit on the memory of idempotent producers.

use std::path::Path;
use std::time::Duration;

use flowstone_log::PRODUCER_BYTES;
use flowstone_runtime::{guarded_clock, sleep};
use flowstone_store::{Log, LogConfig, ProducerLimit};

use crate::common::{append, batch_from, live_in, open, open_at, store_in, store_with};

async fn write_first_batches(log: &Log, producers: std::ops::Range<i64>) {
    for producer in producers {
        assert!(log.room().await);
        append(log, batch_from(producer, 0));
    }
}

#[test]
fn a_retry_is_stored_once_beside_many_other_producers() {
    live_in(1, |_, _| async move {
        let (_, store) = store_in(Path::new("/data")).await;
        let (log, _) = open(&store, LogConfig::default()).await;
        write_first_batches(&log, 0..10_501).await;
        store.tick(guarded_clock()).await;
        assert!(append(&log, batch_from(0, 0)).duplicate);
        assert_eq!((store.usage().producers, store.usage().producers_forgotten_early), (10_501, 0));
    });
}

#[test]
fn the_longest_silent_producers_of_all_logs_go_first_and_recent_ones_are_counted() {
    live_in(1, |_, _| async move {
        let limit = ProducerLimit::new(160 * 4 * PRODUCER_BYTES as u64, 1);
        let (_, store) =
            store_with(Path::new("/data"), |it| it.producer_limit = limit.clone()).await;
        let (idle, _) = open_at(&store, "topic", 0, LogConfig::default()).await;
        let (busy, _) = open_at(&store, "topic", 1, LogConfig::default()).await;
        let after_tick = async || {
            store.tick(guarded_clock()).await;
            (
                idle.producers().len(),
                busy.producers().len(),
                store.usage().producers_forgotten_early,
            )
        };
        write_first_batches(&idle, 1_000..1_100).await;
        assert_eq!(after_tick().await, (100, 0, 0));
        sleep(Duration::from_mins(6)).await;
        write_first_batches(&busy, 0..100).await;
        assert_eq!(after_tick().await, (50, 100, 0));
        write_first_batches(&busy, 100..200).await;
        assert_eq!(after_tick().await, (0, 150, 50));
        assert!(append(&busy, batch_from(50, 0)).duplicate);
        assert!(!append(&busy, batch_from(49, 0)).duplicate);
    });
}
