//! Lets the shard serve other clients during a request with many short steps, which can take long
//! together.

use flowstone_runtime::{now, yield_now};
use flowstone_types::Instant;
use std::time::Duration;

/// How long one request works before the other tasks of the shard run.
const TIME_SLICE_MAX: Duration = Duration::from_millis(2);

/// When a request began its steps, or last yielded.
#[derive(Default)]
pub struct TimeSlice(Option<Instant>);

impl TimeSlice {
    /// Lets the other tasks of the shard run if the request has used up its time slice.
    pub async fn yield_if_over(&mut self) {
        if now().since(*self.0.get_or_insert_with(now)) >= TIME_SLICE_MAX {
            yield_now().await;
            self.0 = Some(now());
        }
    }
}
