//! `flowstone mirror run`, and its endpoint for Prometheus.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use flowstone_mirror::{join_all, metrics, race};

use super::{File, Flow, Loaded, log};

/// How often signals are looked at, and how many of these times pass between two updates of the metrics.
const TICK: Duration = Duration::from_millis(200);
const TICKS_PER_UPDATE: u32 = 5;
/// The limits of one scrape.
const SCRAPE_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_BYTES_MAX: u64 = 16 << 10;
const SCRAPES_AT_ONCE: usize = 4;

/// `flowstone mirror run`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  flowstone mirror run -c mm2.properties
  flowstone mirror run -c mm2.properties --to cloud --metrics 127.0.0.1:9744")]
pub struct Run {
    #[command(flatten)]
    file: File,
    /// Serve Prometheus metrics at http://HOST:PORT/metrics
    #[arg(long, value_name = "HOST:PORT")]
    metrics: Option<String>,
    /// Continue a partition whose source has deleted records that are not copied
    #[arg(long)]
    accept_gap: bool,
}

impl Run {
    /// Copies until a signal comes.
    pub fn run(&self) -> anyhow::Result<()> {
        let Loaded { events, mut flows, processes, without_effect } = self.file.load()?;
        for process in processes {
            process.begin_to_copy();
        }
        if !without_effect.is_empty() {
            log(&format!("these keys have no effect: {}", without_effect.join(", ")));
        }
        for flow in &mut flows {
            flow.accepts_gaps = self.accept_gap;
        }
        let stop = Arc::new(AtomicBool::new(false));
        for signal in [signal_hook::consts::SIGINT, signal_hook::consts::SIGTERM] {
            // The second one ends the process at once.
            signal_hook::flag::register_conditional_shutdown(signal, 130, Arc::clone(&stop))?;
            signal_hook::flag::register(signal, Arc::clone(&stop))?;
        }
        let page = Arc::new(Mutex::new(metrics(&flows)));
        if let Some(address) = &self.metrics {
            serve(address, &page).with_context(|| format!("--metrics {address}"))?;
        }
        let copy = async |flow: &Flow| {
            // A mistake in one flow ends all flows, so that it is noticed.
            let ended = flow.run().await.inspect_err(|_| stop.store(true, Ordering::Relaxed));
            ended.map_err(|error| {
                anyhow::Error::from(crate::failure::Failure::from(error))
                    .context(flow.config.name())
            })
        };
        let watch = async {
            loop {
                for _ in 0..TICKS_PER_UPDATE {
                    events.sleep(TICK).await;
                    if stop.load(Ordering::Relaxed) {
                        flows.iter().for_each(Flow::stop);
                    }
                }
                if self.metrics.is_some() {
                    *page.lock().expect("no thread panics") = metrics(&flows);
                }
            }
        };
        events.run(race(join_all(flows.iter().map(copy), usize::MAX), watch)).into_iter().collect()
    }
}

fn serve(address: &str, page: &Arc<Mutex<String>>) -> io::Result<()> {
    let listener = TcpListener::bind(address)?;
    log(&format!("metrics are at http://{}/metrics", listener.local_addr()?));
    for _ in 0..SCRAPES_AT_ONCE {
        let (listener, page) = (listener.try_clone()?, Arc::clone(page));
        std::thread::Builder::new().spawn(move || {
            for stream in listener.incoming() {
                if stream.and_then(|stream| answer(&stream, &page)).is_err() {
                    std::thread::sleep(TICK);
                }
            }
        })?;
    }
    Ok(())
}

fn answer(mut stream: &TcpStream, page: &Mutex<String>) -> io::Result<()> {
    stream.set_read_timeout(Some(SCRAPE_TIMEOUT))?;
    stream.set_write_timeout(Some(SCRAPE_TIMEOUT))?;
    let mut lines = BufReader::new(stream.take(REQUEST_BYTES_MAX)).lines();
    let is_scrape = lines.next().transpose()?.is_some_and(|line| line.starts_with("GET /metrics"));
    while lines.next().transpose()?.is_some_and(|header| !header.is_empty()) {}
    let (status, body) = if is_scrape {
        ("200 OK", page.lock().expect("no thread panics").clone())
    } else {
        ("404 Not Found", "The metrics are at /metrics.\n".to_owned())
    };
    let headers = format!(
        "Content-Type: text/plain; version=0.0.4\r\nContent-Length: {}\r\nConnection: close",
        body.len()
    );
    stream.write_all(format!("HTTP/1.1 {status}\r\n{headers}\r\n\r\n{body}").as_bytes())
}
