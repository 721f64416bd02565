//! What a run has counted, and the line of JSON that tells it.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use serde_json::{Map, Value, json};

/// What one reply was worth.
#[derive(Clone, Copy, Default, Debug)]
pub struct Counted {
    pub records: u64,
    /// Bytes of batches.
    pub bytes: u64,
    /// Kafka's error code.
    pub error: i16,
}

/// Counts since the start, and latencies since they were last told.
pub struct Counts {
    start: Instant,
    pub requests: u64,
    records: u64,
    pub bytes: u64,
    pub errors: u64,
    pub first_error: Option<i16>,
    pub latency_us: Histogram<u64>,
}

impl Counts {
    pub fn new(start: Instant) -> Self {
        let latency_us = Histogram::new(3).expect("three digits are allowed");
        Self { start, requests: 0, records: 0, bytes: 0, errors: 0, first_error: None, latency_us }
    }

    pub fn add(&mut self, counted: Counted, latency: Duration) {
        if counted.error != 0 {
            self.errors += 1;
            self.first_error.get_or_insert(counted.error);
            return;
        }
        self.requests += 1;
        self.records += counted.records;
        self.bytes += counted.bytes;
        self.latency_us.record(latency.as_micros() as u64).expect("the histogram grows");
    }

    /// Prints the counts so far, and `more`.
    pub fn tell(&mut self, more: Map<String, Value>) -> io::Result<()> {
        let latency = &self.latency_us;
        let at = |quantile: f64| latency.value_at_quantile(quantile);
        let mut line = json!({
            "seconds": self.start.elapsed().as_secs_f64(),
            "requests": self.requests,
            "records": self.records,
            "bytes": self.bytes,
            "errors": self.errors,
            "first_error": self.first_error,
            "latency_us": {
                "count": latency.len(), "p50": at(0.5), "p90": at(0.9), "p99": at(0.99),
                "p99.9": at(0.999), "p99.99": at(0.9999), "max": latency.max(),
            },
        });
        line.as_object_mut().expect("it is an object").extend(more);
        self.latency_us.reset();
        let mut out = io::stdout().lock();
        writeln!(out, "{line}")?;
        out.flush()
    }
}
