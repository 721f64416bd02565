//! This process, as a backup or a restore sees it: its clock, its signals and its output.

use std::cell::RefCell;
use std::io::{Write, stderr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use flowstone_backup::{Event, Host};
use flowstone_plan::Difference;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use serde_json::json;

use crate::commands::change::Confirm;
use crate::output::{bytes_text, say};

/// The text of a progress bar that counts bytes.
pub const BYTES: &str = "{decimal_bytes} of {decimal_total_bytes}";

pub struct Process {
    pub stop: Arc<AtomicBool>,
    /// The options of a restore, and its plan once it is made.
    pub confirm: Confirm,
    pub plan: RefCell<Vec<Difference>>,
    json: bool,
    /// It is drawn only on a terminal, and is removed at the end.
    bar: ProgressBar,
}

impl Process {
    /// `progress` is the text of its progress bar, if it has one.
    pub fn new(json: bool, progress: Option<&str>) -> Self {
        let bar = progress.map_or_else(ProgressBar::hidden, |text| {
            let style = ProgressStyle::with_template(&format!("{{wide_bar}} {text}, {{eta}} left"));
            ProgressBar::new(0).with_style(style.expect("the template is right"))
        });
        Self {
            stop: Arc::default(),
            confirm: Confirm { dry_run: false, yes: false },
            plan: RefCell::default(),
            json,
            bar: bar.with_finish(ProgressFinish::AndClear),
        }
    }
}

impl Host for Process {
    fn wall_clock(&self) -> i64 {
        crate::client::clock().0
    }

    fn is_stopping(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    fn approves(&self, plan: &[Difference]) -> bool {
        self.plan.replace(plan.to_vec());
        self.bar.suspend(|| self.confirm.ask_about(plan)).unwrap_or(false)
    }

    /// A closed output does not end the command.
    fn report(&self, event: Event) {
        match event {
            Event::Warning(text) => {
                drop(self.bar.suspend(|| writeln!(stderr(), "flowstone: {text}")));
            }
            Event::Planned(more) => self.bar.inc_length(more),
            Event::Advanced(more) => self.bar.inc(more),
            Event::Expired(bytes) => {
                self.warn(format!("{} of records have expired", bytes_text(bytes as f64)));
            }
            Event::Manifest { number, topics, new_bytes, problems, incomplete } => {
                let lag: i64 = incomplete.iter().filter_map(|(.., lag)| *lag).sum();
                let line = if self.json {
                    let rows = incomplete.iter().map(|(topic, index, lag)| json!({ "topic": topic, "partition": index, "lag": lag }));
                    let line = json!({
                        "manifest": number, "topics": topics, "new_bytes": new_bytes, "problems": problems,
                        "lag": lag, "incomplete": rows.collect::<Vec<_>>(),
                    });
                    line.to_string()
                } else {
                    let end = match (problems, incomplete.len()) {
                        (0, _) => String::new(),
                        (_, 0) => format!(", {problems} problems"),
                        (_, count) => format!(
                            ", {problems} problems, {count} incomplete partitions with a lag of {lag}"
                        ),
                    };
                    let bytes = bytes_text(new_bytes as f64);
                    format!(
                        "Wrote manifest {number}: {topics} topics, {bytes} of new records{end}."
                    )
                };
                drop(self.bar.suspend(|| say(line)));
            }
        }
    }
}
