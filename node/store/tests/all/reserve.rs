//! The disk space that a log directory holds back.

use std::path::Path;
use std::time::Duration;

use crate::common::{append, batch, live_in, numbers, open, open_at, read_all, store_in};
use flowstone_runtime::{deadline, fs, now};
use flowstone_store::LogConfig;
use flowstone_types::Offset;

/// Another log waits for space meanwhile, and must not take the reserve.
#[test]
fn a_log_is_truncated_on_a_full_disk() {
    for has_reserve in [false, true] {
        live_in(1, move |control, machine| async move {
            let (dir, store) = store_in(Path::new("/data")).await;
            if has_reserve {
                dir.keep_reserve().await;
            }
            let (log, ear) = open(&store, LogConfig::default()).await;
            let (other, other_ear) = open_at(&store, "other", 0, LogConfig::default()).await;
            for number in 0..5 {
                append(&log, batch(number, 100));
            }
            ear.until_durable(5).await;
            control.set_capacity(machine, Some(control.disk_used(machine)));
            append(&other, batch(0, 500_000));
            other_ear.until(|ear| ear.stalled.get()).await;
            let done = deadline(now().after(Duration::from_secs(5)), log.truncate(Offset(3))).await;
            assert_eq!(done.is_some_and(|done| done.is_ok()), has_reserve);
            if has_reserve {
                assert_eq!(numbers(&read_all(&log, 1 << 20).await), [0, 1, 2]);
                assert_eq!(other_ear.durable.get(), 0);
                let entries = fs::read_dir(Path::new("/data")).await.unwrap();
                let reserve = entries.iter().find(|entry| entry.name == "flowstone-reserve");
                assert!(reserve.unwrap().len > 3 << 20, "the reserve is filled again");
            }
        });
    }
}
