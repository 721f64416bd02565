//! A share consumer. It has one share session at a time, for one of its partitions, with the broker that seems to lead it.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use flowstone_batch::batches;
use flowstone_runtime::{random_u64, sleep};
use flowstone_types::PartitionId;
use flowstone_wire::ErrorCode;
use flowstone_wire::messages::share::FetchedPartition;

use super::ledger::{Delivery, Fetch};
use super::{GROUP, LOCK, ShareGroup};
use crate::client::Client;
use crate::records::records_of;
use crate::scenarios::transactions::brokers::{Brokers, TOPIC};
use crate::share_requests::{ACCEPT, REJECT, RELEASE, Sharer};
use crate::workload::{code, pause};

/// The consumer gives up a connection after this time. Its request may still be carried out.
const TIME_LIMIT: Duration = Duration::from_secs(3);

pub struct Consumer {
    group: Rc<ShareGroup>,
    addresses: Rc<[SocketAddr]>,
    coordinator: Brokers,
    member: String,
    member_epoch: i32,
    assigned: Vec<PartitionId>,
}

impl Consumer {
    pub fn new(group: Rc<ShareGroup>, addresses: Rc<[SocketAddr]>, number: usize) -> Self {
        let coordinator = Brokers::new(Rc::clone(&addresses));
        let member = format!("member-{number}");
        Self { group, addresses, coordinator, member, member_epoch: 0, assigned: Vec::new() }
    }

    pub async fn run(mut self) {
        while !self.group.is_over.get() {
            self.heartbeat().await;
            let chosen = random_u64() as usize % self.assigned.len().max(1);
            if let Some(partition) = self.assigned.get(chosen) {
                for broker in self.addresses.iter() {
                    self.session(*broker, *partition).await;
                }
            }
            pause(400).await;
        }
    }

    async fn heartbeat(&mut self) {
        let request = Sharer(GROUP, &self.member).heartbeat(self.member_epoch, &[TOPIC]);
        match self.coordinator.ask((1, 0), &request, |it| it.error_code).await {
            Ok(beat) => {
                let topics = beat.assignment.expect("a full request gets it").topic_partitions;
                let assigned = topics.iter().flat_map(|it| {
                    let topic = it.topic_id;
                    it.partitions.iter().map(move |index| PartitionId { topic, index: *index })
                });
                self.member_epoch = beat.member_epoch;
                self.assigned = assigned.collect();
            }
            // Its session has ended while the coordinator was out of reach.
            Err(ErrorCode::UnknownMemberId) => self.member_epoch = 0,
            Err(other) => panic!("{} got {other:?} for a heartbeat", self.member),
        }
    }

    /// Fetches and acknowledges, until an error or by chance. The session ends with its connection, and may still have records.
    async fn session(&self, broker: SocketAddr, partition: PartitionId) -> Option<()> {
        let ledger = &self.group.ledger;
        let session_began = ledger.borrow_mut().tick();
        let mut client = Client::connect(broker, TIME_LIMIT).await.ok()?;
        let mut epochs = 0..;
        loop {
            let fetch = Fetch { broker, session_began, sent: ledger.borrow_mut().tick() };
            let records_max = 1 + (random_u64() % 8) as i32;
            let request =
                Sharer(GROUP, &self.member).fetch(epochs.next()?, partition, 400, records_max);
            let response = client.ask(2, &request).await.ok()?;
            has_session(response.error_code)?;
            let mut got = Vec::new();
            for found in response.responses.iter().flat_map(|topic| &topic.partitions) {
                (found.error_code == 0).then_some(())?;
                got.extend(deliveries(found));
            }
            for delivery in &got {
                ledger.borrow_mut().delivered(*delivery, fetch);
            }
            match random_u64() % 16 {
                0 => return None,
                _ if got.is_empty() => continue,
                1 => sleep(LOCK + Duration::from_millis(random_u64() % 200)).await,
                _ => pause(50).await,
            }
            self.acknowledge((&mut client, broker), epochs.next()?, partition, &got).await?;
        }
    }

    /// `None` if the session is over.
    async fn acknowledge(
        &self,
        (client, broker): (&mut Client, SocketAddr),
        session_epoch: i32,
        partition: PartitionId,
        got: &[Delivery],
    ) -> Option<()> {
        let ledger = &self.group.ledger;
        let decided: Vec<_> = got.iter().map(|delivery| (*delivery, decide(delivery))).collect();
        let ended = || {
            decided
                .iter()
                .filter(|(_, kind)| *kind != RELEASE)
                .map(|(it, kind)| (it.place, *kind == REJECT))
        };
        let ranges = decided.iter().map(|(it, kind)| (it.place.1..=it.place.1, *kind));
        let request = Sharer(GROUP, &self.member).acknowledge(session_epoch, partition, ranges);
        ended().for_each(|(place, is_rejection)| ledger.borrow_mut().ending(place, is_rejection));
        let response = client.ask(2, &request).await.ok()?;
        has_session(response.error_code)?;
        match code(response.responses[0].partitions[0].error_code) {
            ErrorCode::None => {
                for (delivery, kind) in &decided {
                    ledger.borrow_mut().confirmed(*delivery, *kind == RELEASE, broker);
                }
            }
            ErrorCode::InvalidRecordState | ErrorCode::InvalidRequest => {
                ended().for_each(|(place, is_rejection)| {
                    ledger.borrow_mut().end_refused(place, is_rejection);
                });
            }
            _ => return None,
        }
        Some(())
    }
}

/// `None` if the session has ended. The client makes a new connection after one that was reset between two requests.
fn has_session(error_code: i16) -> Option<()> {
    match code(error_code) {
        ErrorCode::None => Some(()),
        ErrorCode::ShareSessionNotFound => None,
        other => panic!("a request of a share session got {other:?}"),
    }
}

/// The records of every 16th transaction are released until they have used up their deliveries.
fn decide(delivery: &Delivery) -> i8 {
    match random_u64() % 8 {
        _ if delivery.transaction % 16 == 15 => RELEASE,
        0..3 if delivery.count < 3 => RELEASE,
        3 => REJECT,
        _ => ACCEPT,
    }
}

/// The acquired records. Each batch has one record, and each acquired offset must have a batch.
fn deliveries(found: &FetchedPartition) -> Vec<Delivery> {
    let transaction_at = |offset| {
        let mut all = batches(&found.records).map(|it| it.expect("the batches are whole"));
        let batch = all.find(|(_, header, _)| header.base_offset.0 == offset);
        let (_, header, batch) = batch.expect("an acquired record is sent");
        assert!(!header.attributes.is_control(), "the marker at {offset} was acquired");
        let value = records_of(&found.records.slice_ref(batch)).remove(0).value.expect("a value");
        u64::from_be_bytes(*value.first_chunk().expect("a number")) as usize
    };
    let acquired = found.acquired_records.iter().flat_map(|range| {
        (range.first_offset..=range.last_offset).map(|offset| Delivery {
            place: (found.index, offset),
            transaction: transaction_at(offset),
            count: range.delivery_count,
        })
    });
    acquired.collect()
}
