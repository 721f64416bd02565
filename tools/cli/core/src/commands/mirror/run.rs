//! `flowstone mirror run`, and its endpoint for Prometheus.

use std::io;
use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use flowstone_mirror::{join_all, metrics, race};
use flowstone_runtime::block_on;

use super::{File, Flow, Loaded, log};
use crate::http::{self, Answer, Request, StatusCode};

/// How often signals are looked at, and how many of these times pass between two updates of the metrics.
const TICK: Duration = Duration::from_millis(200);
const TICKS_PER_UPDATE: u32 = 5;
/// The threads that serve the metrics.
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
    /// With mode = copy, leave out the records at these offsets of the source, such as orders:0:17 or orders:0:17-20
    #[arg(long, value_name = "TOPIC:PARTITION:OFFSETS", value_parser = skipped)]
    skip: Vec<Skipped>,
}

type Skipped = (String, i32, std::ops::RangeInclusive<i64>);

fn skipped(text: &str) -> Result<Skipped, String> {
    let parsed = || -> Option<Skipped> {
        let (topic, rest) = text.split_once(':')?;
        let (index, offsets) = rest.split_once(':')?;
        let (first, last) = offsets.split_once('-').unwrap_or((offsets, offsets));
        Some((topic.to_owned(), index.parse().ok()?, first.parse().ok()?..=last.parse().ok()?))
    };
    parsed()
        .filter(|it| !it.2.is_empty())
        .ok_or_else(|| "expected TOPIC:PARTITION:OFFSET or TOPIC:PARTITION:FIRST-LAST".to_owned())
}

impl Run {
    /// Copies until a signal comes.
    pub fn run(&self) -> anyhow::Result<()> {
        let Loaded { mut flows, processes, without_effect } = self.file.load()?;
        for process in processes {
            process.begin_to_copy();
        }
        if !without_effect.is_empty() {
            log(&format!("these keys have no effect: {}", without_effect.join(", ")));
        }
        // A new flow must not end those that copy already.
        let has_one_flow = flows.len() == 1;
        for flow in &mut flows {
            flow.accepts_gaps = self.accept_gap;
            flow.ends_if_refused = has_one_flow;
        }
        match &mut *flows {
            _ if self.skip.is_empty() => {}
            [flow] if flow.config.mode == flowstone_mirror::Mode::Copy => {
                flow.skipped.clone_from(&self.skip);
            }
            _ => anyhow::bail!(crate::failure::Failure::Usage(
                "--skip needs exactly one flow, with mode = copy. Choose it with --to".to_owned()
            )),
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
                    flowstone_runtime::sleep(TICK).await;
                    if stop.load(Ordering::Relaxed) {
                        flows.iter().for_each(Flow::stop);
                    }
                }
                if self.metrics.is_some() {
                    *page.lock().expect("no thread panics") = metrics(&flows);
                }
            }
        };
        block_on(race(join_all(flows.iter().map(copy), usize::MAX), watch)).into_iter().collect()
    }
}

fn serve(address: &str, page: &Arc<Mutex<String>>) -> io::Result<()> {
    let listener = TcpListener::bind(address)?;
    log(&format!("metrics are at http://{}/metrics", listener.local_addr()?));
    let page = Arc::clone(page);
    http::serve(&listener, SCRAPES_AT_ONCE, move |request| answer(request, &page))
}

fn answer(request: &Request, page: &Mutex<String>) -> Answer {
    if !request.path.starts_with("/metrics") {
        return Answer::text(StatusCode::NOT_FOUND, "The metrics are at /metrics.");
    }
    let body = page.lock().expect("no thread panics").clone();
    Answer::new(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", body)
}
