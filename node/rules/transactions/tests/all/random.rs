//! Random requests of current and fenced producers, with failovers, refused writes and timeouts.

use crate::harness::*;
use flowstone_random::Random;
use flowstone_transactions::Version::{V1, V2};
use flowstone_transactions::{Producer, RETRY, State};

#[test]
fn memory_equals_the_log_epochs_grow_and_every_transaction_ends() {
    for seed in 1..=200_u64 {
        let mut random = Random::new(seed);
        let mut below = |bound| random.between(0, bound);
        let (mut sut, first) = Harness::at_epoch(Producer::EPOCH_MAX - below(8) as i16);
        sut.config.level = below(3) as i16;
        sut.config.expiration_ms = i32::MAX;
        sut.fail_over();
        let version = if sut.config.level == 2 && below(2) == 0 { V2 } else { V1 };
        let mut known = vec![first];
        let mut sent = Vec::new();
        let mut newest = first;
        for _ in 0..100 {
            let who = known[known.len() - 1 - (below(8) / 6) as usize % known.len()];
            match below(12) {
                0 => sent.push(sut.send(init(None))),
                1 => sent.push(sut.send(init(Some(who)))),
                2..=4 => sent.push(sut.send(add(who, &[below(4) as i32], version))),
                5 | 6 => sent.push(sut.send(end(who, below(2) == 0, version))),
                7 | 8 => drop(sut.write_markers()),
                9 => sut.pass(TIMEOUT / 2),
                10 => sut.log.refuses = below(4) == 0,
                _ => {
                    let before = sut.transaction().clone();
                    sut.fail_over();
                    assert_eq!(*sut.transaction(), before, "seed {seed}");
                }
            }
            for told in sent.iter().filter_map(|id| sut.answer(*id)?.ok()) {
                assert!(told.epoch <= Producer::EPOCH_MAX, "seed {seed}");
                if !known.contains(&told) {
                    known.push(told);
                }
            }
            let now = sut.transaction().producer;
            assert!((now.id, now.epoch) >= (newest.id, newest.epoch), "seed {seed}");
            newest = now;
        }
        sut.log.refuses = false;
        for _ in 0..20 {
            sut.pass(TIMEOUT + RETRY);
            sut.write_markers();
        }
        let ended = [State::Empty, State::CompleteCommit, State::CompleteAbort];
        assert!(ended.contains(&sut.state()), "seed {seed}");
        assert!(sent.iter().all(|id| sut.answer(*id).is_some()), "seed {seed}");
    }
}
