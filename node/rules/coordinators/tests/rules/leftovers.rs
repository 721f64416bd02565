//! Groups that ended without tombstones.

use crate::consumers::{Consumer, Consumers, config, with_topic};
use crate::harness::{Coordinator, GROUP};
use crate::share_groups::stable;
use flowstone_coordinators::{Record, Refusal};

const DAY: u64 = 24 * 60 * 60 * 1_000;

/// The types of these records. Those of tombstones are negative.
fn types(records: &[Record]) -> Vec<i16> {
    records
        .iter()
        .map(|it| i16::from(it.key[1]) * if it.value.is_some() { 1 } else { -1 })
        .collect()
}

const SHARE_END: [i16; 6] = [-14, -13, -12, -10, -15, -11];

/// Released builds ended a group of another type with a classic record alone.
#[test]
fn missing_tombstones_are_written_once_in_an_order_that_kafka_reads() {
    let mut consumer = with_topic(1);
    Consumer::join(&mut consumer, "a", &["t"]);
    let mut classic = Coordinator::new();
    classic.stable(&[&["range"]]);
    let tombstone = Record { value: None, ..classic.log[0].clone() };
    for (old, end) in [(consumer.log, [-8, -7, -6, -5, -4, -3]), (stable(1).0.log, SHARE_END)] {
        let log = [&old[..], &classic.log].concat();
        let mut c = Coordinator::load(config(), &log, 0);
        c.pass(0);
        assert_eq!(types(&c.log[log.len()..]), [&[-2], &end[..], &[2]].concat());
        let mut again = c.reloaded(config());
        again.pass(0);
        assert_eq!((again.describe(GROUP), again.log), (classic.describe(GROUP), c.log));

        let log = [&old[..], std::slice::from_ref(&tombstone)].concat();
        let mut c = Coordinator::load(config(), &log, 0);
        c.prompt = false;
        c.pass(0);
        c.refuse(Refusal::Unavailable);
        c.prompt = true;
        c.pass(DAY);
        assert_eq!(types(&c.log[log.len()..]), end);
        assert!(c.describe_consumers().is_err());
    }
}
