//! A few seeds of the cluster scenario: several daemons under faults, in `cargo test`.

use flowstone_runtime::sim::World;
use flowstone_simulator::scenarios::cluster::{play, races, repair, repair_changes, stalls};
use flowstone_simulator::scenarios::transactions::mirrored;
use flowstone_simulator::scenarios::{groups, share_group, transactions};

use crate::seeds::{pass, pass_each};

#[test]
fn the_first_seeds_pass() {
    let stats = pass(play, 0..8);
    assert!(stats.acknowledged > 2_000, "{stats:?}");
}

/// 124: a node with both roles was refused as a voter after a crash, because its new controller had registered before its broker.
/// 2378: a new leader learned its high watermark during a search by time, and found nothing.
/// 3223: a flush for the journal came between the end of a segment and the file of the next, and took the log offline.
#[test]
fn the_seeds_that_found_something_pass() {
    pass_each(play, &[124, 2378, 3223]);
}

/// The witness hands the quorum over, and the site of its successor is lost two seconds later.
#[test]
fn a_witness_votes_for_another_voter_once_its_successor_has_led() {
    pass_each(stalls::play, &[755]);
}

/// A follower continues behind a remote segment whose epochs begin above the log start of its leader, and then leads.
#[test]
fn a_new_tiered_replica_has_the_epochs_back_to_the_log_start() {
    pass_each(races::tiered::play, &[435_420_088]);
}

#[test]
fn a_follower_forgets_a_deleted_transaction_that_its_leader_lacks() {
    pass_each(races::tiered::cases::leader_lacks_a_transaction, &[1]);
}

#[test]
fn a_follower_that_misses_a_disablement_keeps_its_remote_records() {
    pass_each(races::tiered::cases::follower_misses_a_disablement, &[1]);
}

#[test]
fn a_leader_that_has_truncated_uploaded_records_goes_on_after_an_outage_of_the_store() {
    pass_each(races::tiered::cases::former_leader_returns_during_an_outage, &[1]);
}

/// A fetch waits at the high watermark, and the leader continues behind the store's end.
#[test]
fn a_log_that_is_being_emptied_serves_no_uncommitted_record() {
    pass_each(races::tiered::play, &[995_272_461]);
}

#[test]
fn an_uncleanly_elected_leader_goes_on_after_a_restart_and_an_outage_of_the_store() {
    pass_each(races::tiered::cases::unclean_leader_restarts_during_an_outage, &[1]);
}

/// The lowest broker starts while the store does not list the marker yet.
#[test]
fn a_deleted_tiered_topic_is_swept_soon_after_a_late_listing() {
    pass_each(races::tiered::play, &[435_420_004]);
}

/// A partition waits for two brokers without a state file. One of them starts again, and the other one is lost.
#[test]
fn a_restored_partition_gets_a_leader_if_one_of_the_awaited_brokers_is_lost() {
    pass_each(repair::restore, &[121]);
}

/// A broker that is not in sync yet ends between the write and the flush of the last committed record.
#[test]
fn a_repair_counts_a_record_whose_flush_the_broker_did_not_see() {
    pass_each(repair::recover, &[2_777_612_705]);
}

/// Only a former leader is left, and a producer reaches it. The brokers that know its successor have ended.
#[test]
fn a_former_leader_need_not_know_the_sequences_of_its_successor() {
    pass_each(repair::recover, &[3_915_982_610]);
}

#[test]
fn a_drain_does_not_wait_for_a_follower_that_is_not_the_successor() {
    stalls::histories::drain_beside_a_lagging_follower(&World::new(1));
}

#[test]
fn a_drain_without_a_successor_stops_no_producer() {
    stalls::histories::drain_without_a_successor(&World::new(1));
}

#[test]
fn a_leader_that_shuts_down_does_not_resume() {
    stalls::histories::shut_down_before_lagging_followers(&World::new(1));
}

#[test]
fn a_paused_leader_that_was_replaced_acknowledges_nothing() {
    stalls::histories::pause_leader(&World::new(1));
}

#[test]
fn a_paused_leader_does_not_take_itself_for_cut_off() {
    stalls::histories::pause_all_brokers(&World::new(1));
}

#[test]
fn a_paused_follower_does_not_make_a_leader_without_a_controller_fail_its_producers() {
    stalls::histories::pause_follower_without_controller(&World::new(1));
}

/// TxnOffsetCommit arrives while too few replicas of `__consumer_offsets` are in sync.
#[test]
fn a_committed_transaction_has_its_offsets() {
    pass_each(share_group::play, &[881_200_075]);
}

/// The former leader is cut off from the controller, and lacks the producer's last batch.
#[test]
fn a_leader_accepts_the_batch_that_its_predecessor_finds_out_of_order() {
    pass_each(transactions::play, &[2_974_324_573]);
}

/// 2974326839, 2974329179: a classic member still has to join again while its group is stable.
/// 2974327258: a follower of the new coordinator pauses, and the other one crashes.
#[test]
fn a_group_at_rest_stays_the_same_through_a_crash() {
    pass_each(groups::play, &[2_974_326_839, 2_974_329_179, 2_974_327_258]);
}

/// A paused broker answers a member's heartbeat after its successor has taken over. The successor removes the member, and hands back.
#[test]
fn a_member_may_be_removed_while_its_coordinator_is_replaced_and_returns() {
    pass_each(groups::play, &[66]);
}

#[test]
fn a_repair_reaches_the_brokers_whose_snapshots_cover_their_damage() {
    pass_each(repair_changes::play, &[57]);
}

/// All topics are deleted, and only a stale state file has metadata.
#[test]
fn a_repair_doubts_a_password_although_no_broker_has_a_partition() {
    pass_each(repair_changes::play, &[995_273_062]);
}

#[test]
fn a_mirror_in_exact_mode_gives_the_same_offsets() {
    assert!(pass(|world| mirrored::play_with(world, true, true), 1..2).acknowledged > 0);
}

#[test]
fn a_mirror_in_copy_mode_gives_each_record_once() {
    assert!(pass(|world| mirrored::play_with(world, false, true), 1..2).acknowledged > 0);
}
