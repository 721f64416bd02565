//! Two consumers of each partition, one for each isolation level. They read during all faults, from leaders and followers.

use std::rc::Rc;

use flowstone_batch::{Record, batches, crc_ok};
use flowstone_client::{AbortedTransactions, Error, IsolationLevel, check};
use flowstone_runtime::{now, random_u64};
use flowstone_types::PartitionId;
use flowstone_wire::messages::fetch_response::PartitionData;
use flowstone_wire::{ErrorCode, topic_name};

use super::ledger::{Acks, Receipt, Service, TopicPartition};
use super::run::{Client, Run};
use crate::client::fetch_request;
use crate::records::records_of;

/// The isolation levels, with their names.
pub const LEVELS: [(IsolationLevel, &str); 2] = [
    (IsolationLevel::ReadUncommitted, "read_uncommitted"),
    (IsolationLevel::ReadCommitted, "read_committed"),
];
/// The pause between two fetches, at most.
const PAUSE_MS_MAX: u64 = 1_200;
const MAX_WAIT_MS: i32 = 500;
/// The first version of Fetch with topic ids. A broker with old metadata may have another topic of the same name.
const VERSION: i16 = 13;
/// The timestamp with which ListOffsets asks for the log start offset.
pub const EARLIEST: i64 = -2;

pub fn start(run: &Rc<Run>, partition: TopicPartition) {
    for (level, name) in LEVELS {
        let own = Rc::clone(run);
        run.control.spawn_on(run.desk, async move {
            let new = || Consumer {
                run: &own,
                partition,
                level,
                name,
                client: own.client(),
                position: 0,
                is_served: false,
            };
            own.clients.keep_working(new, async |it| it.fetch().await, PAUSE_MS_MAX).await;
        });
    }
}

struct Consumer<'a> {
    run: &'a Run,
    partition: TopicPartition,
    level: IsolationLevel,
    name: &'static str,
    client: Client,
    position: i64,
    /// Whether its last fetch was to the leader, and has succeeded. The next one goes to any replica.
    is_served: bool,
}

impl Consumer<'_> {
    async fn fetch(&mut self) -> Result<(), Error> {
        let run = self.run;
        let partition = self.partition;
        let from = self.position;
        let site = run.site();
        let TopicPartition { topic, index } = partition;
        let (id, told) =
            site.id(partition).zip(site.partition(partition)).ok_or(Error::UnknownBroker(-1))?;
        let any = told.replicas[random_u64() as usize % told.replicas.len()];
        let wanders = std::mem::take(&mut self.is_served) || told.leader.0 < 0;
        let broker = if wanders { any } else { told.leader };
        let is_committed = self.level == IsolationLevel::ReadCommitted;
        let due = site
            .leading_replica(partition)
            .map(|it| if is_committed { it.stable } else { it.high_watermark });

        let mut request = fetch_request(topic, index, from).with_isolation_level(self.level as i8);
        request.min_bytes = 1;
        request.max_wait_ms = MAX_WAIT_MS;
        (request.topics[0].topic, request.topics[0].topic_id) = (topic_name(""), id.topic);
        let mut response = self.client.call_in(broker.0, VERSION, &request).await?;
        check(|| "fetch".to_owned(), response.error_code, None)?;
        let found = response.responses.remove(0).partitions.remove(0);
        if found.error_code == ErrorCode::OffsetOutOfRange as i16 && broker == told.leader {
            self.client = run.client();
            self.position = self.client.offsets(topic, &[index], EARLIEST).await?[&index];
        }
        check(|| format!("fetch of {partition}"), found.error_code, None)?;
        for record in self.take(found, id) {
            let id = run.judge(|ledger| ledger.identify(partition, &record, is_committed));
            let receipt = Receipt {
                at: now(),
                acks: Acks::All,
                broker: broker.0,
                offset: Some(record.offset.0),
            };
            run.ledger.borrow_mut().delivered(id, receipt, is_committed);
        }
        run.clients.positions.borrow_mut().insert((partition, self.name), self.position);
        if self.position > from || due.is_some_and(|due| self.position >= due.0) {
            run.ledger.borrow_mut().served(Service::Read(partition, self.name));
            self.is_served = broker == told.leader;
        }
        Ok(())
    }

    /// The records of a response that the application gets. Moves the position behind them.
    fn take(&mut self, found: PartitionData, id: PartitionId) -> Vec<Record> {
        let witness = self.run.site().witness();
        let partition = self.partition;
        let from = self.position;
        let mut aborted = AbortedTransactions::new(&found.aborted_transactions.unwrap_or_default());
        let bytes = found.records.unwrap_or_default();
        let mut all = Vec::new();
        // The last batch may be cut off.
        for (_, header, batch) in batches(&bytes).map_while(Result::ok) {
            let last = header.last_offset();
            let batch = bytes.slice_ref(batch);
            assert!(crc_ok(&batch), "Kept: a consumer gets a damaged batch: {partition} at {last}");
            assert!(
                last.0 >= self.position,
                "Kept: a consumer gets an offset again: {partition} at {last}"
            );
            assert!(
                !witness.is_watching() || last < witness.committed(id),
                "Kept: a consumer reads beyond the high watermark: {partition} at {last}"
            );
            self.position = last.0 + 1;
            if aborted.is_visible(&header, &batch).expect("its checksum is right") {
                all.extend(records_of(&batch).into_iter().filter(|it| it.offset.0 >= from));
            }
        }
        all
    }
}
