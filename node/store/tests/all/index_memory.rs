//! Indexes of active segments have a share of the memory, however many and large these are.

use std::path::Path;

use crate::common::*;
use flowstone_runtime::sim::World;
use flowstone_store::{Log, LogConfig};
use flowstone_types::{Offset, Timestamp};

const LOGS: i32 = 20;
const BATCHES: i64 = 400;
const MEMORY: usize = 256 << 10;

/// Every tenth batch is found by its offset and by its time.
async fn find_all(log: &Log) {
    for number in (0..BATCHES).step_by(10) {
        let read = log.read(Offset(number), log.log_end(), 1, true).await.unwrap();
        assert_eq!(numbers(&read.parts.concat()), [number as u64]);
        let time = Timestamp(1_000 + number);
        let found = log.offset_for_timestamp(time, log.log_end()).await.unwrap().unwrap();
        assert_eq!((found.0, found.1), (Offset(number), time));
    }
}

#[test]
fn indexes_of_many_active_segments_stay_in_their_share() {
    let world = World::new(1);
    let machine = world.machine("node");
    for life in 0..2 {
        world.boot(machine, 1, move |_| async move {
            let (dir, store) = store_with(Path::new("/data"), |config| {
                config.memory_bytes = MEMORY;
            })
            .await;
            // An entry for each batch.
            let config = LogConfig { index_interval_bytes: 0, ..LogConfig::default() };
            let mut logs = Vec::new();
            for index in 0..LOGS {
                logs.push(open_at(&store, "topic", index, config.clone()).await);
            }
            for number in 0..if life == 0 { BATCHES } else { 0 } {
                for (log, _) in &logs {
                    append(log, batch_of(number as u64, 400, 1_000 + number));
                }
                if number % 20 == 19 {
                    for (log, ear) in &logs {
                        ear.until_durable(log.log_end().0).await;
                    }
                }
            }
            // Whole, they would take 400 x 24 bytes each: 190 KB. A few entries are always there.
            let least = LOGS as usize * 20 * 24;
            let bytes = store.usage().index_bytes;
            assert!(bytes <= MEMORY / 16 + least, "{bytes} bytes in life {life}");
            for (log, _) in &logs {
                find_all(log).await;
            }
            store.shutdown().await.unwrap();
            assert_eq!(store.usage().index_bytes, 0);
            dir.close(-1).await.unwrap();
        });
        let control = world.control();
        world.run(async move { control.ended(machine).await });
    }
}
