//! A producer with `acks=0`. It stays with one broker, because nothing tells it of another leader.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;

use bytes::Bytes;
use flowstone_batch::HEADER_LEN;
use flowstone_runtime::{connect, random_u64, sleep};
use flowstone_wire::client::encode;

use super::writer::PAUSE;
use crate::client::{CLIENT_ID, one_record, produce_request};
use crate::workload::TOPIC;

#[derive(Default)]
pub struct WithoutAcks {
    sent: RefCell<Vec<Bytes>>,
    stops: Cell<bool>,
}

impl WithoutAcks {
    /// Writes until it is stopped, or the broker closes the connection.
    pub async fn run(self: Rc<Self>, leader: SocketAddr) {
        let connection = connect(leader).await.expect("no fault has begun");
        while !self.stops.get() {
            let batch = one_record(&random_u64().to_be_bytes());
            let request =
                produce_request(TOPIC, 0, batch.clone()).with_acks(0).with_timeout_ms(30_000);
            let frame = encode(&request, 9, 0, Some(CLIENT_ID)).expect("the request is valid");
            if connection.send(vec![frame]).await.is_err() {
                return;
            }
            self.sent.borrow_mut().push(batch);
            sleep(PAUSE).await;
        }
    }

    pub fn stop(&self) {
        self.stops.set(true);
    }

    /// Looks for each record in the batches of the whole log.
    pub fn check(&self, log: &[Bytes]) {
        for (number, batch) in self.sent.borrow().iter().enumerate() {
            let is_there = log.iter().any(|it| it[HEADER_LEN..] == batch[HEADER_LEN..]);
            assert!(is_there, "a record with acks=0 is lost: number {number}");
        }
    }
}
