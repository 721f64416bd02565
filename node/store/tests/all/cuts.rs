//! A log is truncated while the journal has its records, and those of other logs.

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use crate::common::*;
use flowstone_log::journal::{FRAME_ALIGN_BYTES, Frame, Mark};
use flowstone_log::names;
use flowstone_runtime::sim::{DiskFaults, DiskOperation, Rng, World};
use flowstone_runtime::{deadline, now, sleep, spawn};
use flowstone_store::{Log, LogConfig, StorageError, Store, gather};
use flowstone_types::Offset;

const LOGS: i32 = 6;
/// Batches of each log. They are in two files of the journal.
const COUNT: u64 = 55;
const CUT_AT: u64 = 20;
const NEW: [u64; 3] = [100, 101, 102];

type Opened = (Log, Rc<Ear>);

async fn open_all() -> (Store, Vec<Opened>) {
    let (_, store) = store_with(Path::new("/data"), |it| it.journal_bytes = 1 << 20).await;
    let mut logs = Vec::new();
    for index in 0..LOGS {
        logs.push(open_at(&store, "topic", index, LogConfig::default()).await);
    }
    (store, logs)
}

async fn write((log, ear): &Opened, number: u64, bytes: usize) {
    append(log, batch(number, bytes));
    ear.until_durable(log.log_end().0).await;
}

async fn journaled() -> (Store, Vec<Opened>) {
    let (store, logs) = open_all().await;
    for number in 0..COUNT {
        gather(logs.clone(), |log| async move { write(&log, number, 700).await }).await;
        sleep(Duration::from_millis(1)).await;
    }
    assert!(store.usage().commits.journaled > COUNT - CUT_AT);
    (store, logs)
}

async fn cut((log, ear): &Opened) {
    let cut = deadline(now().after(Duration::from_secs(5)), log.truncate(Offset(CUT_AT as i64)));
    cut.await.expect("the truncation ends").unwrap();
    ear.durable.set(CUT_AT as i64);
}

#[test]
fn a_cut_touches_no_other_log() {
    live_in(1, |control, machine| async move {
        let (store, logs) = journaled().await;
        for index in 2..LOGS {
            control.hang(machine, &format!("topic-{index}/"));
        }
        gather(logs[..2].to_vec(), |log| async move { cut(&log).await }).await;
        let before = store.usage().commits.journaled;
        write(&logs[0], NEW[0], 10).await;
        assert_eq!(store.usage().commits.journaled, before + 1);
    });
}

/// The commits of a busy shard follow each other without a pause.
#[test]
fn a_cut_does_not_wait_until_the_journal_is_idle() {
    live_in(1, |_, _| async move {
        let (_, logs) = journaled().await;
        for log in logs[1..].iter().cloned() {
            spawn(async move {
                loop {
                    append(&log.0, batch(0, 10));
                    sleep(Duration::from_micros(100)).await;
                }
            });
        }
        sleep(Duration::from_millis(2)).await;
        let began = now();
        cut(&logs[0]).await;
        assert!(now().since(began) < Duration::from_millis(200), "{:?}", now().since(began));
    });
}

/// The new batches are shorter than the old ones, so a replay of those would show.
#[test]
fn no_power_cut_brings_back_what_was_cut_or_takes_what_stays() {
    for has_space in [true, false] {
        let moments = {
            let world = World::new(1);
            let control = world.control();
            let machine = world.machine("node");
            live_on(&world, machine, move || {
                let control = control.clone();
                async move {
                    let (_, logs) = journaled().await;
                    if !has_space {
                        control.fail_next(machine, DiskOperation::Space, names::JOURNAL, 1);
                    }
                    control.record_some(machine, if has_space { 40 } else { 10 });
                    cut(&logs[0]).await;
                    for (mark, number) in (1..).zip(NEW) {
                        control.mark(machine, mark);
                        write(&logs[0], number, 10).await;
                    }
                    control.mark(machine, 1 + NEW.len() as u64);
                }
            });
            world.recorded(machine)
        };
        assert!(moments[0].mark == 0 && moments[moments.len() - 1].mark > 1);
        let mut rng = Rng::new(1);
        for moment in moments {
            for image in endings(&moment, &mut rng).into_iter().take(3) {
                let world = World::new(1);
                let machine = world.machine("node");
                world.insert_disk(machine, &image);
                let mark = moment.mark as usize;
                live_on(&world, machine, move || check(mark));
            }
        }
    }
}

/// From mark 1 on, the truncation has ended. Each further mark is one new batch that was acknowledged.
async fn check(mark: usize) {
    let (_, logs) = open_all().await;
    for (log, _) in &logs[1..] {
        assert_eq!(log.log_end().0 as u64, COUNT);
    }
    let found = numbers(&read_all(&logs[0].0, 1 << 20).await);
    let whole: Vec<u64> =
        if mark == 0 { (0..COUNT).collect() } else { (0..CUT_AT).chain(NEW).collect() };
    let least = CUT_AT as usize + mark.saturating_sub(1);
    assert!(found.len() >= least && whole.starts_with(&found), "mark {mark}: {found:?}");
}

/// A log that is offline skips its writes, so the journal has the only copy of its records.
#[test]
fn a_log_that_fails_during_its_truncation_gets_no_cut() {
    live_in(1, |control, machine| async move {
        let (_, logs) = journaled().await;
        let log = &logs[0].0;
        let time = Duration::from_millis(100);
        control.set_disk_faults(
            machine,
            DiskFaults { latency: (time, time), ..DiskFaults::default() },
        );
        // The log fails while the truncation allocates space for the batch that stays.
        append(log, batch(COUNT, 500_000));
        let truncated = log.truncate(append(log, batch(COUNT + 1, 10)).base_offset);
        sleep(time / 2).await;
        log.take_offline(&StorageError::Closed);
        assert!(truncated.await.is_err());
        let has_cut = |bytes: &Vec<u8>| {
            let mut frames = bytes.chunks(FRAME_ALIGN_BYTES).filter_map(Frame::parse);
            frames.any(|frame| frame.marks.iter().any(|(_, mark)| *mark == Mark::Cut))
        };
        assert!(!control.files(machine).values().any(has_cut));
    });
}
