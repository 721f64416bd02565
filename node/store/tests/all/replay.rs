//! A reader that replays a log from disk gets full responses, at the pace of several reads at once.

use std::path::Path;
use std::time::Duration;

use crate::common::*;
use flowstone_runtime::now;
use flowstone_runtime::sim::{DiskFaults, World};
use flowstone_store::LogConfig;
use flowstone_types::Offset;

const MIB: usize = 1 << 20;
const LATENCY: Duration = Duration::from_millis(10);

#[test]
fn a_replay_gets_full_responses_and_reads_ahead() {
    for (bytes, count) in [(30_000, 560), (700_000, 24)] {
        let world = World::new(1);
        let machine = world.machine("node");
        for life in 0..2 {
            let control = world.control();
            world.boot(machine, 1, move |_| {
                let control = control.clone();
                async move {
                    let (dir, store) =
                        store_with(Path::new("/data"), |it| it.memory_bytes = 64 * MIB).await;
                    let (log, ear) = open(&store, LogConfig::default()).await;
                    if life == 0 {
                        for number in 0..count {
                            append(&log, batch(number, bytes));
                        }
                        ear.until_durable(count as i64).await;
                    } else {
                        let faults =
                            DiskFaults { latency: (LATENCY, LATENCY), ..DiskFaults::default() };
                        control.set_disk_faults(machine, faults);
                        let began = now();
                        let mut from = Offset(0);
                        let mut all = Vec::new();
                        while from < log.log_end() {
                            let read = log.read(from, log.log_end(), MIB, true).await.unwrap();
                            assert!(read.bytes + bytes + 100 > MIB || read.next == log.log_end());
                            assert!(
                                read.bytes <= MIB
                                    && (read.bytes..=2 * MIB).contains(&read.held_bytes)
                            );
                            all.extend(numbers(&read.parts.concat()));
                            from = read.next;
                        }
                        assert_eq!(all, (0..count).collect::<Vec<_>>());
                        // One read at a time would take 17 times the latency.
                        assert!(now().since(began) <= 10 * LATENCY, "{:?}", now().since(began));
                    }
                    store.shutdown().await.unwrap();
                    dir.close(-1).await.unwrap();
                }
            });
            let control = world.control();
            world.run(async move { control.ended(machine).await });
        }
    }
}
