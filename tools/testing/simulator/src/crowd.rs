//! Consumers that all ask for one large batch at the same time. Their responses need more memory than the broker has.
//!
//! No further request follows, so only the memory that a response returns can end the wait of the next response.

use flowstone_mirror::join_all;

use crate::client::{fetch_request, one_record, produce_error, produce_request};
use crate::link::{ANSWER_WITHIN, Link};
use crate::workload::Workload;

const TOPIC: &str = "crowd";
const CONSUMERS: u32 = 8;
const VALUE_BYTES: usize = 900_000;

/// A healthy broker must answer each consumer.
pub(crate) async fn is_served(workload: &Workload) {
    workload.create_like_it(TOPIC, 1).await;
    let request = produce_request(TOPIC, 0, one_record(&vec![0; VALUE_BYTES]));
    Link::new(&workload.servers).have_done(8, &request, produce_error).await;
    let consume = async |number| {
        let response = Link::new(&workload.servers).ask(11, &fetch_request(TOPIC, 0, 0)).await;
        // Any response counts, because retention may have deleted the batch.
        assert!(
            response.is_some(),
            "not served within {ANSWER_WITHIN:?}: consumer {number} of one large batch"
        );
    };
    join_all((0..CONSUMERS).map(&consume), usize::MAX).await;
}
