//! The ledger of `swarm` sees each kind of fault, and the shortest histories of past faults pass.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use flowstone_batch::{BatchBuilder, Limits, Record, records};
use flowstone_history::RecordId;
use flowstone_simulator::scenarios::swarm::ledger::{
    ANY_OFFSET, Acks, Excuse, Expected, Ledger, Receipt, Sent, Service, Subject, TopicPartition,
    Verdict,
};
use flowstone_simulator::scenarios::swarm::{History, replay};
use flowstone_types::{Instant, Offset, Timestamp};

const T: TopicPartition = TopicPartition::first("t");
const SENT: Sent = Sent {
    partition: T,
    is_idempotent: false,
    is_transactional: false,
    time: Timestamp(1),
    key: None,
    value: Some(Bytes::from_static(b"v")),
};
const LOST: &str = "Kept: a record with acks=All is lost";
const ALWAYS: Range<Instant> = Instant(0)..Instant::NEVER;
const ANY_RECORD: Excuse = Excuse::of(T, "a fault", ANY_OFFSET, ALWAYS);

fn value() -> Sent {
    Sent { key: Some("a".into()), ..SENT }
}

fn tombstone() -> Sent {
    Sent { value: None, ..value() }
}

fn second(number: u64) -> Instant {
    Instant(0).after(Duration::from_secs(number))
}

const fn id(number: u32) -> RecordId {
    RecordId { producer: 1, number }
}

/// Broker 1 acknowledges the offset `n` just after the second `n`.
fn receipt(offset: i64, acks: Acks) -> Receipt {
    let at = second(offset as u64).after(Duration::from_millis(1));
    Receipt { at, acks, broker: 1, offset: Some(offset) }
}

/// Sends the record with this number in the second `at`, and gets this offset for it.
fn write(ledger: &mut Ledger, number: u32, sent: Sent, at: u64, offset: i64) {
    ledger.sending(id(number), sent, second(at));
    let receipt = Receipt { offset: Some(offset), ..receipt(at as i64, Acks::All) };
    ledger.acknowledged(id(number), receipt);
}

/// The number of each record is its offset.
fn ledger(acks: Acks, records: impl IntoIterator<Item = Sent>) -> Ledger {
    let mut ledger = Ledger::default();
    for (number, sent) in (0..).zip(records) {
        ledger.sending(id(number), sent, second(number.into()));
        ledger.acknowledged(id(number), receipt(number.into(), acks));
    }
    ledger
}

/// Judges a log of offsets and the numbers of their records.
fn judge(ledger: &mut Ledger, log: &[(i64, u32)]) -> Verdict {
    ledger.judge_records(T, &log.iter().map(|it| (it.0, id(it.1))).collect::<Vec<_>>())
}

#[track_caller]
fn breaks<T: std::fmt::Debug>(verdict: Result<T, String>, rule: &str) {
    let broken = verdict.expect_err(rule);
    assert!(broken.starts_with(rule), "{broken}");
}

#[test]
fn an_excuse_covers_a_lost_record_but_no_moved_or_doubled_one() {
    let mut ledger = ledger(Acks::All, [SENT; 2]);
    assert_eq!(judge(&mut ledger, &[(0, 0), (1, 1)]), Ok(()));
    breaks(judge(&mut ledger, &[(1, 1)]), LOST);
    ledger.excuse(ANY_RECORD, second(2));
    assert_eq!(judge(&mut ledger, &[(1, 1)]), Ok(()));
    for log in [&[(0, 0), (2, 1)][..], &[(0, 1)], &[(0, 0), (1, 1), (2, 1)]] {
        breaks(judge(&mut ledger, log), "Kept: a record is moved or doubled");
    }
}

#[test]
fn an_excuse_covers_only_its_scope_and_is_counted() {
    let others = [
        Excuse { partition: TopicPartition { index: 1, ..T }, ..ANY_RECORD },
        Excuse { broker: Some(2), ..ANY_RECORD },
        Excuse { acks: Acks::Zero, ..ANY_RECORD },
        Excuse { offsets: 0..1, ..ANY_RECORD },
        Excuse { times: second(0)..second(1), ..ANY_RECORD },
        Excuse { times: second(2)..Instant::NEVER, ..ANY_RECORD },
        Excuse { subject: Subject::Commits("g"), ..ANY_RECORD },
        Excuse { subject: Subject::Transactions, ..ANY_RECORD },
    ];
    let mut ledger = ledger(Acks::One, [SENT; 2]);
    ledger.excuse(ANY_RECORD, second(0));
    ledger.note_calm(second(1));
    for other in others {
        ledger.excuse(other, second(2));
    }
    breaks(judge(&mut ledger, &[(0, 0)]), "Kept");
    assert!(ledger.used_excuses().is_empty());
    ledger.excuse(ANY_RECORD, second(5));
    assert_eq!(judge(&mut ledger, &[(0, 0)]), Ok(()));
    assert!(ledger.used_excuses().contains("a fault"));
    // A copy that is older than the excuse must have the record.
    breaks(ledger.judge_backup(T, &[(0, id(0))], second(4)..second(6)), "Kept");
}

#[test]
fn a_record_that_was_read_stays_although_its_acknowledgement_is_excused() {
    let mut ledger = ledger(Acks::One, [SENT]);
    ledger.excuse(Excuse { acks: Acks::One, ..ANY_RECORD }, second(1));
    assert_eq!(judge(&mut ledger, &[]), Ok(()));
    ledger.delivered(id(0), receipt(0, Acks::All), false);
    breaks(judge(&mut ledger, &[]), "Kept: a record that was read is lost");
}

#[test]
fn a_late_delivery_promises_nothing_for_an_expired_record() {
    let mut ledger = ledger(Acks::All, [SENT; 2]);
    let until_then = Excuse { times: second(0)..second(2), ..ANY_RECORD };
    ledger.expired(Excuse { offsets: 0..1, ..until_then.clone() });
    ledger.excuse(until_then, second(2));
    for number in 0..2 {
        let late = Receipt { at: second(5), ..receipt(number.into(), Acks::All) };
        ledger.delivered(id(number), late, true);
    }
    assert_eq!(judge(&mut ledger, &[(1, 1)]), Ok(()));
    breaks(judge(&mut ledger, &[]), "Kept: a record that was read is lost");
}

#[test]
fn a_consumer_gets_only_what_was_sent_and_committed() {
    let record = |number, value: &[u8]| -> Record {
        let mut batch = BatchBuilder::new(Offset::ZERO);
        batch.push(SENT.time, None, Some(value), &[("id", Some(&id(number).value(0)))]);
        records(&batch.build(), &Limits::default()).unwrap().next().unwrap().unwrap()
    };
    let mut ledger = Ledger::default();
    ledger.sending(id(0), Sent { is_transactional: true, ..SENT }, second(0));
    assert_eq!(ledger.identify(T, &record(0, b"v"), false), Ok(id(0)));
    breaks(
        ledger.identify(T, &record(0, b"v"), true),
        "Gone: a consumer gets a record that is not",
    );
    ledger.committing(id(0));
    assert_eq!(ledger.identify(T, &record(0, b"v"), true), Ok(id(0)));
    breaks(ledger.identify(T, &record(0, b"w"), true), "Kept: a record has changed");
    breaks(ledger.identify(T, &record(1, b"v"), true), "Kept: nobody has sent a record");
}

#[test]
fn a_group_has_its_last_commit_or_an_unanswered_one_and_goes_back_only_as_far_as_its_excuse() {
    let mut ledger = Ledger::default();
    let place = (T, "g");
    ledger.committed(place, 3, None);
    for offset in [50, 100] {
        ledger.committed(place, offset, Some(receipt(offset, Acks::All)));
    }
    assert_eq!([3, 100].map(|it| ledger.judge_offset(place, Some(it))), [Ok(()), Ok(())]);
    ledger.excuse(ANY_RECORD, second(101));
    breaks(ledger.judge_offset(place, Some(50)), "Kept: a committed offset is lost");
    ledger.excuse(Excuse::of_commits(place, "a fork", 60..i64::MAX, ALWAYS), second(101));
    assert_eq!(ledger.judge_offset(place, Some(60)), Ok(()));
    breaks(ledger.judge_offset(place, Some(50)), "Kept: a committed offset is lost");
    breaks(ledger.judge_offset(place, Some(101)), "Kept: a committed offset skips");
}

#[test]
fn removed_records_deleted_keys_and_refused_readers_stay_gone() {
    let keyed = |key: &'static str| Sent { key: Some(key.into()), ..SENT };
    let mut ledger =
        ledger(Acks::All, [keyed("a"), Sent { value: None, ..keyed("a") }, keyed("b")]);
    assert_eq!(judge(&mut ledger, &[(2, 2)]), Ok(()));
    breaks(judge(&mut ledger, &[]), "Kept");
    breaks(ledger.judge_copy(T, &[(0, id(0)), (2, id(2))]), "Gone: a deleted key");
    ledger.removed(&Excuse::of(T, "a trim", 0..3, ALWAYS), second(3));
    breaks(judge(&mut ledger, &[(2, 2)]), "Gone: a record is back after a trim");
    ledger.sending(id(3), SENT, second(3));
    ledger.turned_down(id(3), second(4));
    breaks(judge(&mut ledger, &[(3, 3)]), "Gone: a record is back after an error");
    assert_eq!(ledger.judge_reader("t", "anna", "copy"), Ok(()));
    ledger.refuse("t", "anna", "a revocation");
    breaks(ledger.judge_reader("t", "anna", "copy"), "Gone: a user reads");
}

#[test]
fn compaction_excuses_a_value_only_if_the_log_has_a_later_one() {
    let mut ledger = ledger(Acks::All, [value(), value()]);
    ledger.sending(id(2), value(), second(2));
    assert_eq!(judge(&mut ledger, &[(1, 1)]), Ok(()));
    assert_eq!(judge(&mut ledger, &[(2, 2)]), Ok(()));
    breaks(judge(&mut ledger, &[(0, 0)]), LOST);
    breaks(judge(&mut ledger, &[]), LOST);
    breaks(ledger.judge_copy(T, &[]), LOST);
}

#[test]
fn an_unanswered_tombstone_excuses_a_missing_key_but_not_an_older_value() {
    let mut ledger = ledger(Acks::All, [value(), value()]);
    ledger.sending(id(2), tombstone(), second(2));
    assert_eq!(judge(&mut ledger, &[]), Ok(()));
    breaks(judge(&mut ledger, &[(0, 0)]), LOST);
    ledger.turned_down(id(2), second(3));
    breaks(judge(&mut ledger, &[]), LOST);
}

#[test]
fn an_aborted_tombstone_excuses_nothing() {
    let mut ledger = ledger(Acks::All, [value()]);
    ledger.sending(id(1), Sent { is_transactional: true, ..tombstone() }, second(1));
    breaks(judge(&mut ledger, &[]), LOST);
    ledger.committing(id(1));
    assert_eq!(judge(&mut ledger, &[]), Ok(()));
}

#[test]
fn an_earlier_tombstone_may_arrive_late_only_until_the_cluster_is_calm() {
    let mut ledger = Ledger::default();
    ledger.sending(id(0), tombstone(), second(0));
    ledger.note_calm(second(1));
    write(&mut ledger, 1, value(), 2, 0);
    ledger.note_calm(second(9));
    assert_eq!(judge(&mut ledger, &[]), Ok(()));
    write(&mut ledger, 2, value(), 10, 2);
    breaks(judge(&mut ledger, &[]), LOST);
}

#[test]
fn a_tombstone_of_a_lost_log_excuses_no_later_value_at_a_lower_offset() {
    let mut ledger = Ledger::default();
    write(&mut ledger, 0, tombstone(), 0, 50);
    write(&mut ledger, 1, value(), 1, 0);
    breaks(judge(&mut ledger, &[]), LOST);
}

#[test]
fn a_tombstone_after_a_backup_excuses_nothing_in_it() {
    let mut ledger = ledger(Acks::All, [value()]);
    write(&mut ledger, 1, tombstone(), 5, 1);
    assert_eq!(ledger.judge_backup(T, &[], second(1)..second(6)), Ok(()));
    breaks(ledger.judge_backup(T, &[], second(1)..second(4)), LOST);
}

#[test]
fn a_record_without_an_offset_is_not_replaced_by_one_that_was_acknowledged_before() {
    for (sent, rule) in [(value(), "Kept"), (tombstone(), "Gone: a deleted key is back")] {
        let mut ledger = ledger(Acks::All, [value()]);
        ledger.sending(id(1), sent, second(1));
        ledger.acknowledged(id(1), Receipt { offset: None, ..receipt(1, Acks::Zero) });
        breaks(judge(&mut ledger, &[(0, 0)]), rule);
        write(&mut ledger, 2, value(), 2, 2);
        assert_eq!(judge(&mut ledger, &[(2, 2)]), Ok(()));
    }
}

#[test]
fn a_retention_ends_before_the_first_young_record_whatever_follows_it() {
    let records = [1, 9, 1].map(|ms| Sent { time: Timestamp(ms), ..SENT });
    let ledger = ledger(Acks::All, records);
    assert_eq!(ledger.first_offset_since(T, Timestamp(9)), Some(1));
    assert_eq!(ledger.first_offset_since(T, Timestamp(10)), None);
}

#[test]
fn a_deletion_excuses_no_record_and_no_commit_of_the_new_topic() {
    let mut ledger = ledger(Acks::All, [SENT]);
    let place = (T, "g");
    let times = Instant(0)..second(4);
    ledger.committed(place, 3, Some(receipt(3, Acks::All)));
    ledger.excuse(Excuse::of(T, "a deletion", ANY_OFFSET, times.clone()), second(4));
    ledger.excuse(Excuse::of_commits(place, "a deletion", ANY_OFFSET, times), second(4));
    assert_eq!(judge(&mut ledger, &[]), Ok(()));
    assert_eq!(ledger.judge_offset(place, None), Ok(()));
    write(&mut ledger, 1, SENT, 5, 0);
    ledger.committed(place, 5, Some(receipt(5, Acks::All)));
    breaks(judge(&mut ledger, &[]), LOST);
    breaks(ledger.judge_offset(place, None), "Kept: a committed offset is lost");
}

#[test]
fn a_service_must_come_within_the_bound_while_it_is_expected() {
    for (why, rule) in [(Expected::Live, "Live"), (Expected::Honest, "Honest")] {
        let mut ledger = Ledger::default();
        let all = [(Service::Change, why)];
        let bound = Duration::from_secs(5);
        assert_eq!(ledger.expect(&all, second(0), Instant::NEVER, bound), Ok(()));
        ledger.served(Service::Change);
        assert_eq!(ledger.expect(&all, second(6), Instant::NEVER, bound), Ok(()));
        assert_eq!(ledger.expect(&[], second(7), Instant::NEVER, bound), Ok(()));
        assert_eq!(ledger.expect(&all, second(12), Instant::NEVER, bound), Ok(()));
        breaks(ledger.expect(&all, second(18), Instant::NEVER, bound), rule);
    }
}

#[test]
fn a_check_that_hangs_claims_nothing_until_it_ends() {
    let mut ledger = Ledger::default();
    let all = [(Service::Change, Expected::Honest)];
    let bound = Duration::from_secs(5);
    assert_eq!(ledger.expect(&all, second(0), second(2), bound), Ok(()));
    assert_eq!(ledger.expect(&all, second(9), second(2), bound), Ok(()));
    breaks(ledger.expect(&all, second(10), second(12), bound), "Honest");
}

#[test]
fn the_history_of_each_seed_is_valid_and_can_be_read_back() {
    for seed in 0..200 {
        let text = History::of(seed).to_string();
        assert_eq!(text.parse::<History>().map(|it| it.to_string()), Ok(text));
    }
    for wrong in ["plain acks-1", "one-node plain acks-1; +1 isolate leader plain 1", "one-node x"]
    {
        assert!(wrong.parse::<History>().is_err(), "{wrong}");
    }
}

fn pass(history: &str, seed: u64) {
    if let Err(failure) = replay(&history.parse().unwrap(), seed, 0) {
        panic!("{}{}", failure.trace, failure.message);
    }
}

#[test]
fn the_journals_of_one_small_disk_do_not_fill_the_other() {
    let history = "one-controller short-timeouts snapshots two-disks tiered written acks-0 guests small-disks; \
                   +5031 unmount-disk voter tiered 14984";
    pass(history, 995_272_460);
}

/// Most of these histories have once broken a rule.
macro_rules! histories {
    ($($name:ident: $text:literal,)+) => { $(
        #[test]
        fn $name() {
            pass($text, 1);
        }
    )+ };
}

histories! {
    a_written_topic_outlasts_the_power_cut_of_its_leader_and_changes_of_its_mode:
        "three-nodes short-timeouts plain written acks-all idempotent; +2000 cut-power leader plain 1000; \
         +500 switch-durability leader plain 1; +500 switch-durability leader plain 1; +9000 cut-power leader plain 1000",
    a_power_cut_of_the_only_replica_revives_no_aborted_record_and_lets_no_group_skip:
        "one-node short-timeouts plain written acks-all transactions groups share-group; +0 cut-all-power leader plain 1000 x2",
    a_power_cut_of_all_replicas_revives_no_aborted_record_and_lets_no_group_skip:
        "three-nodes short-timeouts plain written acks-all transactions groups share-group; +0 cut-all-power leader plain 1000",
    a_single_node_that_starts_with_a_wrong_clock_deletes_nothing:
        "one-node short-timeouts plain acks-all groups; +500 wrong-clock leader plain 500; +3000 kill leader plain 500",
    a_leader_that_starts_with_a_wrong_clock_deletes_nothing:
        "three-nodes short-timeouts eager-balance plain acks-all; +500 wrong-clock leader plain 500; +9000 stop follower plain 500",
    no_id_names_two_schemas_through_kills_and_moves:
        "three-nodes short-timeouts plain acks-all quiet registry; +500 pause leader plain 5000; +6000 move-leader leader plain 1; \
         +1000 kill leader plain 2000",
    no_id_names_two_schemas_after_a_forced_promotion:
        "one-node short-timeouts second-site plain acks-all quiet registry; +500 stop-mirror leader plain 9000; \
         +2000 lose-site leader plain 1",
    a_restored_broker_keeps_its_new_records:
        "one-node short-timeouts tiered acks-all; +500 restore-disks leader tiered 6000",
    a_restored_broker_may_refuse_early_clients:
        "one-node short-timeouts early-clients tiered acks-0 acks-all; +500 restore-disks leader tiered 6000",
    the_tiered_records_outlive_all_disks:
        "one-node short-timeouts tiered acks-all; +2000 lose-all-disks leader tiered 1",
    local_retention_frees_the_full_disk_of_a_single_broker:
        "one-node short-timeouts tiered acks-all; +500 fill-disk leader tiered 14000",
    a_start_that_has_used_the_reserve_fills_it_at_once:
        "one-node short-timeouts rare-checkpoints tiered plain acks-all; +5000 fill-disk leader tiered 1600; +300 cut-power leader tiered 1000; +1600 fill-disk leader tiered 14000",
    a_restored_copy_refuses_a_former_reader:
        "one-node short-timeouts plain acks-all guests backup; +0 revoke leader plain 1; +0 restore-copy leader plain 1",
    a_return_with_a_fork_keeps_the_local_group:
        "one-node short-timeouts second-site plain acks-all groups; +0 stop-mirror leader plain 3000; +1000 lose-site leader plain 1",
    a_second_fork_is_saved_once_the_first_is_deleted:
        "one-node short-timeouts second-site plain acks-all; +0 stop-mirror leader plain 3000; +1000 lose-site leader plain 1; +0 fail-over leader plain 1; +0 stop-mirror leader plain 3000; +1000 lose-site leader plain 1",
    a_return_revives_no_permission_that_its_plan_does_not_name:
        "one-node short-timeouts second-site plain acks-all guests; +0 lose-site leader plain 1; +0 revoke leader plain 1",
    a_rebuilt_site_with_early_clients_keeps_old_records:
        "one-node short-timeouts second-site old-records early-clients plain acks-all; +0 rebuild-site leader plain 1",
    failovers_beside_a_stale_mirror_leave_the_first_site_its_configs:
        "one-node short-timeouts second-site two-mirrors plain acks-all groups guests own-configs; +0 pause-mirror leader plain 16000; +0 fail-over leader plain 1",
    a_mirror_that_has_missed_tombstones_revives_no_key:
        "one-node short-timeouts second-site compacted short-tombstones acks-all; +0 stop-mirror leader compacted 8000",
    a_copy_that_has_the_records_of_an_unclean_election_can_take_over:
        "one-controller short-timeouts min-isr-1 unclean-elections second-site plain acks-all; +0 kill follower plain 7000; +0 kill last-follower plain 7000; +4000 kill leader plain 9000",
    a_disturbed_backup_restores_another_cluster:
        "one-node short-timeouts compacted plain transactions groups guests live-backup; +0 new-backup leader plain 1; +0 kill-backup leader plain 5000; +5000 second-backup leader plain 3000; +2000 fail-archive leader plain 2000; +0 flaky leader plain 2000",
    a_promoted_copy_may_keep_trimmed_records:
        "one-node second-site plain acks-1; +5263 trim follower plain 1035; +244 fail-over voter plain 1281",
    the_only_replica_keeps_its_trims_and_gets_nothing_of_a_deleted_topic:
        "one-node short-timeouts plain acks-all; +1000 flaky leader plain 2000; +0 trim leader plain 1; +0 cut-power leader plain 500; +1500 fill-disk leader plain 1500; +0 create-again leader plain 1; +1000 trim leader plain 1; +0 kill leader plain 500",
    a_recovered_quorum_keeps_a_trim:
        "one-controller short-timeouts plain acks-all quiet; +500 kill follower plain 12000; +4000 trim leader plain 1; +0 lose-quorum leader plain 1",
    a_moved_leader_loses_no_record:
        "three-nodes short-timeouts slow-network plain acks-1; +0 move-leader leader plain 1; +1500 move-leader leader plain 1; +1500 drain leader plain 1000",
    a_leader_without_a_controller_keeps_its_producers:
        "one-controller short-timeouts plain acks-0; +0 kill controller plain 10000; +500 kill follower plain 10000",
    a_follower_that_was_paused_twice_can_lead:
        "one-controller short-timeouts min-isr-1 plain acks-all; +0 pause follower plain 1400; +3000 pause follower plain 1400; +3500 kill last-follower plain 14000; +0 kill leader plain 14000",
    the_witness_keeps_a_room_with_replicas:
        "two-rooms short-timeouts plain acks-1; +0 cut-rooms leader plain 30000; +5000 pause controller plain 2800",
    a_leader_that_waits_for_the_other_room_is_reported:
        "two-rooms plain acks-all groups monitoring; +2000 kill leader plain 4462; +339 cut-rooms voter plain 24799; +879 delay-metadata controller plain 5200",
    a_leader_that_waits_for_the_other_room_after_three_kills_is_reported:
        "two-rooms rare-checkpoints two-shards slow-network plain acks-all pipelining groups monitoring; +14101 kill follower plain 3939; +1316 kill leader plain 4462; +4951 kill leader plain 4462; +339 cut-rooms voter plain 24799; +879 delay-metadata controller plain 5200",
    a_hanging_disk_of_the_only_voter_is_reported:
        "one-node short-timeouts plain acks-all monitoring; +0 stall-disk leader plain 14000",
    a_follower_does_not_wait_for_an_old_attempt_to_connect:
        "one-controller plain acks-all; +0 cut-power follower plain 8286; +68 cut-power leader plain 3059; +9500 move-leader leader plain 1; +1000 move-leader leader plain 1; +20000 trim leader plain 1",
    a_follower_that_connects_during_a_brief_cut_is_soon_in_sync_again:
        "three-nodes short-timeouts two-shards plain acks-1 two-partitions; +200 isolate leader plain 1450",
    a_broker_that_cannot_store_a_new_epoch_of_the_quorum_is_reported:
        "one-controller short-timeouts plain acks-all monitoring; +0 kill controller plain 600; +100 hang-metadata-log follower plain 16000",
    a_restart_ends_a_hanging_metadata_log:
        "one-node short-timeouts plain acks-1 monitoring; +0 hang-metadata-log leader plain 16000; +500 kill leader plain 500",
    a_leader_that_hears_no_other_node_keeps_records_with_acks_0:
        "three-nodes short-timeouts plain acks-0 acks-1; +0 pause follower plain 15000; +100 pause last-follower plain 15000",
    a_failing_store_and_a_hanging_second_disk_are_reported:
        "one-node short-timeouts two-disks tiered acks-all monitoring; +0 fail-store leader tiered 14000; +15000 hang-disk leader tiered 14000",
    groups_and_records_outlive_a_damaged_object_and_a_missing_disk:
        "one-node short-timeouts two-disks tiered acks-all members share-group; +0 damage-object leader tiered 1; +0 unmount-disk leader tiered 1000; +2000 change-disk leader tiered 1",
    tiering_begins_again_after_the_loss_of_all_disks:
        "one-node short-timeouts tiered acks-all; +3000 switch-tiering leader tiered 1; +2000 lose-all-disks leader tiered 1; +2000 switch-tiering leader tiered 1; +6000 lose-all-disks leader tiered 1",
    a_lost_heartbeat_does_not_cost_the_session:
        "one-controller short-timeouts min-isr-1 plain acks-1; +0 cut-power leader plain 1940; +300 cut-power controller plain 881; +1457 cut-power controller plain 881; +3340 cut-power leader plain 14778",
    two_partitions_outlive_a_roll_a_reset_of_offsets_and_an_undelete:
        "one-node short-timeouts slow-drives soft-deletes plain idempotent transactions pipelining groups; +0 add-partition leader plain 1; +0 roll leader plain 1; +0 reset-offsets leader plain 1; +0 undelete leader plain 1",
    a_partition_that_is_added_during_a_fault_is_judged_once_it_has_clients:
        "three-nodes short-timeouts plain acks-1; +0 pause follower plain 20000; +4000 add-partition leader plain 1",
    a_reset_of_offsets_reaches_the_other_site:
        "one-node second-site plain acks-all groups; +8000 reset-offsets leader plain 1; +0 fail-over leader plain 1; +0 reset-offsets leader plain 1",
    a_tool_that_replaces_all_configs_undoes_no_failover:
        "one-node short-timeouts second-site plain acks-all registry; +0 replace-configs leader plain 1; +0 fail-over leader plain 1; +0 replace-configs leader plain 1 x2",
    a_site_of_one_node_cannot_be_isolated:
        "three-nodes short-timeouts second-site plain acks-all monitoring; +0 fail-over leader plain 1; +0 isolate leader plain 15000",
    followers_that_start_without_the_quorum_are_not_heard:
        "one-controller short-timeouts plain acks-1; +0 kill controller plain 20000; +500 kill follower plain 500; +0 kill last-follower plain 500",
    no_config_changes_while_all_brokers_are_paused:
        "one-controller short-timeouts plain acks-1 monitoring; +0 pause follower plain 14000; +0 pause last-follower plain 14000; +0 pause leader plain 14000",
    the_balance_loses_and_doubles_nothing:
        "one-controller eager-balance lagging-followers plain acks-1 acks-all; +1500 move-leader leader plain 1 x3",
    elections_and_drains_lose_and_double_nothing:
        "three-nodes lagging-followers plain acks-1 acks-all pipelining; +1500 move-leader leader plain 1 x2; +1500 drain leader plain 1 x2",
    a_roll_loses_and_doubles_nothing_and_fences_no_other_broker:
        "three-nodes lagging-followers plain acks-1 acks-all; +0 roll leader plain 1",
    a_controller_that_restarts_fences_nobody:
        "one-controller plain acks-1; +0 roll leader plain 1 x2",
    a_reassignment_loses_and_doubles_nothing:
        "one-controller spare-broker lagging-followers plain acks-1 acks-all; +2000 replace-replica leader plain 1 x3; +0 balance leader plain 1",
    a_slow_disk_loses_and_doubles_nothing:
        "three-nodes plain acks-1 acks-all; +0 stall-disk leader plain 3000",
    a_drain_before_slow_followers_stops_no_producer:
        "one-controller plain acks-1; +0 slow-followers leader plain 8000; +1000 drain leader plain 6000",
    a_killed_broker_is_replaced_at_once_and_a_living_one_is_not:
        "six-nodes plain acks-1; +0 reset-connections leader plain 1 x2; +0 reset-connections leader plain 3000",
    a_killed_controller_that_leads_is_replaced_before_its_session_ends:
        "three-nodes plain two-partitions acks-1; +0 kill controller plain 6000; +22000 kill leader plain 6000",
    links_follow_the_names_of_controllers_and_brokers_that_swap_their_addresses:
        "six-nodes short-timeouts plain acks-all host-names; +0 move-addresses controller plain 1000; +5000 move-addresses leader plain 1000; +5000 kill leader plain 6000",
    clients_behind_slow_links_are_served_beside_fast_ones:
        "one-node short-timeouts plain acks-all slow-links",
    records_fill_most_of_a_small_disk:
        "one-node short-timeouts plain acks-all small-disks; +0 cut-power leader plain 500",
    a_damaged_batch_of_the_only_replica_is_reported:
        "one-node short-timeouts plain acks-all; +0 damage-batch leader plain 1",
    a_damaged_batch_of_a_follower_is_reported:
        "one-controller short-timeouts plain acks-all; +0 damage-batch follower plain 1",
    a_lost_segment_of_a_compacted_topic_revives_nothing:
        "one-controller short-timeouts compacted transactions; +3000 lose-segment leader compacted 3000; +0 damage-header follower compacted 1",
    a_lost_segment_and_a_damaged_transaction_index_keep_records_aborted:
        "one-controller short-timeouts plain transactions; +0 lose-segment follower plain 1; +0 damage-txnindex leader plain 1",
    a_follower_may_expire_records_that_its_paused_leader_keeps:
        "one-controller plain acks-1; +10356 hang-metadata-log controller plain 22981; +54 pause leader plain 23675; \
         +83 shorten-retention leader plain 4140",
    retention_goes_on_behind_a_lost_object:
        "one-node short-timeouts tiered acks-all; +1000 lose-object leader tiered 1",
}
