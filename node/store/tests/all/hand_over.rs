//! A log that goes from the store of one shard to that of another.

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use crate::common::*;
use flowstone_runtime::sim::World;
use flowstone_runtime::{now, sleep};
use flowstone_store::{Log, LogConfig, Store, StoreConfig};
use flowstone_types::Offset;

const DATA: &str = "/data";
const BYTES: usize = 500;
const JOURNALED: u64 = 40;

/// Returns a paused log, whose records were in the journal, and a second store.
async fn paused() -> (Log, Store) {
    let (dir, store) = store_in(Path::new(DATA)).await;
    let (log, ear) = open(&store, LogConfig::default()).await;
    for number in 0..JOURNALED {
        append(&log, batch(number, BYTES));
        ear.until_durable(log.log_end().0).await;
        sleep(Duration::from_millis(20)).await;
    }
    assert!(store.usage().commits.journaled > 10);
    let until = now().after(Duration::from_secs(5));
    assert_eq!(store.prepare_to_detach(vec![log.clone()], until).await, [log.id()]);
    store.pause_to_detach(vec![log.clone()], until).await;
    sleep(Duration::from_millis(10)).await;
    (log, Store::new(StoreConfig::new(vec![dir])))
}

fn attach(log: Log, store: &Store) -> (Log, Rc<Ear>) {
    let ear = Rc::new(Ear::default());
    let log = store.attach(log.detach(), ear.clone());
    log.stay();
    (log, ear)
}

#[test]
fn waiting_batches_and_producers_go_with_a_log_that_nobody_uses() {
    live_in(1, |_, _| async {
        let (log, other) = paused().await;
        let waiting = append(&log, batch_from(7, 0));
        let user = log.clone();
        assert!(!log.may_detach());
        drop(user);
        let (log, ear) = attach(log, &other);
        ear.until_durable(waiting.last_offset.0 + 1).await;
        assert!(append(&log, batch_from(7, 0)).duplicate);
        assert_eq!(read_all(&log, 1 << 20).await.len() as u64, log.size());
        assert_eq!(other.usage().waiting_bytes, 0);
    });
}

#[test]
fn the_journal_of_the_old_shard_does_not_undo_a_truncation() {
    let world = World::new(1);
    let machine = world.machine("node");
    live_on(&world, machine, || async {
        let (log, other) = paused().await;
        let (log, ear) = attach(log, &other);
        log.truncate(Offset(35)).await.unwrap();
        append(&log, batch(99, BYTES));
        ear.until_durable(36).await;
    });
    world.power_loss(machine);
    live_on(&world, machine, || async {
        let (_, store) = store_in(Path::new(DATA)).await;
        let (log, _) = open(&store, LogConfig::default()).await;
        assert_eq!(
            numbers(&read_all(&log, 1 << 20).await),
            (0..35).chain([99]).collect::<Vec<u64>>()
        );
    });
}
