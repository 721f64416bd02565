//! The share coordinator: records, epochs and pruning.

use crate::harness::*;
use flowstone_share::{Error, NO_OFFSET, Operation};
use flowstone_state_memory::StateMemory;
use flowstone_types::{LeaderEpoch, Offset};
use std::fmt::Write;

/// `tests/golden/Golden.java` made the file with Kafka's classes.
#[test]
fn the_records_are_kafkas() {
    let mut sut = Coordinator::default();
    sut.initialize(3, 2, NO_OFFSET);
    sut.ask(3, Operation::Read { leader_epoch: 4 }).unwrap();
    sut.ask(3, write(2, 4, 5, &[batch(7, 9, 2, 1)])).unwrap();
    sut.ask(3, write(2, 4, 5, &[batch(5, 6, 0, 1)])).unwrap();
    sut.ask(3, Operation::Delete).unwrap();
    let hex = |bytes: &[u8]| {
        bytes.iter().fold(String::new(), |mut text, byte| {
            write!(text, "{byte:02x}").unwrap();
            text
        })
    };
    let line = |(key, value): &(bytes::Bytes, Option<bytes::Bytes>)| {
        format!("{} {}", hex(key), value.as_deref().map_or("-".to_owned(), hex))
    };
    let lines: Vec<_> = sut.log.records.iter().map(line).collect();
    assert_eq!(lines, include_str!("../golden/kafka-4.3.1.txt").lines().collect::<Vec<_>>());
    assert_eq!(key(3).coordinator_key(), "g:AAAAAAAAAAAAAAAAAAAABw:3");
}

/// KAFKA-19456: only Initialize sets the state epoch, and only Read the leader epoch.
#[test]
fn old_leaders_and_old_states_are_fenced() {
    let mut sut = Coordinator::default();
    assert_eq!(sut.ask(0, Operation::Read { leader_epoch: 1 }), Err(Error::Uninitialized));
    sut.initialize(0, 2, 0);
    sut.ask(0, Operation::Read { leader_epoch: 5 }).unwrap();
    sut.ask(0, write(2, 9, 1, &[])).unwrap();
    sut.reload();
    assert_eq!(sut.ask(0, write(2, 4, 2, &[])), Err(Error::FencedLeaderEpoch));
    assert_eq!(sut.ask(0, Operation::Read { leader_epoch: 4 }), Err(Error::FencedLeaderEpoch));
    assert_eq!(sut.ask(0, write(2, 5, 2, &[])).unwrap().start_offset, 2);
    sut.initialize(0, 3, 0);
    assert_eq!(sut.ask(0, write(2, 5, 9, &[])), Err(Error::FencedStateEpoch));
    let late = Operation::Initialize { state_epoch: 2, start_offset: 7 };
    assert_eq!(sut.ask(0, late), Err(Error::FencedStateEpoch));
}

/// The new group counts its epochs from the start, and reaches the state epoch of the deleted one.
#[test]
fn the_start_offset_of_a_deleted_group_does_not_pass_to_its_successor() {
    let mut sut = Coordinator::default();
    sut.initialize(0, 2, NO_OFFSET);
    sut.ask(0, write(2, 0, 10, &[])).unwrap();
    sut.ask(0, Operation::Delete).unwrap();
    sut.ask(0, Operation::Initialize { state_epoch: 2, start_offset: NO_OFFSET }).unwrap();
    assert_eq!(sut.ask(0, write(2, 0, 10, &[])), Err(Error::FencedStateEpoch));
    assert_eq!(sut.ask(0, Operation::Read { leader_epoch: 0 }).unwrap().start_offset, NO_OFFSET);
    sut.reload();
    assert_eq!(sut.ask(0, write(2, 0, 3, &[])).unwrap().start_offset, 3);
}

/// Kafka's coordinator stores no read in leader epoch 0. A fenced leader would choose `latest` again, and skip records.
#[test]
fn a_leader_may_write_after_a_read_that_the_log_does_not_show() {
    let mut sut = Coordinator::default();
    sut.initialize(0, 1, NO_OFFSET);
    sut.reload();
    assert_eq!(sut.ask(0, write(1, 0, 5, &[])).unwrap().start_offset, 5);
}

#[test]
fn a_late_request_undoes_nothing() {
    let mut sut = Coordinator::default();
    sut.initialize(0, 2, NO_OFFSET);
    sut.ask(0, write(2, 0, 10, &[batch(12, 13, 2, 2)])).unwrap();
    sut.ask(0, write(2, 0, 5, &[batch(5, 14, 0, 1)])).unwrap();
    sut.initialize(0, 2, NO_OFFSET);
    let stored = sut.peek(0).unwrap();
    assert_eq!(stored.start_offset, 10);
    assert_eq!(stored.batches, [batch(10, 11, 0, 1), batch(12, 13, 2, 2), batch(14, 14, 0, 1)]);
}

/// A write of an earlier attempt may have a higher delivery count than the acknowledgement.
#[test]
fn a_late_write_makes_no_acknowledged_record_available() {
    let mut sut = Coordinator::default();
    sut.initialize(0, 2, 0);
    sut.ask(0, write(2, 0, 0, &[batch(2, 3, 2, 1)])).unwrap();
    sut.ask(0, write(2, 0, 0, &[batch(0, 3, 0, 2)])).unwrap();
    for _ in 0..2 {
        assert_eq!(sut.peek(0).unwrap().batches, [batch(0, 1, 0, 2), batch(2, 3, 2, 1)]);
        sut.reload();
    }
}

/// An added partition and a reset have a start offset, and their request is repeated after a timeout.
#[test]
fn a_late_reset_does_not_take_the_start_offset_back() {
    let mut sut = Coordinator::default();
    sut.initialize(0, 2, 9);
    sut.initialize(0, 2, 5);
    assert_eq!(sut.peek(0).unwrap().start_offset, 5, "Kafka resets twice in one epoch");
    for start in 10..14 {
        sut.ask(0, write(2, 0, start, &[])).unwrap();
        for _ in 0..2 {
            sut.initialize(0, 2, 5);
            assert_eq!(sut.peek(0).unwrap().start_offset, start);
            sut.reload();
        }
    }
    sut.initialize(0, 3, 7);
    sut.initialize(0, 3, 6);
    assert_eq!(sut.peek(0).unwrap().start_offset, 6);
}

#[test]
fn a_refused_write_changes_nothing() {
    let mut sut = Coordinator::default();
    sut.initialize(0, 2, 0);
    let before = sut.peek(0);
    sut.log.refuses = true;
    for operation in [write(2, 0, 9, &[]), Operation::Read { leader_epoch: 3 }, Operation::Delete] {
        assert_eq!(sut.ask(0, operation), Err(Error::Unavailable));
    }
    assert_eq!(sut.peek(0), before);
}

/// KAFKA-18058: idle keys are written again, so that they do not keep the log from shrinking.
#[test]
fn the_pruned_log_loads_the_same() {
    let mut sut = Coordinator::default();
    (0..300).for_each(|index| sut.initialize(index, 2, 0));
    (0..400).for_each(|start| _ = sut.ask(299, write(2, 0, start, &[])).unwrap());
    sut.tick(); // The first tick only starts the timer.
    sut.tick();
    assert_eq!(sut.log.start, 0, "the pass has not reached all keys");
    sut.ask(299, write(2, 0, 400, &[batch(402, 403, 2, 1)])).unwrap();
    sut.ask(298, Operation::Delete).unwrap();
    sut.tick();
    assert_eq!(sut.log.start, 700);
    let all = |sut: &mut Coordinator| (0..300).map(|index| sut.peek(index)).collect::<Vec<_>>();
    let before = all(&mut sut);
    sut.reload();
    assert_eq!(all(&mut sut), before);

    let end = sut.log.records.len();
    (0..3).for_each(|_| sut.tick());
    assert_eq!(sut.log.records.len(), end, "an idle log is not written again");
    sut.is_topic_deleted = true;
    (0..2).for_each(|_| sut.tick());
    sut.reload();
    assert!(sut.core.is_empty());
}

#[test]
fn only_new_share_partitions_are_refused_for_memory() {
    let mut c = Coordinator::default();
    let memory = StateMemory::new(10_000);
    c.core.finish_loading(memory.clone());
    let initialize = || Operation::Initialize { state_epoch: 1, start_offset: 0 };
    assert_eq!((0..100).find_map(|index| c.ask(index, initialize()).err()), Some(Error::Full));
    let before = memory.usage().bytes;
    c.ask(0, Operation::Read { leader_epoch: 0 }).unwrap();
    c.ask(0, write(1, 0, 0, &[batch(1, 2, 2, 1)])).unwrap();
    assert!(memory.usage().bytes > before);
    c.ask(0, Operation::Delete).unwrap();
    c.ask(100, initialize()).unwrap();
    assert_eq!(memory.usage().bytes, before);
}

#[test]
fn the_state_of_records_that_a_log_has_lost_is_forgotten_once() {
    // The stored start offset, and the state after the log has lost the records from 100 on.
    for (start, after) in [(300, (100, vec![])), (50, (50, vec![batch(90, 99, 2, 1)]))] {
        let mut sut = Coordinator::default();
        sut.initialize(0, 1, 0);
        sut.ask(0, write(1, 0, start, &[batch(90, 120, 2, 1), batch(310, 320, 2, 1)])).unwrap();
        sut.recovered = Some((LeaderEpoch(2), Offset(100)));
        assert_eq!(sut.ask(0, Operation::Summary).unwrap().start_offset, after.0);
        assert_eq!(sut.ask(0, Operation::Read { leader_epoch: 3 }), Err(Error::UnknownLeaderEpoch));
        let read = sut.ask(0, Operation::Read { leader_epoch: 2 }).unwrap();
        assert_eq!((read.start_offset, read.batches), after);
        sut.reload();
        let read = sut.peek(0).unwrap();
        assert_eq!((read.start_offset, read.batches), after);
        sut.ask(0, write(1, 2, 200, &[])).unwrap();
        assert_eq!(sut.ask(0, Operation::Read { leader_epoch: 2 }).unwrap().start_offset, 200);
    }
}

#[test]
fn a_reset_after_the_loss_of_records_stays() {
    let recovered = Some((LeaderEpoch(2), Offset(100)));
    let mut sut = Coordinator { recovered, ..Coordinator::default() };
    sut.initialize(0, 1, 500);
    assert_eq!(sut.ask(0, Operation::Read { leader_epoch: 2 }).unwrap().start_offset, 500);
}
