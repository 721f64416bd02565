//! Lets the transactional ids begin shortly before their last epoch, so that they need new producer ids under faults.

use flowstone_batch::BatchBuilder;
use flowstone_runtime::sim::Control;
use flowstone_runtime::wall_clock;
use flowstone_types::Offset;

use super::brokers::Brokers;
use super::{IDS, STATE_PARTITIONS};
use crate::scenarios::cluster::Member;

/// No broker hands out ids from here on in a run.
const FIRST_PRODUCER_ID: i64 = 1 << 40;

/// Writes a record for each transactional id into `__transaction_state`. Restarts the brokers, so that they load it.
pub async fn begin_near_the_end(control: &Control, members: &[Member], mut brokers: Brokers) {
    brokers.client_id = "__admin_client";
    for (producer_id, id) in (FIRST_PRODUCER_ID..).zip(IDS) {
        // Java's hash of a string with one letter is that letter.
        let &[letter] = id.as_bytes() else { panic!("{id} has more than one letter") };
        let key = [0, 0, 0, 1, letter];
        let epoch = i16::MAX - 1 - (control.random() % 16) as i16;
        let mut batch = BatchBuilder::new(Offset::ZERO);
        batch.push(wall_clock(), Some(&key), Some(&empty_state(producer_id, epoch)), &[]);
        let partition = ("__transaction_state", (letter % STATE_PARTITIONS).into());
        let written = brokers.produce(11, None, partition, batch.build()).await;
        written.expect("this client id may write to internal topics");
    }
    for broker in members.iter().filter(|it| it.is_broker()) {
        control.crash(broker.machine);
        broker.boot(control);
    }
}

/// Version 0 of Kafka's TransactionLogValue, in the state Empty.
fn empty_state(producer_id: i64, epoch: i16) -> Vec<u8> {
    let version = 0_i16;
    let timeout_ms = 1_i32;
    let state = 0;
    let no_partitions = -1_i32;
    let not_started = -1_i64;
    let fields: [&[u8]; 8] = [
        &version.to_be_bytes(),
        &producer_id.to_be_bytes(),
        &epoch.to_be_bytes(),
        &timeout_ms.to_be_bytes(),
        &[state],
        &no_partitions.to_be_bytes(),
        &wall_clock().0.to_be_bytes(),
        &not_started.to_be_bytes(),
    ];
    fields.concat()
}
