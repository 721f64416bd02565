//! Consumers that all ask for one large batch at the same time. Their responses need more memory than the broker has.
//!
//! No further request follows, so only the memory that a response returns can end the wait of the next response.

use std::cell::Cell;
use std::rc::Rc;

use flowstone_runtime::spawn;
use flowstone_wire::ErrorCode;

use crate::client::{fetch_request, one_record, produce_request};
use crate::link::{ANSWER_WITHIN, Link};
use crate::workload::{Workload, code, pause};

const TOPIC: &str = "crowd";
const CONSUMERS: u32 = 8;
const VALUE_BYTES: usize = 900_000;

/// A healthy broker must answer each consumer.
pub(crate) async fn is_served(workload: &Workload) {
    workload.create_like_it(TOPIC, 1).await;
    write(Link::new(&workload.servers)).await;
    let waiting = Rc::new(Cell::new(CONSUMERS));
    for number in 0..CONSUMERS {
        let (mut link, waiting) = (Link::new(&workload.servers), Rc::clone(&waiting));
        spawn(async move {
            // Any response counts, because retention may have deleted the batch.
            assert!(
                link.ask(11, &fetch_request(TOPIC, 0, 0)).await.is_some(),
                "not served within {ANSWER_WITHIN:?}: consumer {number} of one large batch"
            );
            waiting.update(|count| count - 1);
        });
    }
    while waiting.get() > 0 {
        pause(10).await;
    }
}

async fn write(mut link: Link) {
    let request = produce_request(TOPIC, 0, one_record(&vec![0; VALUE_BYTES]));
    loop {
        if let Some(response) = link.ask(8, &request).await {
            match code(response.responses[0].partition_responses[0].error_code) {
                ErrorCode::None => return,
                code => assert!(code.is_retriable(), "the large batch is refused: {code:?}"),
            }
        }
        pause(100).await;
    }
}
