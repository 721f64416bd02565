//! The lag of each partition, and the metrics in Prometheus' text format.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use flowstone_client::{Cluster, Error, IsolationLevel, Network};

use crate::flow::Flow;
use crate::lane::resume::LATEST;
use crate::state::{Name, Partition};

/// How often the source is asked for its end offsets, whatever the lanes do.
const WATCH_EVERY: Duration = Duration::from_secs(5);
/// An older end offset does not prove that nothing is missing.
const FRESH_MS: i64 = 15_000;

/// Each metric without its prefix `flowstone_mirror_`, with its description. The first three are of a flow, and the
/// others of a partition.
const METRICS: [(&str, &str); 11] = [
    (
        "active",
        "1 if this process has its share of the flow, 0 if it has not joined the group in the target yet.",
    ),
    (
        "refused_topics",
        "Selected topics that cannot be copied, or whose configs cannot, or that grow or wait for a return after a promotion. The log says why.",
    ),
    ("group_offsets_age_seconds", "Time since the offsets of all groups were copied."),
    ("lag_records", "Offsets of the source that the target lacks."),
    ("lag_bytes", "Their size, estimated from the records that were read."),
    ("lag_seconds", "Time since the target had all records of the source."),
    (
        "retention_left_seconds",
        "Time until retention.ms of the source deletes a record that is not copied.",
    ),
    ("stopped", "1 if the partition is stopped. The log says why."),
    ("records_total", "Records that the target has acknowledged."),
    ("bytes_total", "Bytes that the target has acknowledged."),
    ("dropped_records_total", "Records that a field rule has dropped."),
];
const OF_FLOW: usize = 3;

/// The metrics of all flows of a process.
pub fn metrics<N: Network + Clone>(flows: &[Flow<N>]) -> String {
    let mut lines = METRICS.map(|(name, help)| {
        let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
        format!("# HELP flowstone_mirror_{name} {help}\n# TYPE flowstone_mirror_{name} {kind}\n")
    });
    let mut add = |first: usize, labels: &str, values: &[Option<f64>]| {
        for (at, value) in (first..).zip(values) {
            if let Some(value) = value {
                writeln!(lines[at], "flowstone_mirror_{}{{{labels}}} {value}", METRICS[at].0)
                    .expect("a string takes all");
            }
        }
    };
    for flow in flows {
        let state = flow.state.borrow();
        let now = flow.host.wall_clock().0;
        let labels = format!(
            "source={},target={}",
            quoted(&flow.config.source.alias),
            quoted(&flow.config.target.alias)
        );
        let active = u8::from(flow.share().is_some()).into();
        let groups = state.groups_synced.map(|at| seconds(now - at.0));
        add(0, &labels, &[Some(active), Some(state.refused_topics.len() as f64), groups]);
        for ((topic, index), partition) in &state.partitions {
            let labels = format!("{labels},topic={},partition=\"{index}\"", quoted(topic));
            add(OF_FLOW, &labels, &values(&partition.borrow(), now));
        }
    }
    lines.concat()
}

fn values(partition: &Partition, now_ms: i64) -> [Option<f64>; METRICS.len() - OF_FLOW] {
    let lag = &partition.lag;
    let records =
        lag.source_end.zip(partition.copied).map(|((end, _), copied)| (end - copied.offset).max(0));
    let is_fresh = lag.source_end.is_some_and(|(_, at)| now_ms - at < FRESH_MS);
    let behind_ms = if records == Some(0) && is_fresh {
        0
    } else {
        (now_ms - lag.complete_ms.unwrap_or(lag.since_ms)).max(0)
    };
    [
        records.map(|records| records as f64),
        records
            .map(|records| (records as f64 * lag.read.1 as f64 / lag.read.0.max(1) as f64).round()),
        Some(seconds(behind_ms)),
        partition.topic.retention_ms().map(|ms| seconds(ms - behind_ms)),
        Some(u8::from(partition.problem.is_some()).into()),
        Some(lag.written.0 as f64),
        Some(lag.written.1 as f64),
        Some(lag.dropped as f64),
    ]
}

fn seconds(ms: i64) -> f64 {
    ms as f64 / 1000.0
}

fn quoted(label: &str) -> String {
    format!("\"{}\"", label.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n"))
}

impl<N: Network + Clone> Flow<N> {
    pub(crate) async fn watch_lag(&self) {
        let mut source = self.clients().0;
        loop {
            self.sleep(WATCH_EVERY).await;
            if let Err(error) = self.read_source_ends(&mut source).await {
                self.warn(error);
                source = self.clients().0;
            }
        }
    }

    async fn read_source_ends(&self, source: &mut Cluster<N>) -> Result<(), Error> {
        let mut by_leader: BTreeMap<i32, Vec<Name>> = BTreeMap::new();
        let leader = |source: &Cluster<N>, (topic, index): &Name| {
            let leader = source.topics().get(topic)?.partitions.get(*index as usize)?.leader;
            (leader >= 0).then_some(leader)
        };
        if self.state.borrow().partitions.keys().any(|name| leader(source, name).is_none()) {
            source.refresh(None).await?;
        }
        for name in self.state.borrow().partitions.keys() {
            if let Some(leader) = leader(source, name) {
                by_leader.entry(leader).or_default().push(name.clone());
            }
        }
        for (leader, names) in by_leader {
            let ends =
                source.offsets_in(leader, &names, LATEST, IsolationLevel::ReadUncommitted).await?;
            for (name, end) in names.iter().zip(ends) {
                match (self.state.borrow().partitions.get(name), end) {
                    (Some(partition), Ok(end)) => {
                        partition.borrow_mut().source_ends_at(end, self.host.wall_clock().0);
                    }
                    _ => source.forget(&name.0), // Its leader may have changed.
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_has_all_metrics_and_the_alerts_have_no_others() {
        let manual = include_str!("../../../docs/reference-metrics.md");
        for (name, _) in METRICS {
            assert!(manual.contains(&format!("`{name}`")), "{name}");
        }
        for used in include_str!("../../../packaging/monitoring/mirror-alerts.yml")
            .split("flowstone_mirror_")
            .skip(1)
        {
            assert!(METRICS.iter().any(|(name, _)| used.starts_with(name)), "{used}");
        }
    }
}
