//! A short seed of the scenario `backup`.

use flowstone_simulator::scenarios::transactions::backup::play_short;

use crate::seeds::pass;

#[test]
fn a_restore_loses_exposes_and_revives_nothing() {
    let stats = pass(play_short, 1..2);
    assert!(stats.acknowledged > 0, "{stats:?}");
}
