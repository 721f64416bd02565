//! A few seeds of the storage scenario, and the proof that it would find lost data.

use flowstone_simulator::routes::assert_all_taken;
use flowstone_simulator::scenarios::storage::{play, play_on_a_lying_disk};
use flowstone_simulator::seeds::run;

use crate::seeds::{pass, pass_each};

#[test]
fn the_first_seeds_pass() {
    let mut stats = pass(play, 0..6);
    // Groups overlap only in lives with several logs on a shard, and few seeds draw those.
    for seed in 6..20 {
        if stats.commits.overlapped < 10 {
            stats.commits += pass(play, seed..seed + 1).commits;
        }
    }
    assert!(stats.acknowledged > 2_000, "{stats:?}");
    assert_all_taken(stats.commits, 10);
    assert!(stats.power_losses > 0, "{stats:?}");
}

/// Seeds that found something: 18, two flushes of a log at once, of which one failed and the other said
/// yes; 185, a failed flush whose marker failed too; 582, zeros behind a file that recovery wrote anew;
/// 3356, a stop that had hundreds of segments to store on a slow disk, and was given a minute; 484, a segment that
/// expired before a full disk took the snapshot of its producers; 912022, a read that skipped a segment which expired meanwhile.
#[test]
fn the_seeds_that_found_something_pass() {
    pass_each(play, &[18, 185, 484, 582, 3356, 912_022]);
}

#[test]
fn a_disk_that_lies_is_found() {
    let failure = run(play_on_a_lying_disk, 0..50, 0).expect_err("data was lost");
    let message = failure.message;
    let lost = [
        "gone",
        "went back",
        "and is",
        "damaged",
        "corrupt",
        "ends below",
        "not within",
        "skipped",
        "forgot",
    ];
    assert!(lost.iter().any(|word| message.contains(word)), "{message}");
}
