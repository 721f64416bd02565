//! Fetching and truncating (KIP-101, KIP-279, KIP-595).

use crate::support::*;
use flowstone_partition::*;
use flowstone_types::{LeaderEpoch, NodeId, Offset};
use std::time::Duration;

fn nothing(high_watermark: i64) -> Fetched {
    Fetched {
        expired: Expired::Untold { has_old_gaps: false },
        diverging: None,
        high_watermark: Offset(high_watermark),
        log_start: Offset(0),
        batches: None,
    }
}

fn batches(base: i64, end: i64, high_watermark: i64) -> Fetched {
    let batches = Some(FetchedBatches { base: Offset(base), end: Offset(end) });
    Fetched { batches, ..nothing(high_watermark) }
}

fn diverging(epoch: i32, end: i64) -> Fetched {
    let diverging = Some(EpochEnd { epoch: LeaderEpoch(epoch), end: Offset(end) });
    Fetched { diverging, ..nothing(1000) }
}

fn append(epoch: i32) -> Effect<u32, char> {
    Effect::Append { leader_epoch: LeaderEpoch(epoch) }
}

#[test]
fn a_follower_asks_with_its_end_and_last_epoch() {
    let sut = Sut::following();
    assert_eq!(
        sut.position(),
        FetchPosition {
            leader: NodeId(2),
            leader_epoch: LeaderEpoch(5),
            offset: Offset(10),
            durable: Offset(10),
            last_fetched_epoch: Some(LeaderEpoch(4)),
            log_start: Offset(0),
            high_watermark: Offset(5),
        }
    );
}

#[test]
fn a_follower_fetches_while_it_flushes_and_tells_what_is_durable() {
    let mut sut = Sut::following();
    assert_eq!(sut.fetched(&sut.position(), &batches(10, 15, 12)), [append(5)]);
    assert_eq!(sut.replica.fetch_position(), None, "while it appends");
    let mut effects = Vec::new();
    sut.replica.batches_appended(Offset(15), LeaderEpoch(5), &mut effects);
    assert_eq!((sut.position().offset, sut.position().durable), (Offset(15), Offset(10)));
    assert_eq!(effects, [Effect::HighWatermark(Offset(10))], "what is not flushed is not ours");
    assert_eq!(sut.durable(14), [Effect::HighWatermark(Offset(12)), Effect::Fetch]);
    assert_eq!(sut.position().durable, Offset(14));
    assert_eq!(sut.durable(15), [Effect::Fetch]);
    let asks = sut.position();
    assert_eq!((asks.offset, asks.last_fetched_epoch), (Offset(15), Some(LeaderEpoch(5))));
}

#[test]
fn a_follower_that_is_behind_tells_its_fetcher_before_the_flush() {
    let mut sut = Sut::following();
    sut.fetched(&sut.position(), &batches(10, 15, 20));
    let mut effects = Vec::new();
    sut.replica.batches_appended(Offset(15), LeaderEpoch(5), &mut effects);
    assert_eq!(effects, [Effect::HighWatermark(Offset(10)), Effect::Fetch]);
}

#[test]
fn a_response_that_removes_records_counts_only_after_the_flush() {
    let mut sut = Sut::following();
    sut.fetched(&sut.position(), &batches(10, 15, 7));
    sut.replica.batches_appended(Offset(15), LeaderEpoch(4), &mut Vec::new());
    assert_eq!(sut.fetched(&sut.position(), &diverging(4, 12)), []);
    assert_eq!(sut.fetching(), Fetching::Flushing);
    assert_eq!(sut.durable(15), [Effect::Fetch]);
    assert_eq!(sut.fetched(&sut.position(), &diverging(4, 12)), [Effect::Truncate(Offset(12))]);
}

/// Its disk is full, so it does not fetch, and its high watermark stays at 7.
#[test]
fn a_follower_that_waits_for_space_gives_up_what_the_leader_has_deleted() {
    let mut sut = Sut::following();
    sut.fetched(&sut.position(), &batches(10, 15, 7));
    let mut effects = Vec::new();
    sut.replica.batches_appended(Offset(15), LeaderEpoch(5), &mut effects);
    sut.replica.stalled(&mut effects);
    effects.clear();
    let range = |start| LeaderRange { start: Offset(start), end: Offset(30) };
    sut.replica.leader_range(LeaderEpoch(5), range(9), &mut effects);
    sut.replica.leader_range(LeaderEpoch(4), range(12), &mut effects);
    assert_eq!(effects, []);
    sut.replica.leader_range(LeaderEpoch(5), range(12), &mut effects);
    let begin = Effect::StartAt { base: Offset(12), log_start: Offset(12) };
    assert_eq!(effects, [begin, Effect::HighWatermark(Offset(12))]);
}

#[test]
fn a_follower_that_waits_for_space_adopts_the_high_watermark_of_a_leader_that_it_has_fetched_from()
{
    let mut sut = Sut::following();
    let mut effects = Vec::new();
    sut.fetched(&sut.position(), &batches(10, 15, 7));
    sut.replica.batches_appended(Offset(15), LeaderEpoch(5), &mut effects);
    sut.replica.stalled(&mut effects);
    sut.replica.leader_committed(LeaderEpoch(5), Offset(9), &mut effects);
    assert_eq!(sut.high_watermark(), 9);
    sut.apply(&told(3, 6, 21, &[1, 2, 3], &[2, 3]));
    for epoch in [5, 6] {
        sut.replica.leader_committed(LeaderEpoch(epoch), Offset(30), &mut effects);
    }
    assert_eq!(sut.high_watermark(), 9, "the new leader may have other records");
}

#[test]
fn a_follower_that_refuses_records_for_lack_of_space_fetches_only_once_it_has_space() {
    let mut sut = Sut::following();
    let mut effects = Vec::new();
    let pause = Duration::from_secs(1);
    sut.fetched(&sut.position(), &batches(10, 15, 7));
    sut.replica.append_failed(sut.now);
    sut.replica.await_space(sut.now.after(pause));
    assert_eq!(sut.tick(pause), []);
    sut.replica.leader_committed(LeaderEpoch(5), Offset(9), &mut effects);
    assert_eq!(sut.high_watermark(), 9, "retention may delete these records");
    assert_eq!(sut.tick(pause), [Effect::Fetch]);
}

#[test]
fn a_former_leader_that_waits_for_space_drops_the_batches_that_wait() {
    let mut sut = Sut::leading(&[1, 2, 3]);
    let mut effects = Vec::new();
    sut.append_undurably(12);
    sut.apply(&told(2, 6, 21, &[1, 2, 3], &[2, 3]));
    let range = LeaderRange { start: Offset(0), end: Offset(30) };
    sut.replica.leader_range(LeaderEpoch(6), range, &mut effects);
    assert_eq!(effects, [Effect::Truncate(Offset(10))]);
}

#[test]
fn a_follower_that_has_unflushed_records_flushes_them_first() {
    let mut sut = Sut::leading(&[1, 2, 3]);
    sut.append_undurably(12);
    sut.apply(&told(2, 6, 21, &[1, 2, 3], &[1, 2, 3]));
    assert_eq!(sut.fetching(), Fetching::Flushing);
    assert_eq!(sut.durable(12), [Effect::Fetch]);
}

#[test]
fn the_leaders_watermarks_are_followed() {
    let mut sut = Sut::following();
    sut.listen(On::HighWatermark, 'c');
    let answer = Fetched { log_start: Offset(7), ..nothing(8) };
    let effects = sut.fetched(&sut.position(), &answer);
    assert_eq!(
        effects,
        [
            Effect::HighWatermark(Offset(8)),
            Effect::Wake('c'),
            Effect::RaiseLogStart(Offset(7)),
            Effect::Fetch,
        ]
    );
    sut.fetched(&sut.position(), &nothing(3));
    assert_eq!(sut.high_watermark(), 8, "a new leader may know less; what is committed stays so");
}

/// KIP-101: truncate to what the leader has of our last epoch, not to the high watermark.
#[test]
fn a_diverging_epoch_truncates_to_its_end() {
    let mut sut = Sut::following();
    let effects = sut.fetched(&sut.position(), &diverging(4, 8));
    assert_eq!(effects, [Effect::Truncate(Offset(8))]);
    assert_eq!(sut.replica.fetch_position(), None);
    assert_eq!(sut.truncated(), [Effect::Fetch]);
    assert_eq!(sut.position().offset, Offset(8));
}

/// KIP-101 (KAFKA-1211): nothing is cut for being above the high watermark.
#[test]
fn what_is_not_committed_stays_until_the_leader_says_otherwise() {
    let mut sut = Sut::new(10, 5, &[(4, 0)]);
    assert_eq!(sut.apply(&told(2, 5, 20, &[1, 2], &[1, 2])), [Effect::Fetch]);
    assert_eq!(sut.position().offset, Offset(10));
}

/// KIP-279 (KAFKA-6361): "an epoch that is unknown to the follower": it cuts off all epochs above,
/// and asks again with the one that is left.
#[test]
fn fast_leader_changes_are_cut_epoch_by_epoch() {
    let mut sut = Sut::new(30, 5, &[(1, 0), (3, 10), (5, 20)]);
    sut.apply(&told(2, 8, 20, &[1, 2], &[1, 2]));
    assert_eq!(sut.position().last_fetched_epoch, Some(LeaderEpoch(5)));
    let effects = sut.fetched(&sut.position(), &diverging(4, 25));
    assert_eq!(effects, [Effect::Truncate(Offset(20))], "we have no 4: 3 ended at 20 here");
    sut.truncated();
    let asks = sut.position();
    assert_eq!((asks.offset, asks.last_fetched_epoch), (Offset(20), Some(LeaderEpoch(3))));
    let effects = sut.fetched(&asks, &diverging(3, 12));
    assert_eq!(effects, [Effect::Truncate(Offset(12))]);
}

/// "The follower has no epoch as old as that": the leader's offset has to do.
#[test]
fn an_epoch_below_all_of_ours_truncates_to_the_leaders_offset() {
    let mut sut = Sut::new(30, 5, &[(3, 10)]);
    sut.apply(&told(2, 8, 20, &[1, 2], &[1, 2]));
    let effects = sut.fetched(&sut.position(), &diverging(1, 7));
    assert_eq!(effects, [Effect::Truncate(Offset(7))]);
}

/// KAFKA-10706: back-to-back empty epochs. Nothing is cut, but the epoch that the leader does not
/// know is forgotten; otherwise the same answer would come for ever.
#[test]
fn an_empty_epoch_is_forgotten_though_no_record_goes() {
    let mut sut = Sut::leading(&[1, 2, 3]);
    sut.apply(&told(2, 6, 21, &[1, 2, 3], &[1, 2, 3]));
    assert_eq!(sut.position().last_fetched_epoch, Some(LeaderEpoch(5)), "led without a batch");
    let effects = sut.fetched(&sut.position(), &diverging(4, 10));
    assert_eq!(effects, [Effect::Truncate(Offset(10))]);
    sut.truncated();
    let asks = sut.position();
    assert_eq!((asks.offset, asks.last_fetched_epoch), (Offset(10), Some(LeaderEpoch(4))));
}

/// KAFKA-14704: "truncate before incrementing the high watermark".
#[test]
fn a_diverging_answer_says_nothing_else() {
    let mut sut = Sut::following();
    let answer = Fetched { log_start: Offset(9), ..diverging(4, 8) };
    sut.fetched(&sut.position(), &answer);
    assert_eq!(sut.high_watermark(), 5);
    assert_eq!(sut.replica.log().start, Offset(0));
}

/// KAFKA-18991: an answer counts for the epoch and offset that it was asked for.
#[test]
fn an_answer_from_an_earlier_epoch_is_ignored() {
    let mut sut = Sut::following();
    let asked = sut.position();
    sut.apply(&told(3, 6, 21, &[1, 2, 3], &[1, 2, 3]));
    assert_eq!(sut.fetched(&asked, &batches(10, 15, 12)), []);
    assert_eq!(sut.fetched(&asked, &diverging(4, 2)), []);
    assert_eq!(sut.high_watermark(), 5);
}

#[test]
fn an_answer_that_comes_twice_is_taken_once() {
    let mut sut = Sut::following();
    let asked = sut.position();
    sut.fetched(&asked, &batches(10, 15, 12));
    assert_eq!(sut.fetched(&asked, &batches(10, 15, 12)), []);
    sut.copied(15, 5);
    assert_eq!(sut.fetched(&asked, &batches(10, 15, 12)), []);
    assert_eq!(sut.fetched(&asked, &diverging(4, 2)), []);
}

/// The same offset of the same leader epoch can come again, with other batches below it.
#[test]
fn an_answer_from_before_a_truncation_is_ignored() {
    let mut sut = Sut::following();
    let asked = sut.position();
    sut.fetched(&asked, &diverging(4, 8));
    sut.truncated();
    sut.fetched(&sut.position(), &batches(8, 10, 8));
    sut.copied(10, 5);
    assert_eq!(sut.position().offset, asked.offset);
    assert_eq!(sut.fetched(&asked, &diverging(4, 8)), []);
}

/// KAFKA-7164: a follower that missed an epoch starts anew in the next, even with the same leader.
#[test]
fn every_new_epoch_is_followed_anew() {
    let mut sut = Sut::following();
    sut.fetched(&sut.position(), &batches(10, 15, 12));
    sut.copied(15, 5);
    assert_eq!(sut.apply(&told(2, 7, 22, &[1, 2, 3], &[2])), [Effect::Fetch]);
    let asks = sut.position();
    assert_eq!(
        (asks.leader_epoch, asks.last_fetched_epoch),
        (LeaderEpoch(7), Some(LeaderEpoch(5)))
    );
}

/// Without any epoch the leader cannot find where the logs part: back to what is committed.
#[test]
fn a_log_without_epochs_goes_back_to_the_high_watermark() {
    let mut sut = Sut::new(10, 5, &[]);
    let effects = sut.apply(&told(2, 5, 20, &[1, 2], &[1, 2]));
    assert_eq!(effects, [Effect::Truncate(Offset(5))]);
}

/// A record that comes while the disk truncates does not let it fetch before.
#[test]
fn a_truncation_is_finished_in_the_next_epoch() {
    let mut sut = Sut::following();
    sut.fetched(&sut.position(), &diverging(4, 8));
    sut.apply(&told(-1, 6, 21, &[1, 2, 3], &[1, 2, 3]));
    sut.apply(&told(3, 7, 22, &[1, 2, 3], &[1, 2, 3]));
    assert_eq!(sut.replica.fetch_position(), None);
    assert_eq!(sut.truncated(), [Effect::Fetch]);
    assert_eq!(sut.position().leader, NodeId(3));
}

/// An unclean leader ends below what was committed here: that is lost, and said so.
#[test]
fn an_unclean_leader_takes_the_high_watermark_back() {
    let mut sut = Sut::following();
    let effects = sut.fetched(&sut.position(), &diverging(4, 3));
    assert_eq!(effects, [Effect::Truncate(Offset(3)), Effect::HighWatermark(Offset(3))]);
}

/// "OFFSET_OUT_OF_RANGE": the leader's log ends before ours, begins behind ours, or moved meanwhile.
#[test]
fn out_of_range_asks_for_the_leaders_range() {
    for (start, end, want) in [
        (0, 8, vec![Effect::Truncate(Offset(8))]),
        (
            20,
            30,
            vec![
                Effect::StartAt { base: Offset(20), log_start: Offset(20) },
                Effect::HighWatermark(Offset(20)),
            ],
        ),
        (3, 30, vec![Effect::Fetch]),
    ] {
        let mut sut = Sut::following();
        let asked = sut.position();
        let mut effects = Vec::new();
        let out_of_range = FetchError::OffsetOutOfRange;
        sut.replica.fetch_failed(&asked, out_of_range, sut.now, &mut effects);
        assert_eq!(effects, [Effect::AskLeaderRange(LeaderEpoch(5))]);
        sut.replica.fetch_failed(&asked, out_of_range, sut.now, &mut effects);
        assert_eq!(effects.len(), 1, "asked once");
        let range = LeaderRange { start: Offset(start), end: Offset(end) };
        let mut effects = Vec::new();
        sut.replica.leader_range(LeaderEpoch(4), range, &mut effects);
        assert_eq!(effects, [], "an answer of another epoch");
        sut.replica.leader_range(LeaderEpoch(5), range, &mut effects);
        assert_eq!(effects, want);
    }
}

/// UnifiedLog.truncateTo: a log that starts behind where it is cut begins anew there. The simulator's story:
/// records were deleted up to 64, then one was elected uncleanly whose log ended at 49; the cut left a log that
/// began at 64, which never got what the leader wrote from 49 on.
#[test]
fn a_cut_below_the_logs_start_begins_anew() {
    let mut sut = Sut::following();
    let deleted = Fetched { log_start: Offset(4), ..nothing(5) };
    assert!(sut.fetched(&sut.position(), &deleted).contains(&Effect::RaiseLogStart(Offset(4))));
    let begin = Effect::StartAt { base: Offset(2), log_start: Offset(2) };
    assert_eq!(sut.leader_range(0, 2), [begin, Effect::HighWatermark(Offset(2))]);
    let log = sut.replica.log();
    assert_eq!((log.start, log.end, log.durable), (Offset(2), Offset(2), Offset(2)));
}

/// The leader answers for an epoch that it has deleted that it ends at its log start. The records from 5 to 10 here may be
/// others than it had. If they stayed, they would count as committed.
#[test]
fn records_that_the_leader_cannot_vouch_for_any_more_are_removed() {
    let mut sut = Sut::following();
    let effects =
        sut.fetched(&sut.position(), &Fetched { log_start: Offset(10), ..batches(10, 12, 12) });
    let begin = Effect::StartAt { base: Offset(10), log_start: Offset(10) };
    assert_eq!(effects, [begin, Effect::HighWatermark(Offset(10))]);
    let mut sut = Sut::following();
    let effects =
        sut.fetched(&sut.position(), &Fetched { log_start: Offset(9), ..batches(10, 12, 12) });
    assert_eq!(effects, [append(5)], "the leader has compared record 9");
}

fn following_a_coordinator() -> Sut {
    let mut sut = Sut::following();
    sut.replica.reconfigure(Rules { is_rewritten: true, ..Rules::default() }, &mut Vec::new());
    sut
}

/// A quiet group committed at offset 0. That was written again at 6, and the log start rose to 4. The uncleanly elected leader
/// has offset 0 and not the copy. A replica with neither would lose the commit for all once it leads.
#[test]
fn offsets_of_groups_are_copied_whole_from_an_unclean_leader() {
    for leader_end in [2, 5] {
        let mut sut = following_a_coordinator();
        sut.fetched(&sut.position(), &Fetched { log_start: Offset(4), ..nothing(10) });
        let from = Offset(leader_end);
        let begin = Effect::CopyAgain(WhyCopyAgain::MayLackReplacedRecords { from });
        let effects = sut.fetched(&sut.position(), &diverging(4, leader_end));
        assert_eq!(effects, [begin, Effect::HighWatermark(Offset(0))]);
    }
    // After a clean election this replica may be in the ISR: it keeps what is committed.
    let mut sut = following_a_coordinator();
    sut.fetched(&sut.position(), &Fetched { log_start: Offset(4), ..nothing(8) });
    assert_eq!(sut.fetched(&sut.position(), &diverging(4, 8))[0], Effect::Truncate(Offset(8)));
}

/// A removal and a new assignment are two changes, and the removal starts a leader epoch.
#[test]
fn an_added_replica_of_a_compacted_partition_starts_empty_if_it_may_have_missed_its_removal() {
    let added = |epoch, partition_epoch| Told {
        adding: nodes(&[1]),
        ..told(2, epoch, partition_epoch, &[2, 1], &[2])
    };
    let is_emptied = |sut: &mut Sut, high_watermark| {
        sut.fetched(&sut.position(), &nothing(high_watermark))
            .contains(&Effect::CopyAgain(WhyCopyAgain::MayLackTombstones))
    };
    let opened = |is_compacted| {
        let mut sut = Sut::new(10, 5, &[(4, 0)]);
        sut.replica.reconfigure(Rules { is_compacted, ..Rules::default() }, &mut Vec::new());
        assert_eq!(sut.apply(&added(5, 20)), [Effect::Fetch]);
        sut
    };
    assert!(is_emptied(&mut opened(true), 11));
    assert!(!is_emptied(&mut opened(false), 11));
    for (next, wanted) in [
        (added(6, 22), true),
        (added(6, 21), false),
        (added(5, 22), false),
        (Told { isr: nodes(&[2, 1]), ..added(6, 22) }, false),
        (Told { adding: Vec::new(), ..added(6, 22) }, true),
    ] {
        let mut sut = opened(true);
        assert!(!is_emptied(&mut sut, 10), "it has all committed records");
        sut.apply(&next);
        assert_eq!(is_emptied(&mut sut, 11), wanted, "{} {}", next.epoch, next.partition_epoch);
    }
    let mut sut = opened(true);
    sut.apply(&Told { isr: nodes(&[2, 1]), ..added(5, 21) });
    sut.apply(&Told { adding: Vec::new(), ..added(6, 24) });
    assert!(!is_emptied(&mut sut, 11), "it has been in the ISR, and no reassignment adds it");
}

/// The broker restarts while the reassignment waits for another one. Its removal would have ended leader epoch 4.
#[test]
fn an_added_replica_keeps_a_compacted_log_that_has_the_current_leader_epoch() {
    let mut sut = Sut::new(10, 5, &[(4, 0)]);
    sut.replica.reconfigure(Rules { is_compacted: true, ..Rules::default() }, &mut Vec::new());
    sut.apply(&Told { adding: nodes(&[1]), ..told(2, 4, 20, &[2, 1], &[2]) });
    sut.fetched(&sut.position(), &nothing(11));
    assert_eq!(sut.position().offset, Offset(10));
}

/// The broker has an empty disk, and copies from broker 2. Broker 3 may have removed a tombstone that broker 2 has not applied.
#[test]
fn an_unfinished_copy_of_a_compacted_log_begins_again_with_another_leader() {
    let out =
        |leader, epoch, partition_epoch| told(leader, epoch, partition_epoch, &[1, 2, 3], &[2, 3]);
    let in_sync = told(2, 5, 21, &[1, 2, 3], &[1, 2, 3]);
    for (is_compacted, changes, high_watermark, is_emptied) in [
        (true, vec![out(3, 6, 21)], 11, true),
        (true, vec![out(3, 6, 21)], 10, false),
        (true, vec![out(2, 6, 21)], 11, false),
        (true, vec![out(2, 7, 22)], 11, true),
        (true, vec![in_sync, out(3, 6, 22)], 11, false),
        (false, vec![out(3, 6, 21)], 11, false),
        (false, vec![Told { adding: nodes(&[1]), ..out(3, 7, 23) }], 11, false),
    ] {
        let mut sut = Sut::new(0, 0, &[]);
        sut.replica.reconfigure(Rules { is_compacted, ..Rules::default() }, &mut Vec::new());
        sut.apply(&out(2, 5, 20));
        sut.fetched(&sut.position(), &nothing(11));
        sut.truncated();
        let batches = Some(FetchedBatches { base: Offset(0), end: Offset(10) });
        sut.fetched(&sut.position(), &Fetched { batches, ..nothing(11) });
        sut.epochs.assign(LeaderEpoch(4), Offset(0));
        sut.replica.batches_appended(Offset(10), LeaderEpoch(4), &mut Vec::new());
        sut.durable(10);
        for change in &changes {
            sut.apply(change);
        }
        let effects = sut.fetched(&sut.position(), &nothing(high_watermark));
        let emptied = Effect::CopyAgain(WhyCopyAgain::MayLackTombstones);
        assert_eq!(effects.contains(&emptied), is_emptied);
    }
}

/// A key had a value at offset 1, which the value at 6 has replaced here. The uncleanly elected leader has only the first.
#[test]
fn a_compacted_log_is_copied_whole_from_a_leader_that_lacks_its_records() {
    let whole = Effect::CopyAgain(WhyCopyAgain::MayLackReplacedRecords { from: Offset(5) });
    for (compacted_below, effect) in [(5, Effect::Truncate(Offset(5))), (7, whole)] {
        let mut sut = Sut::following();
        sut.fetched(&sut.position(), &nothing(10));
        sut.replica
            .log_compacted(Compacted { below: Offset(compacted_below), ..Compacted::NOTHING });
        assert_eq!(sut.fetched(&sut.position(), &diverging(4, 5))[0], effect);
    }
}

/// KIP-405: the follower continues behind the remote records. A later truncation into them must not raise its log start.
#[test]
fn a_follower_skips_tiered_records_and_never_ends_among_them() {
    let mut sut = Sut::following();
    let mut effects = Vec::new();
    let asked = sut.position();
    let log_start = Offset(2);
    let base = Offset(50);
    sut.replica.skip_tiered(asked.leader_epoch, log_start, base, &mut effects);
    assert!(effects.is_empty(), "it has not asked");
    sut.replica.fetch_failed(
        &asked,
        FetchError::OffsetOutOfRange,
        flowstone_types::Instant(0),
        &mut Vec::new(),
    );
    sut.replica.skip_tiered(asked.leader_epoch, log_start, base, &mut effects);
    assert_eq!(effects, [Effect::StartAt { base, log_start }, Effect::HighWatermark(base)]);

    let whole = Effect::CopyAgain(WhyCopyAgain::DivergesInTieredStorage { from: Offset(5) });
    for (remote_end, effect) in [(5, Effect::Truncate(Offset(5))), (6, whole)] {
        let mut sut = Sut::following();
        sut.fetched(&sut.position(), &nothing(10));
        sut.replica
            .log_compacted(Compacted { remote_end: Offset(remote_end), ..Compacted::NOTHING });
        assert_eq!(sut.fetched(&sut.position(), &diverging(4, 5))[0], effect);
    }
}

#[test]
fn old_offsets_of_groups_stay_until_their_copies_are_here() {
    let mut sut = following_a_coordinator();
    sut.fetched(&sut.position(), &Fetched { log_start: Offset(7), ..nothing(20) });
    assert_eq!(sut.replica.log().start, Offset(0));
    sut.fetched(&sut.position(), &Fetched { log_start: Offset(7), ..nothing(10) });
    assert_eq!(sut.replica.log().start, Offset(7));
}

/// DeleteRecords may leave the leader's log to start within a batch, which a new follower takes
/// whole.
#[test]
fn an_empty_log_takes_a_batch_that_starts_earlier() {
    let mut sut = Sut::following();
    sut.leader_range(20, 30);
    sut.truncated();
    assert_eq!(sut.position().last_fetched_epoch, None);
    let effects = sut.fetched(&sut.position(), &batches(18, 25, 22));
    let begin = Effect::StartAt { base: Offset(18), log_start: Offset(20) };
    assert_eq!(effects, [begin, append(5)]);
    sut.copied(25, 5);
    let log = sut.replica.log();
    assert_eq!((log.start, log.end, sut.high_watermark()), (Offset(20), Offset(25), 22));
}

/// Batches that overlap what is here, or end in it, come from a leader that is out of its mind.
#[test]
fn batches_that_do_not_follow_are_not_taken() {
    for (base, end) in [(8, 15), (5, 9), (10, 10)] {
        let mut sut = Sut::following();
        assert_eq!(sut.fetched(&sut.position(), &batches(base, end, 9)), []);
        assert!(matches!(sut.fetching(), Fetching::BackingOff { .. }), "{base}..{end}");
        assert_eq!(sut.high_watermark(), 5);
    }
    let mut sut = Sut::following();
    assert_eq!(sut.fetched(&sut.position(), &batches(12, 15, 9)), [append(5)], "compacted between");
}

/// "replica.fetch.backoff.ms".
#[test]
fn an_error_pauses_the_fetching() {
    let mut sut = Sut::following();
    let mut effects = Vec::new();
    sut.replica.fetch_failed(&sut.position(), FetchError::Other, sut.now, &mut effects);
    let pause = Duration::from_secs(1);
    assert_eq!(sut.replica.next_deadline(), sut.now.after(pause));
    assert_eq!(sut.replica.fetch_position(), None);
    assert_eq!(sut.tick(pause), [Effect::Fetch]);
    sut.fetched(&sut.position(), &batches(10, 15, 12));
    sut.replica.append_failed(sut.now);
    assert!(matches!(sut.fetching(), Fetching::BackingOff { .. }), "unreadable batches, too");
    assert_eq!(sut.replica.log().end, Offset(10));
}

/// KAFKA-18723: batches of an epoch above the one asked in are not taken. If none is left, the
/// follower asks again a little later, and a log that was begun anew for them is begun anew again.
#[test]
fn batches_of_a_later_epoch_only_are_none() {
    let mut sut = Sut::following();
    sut.fetched(&sut.position(), &batches(10, 15, 12));
    let mut effects = Vec::new();
    sut.replica.batches_appended(Offset(10), LeaderEpoch::NONE, &mut effects);
    assert_eq!(effects, []);
    assert!(matches!(sut.fetching(), Fetching::BackingOff { .. }));
    assert_eq!(sut.high_watermark(), 5, "nothing of that answer counts");
    let mut sut = Sut::following();
    sut.leader_range(20, 30);
    sut.truncated();
    sut.fetched(&sut.position(), &batches(18, 25, 22));
    sut.replica.batches_appended(Offset(18), LeaderEpoch::NONE, &mut effects);
    assert_eq!(effects, [Effect::StartAt { base: Offset(20), log_start: Offset(20) }]);
}

/// FENCED_LEADER_EPOCH: "will await the new LeaderAndIsr state before resuming fetching"; but an
/// answer to an older epoch is no news.
#[test]
fn a_fenced_follower_waits_for_metadata() {
    let mut sut = Sut::following();
    let asked = sut.position();
    let mut effects = Vec::new();
    let fenced = FetchError::FencedLeaderEpoch;
    sut.replica.fetch_failed(&asked, fenced, sut.now, &mut effects);
    assert_eq!(sut.fetching(), Fetching::Fenced);
    assert_eq!(sut.tick(LAG), []);
    assert_eq!(sut.apply(&told(2, 6, 21, &[1, 2, 3], &[1, 2, 3])), [Effect::Fetch]);
    sut.replica.fetch_failed(&asked, fenced, sut.now, &mut effects);
    assert_eq!(sut.fetching(), Fetching::Ready);
}

/// A partition without a leader is followed as soon as there is one.
#[test]
fn without_a_leader_nothing_is_fetched() {
    let mut sut = Sut::following();
    assert_eq!(sut.apply(&told(-1, 6, 21, &[1, 2, 3], &[1])), []);
    assert_eq!(sut.fetching(), Fetching::NoLeader);
    assert_eq!(sut.apply(&told(3, 7, 22, &[1, 2, 3], &[3])), [Effect::Fetch]);
}

/// A broker that restarts as a replica learns its role from metadata; before its log is open, and
/// once it failed, that is noted only, for those who ask who leads.
#[test]
fn an_offline_replica_still_knows_who_leads() {
    let mut sut = Sut::following();
    sut.replica.failed(&mut Vec::new());
    assert_eq!(sut.apply(&told(1, 6, 21, &[1, 2, 3], &[1])), []);
    let leader = CurrentLeader { leader: Some(NodeId(1)), epoch: LeaderEpoch(6) };
    assert_eq!(sut.replica.current_leader(), leader);
    assert_eq!(sut.replica.may_append(None), Err(Refused::Offline));
}
