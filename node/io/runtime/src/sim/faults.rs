//! The faults of a simulated world, and their probabilities.
//!
//! Probabilities are from 0 to 1, for each operation or each segment on the network. By default, machines and
//! network are healthy: latency varies, and nothing fails.

use std::time::Duration;

/// The behaviour of one machine's disk.
#[derive(Clone, Debug, PartialEq)]
pub struct DiskFaults {
    /// A read fails with EIO.
    pub read_error: f64,
    /// A write fails with EIO, after none, some or all of it reached the disk.
    pub write_error: f64,
    /// A flush of a file fails with EIO. No later flush makes the same data durable, as with Linux's page cache
    /// ("fsyncgate").
    pub sync_error: f64,
    /// A flush of a file reports success without doing anything. No program can survive that. It is for tests
    /// of the tools that detect lost data.
    pub sync_lie: f64,
    /// After an operation failed on a file, all later operations of that kind fail there too.
    pub sticky: f64,
    /// An operation takes up to [`DiskFaults::slow_max`].
    pub slow: f64,
    /// See [`DiskFaults::slow`].
    pub slow_max: Duration,
    /// An operation hangs for [`DiskFaults::stuck_for`].
    pub stuck: f64,
    /// See [`DiskFaults::stuck`].
    pub stuck_for: Duration,
    /// Minimum and maximum latency of a healthy read or write.
    pub latency: (Duration, Duration),
    /// Minimum and maximum latency of a healthy flush.
    pub sync_latency: (Duration, Duration),
}

impl Default for DiskFaults {
    fn default() -> Self {
        Self {
            read_error: 0.0,
            write_error: 0.0,
            sync_error: 0.0,
            sync_lie: 0.0,
            sticky: 0.0,
            slow: 0.0,
            slow_max: Duration::from_millis(500),
            stuck: 0.0,
            stuck_for: Duration::from_mins(1),
            latency: (Duration::from_micros(20), Duration::from_micros(200)),
            sync_latency: (Duration::from_micros(100), Duration::from_millis(3)),
        }
    }
}

/// The behaviour of the network between all machines.
#[derive(Clone, Debug, PartialEq)]
pub struct NetFaults {
    /// Minimum and maximum latency of a segment. Order is kept within a connection.
    pub latency: (Duration, Duration),
    /// A segment takes up to [`NetFaults::slow_max`].
    pub slow: f64,
    /// See [`NetFaults::slow`].
    pub slow_max: Duration,
    /// A send is split into pieces of random size. Otherwise pieces have up to 64 KiB.
    pub split: f64,
    /// A connection is reset. The probability is for each segment.
    pub reset: f64,
    /// A connection becomes silent forever (half-open), and neither end is notified. The probability is for
    /// each segment.
    pub silence: f64,
    /// A connection attempt is refused although a program listens.
    pub refuse: f64,
}

impl Default for NetFaults {
    fn default() -> Self {
        Self {
            latency: (Duration::from_micros(20), Duration::from_micros(300)),
            slow: 0.0,
            slow_max: Duration::from_millis(500),
            split: 0.2,
            reset: 0.0,
            silence: 0.0,
            refuse: 0.0,
        }
    }
}

/// Kinds of disk operations that [`super::Control::fail_next`] can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskOperation {
    /// Reading a file.
    Read,
    /// Writing, allocating or resizing a file.
    Write,
    /// Writing a file fails for lack of space (ENOSPC), even into allocated space. Thin pools and btrfs do
    /// that.
    Space,
    /// Renaming fails for lack of space (ENOSPC). The new path counts.
    Rename,
    /// Flushing a file or a directory.
    Sync,
}
