//! Counters of what happens to a partition. The metrics add them up by topic.

use std::cell::Cell;

/// The counters of one partition since this node started.
#[derive(Default)]
pub struct Traffic {
    /// Records appended.
    pub messages_in: Cell<u64>,
    /// Bytes of batches appended.
    pub bytes_in: Cell<u64>,
    /// Bytes of batches sent to consumers.
    pub bytes_out: Sent,
    /// The offsets that these batches have covered.
    pub offsets_out: Sent,
    /// The produce requests that included the partition.
    pub produce_requests: Cell<u64>,
    /// How many of `produce_requests` have failed.
    pub produce_failed: Cell<u64>,
    /// The fetch requests that included the partition.
    pub fetch_requests: Cell<u64>,
    /// How many of `fetch_requests` have failed.
    pub fetch_failed: Cell<u64>,
    /// Bytes of batches copied from the leader.
    pub replicated_in: Cell<u64>,
    /// Bytes of batches sent to followers.
    pub replicated_out: Cell<u64>,
}

/// A count of what consumers have received. It never decreases.
#[derive(Default)]
pub struct Sent {
    total: Cell<u64>,
    /// A part of `total` that no consumer has received. It is subtracted from the next amounts.
    unsent: Cell<u64>,
}

impl Sent {
    /// The count.
    pub fn get(&self) -> u64 {
        self.total.get()
    }

    /// Counts an amount that was read for a consumer.
    #[inline]
    pub fn add(&self, amount: u64) {
        let counted = self.unsent.get().min(amount);
        self.unsent.set(self.unsent.get() - counted);
        add(&self.total, amount - counted);
    }

    /// Notes that a counted amount is not sent after all.
    pub fn take_back(&self, amount: u64) {
        add(&self.unsent, amount);
    }
}

/// The same counters as plain values.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Totals {
    /// Records appended.
    pub messages_in: u64,
    /// Bytes of batches appended.
    pub bytes_in: u64,
    /// Bytes of batches sent to consumers.
    pub bytes_out: u64,
    /// Bytes of batches that were refused before they reached their partition.
    pub bytes_rejected: u64,
    /// Records that did not fit their schemas, whether they were refused or only reported.
    pub invalid_records: u64,
    /// Produce requests.
    pub produce_requests: u64,
    /// How many of `produce_requests` have failed.
    pub produce_failed: u64,
    /// Fetch requests.
    pub fetch_requests: u64,
    /// How many of `fetch_requests` have failed.
    pub fetch_failed: u64,
    /// Bytes of batches copied from the leader.
    pub replicated_in: u64,
    /// Bytes of batches sent to followers.
    pub replicated_out: u64,
}

impl Traffic {
    /// Notes that these bytes and offsets, which were read for a consumer, are not sent.
    pub fn take_back(&self, bytes: u64, offsets: u64) {
        self.bytes_out.take_back(bytes);
        self.offsets_out.take_back(offsets);
    }

    /// The counters as they are now.
    pub fn totals(&self) -> Totals {
        Totals {
            messages_in: self.messages_in.get(),
            bytes_in: self.bytes_in.get(),
            bytes_out: self.bytes_out.get(),
            bytes_rejected: 0,
            invalid_records: 0,
            produce_requests: self.produce_requests.get(),
            produce_failed: self.produce_failed.get(),
            fetch_requests: self.fetch_requests.get(),
            fetch_failed: self.fetch_failed.get(),
            replicated_in: self.replicated_in.get(),
            replicated_out: self.replicated_out.get(),
        }
    }
}

impl Totals {
    /// The sum of both.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            messages_in: self.messages_in + other.messages_in,
            bytes_in: self.bytes_in + other.bytes_in,
            bytes_out: self.bytes_out + other.bytes_out,
            bytes_rejected: self.bytes_rejected + other.bytes_rejected,
            invalid_records: self.invalid_records + other.invalid_records,
            produce_requests: self.produce_requests + other.produce_requests,
            produce_failed: self.produce_failed + other.produce_failed,
            fetch_requests: self.fetch_requests + other.fetch_requests,
            fetch_failed: self.fetch_failed + other.fetch_failed,
            replicated_in: self.replicated_in + other.replicated_in,
            replicated_out: self.replicated_out + other.replicated_out,
        }
    }
}

/// Adds `count` to a counter.
#[inline]
pub fn add(counter: &Cell<u64>, count: u64) {
    counter.set(counter.get() + count);
}
