//! Sealed segments that have lost their end, on a simulated disk. The log has three segments, from the offsets 0, 15 and 30.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::common::*;
use crate::repair::{BATCH_BYTES, FIRST, Node, Replica, spoil};
use flowstone_runtime::{File, OpenOptions, fs, sleep, wall_clock};
use flowstone_store::{Log, LogConfig};
use flowstone_types::{Offset, Timestamp};

const SECOND: &str = "/data/topic-0/00000000000000000015.log";
const COUNT: u64 = 35;

/// Leaves so many bytes of the second segment. `None` removes its file.
async fn shorten(bytes: Option<usize>) {
    let Some(bytes) = bytes else { return fs::remove_file(Path::new(SECOND)).await.unwrap() };
    let options = OpenOptions { write: true, ..OpenOptions::default() };
    let file = File::open(Path::new(SECOND), options).await.unwrap();
    file.set_len(bytes as u64).await.unwrap();
}

async fn shortened(bytes: Option<usize>, is_compacted: bool) -> (Node, Replica) {
    let (node, copy) = Node::filled_with(COUNT, is_compacted).await;
    (node.restart_after(shorten(bytes)).await, copy)
}

/// Reads as a consumer does. Returns the offset at which it stops.
async fn stops_at(log: &Log) -> i64 {
    let mut next = log.log_start();
    while next < log.log_end()
        && let Ok(out) = log.read(next, log.log_end(), 1, true).await
    {
        next = out.next;
    }
    next.0
}

/// Damage of more than a quarter of the segment is not overwritten in place.
async fn repair(node: &Node, from: &Replica) {
    sleep(Duration::from_secs(10)).await;
    node.log.repair(from, 4 * BATCH_BYTES).await;
}

/// The loss is known after each of two starts, and then repaired.
fn is_reported_and_repaired(bytes: Option<usize>) {
    for is_compacted in [false, true] {
        live_in(1, move |_, _| async move {
            let (node, copy) = shortened(bytes, is_compacted).await;
            let first_lost = 15 + (bytes.unwrap_or(0) / BATCH_BYTES) as i64;
            assert_eq!(stops_at(&node.log).await, first_lost);
            let node = node.restart().await;
            assert_eq!(stops_at(&node.log).await, first_lost);
            assert_eq!(node.damaged_offsets(), [first_lost]);
            repair(&node, &copy).await;
            assert_eq!((node.damaged_offsets(), node.store.usage().repairs), (vec![], 1));
            assert!(read_all(&node.log, 1).await == copy.batches);
            assert!(read_all(&node.restart().await.log, 1 << 20).await == copy.batches);
        });
    }
}

#[test]
fn a_segment_that_ends_within_a_batch_is_repaired() {
    for batches in [0, 5, 14] {
        is_reported_and_repaired(Some(batches * BATCH_BYTES + 500));
    }
}

/// Only the time index shows the loss of the last batch.
#[test]
fn a_segment_that_ends_between_two_batches_is_repaired() {
    for batches in [5, 14] {
        is_reported_and_repaired(Some(batches * BATCH_BYTES));
    }
}

#[test]
fn an_emptied_segment_is_repaired() {
    is_reported_and_repaired(Some(0));
}

#[test]
fn a_missing_segment_is_repaired() {
    is_reported_and_repaired(None);
}

#[test]
fn a_segment_that_is_removed_or_zeroed_under_a_running_node_is_repaired() {
    for is_removed in [true, false] {
        live_in(1, move |_, _| async move {
            let (node, copy) = Node::filled_with(COUNT, false).await;
            if is_removed {
                shorten(None).await;
            } else {
                spoil(Path::new(SECOND), 0, 9 * BATCH_BYTES, |_| 0).await;
            }
            assert_eq!(stops_at(&node.log).await, 15);
            repair(&node, &copy).await;
            assert!(read_all(&node.log, 1 << 20).await == copy.batches);
        });
    }
}

#[test]
fn neither_compaction_nor_an_upload_passes_over_the_loss() {
    for is_compacted in [true, false] {
        live_in(1, move |_, _| async move {
            let (node, _) = shortened(Some(5 * BATCH_BYTES), is_compacted).await;
            if is_compacted {
                node.store.clean(wall_clock()).await;
            } else {
                assert!(node.log.segment_copy(Offset(15)).await.is_err());
            }
            assert_eq!(node.damaged_offsets(), [20]);
        });
    }
}

#[test]
fn a_cut_that_is_allowed_is_at_the_loss() {
    for (bytes, end) in [(None, 15), (Some(5 * BATCH_BYTES), 20)] {
        live_in(1, move |_, _| async move {
            let (node, _) = shortened(bytes, false).await;
            let allowed = Path::new("/data/topic-0/flowstone-cut-allowed");
            let allow = async { fs::write_atomic(allowed, Vec::new()).await.unwrap() };
            assert_eq!(node.restart_after(allow).await.log.log_end(), Offset(end));
        });
    }
}

#[test]
fn a_gap_that_no_index_shows_is_no_damage() {
    for bytes in [None, Some(0), Some(5 * BATCH_BYTES)] {
        live_in(1, move |_, _| async move {
            let (node, _) = shortened(bytes, false).await;
            let remove_indexes = async {
                for kind in ["index", "timeindex"] {
                    let _ = fs::remove_file(&Path::new(SECOND).with_extension(kind)).await;
                }
            };
            let node = node.restart_after(remove_indexes).await;
            assert_eq!((stops_at(&node.log).await, node.damaged_offsets()), (35, vec![]));
        });
    }
}

/// The indexes of a segment that compaction has merged into the one before.
#[test]
fn indexes_of_offsets_that_another_segment_has_are_no_missing_segment() {
    live_in(1, |_, _| async {
        let (node, copy) = Node::filled_with(COUNT, false).await;
        let merge = async {
            let first = SECOND.replace("15.log", "00.log");
            let both = 30 * BATCH_BYTES;
            fs::write_atomic(Path::new(&first), copy.batches[..both].to_vec()).await.unwrap();
            shorten(None).await;
        };
        assert!(read_all(&node.restart_after(merge).await.log, 1).await == copy.batches);
    });
}

/// Otherwise the log would start at the next segment, and the followers would delete their records too.
#[test]
fn a_missing_oldest_segment_is_known_from_the_start_and_repaired() {
    for start in [0, 7] {
        live_in(1, move |_, _| async move {
            let (node, copy) = Node::filled_with(COUNT, false).await;
            node.log.advance_log_start(Offset(start)).await.unwrap();
            let remove = async { fs::remove_file(Path::new(FIRST)).await.unwrap() };
            let node = node.restart_after(remove).await.restart().await;
            assert_eq!((node.log.log_start().0, node.damaged_offsets()), (start, vec![start]));
            repair(&node, &copy).await;
            let rest = &copy.batches[start as usize * BATCH_BYTES..];
            assert!(read_all(&node.restart().await.log, 1).await == rest);
        });
    }
}

#[test]
fn damage_at_the_log_start_is_repaired() {
    for is_shortened in [true, false] {
        live_in(1, move |_, _| async move {
            let (node, copy) = Node::filled_with(COUNT, false).await;
            node.log.advance_log_start(Offset(20)).await.unwrap();
            let damage = async {
                if is_shortened {
                    shorten(Some(2 * BATCH_BYTES)).await;
                } else {
                    spoil(Path::new(SECOND), 4_096, 4_096, |_| 0).await;
                }
            };
            let node = node.restart_after(damage).await;
            assert_eq!(stops_at(&node.log).await, 20);
            repair(&node, &copy).await;
            assert!(read_all(&node.log, 1).await == copy.batches[20 * BATCH_BYTES..]);
        });
    }
}

#[test]
fn a_start_that_reads_all_segments_keeps_the_indexes_that_show_a_loss() {
    live_in(1, |_, _| async {
        let (node, copy) = shortened(None, false).await;
        let index = Path::new(FIRST).with_extension("index");
        let node = node.restart_after(async { fs::remove_file(&index).await.unwrap() }).await;
        assert_eq!(node.damaged_offsets(), [15]);
        repair(&node, &copy).await;
        assert!(read_all(&node.log, 1).await == copy.batches);
    });
}

#[test]
fn without_another_replica_readers_continue_behind_the_loss() {
    live_in(1, |_, _| async {
        let (node, _) = shortened(Some(0), false).await;
        assert_eq!(stops_at(&node.log).await, 15);
        node.ear.is_only_replica.set(true);
        assert_eq!(stops_at(&node.log).await, 35);
        // A replica that is added later can copy the log.
        let node = node.restart().await;
        assert_eq!((stops_at(&node.log).await, node.damaged_offsets()), (35, vec![]));
    });
}

/// Removes files of the oldest segment a day after it was written. Returns the log start once that day's records have expired.
async fn start_after_retention(removed: &[&str], is_only_replica: bool) -> i64 {
    const DAY_MS: i64 = 86_400_000;
    let (node, _) = Node::filled_with(COUNT, false).await;
    let expired_at = Timestamp(wall_clock().0 + node.log.config().retention_ms + 1);
    let remove = async {
        sleep(Duration::from_millis(DAY_MS as u64)).await;
        fs::remove_file(Path::new(FIRST)).await.unwrap();
    };
    let remove_indexes = async {
        for kind in removed {
            fs::remove_file(&Path::new(FIRST).with_extension(kind)).await.unwrap();
        }
    };
    let node = node.restart_after(remove).await.restart_after(remove_indexes).await;
    node.ear.is_only_replica.set(is_only_replica);
    stops_at(&node.log).await;
    node.store.retain(Timestamp(wall_clock().0 + 1)).await;
    assert_eq!(node.log.log_start(), Offset(0), "nothing has expired yet");
    node.store.retain(expired_at).await;
    node.log.log_start().0
}

#[test]
fn a_skipped_loss_does_not_hold_up_retention() {
    live_in(1, |_, _| async { assert_eq!(start_after_retention(&[], true).await, 35) });
    live_in(1, |_, _| async {
        assert_eq!(start_after_retention(&["index", "timeindex"], false).await, 35);
    });
}

/// Without the time index, nothing tells that the records have expired on the intact replicas.
#[test]
fn a_loss_that_awaits_its_repair_expires_only_by_its_own_timestamps() {
    live_in(1, |_, _| async { assert_eq!(start_after_retention(&[], false).await, 35) });
    live_in(1, |_, _| async { assert_eq!(start_after_retention(&["timeindex"], false).await, 0) });
}

#[test]
fn a_tiered_log_skips_its_lost_oldest_segment_only_after_the_store_was_asked() {
    live_in(1, |_, _| async {
        let (node, _) = Node::filled_with(COUNT, false).await;
        let remove = async { fs::remove_file(Path::new(FIRST)).await.unwrap() };
        let node = node.restart_after(remove).await;
        assert_eq!(node.log.lost_front(), None);
        node.log.reconfigure(Arc::new(LogConfig { is_tiered: true, ..*node.log.config() }));
        node.ear.is_only_replica.set(true);
        assert_eq!((stops_at(&node.log).await, node.log.lost_front()), (0, Some(Offset(15))));
        node.log.note_store_asked(Offset(15));
        assert_eq!((stops_at(&node.log).await, node.log.lost_front()), (35, None));
    });
}
