//! Records of share groups that Kafka wrote, and groups that ended without tombstones.

use crate::consumers::{Consumer, Consumers, config, with_topic};
use crate::harness::{Coordinator, GROUP, commit};
use bytes::Bytes;
use flowstone_coordinators::{Config, DeleteGroups, Record, Refusal, Request};

const DAY: u64 = 24 * 60 * 60 * 1_000;

/// The records of a share group with one member. Their values are never read.
fn share_group(group: &str) -> Vec<Record> {
    let record = |kind: u8| {
        let member: &[u8] = if [10, 13, 14].contains(&kind) { &[0, 1, b'm'] } else { &[] };
        let key = [&[0, kind, 0, group.len() as u8], group.as_bytes(), member].concat();
        Record { key: key.into(), value: Some(Bytes::from_static(&[0, 0, 0, 0, 0, 5])) }
    };
    [11, 10, 12, 13, 14, 15].map(record).into()
}

/// The types of these records. Those of tombstones are negative.
fn types(records: &[Record]) -> Vec<i16> {
    records
        .iter()
        .map(|it| i16::from(it.key[1]) * if it.value.is_some() { 1 } else { -1 })
        .collect()
}

const SHARE_END: [i16; 6] = [-14, -13, -12, -10, -15, -11];

#[test]
fn records_of_groups_that_are_not_served_are_kept() {
    let log = share_group(GROUP);
    let mut c = Coordinator::load(Config::default(), &log, 0);
    c.pass(10 * DAY);
    c.ask(Request::DeleteGroups(DeleteGroups { groups: vec![GROUP.into()] }));
    assert_eq!((c.state(), c.log), ("Dead", log));
}

#[test]
fn a_classic_group_ends_the_one_whose_offsets_it_takes_over() {
    let mut c = Coordinator::load(Config::default(), &share_group(GROUP), 0);
    c.commit(commit(GROUP, "t", 1));
    c.stable(&[&["range"]]);
    assert_eq!(types(&c.log[7..]), [&SHARE_END[..], &[2, 2]].concat());
    let mut again = c.reloaded(Config::default());
    again.pass(0);
    assert_eq!((again.offset(GROUP, "t"), again.state(), again.log), (1, "Stable", c.log));
}

/// Their offsets have a whole retention before them: we know nothing of their members.
#[test]
fn offsets_of_groups_that_are_not_served_count_from_the_start() {
    let mut c = Coordinator::new();
    c.commit(commit("new", "t", 1));
    c.commit(commit("simple", "t", 1));
    let log = [c.log, share_group("new")].concat();
    let mut c = Coordinator::load(Config::default(), &log, 8 * DAY);
    c.pass(6 * DAY);
    assert_eq!((c.offset("new", "t"), c.offset("simple", "t")), (1, -1));
    c.pass(2 * DAY);
    assert_eq!(c.offset("new", "t"), -1);
}

/// Released builds ended a group of another type with a classic record alone.
#[test]
fn missing_tombstones_are_written_once_in_an_order_that_kafka_reads() {
    let mut consumer = with_topic(1);
    Consumer::join(&mut consumer, "a", &["t"]);
    let mut classic = Coordinator::new();
    classic.stable(&[&["range"]]);
    let tombstone = Record { value: None, ..classic.log[0].clone() };
    for (old, end) in [(consumer.log, [-8, -7, -6, -5, -4, -3]), (share_group(GROUP), SHARE_END)] {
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
