//! Damage at rest, on real files: never served; cut where it may be a torn tail, offline where it was on stable
//! storage once, reported where it is sealed.

use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex};

use crate::common::*;
use flowstone_batch::BatchBuilder;
use flowstone_runtime::{deadline, fs, now, sleep, wall_clock};
use flowstone_store::{Durability, LogConfig, ReadError, StorageError};
use flowstone_types::{LeaderEpoch, Offset};
use proptest::prelude::*;

const COUNT: u64 = 60;
const BATCH_BYTES: usize = 3000;

fn config() -> LogConfig {
    LogConfig { segment_bytes: 64 << 10, ..LogConfig::default() }
}

/// A log of 60 batches in three segments (21, 21 and 18), ended by a kill or cleanly.
fn written(name: &str, cleanly: bool) -> Folder {
    let folder = Folder::new(name);
    live(&folder, move |path| async move {
        let (dir, store) = store_in(&path).await;
        let (log, ear) = open(&store, config()).await;
        for number in 0..COUNT {
            append(&log, batch(number, BATCH_BYTES));
        }
        ear.until_durable(COUNT as i64).await;
        if cleanly {
            store.shutdown().await.unwrap();
            dir.close(-1).await.unwrap();
        }
    });
    folder
}

fn segments(folder: &Folder) -> Vec<std::path::PathBuf> {
    let paths = folder.files().into_iter().map(|(name, _)| folder.partition().join(name));
    paths.filter(|path| path.extension().is_some_and(|extension| extension == "log")).collect()
}

fn change(path: &std::path::Path, at: u64, change: impl Fn(&mut [u8]), len: usize) {
    let file = std::fs::OpenOptions::new().read(true).write(true).open(path).unwrap();
    let mut bytes = vec![0; len];
    file.read_exact_at(&mut bytes, at).unwrap();
    change(&mut bytes);
    file.write_all_at(&bytes, at).unwrap();
}

/// Opens after a kill: so many batches are left, the first ones, and a second recovery agrees.
fn left_after_recovery(folder: &Folder, count: u64) {
    for _ in 0..2 {
        live(folder, move |path| async move {
            let (_, store) = store_in(&path).await;
            let (log, _) = open(&store, config()).await;
            assert_eq!(numbers(&read_all(&log, 100_000).await), (0..count).collect::<Vec<_>>());
        });
    }
    let files = folder.files();
    live(folder, |path| async move {
        let (_, store) = store_in(&path).await;
        open(&store, config()).await;
    });
    assert!(folder.files() == files, "recovery changes nothing the second time");
}

/// Records of Kafka before 0.11 are not read, and stay as they are, however the log was ended and whatever is allowed.
#[test]
fn old_message_formats_are_never_cut() {
    for cleanly in [false, true] {
        for may_cut in [false, true] {
            let folder = written(&format!("old-{cleanly}-{may_cut}"), cleanly);
            for path in segments(&folder) {
                std::fs::write(path, OLD_MESSAGE.repeat(10)).unwrap();
            }
            if may_cut {
                std::fs::write(folder.partition().join("flowstone-cut-allowed"), b"").unwrap();
            }
            let before = std::fs::read(segments(&folder).pop().unwrap()).unwrap();
            let error = refusal(&folder);
            assert!(matches!(error, StorageError::OldFormat { version: 1, .. }), "{error}");
            let words = error.to_string();
            assert!(words.contains("Apache Kafka 4") && !words.contains("cut"), "{words}");
            assert!(std::fs::read(segments(&folder).pop().unwrap()).unwrap() == before);
        }
    }
}

#[test]
fn torn_and_garbage_tails_are_cut() {
    let torn = written("torn", false);
    let last = segments(&torn).pop().unwrap();
    let batch = batch(0, BATCH_BYTES).bytes.len() as u64;
    change(&last, 18 * batch - 100, |bytes| bytes.fill(0), 100);
    left_after_recovery(&torn, COUNT - 1);

    let garbage = written("garbage", false);
    let last = segments(&garbage).pop().unwrap();
    let file = std::fs::OpenOptions::new().write(true).open(&last).unwrap();
    file.write_all_at(&[0xa5; 9999], 18 * batch).unwrap();
    left_after_recovery(&garbage, COUNT);
}

#[test]
fn a_flipped_bit_ends_what_was_not_sealed_wherever_it_is() {
    let batch = batch(0, BATCH_BYTES).bytes.len() as u64;
    // First, middle and last batch; base offset, length, magic, CRC, attributes, count, payload. A
    // base offset that grew is seen by the batch after it.
    for (number, byte) in [(0, 8), (0, 61), (9, 3), (9, 16), (9, 17), (9, 22), (9, 60), (17, 2000)]
    {
        let folder = written("flip", false);
        let last = segments(&folder).pop().unwrap();
        change(&last, number * batch + byte, |bytes| bytes[0] ^= 0x10, 1);
        left_after_recovery(&folder, 42 + number);
    }
}

/// What opening the log is refused with, in a life of its own that is killed.
fn refusal(folder: &Folder) -> StorageError {
    let place = Arc::new(Mutex::new(None));
    let kept = place.clone();
    live(folder, move |path| {
        let kept = kept.clone();
        async move {
            let (_, store) = store_in(&path).await;
            let Err(error) = try_open(&store, "topic", 0, config()).await else { return };
            *kept.lock().unwrap() = Some(error);
        }
    });
    place.lock().unwrap().take().expect("the log was opened")
}

/// Kafka does not even look after a clean stop, and serves what it finds. Cutting would be worse: what was
/// acknowledged, and is there behind the damage, would be gone.
#[test]
fn a_flipped_bit_behind_a_clean_stop_takes_the_log_offline_and_nothing_from_it() {
    let batch = batch(0, BATCH_BYTES).bytes.len() as u64;
    for (number, byte, has_checkpoint) in
        [(0, 8, true), (9, 16, true), (9, 22, false), (17, 2000, true), (17, 2000, false)]
    {
        let folder = written("offline", true);
        let last = segments(&folder).pop().unwrap();
        let flip = || change(&last, number * batch + byte, |bytes| bytes[0] ^= 0x10, 1);
        flip();
        if !has_checkpoint {
            // Not even that says how far it reached: the clean stop does, which cuts files to their batches.
            std::fs::remove_file(folder.0.join("recovery-point-offset-checkpoint")).unwrap();
        }
        let files = folder.files();
        for start in ["after the clean stop", "after a kill"] {
            let error = refusal(&folder);
            let StorageError::DamagedLog { path, position, offset, known, .. } = &error else {
                panic!("{start}: {error}")
            };
            assert_eq!((path, *position), (&last, number * batch), "{start}");
            assert_eq!(*offset, Offset(42 + number as i64), "{start}");
            let least = if has_checkpoint { COUNT as i64 } else { 43 + number as i64 };
            assert_eq!(*known, Offset(least), "{start}");
            assert!(error.to_string().contains("flowstone-cut-allowed"), "{error}");
            assert!(folder.files() == files, "{start}: its files changed");
        }
        if number == 9 {
            // Mended, it is whole.
            flip();
            left_after_recovery(&folder, COUNT);
            continue;
        }
        // Given up, it is cut, once.
        std::fs::write(folder.partition().join("flowstone-cut-allowed"), "").unwrap();
        left_after_recovery(&folder, 42 + number);
        assert!(!folder.partition().join("flowstone-cut-allowed").exists());
    }
}

#[test]
fn a_cut_drops_only_the_damage_that_the_start_has_reported() {
    let batch = batch(0, BATCH_BYTES).bytes.len() as u64;
    let folder = written("two-damages", true);
    let segments = segments(&folder);
    let flip = |at: usize, number| change(&segments[at], number * batch + 2000, |it| it[0] ^= 1, 1);
    flip(0, 8);
    flip(2, 17);
    assert!(matches!(refusal(&folder), StorageError::DamagedLog { offset: Offset(59), .. }));
    std::fs::write(folder.partition().join("flowstone-cut-allowed"), "").unwrap();
    live(&folder, |path| async move {
        let (_, store) = store_in(&path).await;
        assert_eq!(open(&store, config()).await.0.log_end(), Offset(59));
    });
    flip(0, 8);
    left_after_recovery(&folder, 59);
}

/// Below a recovery point that a checkpoint tells, after a kill; and segments that are gone altogether.
#[test]
fn what_was_flushed_once_is_never_cut_off_nor_taken_for_an_empty_log() {
    let batch = batch(0, BATCH_BYTES).bytes.len() as u64;
    let folder = written("checkpointed", true);
    left_after_recovery(&folder, COUNT); // A kill behind the clean stop.
    let last = segments(&folder).pop().unwrap();
    let file = std::fs::OpenOptions::new().write(true).open(&last).unwrap();
    file.set_len(17 * batch).unwrap(); // Whole batches are left.
    let error = refusal(&folder);
    assert!(
        matches!(error, StorageError::DamagedLog { offset: Offset(59), known: Offset(60), .. }),
        "{error}"
    );
    file.set_len(18 * batch - 100).unwrap();
    assert!(matches!(refusal(&folder), StorageError::DamagedLog { .. }), "the end is zeros now");
    for segment in segments(&folder) {
        std::fs::remove_file(segment).unwrap();
    }
    let error = refusal(&folder);
    assert!(error.to_string().contains("no segment is left"), "{error}");
}

/// A bent id must not pass for another topic's: its data would be put aside, and an empty log served.
#[test]
fn a_flipped_bit_in_partition_metadata_leaves_the_log_where_it_is_and_offline() {
    for cleanly in [false, true] {
        let folder = written("identity", cleanly);
        let file = folder.partition().join("partition.metadata");
        let right = std::fs::read(&file).unwrap();
        for (at, bit) in (0..right.len()).map(|at| (at, 1 << (at % 7))) {
            let mut bent = right.clone();
            bent[at] ^= bit;
            std::fs::write(&file, &bent).unwrap();
            let files = folder.files();
            let error = refusal(&folder);
            assert!(matches!(error, StorageError::Damaged { .. }), "byte {at}: {error}");
            assert!(error.to_string().contains("topic_id: EjRWeJq83vASNFZ4mrze8A"), "{error}");
            assert!(folder.files() == files, "byte {at}: its files changed");
        }
        std::fs::write(&file, &right).unwrap();
        left_after_recovery(&folder, COUNT);
    }
}

/// A power cut took the topic id, and left the disk that the first segment had taken: nothing was acknowledged there.
#[test]
fn a_log_without_a_topic_id_in_which_nothing_was_written_begins_anew() {
    for (segment, begins) in [(vec![0; 16 << 10], true), ([&[0; 9000][..], &[1]].concat(), false)] {
        let folder = Folder::new("nameless");
        std::fs::create_dir_all(folder.partition()).unwrap();
        std::fs::write(folder.partition().join("partition.metadata"), "").unwrap();
        let log = folder.partition().join("00000000000000000000.log");
        std::fs::write(log, segment).unwrap();
        live(&folder, move |path| async move {
            let (_, store) = store_in(&path).await;
            match try_open(&store, "topic", 0, config()).await {
                Ok((log, ear)) => {
                    assert!(begins, "what is there may be somebody's");
                    append(&log, batch(0, 10));
                    ear.until_durable(1).await;
                }
                Err(error) => assert!(!begins, "{error}"),
            }
        });
    }
}

/// Found by fuzzing: a log that is begun anew forgot its epochs at the second start only.
#[test]
fn a_log_that_is_begun_anew_has_no_epochs_of_what_it_was() {
    let weaker = || LogConfig { durability: Durability::Memory, ..config() };
    let folder = written("anew", false);
    std::fs::write(folder.0.join("log-start-offset-checkpoint"), "0\n1\ntopic 0 100\n").unwrap();
    for _ in 0..2 {
        live(&folder, move |path| async move {
            let (_, store) = store_in(&path).await;
            let spec = flowstone_store::LogSpec {
                topic: "topic".into(),
                id: flowstone_types::PartitionId { topic: TOPIC, index: 0 },
                config: Arc::new(weaker()),
                leader_epoch: LeaderEpoch::NONE,
                whereabouts: flowstone_store::Whereabouts::Untold,
            };
            let log = store.open(spec, std::rc::Rc::new(Ear::default())).await.unwrap();
            assert_eq!((log.log_start(), log.log_end()), (Offset(100), Offset(100)));
            assert_eq!(log.latest_epoch(), None);
        });
    }
}

#[test]
fn damage_in_a_sealed_segment_is_reported_and_the_rest_is_served() {
    let folder = written("sealed", true);
    let batch = batch(0, BATCH_BYTES).bytes.len() as u64;
    change(&segments(&folder)[1], 5 * batch + 700, |bytes| bytes[0] ^= 1, 1);
    live(&folder, |path| async move {
        let (_, store) = store_in(&path).await;
        let (log, _) = open(&store, config()).await;
        let end = log.log_end();
        assert_eq!(end, Offset(COUNT as i64));
        let before = log.read(Offset(21), end, 1 << 20, true).await.unwrap();
        assert_eq!(numbers(&before.parts.concat()), (21..26).collect::<Vec<_>>());
        let error = log.read(Offset(26), end, 1 << 20, true).await.unwrap_err();
        assert!(matches!(error, ReadError::Corrupt { .. }), "{error}");
        let after = log.read(Offset(27), end, 1 << 20, true).await.unwrap();
        assert_eq!(numbers(&after.parts.concat()), (27..42).collect::<Vec<_>>());
    });
}

/// The checksum does not cover the base offset. Only the previous batch shows that it is too low.
#[test]
fn a_lowered_base_offset_is_not_served_to_a_reader_that_continues_there() {
    let eight_records = || {
        let mut batch = BatchBuilder::new(Offset::ZERO);
        (0..8).for_each(|_| batch.push(wall_clock(), None, Some(&[7; 1000]), &[]));
        checked(batch.build())
    };
    let folder = Folder::new("lowered");
    live(&folder, move |path| async move {
        let (dir, store) = store_in(&path).await;
        let (log, ear) = open(&store, config()).await;
        for _ in 0..20 {
            append(&log, eight_records());
        }
        ear.until_durable(160).await;
        store.shutdown().await.unwrap();
        dir.close(-1).await.unwrap();
    });
    let third = 2 * std::fs::metadata(&segments(&folder)[0]).unwrap().len() / 8;
    let lower = |base: &mut [u8]| {
        assert_eq!(base, 16_i64.to_be_bytes());
        base[7] = 12;
    };
    change(&segments(&folder)[0], third, lower, 8);
    live(&folder, |path| async move {
        let (_, store) = store_in(&path).await;
        let (log, _) = open(&store, config()).await;
        let read = |from| log.read(Offset(from), Offset(160), 1 << 20, true);
        assert_eq!(read(0).await.unwrap().next, Offset(16));
        assert!(matches!(read(16).await, Err(ReadError::Corrupt { .. })));
    });
}

#[test]
fn a_batch_that_reaches_beyond_its_file_is_corrupt() {
    for is_cut in [true, false] {
        let folder = written(&format!("beyond-{is_cut}"), true);
        let segment = segments(&folder).remove(0);
        live(&folder, move |path| {
            let segment = segment.clone();
            async move {
                let (_, store) = store_in(&path).await;
                let (log, _) = open(&store, config()).await;
                let second = batch(0, BATCH_BYTES).bytes.len() as u64;
                log.read(Offset(20), Offset(21), 1, true).await.unwrap(); // Loads the index.
                if is_cut {
                    let file = std::fs::File::options().write(true).open(&segment).unwrap();
                    file.set_len(second + 100).unwrap();
                } else {
                    change(&segment, second + 8, |length| length[0] = 0x40, 1);
                }
                let read = |from| log.read(Offset(from), Offset(21), 1 << 20, false);
                assert_eq!(numbers(&read(0).await.unwrap().joined()), [0]);
                assert!(matches!(read(1).await, Err(ReadError::Corrupt { .. })));
            }
        });
    }
}

/// A large segment may take longer than a consumer's `request.timeout.ms`.
#[test]
fn an_index_is_rebuilt_although_its_reader_gives_up() {
    live_in(1, |_, _| async {
        let data = std::path::Path::new("/data");
        let (dir, store) = store_in(data).await;
        let (log, ear) = open(&store, config()).await;
        for number in 0..COUNT {
            append(&log, batch(number, BATCH_BYTES));
        }
        ear.until_durable(COUNT as i64).await;
        store.shutdown().await.unwrap();
        dir.close(-1).await.unwrap();
        drop((log, store, dir));
        let (_dir, store) = store_in(data).await;
        let (log, _ear) = open(&store, config()).await;
        let indexes = [0, 21].map(|base| data.join(format!("topic-0/{base:020}.timeindex")));
        for index in &indexes {
            fs::remove_file(index).await.unwrap();
        }
        let began = now();
        log.read(Offset(10), Offset(11), 1, true).await.unwrap();
        let time = now().since(began);
        let read = log.read(Offset(30), Offset(31), 1, true);
        assert!(deadline(now().after(time / 3), read).await.is_none());
        sleep(time * 10).await;
        assert!(fs::read(&indexes[1]).await.is_ok());
    });
}

#[test]
fn an_index_that_lies_is_built_again() {
    let folder = written("lies", true);
    let index = folder.partition().join("00000000000000000021.index");
    let right = std::fs::read(&index).unwrap();
    for harm in [[0, 0, 0, 1], [0, 0, 0x40, 0]] {
        let mut wrong = right.clone();
        for place in wrong.chunks_mut(8) {
            for (byte, harm) in place[4..].iter_mut().zip(harm) {
                *byte = byte.wrapping_add(harm);
            }
        }
        wrong.truncate(right.len() - 16); // Positions stay inside of the segment.
        std::fs::write(&index, wrong).unwrap();
        live(&folder, |path| async move {
            let (_, store) = store_in(&path).await;
            let (log, _) = open(&store, config()).await;
            for number in (21..42).rev() {
                // Backwards: nothing is read ahead.
                let out = log.read(Offset(number), Offset(42), 1, true).await.unwrap();
                assert_eq!(numbers(&out.parts.concat()), [number as u64]);
            }
        });
        assert_eq!(std::fs::read(&index).unwrap(), right, "{harm:?}");
        std::fs::write(folder.0.join(".kafka_cleanshutdown"), "{}").unwrap();
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    /// What memory serves is what the disk serves, whatever the sizes and questions.
    #[test]
    fn tail_and_disk_agree(
        sizes in proptest::collection::vec(0_usize..9000, 1..80),
        questions in proptest::collection::vec((0_usize..80, 0_usize..80, 1_usize..60_000, any::<bool>()), 20),
    ) {
        live(&Folder::new("model"), move |path| {
            let sizes = sizes.clone();
            let questions = questions.clone();
            async move {
                let (_, hot) = store_in(&path).await;
                let (log, ear) = open(&hot, config()).await;
                let mut model = Vec::new();
                for (number, bytes) in sizes.iter().enumerate() {
                    let batch = batch(number as u64, *bytes);
                    model.push(batch.bytes.len());
                    append(&log, batch);
                    if number % 7 == 0 {
                        ear.until_durable(number as i64 + 1).await;
                    }
                }
                let end = model.len();
                ear.until_durable(end as i64).await;
                hot.shutdown().await.unwrap();
                let (_, cold) = store_in(&path).await;
                let (cold, _) = open(&cold, config()).await;
                let (_, warm) = store_in(&path).await;
                let (warm, ear) = open_at(&warm, "warm", 0, LogConfig::default()).await;
                for (number, bytes) in sizes.iter().enumerate() {
                    append(&warm, batch(number as u64, *bytes));
                }
                ear.until_durable(end as i64).await;
                for (from, below, bytes_max, at_least_one) in questions {
                    let from = from.min(end);
                    let below = below.min(end);
                    let mut want = Vec::new();
                    let mut left = bytes_max;
                    for (number, bytes) in model.iter().enumerate().take(below).skip(from) {
                        if *bytes > left && !(want.is_empty() && at_least_one) {
                            break;
                        }
                        want.push(number as u64);
                        left = left.saturating_sub(*bytes);
                    }
                    let ask = (Offset(from as i64), Offset(below as i64), bytes_max, at_least_one);
                    let out = warm.read(ask.0, ask.1, ask.2, ask.3).await.unwrap();
                    assert_eq!(numbers(&out.parts.concat()), want, "from memory");
                    let out = cold.read(ask.0, ask.1, ask.2, ask.3).await.unwrap();
                    let got = numbers(&out.parts.concat());
                    // A read from disk ends with its segment, and says nothing else.
                    assert_eq!(got[..], want[..got.len()]);
                    assert!(!got.is_empty() || want.is_empty());
                }
            }
        });
    }
}

/// The read that finds the damage is the last one that any reader makes there.
#[test]
fn damage_is_known_until_it_is_mended_or_deleted() {
    const SECOND: &str = "/data/topic-0/00000000000000000021.log";
    for (finder, is_mended) in [("read", true), ("upload", false), ("compaction", false)] {
        live_in(1, move |control, machine| async move {
            let data = std::path::Path::new("/data");
            let path = std::path::Path::new(SECOND);
            let (dir, store) = store_in(data).await;
            let (log, ear) = open(&store, config()).await;
            for number in 0..COUNT {
                append(&log, batch(number, BATCH_BYTES));
            }
            ear.until_durable(COUNT as i64).await;
            store.shutdown().await.unwrap();
            dir.close(-1).await.unwrap();
            let at = 5 * batch(0, BATCH_BYTES).bytes.len() + 700;
            let byte = control.files(machine)[path][at];
            control.corrupt(machine, path, at as u64, &[byte ^ 1]);
            let (_dir, store) = store_in(data).await;
            let compaction = (finder == "compaction").then(flowstone_store::Compaction::default);
            let (log, _) = open(&store, LogConfig { compaction, ..config() }).await;
            log.set_high_watermark(log.log_end());
            assert_eq!(log.damage(), []);
            match finder {
                "read" => drop(log.read(Offset(26), log.log_end(), 1, true).await.unwrap_err()),
                "upload" => {
                    let mut reader = log.segment_copy(Offset(21)).await.unwrap().reader;
                    while reader.read(&log).await.is_ok_and(|bytes| !bytes.is_empty()) {}
                }
                _ => store.clean(wall_clock()).await,
            }
            let wait = async || {
                for _ in 0..2 {
                    store.tick(wall_clock()).await;
                    sleep(std::time::Duration::from_mins(5)).await;
                }
            };
            wait().await;
            let damage = flowstone_store::Damage { path: path.into(), offset: Offset(26) };
            assert_eq!(log.damage(), [damage], "{finder}");
            if is_mended {
                control.corrupt(machine, path, at as u64, &[byte]);
            } else {
                log.advance_log_start(Offset(42)).await.unwrap();
            }
            wait().await;
            assert!(log.damage().is_empty() && store.damaged_logs().is_empty(), "{finder}");
        });
    }
}
