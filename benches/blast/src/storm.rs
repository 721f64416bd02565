//! New connections, one after another: each has its handshake and its login, gets one answer, and ends. Each counts as a request.

use std::io::{self, BufRead};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use serde_json::Map;

use crate::counts::{Counted, Counts};
use crate::link::Dialer;
use crate::requests;

const UNPOISONED: &str = "no thread panics";

struct Storm<'a> {
    dialer: &'a Dialer,
    rate: Option<f64>,
    start: Instant,
    begun: AtomicU64,
    is_over: AtomicBool,
    counts: Mutex<Counts>,
}

/// Makes connections on `at_once` threads, `rate` a second in all or as many as go, until standard input ends. Each line there is
/// answered with the counts. After a connection has failed, the next line ends the run with its error.
pub fn run(dialer: &Dialer, at_once: usize, rate: Option<f64>) -> Result<()> {
    let start = Instant::now();
    let begun = AtomicU64::new(0);
    let is_over = AtomicBool::new(false);
    let storm = Storm { dialer, rate, start, begun, is_over, counts: Counts::new(start).into() };
    let tell = || storm.counts.lock().expect(UNPOISONED).tell(Map::new());
    thread::scope(|scope| {
        let threads: Vec<_> = (0..at_once).map(|_| scope.spawn(|| storm.work())).collect();
        let has_failed = || threads.iter().any(thread::ScopedJoinHandle::is_finished);
        let told =
            io::stdin().lock().lines().take_while(|_| !has_failed()).try_for_each(|_| tell());
        storm.is_over.store(true, Ordering::Relaxed);
        threads.into_iter().try_for_each(|thread| thread.join().expect(UNPOISONED))?;
        told?;
        Ok(tell()?)
    })
}

impl Storm<'_> {
    fn work(&self) -> Result<()> {
        while !self.is_over.load(Ordering::Relaxed) {
            let number = self.begun.fetch_add(1, Ordering::Relaxed);
            let due = |rate| self.start + Duration::from_secs_f64(number as f64 / rate);
            let intended = self.rate.map_or_else(Instant::now, due);
            thread::sleep(intended.saturating_duration_since(Instant::now()));
            let mut link = self.dialer.connect()?;
            // With TLS 1.3, only an answer shows that the broker has ended its handshake.
            requests::accepted(&link.ask(&requests::api_versions())?)?;
            link.close()?;
            self.counts.lock().expect(UNPOISONED).add(Counted::default(), intended.elapsed());
        }
        Ok(())
    }
}
