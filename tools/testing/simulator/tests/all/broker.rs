//! A few seeds of the broker scenario: the whole daemon, in `cargo test`.

use flowstone_simulator::routes::assert_all_taken;
use flowstone_simulator::scenarios::broker::play;

use crate::seeds::{pass, pass_each};

#[test]
fn the_first_seeds_pass() {
    let stats = pass(play, 0..20);
    assert!(stats.acknowledged > 2_000, "{stats:?}");
    assert_all_taken(stats.commits, 10);
    assert!(stats.power_losses > 0, "{stats:?}");
}

/// 315: a full disk refuses a batch of the metadata log that Raft had counted already.
#[test]
fn the_seeds_that_found_something_pass() {
    pass_each(play, &[315]);
}
