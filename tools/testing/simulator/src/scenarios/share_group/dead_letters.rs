//! The dead-letter topic of the group.

use std::time::Duration;

use flowstone_batch::Record;
use flowstone_runtime::sleep;
use flowstone_wire::ErrorCode;

use super::ledger::Place;
use crate::scenarios::transactions::brokers::Brokers;
use crate::scenarios::transactions::consumer::Consumer;
use crate::share_requests::enable_dead_letters;

const TOPIC: &str = "dlq.t";
/// Fewer than the source has, so that two leaders write to one of them.
const PARTITIONS: i32 = 2;
/// Ten minutes of simulated time.
const REGISTRATION_TRIES_MAX: u32 = 6_000;

/// Creates the topic. Returns the configs for the group.
pub async fn prepare(brokers: &mut Brokers) -> [(&'static str, &'static str); 2] {
    brokers.create(TOPIC, PARTITIONS, 3, &[("errors.deadletterqueue.group.enable", "true")]).await;
    let mut tries = 1..REGISTRATION_TRIES_MAX;
    while let Err(code) = brokers.ask((2, 0), &enable_dead_letters(), |it| it.error_code).await {
        assert_eq!(code, ErrorCode::InvalidUpdateVersion, "a controller has not registered yet");
        assert!(tries.next().is_some(), "a controller does not register");
        sleep(Duration::from_millis(100)).await;
    }
    [
        ("errors.deadletterqueue.topic.name", TOPIC),
        ("errors.deadletterqueue.copy.record.enable", "true"),
    ]
}

/// The source and the value of each dead letter.
pub async fn read(brokers: impl Fn() -> Brokers) -> Vec<(Place, usize)> {
    let mut letters = Vec::new();
    for partition in 0..PARTITIONS {
        let mut consumer = Consumer::new(brokers(), TOPIC, partition);
        consumer.read_to_end().await;
        for (record, transaction) in consumer.read.iter().zip(consumer.transactions()) {
            let source = number(record, "__dlq.errors.partition").expect("a header") as i32;
            assert_eq!(source % PARTITIONS, partition, "a dead letter is in a wrong partition");
            letters.push((
                (source, number(record, "__dlq.errors.offset").expect("a header")),
                transaction,
            ));
        }
    }
    letters
}

fn number(record: &Record, header: &str) -> Option<i64> {
    let (_, value) = record.headers.iter().find(|(name, _)| *name == header.as_bytes())?;
    str::from_utf8(value?).ok()?.parse().ok()
}
