//! A few seeds of the broker scenario: the whole daemon, in `cargo test`.

use bytes::BytesMut;
use flowstone_batch::BatchBuilder;
use flowstone_simulator::records::read_all;
use flowstone_simulator::routes::assert_all_taken;
use flowstone_simulator::scenarios::broker::play;
use flowstone_types::{Offset, Timestamp};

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

#[test]
#[should_panic(expected = "a torn batch was served")]
fn a_consumer_notices_a_changed_byte() {
    let mut batch = BatchBuilder::new(Offset::ZERO);
    batch.push(Timestamp(1), None, Some(b"value"), &[]);
    let mut bytes = BytesMut::from(&batch.build()[..]);
    *bytes.last_mut().unwrap() ^= 1;
    read_all(&bytes.freeze(), 0, |_, _| unreachable!("no record of the batch is judged"));
}
