//! Flipped bits in the headers of batches, on a simulated disk. `FLOWSTONE_ALL_BITS=1` tries each bit, instead of a sample.

use std::path::Path;
use std::time::Duration;

use crate::common::*;
use crate::repair::{FIRST, Node, Replica};
use flowstone_batch::{BatchBuilder, HEADER_LEN, batches};
use flowstone_runtime::sim::{Control, MachineId};
use flowstone_runtime::{fs, sleep, wall_clock};
use flowstone_store::{LogConfig, StorageError};
use flowstone_types::{LeaderEpoch, Offset, Timestamp};

const EPOCH: LeaderEpoch = LeaderEpoch(5);

/// The numbers of the bits to flip. The sample has the low bits of the base offset, and a bit of each other field.
fn bits() -> Vec<usize> {
    if std::env::var_os("FLOWSTONE_ALL_BITS").is_some() {
        return (0..8 * HEADER_LEN).collect();
    }
    vec![7, 48, 56, 57, 58, 82, 88, 120, 121, 128, 136, 168, 200, 208, 209, 480]
}

/// A log with a batch of two records at each of these offsets. Each second batch is indexed.
async fn filled(bases: &[i64], is_sealed: bool) -> (Node, Replica) {
    let node = Node::start(false).await;
    for base in bases {
        let mut batch = BatchBuilder::new(Offset(*base)).leader_epoch(EPOCH);
        for offset in [*base, base + 1] {
            batch.push(Timestamp(wall_clock().0 + offset), None, Some(&[offset as u8; 1_100]), &[]);
        }
        node.log.append_as_follower(batch.build(), EPOCH, wall_clock()).unwrap();
    }
    if is_sealed {
        node.log.end_active_segment().await;
    }
    sleep(Duration::from_secs(1)).await;
    let copy = Replica::new(read_all(&node.log, 1 << 20).await);
    (node, copy)
}

/// Flips a bit of the batch at this index.
fn flip(control: &Control, machine: MachineId, copy: &Replica, index: usize, bit: usize) {
    let at = batches(&copy.batches).flatten().nth(index).unwrap().0 + bit / 8;
    control.corrupt(machine, Path::new(FIRST), at as u64, &[copy.batches[at] ^ (1 << (bit % 8))]);
}

/// Reads from the last offset down to the first, so that each read begins at an index entry. A read may fail, and may serve a leader
/// epoch that is in doubt. It must serve nothing else that is wrong. Then the segment must be repaired.
async fn read_and_repair(node: &Node, copy: &Replica, case: &str) {
    let end = node.log.log_end();
    for from in (0..end.0).rev().map(Offset) {
        let Ok(read) = node.log.read(from, end, 1, true).await else { continue };
        let read = read.joined();
        let right =
            batches(&copy.batches).flatten().find(|it| it.1.last_offset() >= from).unwrap().2;
        let is_right =
            read.len() == right.len() && read[..12] == right[..12] && read[16..] == right[16..];
        assert!(is_right, "{case}: offset {from}");
    }
    for _ in 0..2 {
        node.repair(copy).await;
        sleep(Duration::from_secs(2)).await;
    }
    assert!(fs::read(Path::new(FIRST)).await.unwrap() == copy.batches, "{case}");
    assert_eq!((node.damaged_offsets(), node.log.latest_epoch()), (vec![], Some(EPOCH)), "{case}");
}

const BASES: [i64; 6] = [0, 2, 4, 6, 8, 10];

#[test]
fn each_flipped_bit_is_repaired_in_a_sealed_and_in_the_active_segment() {
    for bit in bits() {
        // The first batch, an indexed one, another one, and the last one.
        for (index, is_sealed) in [0, 2, 3, 5].into_iter().flat_map(|it| [(it, true), (it, false)])
        {
            live_in(1, move |control, machine| async move {
                let (node, copy) = filled(&BASES, is_sealed).await;
                let node = node.restart().await;
                flip(&control, machine, &copy, index, bit);
                let case = format!("bit {bit} of batch {index}, sealed: {is_sealed}");
                read_and_repair(&node, &copy, &case).await;
            });
        }
    }
}

#[test]
fn each_flipped_bit_of_the_last_batch_is_refused_at_the_start_or_repaired() {
    for bit in bits() {
        live_in(1, move |control, machine| async move {
            let (node, copy) = filled(&BASES, false).await;
            node.stop().await;
            flip(&control, machine, &copy, 5, bit);
            if (12..16).contains(&(bit / 8)) {
                return read_and_repair(&Node::start(false).await, &copy, &format!("bit {bit}"))
                    .await;
            }
            let (_, store) = store_in(Path::new("/data")).await;
            let open = || try_open(&store, "topic", 0, LogConfig::default());
            let refusal = open().await.err();
            assert!(
                matches!(refusal, Some(StorageError::DamagedLog { offset: Offset(10), .. })),
                "bit {bit}"
            );
            fs::write_atomic(Path::new("/data/topic-0/flowstone-cut-allowed"), Vec::new())
                .await
                .unwrap();
            assert_eq!(open().await.unwrap().0.log_end(), Offset(10));
        });
    }
}

/// Offset 40 becomes 42. Only the index shows that.
#[test]
fn an_indexed_batch_that_has_moved_within_a_gap_is_repaired() {
    for is_sealed in [true, false] {
        live_in(1, move |control, machine| async move {
            let (node, copy) = filled(&[0, 20, 40, 60, 80], is_sealed).await;
            let node = node.restart().await;
            flip(&control, machine, &copy, 2, 57);
            assert!(!node.can_read(22).await);
            for _ in 0..2 {
                node.repair(&copy).await;
                sleep(Duration::from_secs(2)).await;
            }
            assert!(read_all(&node.log, 1).await == copy.batches);
        });
    }
}
