//! Counts the traffic of each log, from which the broker chooses the log's shard. A log without traffic costs nothing.

use crate::log::{Log, OpenLog};
use crate::store::Store;

/// The traffic of a log since [`Store::take_traffic`].
#[derive(Clone, Copy, Default, Debug)]
pub struct LogTraffic {
    /// Appended batches, and reads that found records.
    pub operations: u64,
    /// Their bytes.
    pub bytes: u64,
}

impl Store {
    /// The logs that had traffic since the last call.
    pub fn take_traffic(&self) -> Vec<(Log, LogTraffic)> {
        let ids = self.0.with_traffic.take();
        let logs = self.0.logs.borrow();
        let open = ids.iter().filter_map(|id| logs.get(id));
        open.map(|log| (log.clone(), log.0.traffic.take())).collect()
    }
}

impl Log {
    /// Counts the bytes that a consumer or a follower has read.
    #[inline]
    pub fn count_read(&self, bytes: usize) {
        if bytes > 0 {
            self.0.count_traffic(LogTraffic { operations: 1, bytes: bytes as u64 });
        }
    }
}

impl OpenLog {
    #[inline]
    pub fn count_traffic(&self, more: LogTraffic) {
        let LogTraffic { operations, bytes } = self.traffic.get();
        if operations == 0 && more.operations > 0 {
            self.shard.with_traffic.borrow_mut().insert(self.id);
        }
        let operations = operations + more.operations;
        let bytes = bytes + more.bytes;
        self.traffic.set(LogTraffic { operations, bytes });
    }
}
