//! Deleted logs, on disks that hang too, and the next topic of the same name.

use std::cell::Cell;
use std::future::poll_fn;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use crate::common::*;
use flowstone_runtime::local::oneshot;
use flowstone_runtime::{fs, sleep, spawn};
use flowstone_store::{
    Log, LogConfig, LogDir, LogSpec, StorageError, Store, StoreConfig, Whereabouts,
};
use flowstone_types::{LeaderEpoch, Offset, PartitionId, Uuid};

/// A log of the next topic with the usual name.
async fn open_next(store: &Store) -> Log {
    let spec = LogSpec {
        topic: "topic".into(),
        id: PartitionId { topic: Uuid(0x99), index: 0 },
        config: Arc::new(LogConfig::default()),
        leader_epoch: LeaderEpoch(0),
        whereabouts: Whereabouts::New,
    };
    store.open(spec, Rc::new(Ear::default())).await.unwrap()
}

/// The next topic of a name may belong to another shard. Its log has the directory for itself.
#[test]
fn a_log_waits_until_the_one_before_it_is_gone() {
    live_in(1, |control, machine| async move {
        let (dir, store) = store_in(Path::new("/data")).await;
        let other = Store::new(StoreConfig::new(vec![dir]));
        let (old, ear) = open(&store, LogConfig::default()).await;
        append(&old, batch(1, 100));
        ear.until_durable(1).await;
        let opened = Rc::new(Cell::new(false));
        let told = Rc::clone(&opened);
        let (sender, opening) = oneshot();
        spawn(async move {
            let log = open_next(&other).await;
            told.set(true);
            append(&log, batch(2, 100));
            assert!(sender.send((log, other)).is_ok());
        });
        sleep(Duration::from_secs(1)).await;
        assert!(!opened.get(), "the old topic is not deleted yet");
        store.delete(old).await.unwrap();
        let (log, _other) = opening.await.unwrap();
        assert_eq!(numbers(&read_all(&log, 1 << 20).await), [2]);
        let ids = control.files(machine).into_iter().filter(|(path, _)| {
            path.parent() == Some(Path::new("/data/topic-0"))
                && path.ends_with("partition.metadata")
        });
        let ids: Vec<_> = ids.map(|(_, text)| String::from_utf8(text).unwrap()).collect();
        assert!(ids.len() == 1 && ids[0].contains(&Uuid(0x99).to_string()), "{ids:?}");
    });
}

/// A replica whose log directory is not there may copy the records of others, and only then.
#[test]
fn a_missing_log_begins_anew_only_where_others_have_its_records() {
    live_in(1, |_, _| async move {
        let (_dir, store) = store_in(Path::new("/data")).await;
        let gone = Uuid(500);
        let open = |index, whereabouts| {
            let spec = LogSpec {
                topic: "topic".into(),
                id: PartitionId { topic: TOPIC, index },
                config: Arc::new(LogConfig::default()),
                leader_epoch: LeaderEpoch(0),
                whereabouts,
            };
            store.open(spec, Rc::new(Ear::default()))
        };
        let missing = open(0, Whereabouts::In(gone)).await.err().unwrap().to_string();
        assert!(missing.contains("directory is missing"), "{missing}");
        let log = open(0, Whereabouts::Copied(Some(gone))).await.unwrap();
        assert_eq!(log.directory_id(), Uuid(77));
    });
}

/// Many logs are opened after a start. A topic may be deleted before it is the turn of its log, and there may be a new one
/// of its name on another shard.
#[test]
fn a_log_that_waits_for_its_turn_is_not_put_aside() {
    live_in(1, |control, machine| async move {
        let (dir, store) = store_in(Path::new("/data")).await;
        let (log, ear) = open(&store, LogConfig::default()).await;
        append(&log, batch(1, 100));
        ear.until_durable(1).await;
        store.shutdown().await.unwrap();
        dir.close(1).await.unwrap();
        let (dir, store) = store_in(Path::new("/data")).await;
        let other = Store::new(StoreConfig::new(vec![dir]));
        for index in 0..32 {
            let store = store.clone();
            spawn(
                async move { drop(open_at(&store, "others", index, LogConfig::default()).await) },
            );
        }
        let (sender, deleted) = oneshot();
        let (begun, begins) = oneshot();
        spawn(async move {
            sleep(Duration::from_nanos(1)).await;
            let mut opening = Box::pin(open(&store, LogConfig::default()));
            let first = poll_fn(|context| Poll::Ready(opening.as_mut().poll(context)));
            assert!(first.await.is_pending(), "it waits for its turn");
            assert!(begun.send(()).is_ok());
            let (old, _) = opening.await;
            store.delete(old).await.unwrap();
            assert!(sender.send(store).is_ok());
        });
        begins.await.unwrap();
        let log = open_next(&other).await;
        assert_eq!(log.log_end().0, 0);
        deleted.await.unwrap();
        let files = control.files(machine).into_keys();
        let strays: Vec<_> =
            files.filter(|path| path.to_string_lossy().contains("-stray")).collect();
        assert!(strays.is_empty(), "{strays:?}");
    });
}

/// A log may have begun anew while its directory was away. When that comes back, the old log must not be used.
#[test]
fn of_two_logs_the_one_that_the_metadata_names_is_opened() {
    live_in(1, |control, machine| async move {
        for ids in [[501, 502], [502, 501]] {
            let mut dirs = Vec::new();
            for id in ids {
                let path = format!("/{}/{id}", ids[0]);
                let dir = LogDir::open(&path, Uuid(id)).await.unwrap();
                let store = Store::new(StoreConfig::new(vec![dir.clone()]));
                let (log, ear) = open(&store, LogConfig::default()).await;
                append(&log, batch(id as u64, 100));
                ear.until_durable(1).await;
                store.shutdown().await.unwrap();
                dir.close(1).await.unwrap();
                dirs.push(LogDir::open(&path, Uuid(id)).await.unwrap());
            }
            let store = Store::new(StoreConfig::new(dirs));
            let open = |whereabouts| {
                let spec = LogSpec {
                    topic: "topic".into(),
                    id: PartitionId { topic: TOPIC, index: 0 },
                    config: Arc::new(LogConfig::default()),
                    leader_epoch: LeaderEpoch(0),
                    whereabouts,
                };
                store.open(spec, Rc::new(Ear::default()))
            };
            for unknown in [Whereabouts::Untold, Whereabouts::In(Uuid(503))] {
                let why = open(unknown).await.err().unwrap().to_string();
                assert!(why.contains("501/topic-0") && why.contains("502/topic-0"), "{why}");
            }
            let log = open(Whereabouts::In(Uuid(501))).await.unwrap();
            assert_eq!(numbers(&read_all(&log, 1 << 20).await), [501]);
            let is_there =
                |path: String| control.files(machine).keys().any(|it| it.starts_with(&path));
            assert!(!is_there(format!("/{}/502/topic-0", ids[0])), "it is put aside");
        }
    });
}

/// The directory with the newer one of two logs may be offline at a start. The older one must not take its place.
#[test]
fn no_log_is_opened_elsewhere_while_its_directory_is_offline() {
    live_in(1, |_, _| async move {
        let (dir, store) = store_in(Path::new("/data")).await;
        let (log, ear) = open(&store, LogConfig::default()).await;
        append(&log, batch(1, 100));
        ear.until_durable(1).await;
        store.shutdown().await.unwrap();
        dir.close(1).await.unwrap();
        // It may tell its id or not.
        for offline in [Uuid(501), Uuid::ZERO] {
            let away = LogDir::offline("/away", offline, StorageError::DiskFull("/away".into()));
            let dir = LogDir::open("/data", Uuid(77)).await.unwrap();
            let store = Store::new(StoreConfig::new(vec![away, dir.clone()]));
            let open = |whereabouts| {
                let spec = LogSpec {
                    topic: "topic".into(),
                    id: PartitionId { topic: TOPIC, index: 0 },
                    config: Arc::new(LogConfig::default()),
                    leader_epoch: LeaderEpoch(0),
                    whereabouts,
                };
                store.open(spec, Rc::new(Ear::default()))
            };
            for told in [Whereabouts::In(Uuid(501)), Whereabouts::Copied(Some(Uuid(501)))] {
                assert!(open(told).await.is_err(), "{offline} {told:?}");
            }
            assert_eq!(open(Whereabouts::In(Uuid(77))).await.unwrap().log_end(), Offset(1));
            store.shutdown().await.unwrap();
            dir.close(1).await.unwrap();
        }
    });
}

/// A quiet journal keeps a file for long. Under a churn of topics, the file would keep each deleted log in memory.
#[test]
fn the_journal_does_not_keep_a_deleted_log_in_memory() {
    live_in(1, |_, _| async move {
        let (_dir, store) = store_in(Path::new("/data")).await;
        for index in 0..10 {
            let (log, ear) = open_at(&store, "topic", index, LogConfig::default()).await;
            for number in 0..10 {
                append(&log, batch(number, 100));
                ear.until_durable(number as i64 + 1).await;
                sleep(Duration::from_millis(20)).await;
            }
            store.delete(log).await.unwrap();
            sleep(Duration::from_secs(1)).await;
            assert_eq!(Rc::strong_count(&ear), 1, "log {index} still holds its watcher");
        }
        assert!(store.usage().commits.journaled > 0, "the journal had the records");
    });
}

/// Records without a topic id may be the log's own, or those of a deleted topic of the same name.
#[test]
fn records_without_a_topic_id_are_put_aside_unless_they_may_be_needed() {
    use Whereabouts::{Copied, In, New, NewIn, Untold};
    let dir = Uuid(77);
    for (whereabouts, begins) in [
        (New, true),
        (NewIn(dir), true),
        (Copied(Some(dir)), true),
        (In(dir), false),
        (Untold, false),
    ] {
        live_in(1, move |control, machine| async move {
            let home = Path::new("/data/topic-0");
            fs::create_dir_all(home).await.unwrap();
            fs::write_atomic(&home.join("partition.metadata"), vec![0; 43]).await.unwrap();
            fs::write_atomic(&home.join("00000000000000000000.log"), vec![7; 99]).await.unwrap();
            let (_dir, store) = store_in(Path::new("/data")).await;
            let spec = LogSpec {
                topic: "topic".into(),
                id: PartitionId { topic: TOPIC, index: 0 },
                config: Arc::new(LogConfig::default()),
                leader_epoch: LeaderEpoch(0),
                whereabouts,
            };
            let opened = store.open(spec, Rc::new(Ear::default())).await;
            assert_eq!(opened.ok().map(|log| log.log_end()), begins.then_some(Offset::ZERO));
            let (kept, _) = control.files(machine).into_iter().find(|it| it.1 == [7; 99]).unwrap();
            assert_eq!(kept.to_string_lossy().contains("-stray/"), begins, "{whereabouts:?}");
        });
    }
}
