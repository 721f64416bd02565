//! A few seeds of the follower scenario.

use flowstone_simulator::routes::assert_all_taken;
use flowstone_simulator::scenarios::follower::play;

use crate::seeds::{pass, pass_each};

#[test]
fn the_first_seeds_pass() {
    let stats = pass(play, 0..10);
    assert!(stats.sent > 2_000, "{stats:?}");
    assert_all_taken(stats.commits, 10);
    assert!(stats.power_losses > 0, "{stats:?}");
}

/// Seeds that found something: 10, a log that begins anew below its recovery point; 13, a truncation during a shutdown; 14, a
/// shutdown that waited for a truncation on a full disk; 46, producers from a snapshot whose later batches are not read; 58,
/// the only segment removed before the next one was there; 291, a new end before the first segment; 391, epochs that went
/// with an unstored segment; 1348, a recovery point that a failed truncation raised again; 2267, an epoch without batches
/// that came back; 3928, a read below the log's start; 5235, a checkpoint that lacked the epochs of several segments; 396, the
/// last segment removed, a kill, and a power cut that brought it back; 838, a high watermark that was stored before the new start;
/// 652, a cut to no bytes whose flush failed, and a power cut after the next start that undid it; 784, epochs that
/// went with an expired segment before it was stored; 846, a kill between an expired segment's batches and its indexes on a
/// full disk; 950, a kill after a truncation had removed the epochs, and before it removed their batches; 104, a
/// kill while a log was emptied whose start was in a gap.
#[test]
fn the_seeds_that_found_something_pass() {
    pass_each(
        play,
        &[10, 13, 14, 46, 58, 104, 291, 391, 396, 652, 784, 838, 846, 950, 1348, 2267, 3928, 5235],
    );
}
