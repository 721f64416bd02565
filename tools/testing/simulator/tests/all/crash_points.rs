//! A few crash points of a store's life and of a broker's.

use flowstone_simulator::crash_points::play;
use flowstone_simulator::routes::assert_all_taken;
use flowstone_store::CommitStats;

#[test]
fn some_moments_of_a_store_lose_nothing() {
    let mut commits = CommitStats::default();
    // 8 and 18 draw limits with which the route changes.
    for seed in [0, 1, 8, 18] {
        let stats = play(seed, 80);
        // A moment with few unflushed writes has few ways to end, so far fewer than 80 may be tried.
        assert!(stats.points >= 30, "{stats:?}");
        assert!(stats.acknowledged > 0, "{stats:?}");
        commits += stats.commits;
    }
    assert_all_taken(commits, 1);
}

#[test]
fn some_moments_of_a_broker_lose_nothing() {
    let stats = play(5, 80);
    assert!(stats.points >= 20, "{stats:?}");
}

/// The seed that found a `partition.metadata` whose flush had failed beside others, and which no recovery wrote again.
#[test]
fn the_seed_that_found_something_loses_nothing() {
    let stats = play(2, 100);
    assert!(stats.points >= 80, "{stats:?}");
}

/// The journal has the mark of a deleted topic, and batches of other topics whose directories are not durable yet.
#[test]
fn a_deletion_beside_new_topics_loses_nothing() {
    let stats = play(923_964_627, 130);
    assert!(stats.points >= 80, "{stats:?}");
}
