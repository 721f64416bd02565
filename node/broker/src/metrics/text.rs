//! Prometheus' text format, version 0.0.4.

use flowstone_runtime::Histogram;
use std::fmt::{Display, Write};
use std::ops::RangeInclusive;

/// The quantiles of a summary.
pub const QUANTILES: [f64; 6] = [0.5, 0.75, 0.95, 0.98, 0.99, 0.999];
/// Written as Kafka's exporters do: the median is "0.50".
pub const QUANTILE_LABELS: [&str; 6] = ["0.50", "0.75", "0.95", "0.98", "0.99", "0.999"];

/// The buckets of a histogram end at these powers of two, in microseconds: from 64 microseconds to 17 seconds.
const BUCKET_BITS: RangeInclusive<u32> = 6..=24;

/// Writing into a `String` cannot fail.
const TEXT_GROWS: &str = "a String takes any text";

/// What all series of one metric share.
pub struct Family {
    /// The metric's name.
    pub name: &'static str,
    /// Its type.
    pub kind: Kind,
    /// Names of its labels.
    pub labels: &'static [&'static str],
    /// The help text: one sentence.
    pub help: &'static str,
}

/// How a metric behaves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// Only grows, from 0 at the start of the process.
    Counter,
    /// Goes up and down.
    Gauge,
    /// A count, and quantiles of the last one to two minutes.
    Summary,
    /// Durations since the start of the process, in seconds.
    Histogram,
}

impl Kind {
    /// The name in a `# TYPE` line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Summary => "summary",
            Self::Histogram => "histogram",
        }
    }
}

/// Writes the series of one metric. The metric's header comes before the first.
pub struct Series<'a> {
    metric: &'static Family,
    text: &'a mut String,
    begun: bool,
}

impl<'a> Series<'a> {
    /// No series yet.
    pub fn new(metric: &'static Family, text: &'a mut String) -> Self {
        Self { metric, text, begun: false }
    }

    /// Writes one series. There is one value for each label of the metric; an empty one leaves the label out.
    pub fn put(&mut self, labels: &[&str], value: impl Display) {
        self.line("", labels, None, value);
    }

    /// Writes a summary: the count, and the value at each quantile.
    pub fn summary(&mut self, labels: &[&str], count: u64, quantiles: &[(&str, f64)]) {
        for (quantile, value) in quantiles {
            self.line("", labels, Some(("quantile", quantile)), value);
        }
        self.line("_count", labels, None, count);
    }

    /// Writes a histogram: its buckets, its sum and its count.
    pub fn histogram(&mut self, labels: &[&str], times: &Histogram) {
        for micros in BUCKET_BITS.map(|bits| 1_u64 << bits) {
            let seconds = (micros as f64 / 1e6).to_string();
            self.line("_bucket", labels, Some(("le", &seconds)), times.count_below(micros));
        }
        self.line("_bucket", labels, Some(("le", "+Inf")), times.count());
        self.line("_sum", labels, None, times.sum().as_secs_f64());
        self.line("_count", labels, None, times.count());
    }

    fn line(
        &mut self,
        suffix: &str,
        labels: &[&str],
        last: Option<(&str, &str)>,
        value: impl Display,
    ) {
        let metric = self.metric;
        assert_eq!(labels.len(), metric.labels.len(), "labels of {}", metric.name);
        if !std::mem::replace(&mut self.begun, true) {
            let name = metric.name;
            let kind = metric.kind.name();
            writeln!(self.text, "# HELP {name} {}\n# TYPE {name} {kind}", metric.help)
                .expect(TEXT_GROWS);
        }
        self.text.push_str(metric.name);
        self.text.push_str(suffix);
        let named = metric.labels.iter().copied().zip(labels.iter().copied());
        let all = named.chain(last);
        let mut separator = '{';
        for (label, value) in all.filter(|(_, value)| !value.is_empty()) {
            self.text.push(separator);
            separator = ',';
            self.text.push_str(label);
            self.text.push_str("=\"");
            escape(value, self.text);
            self.text.push('"');
        }
        if separator == ',' {
            self.text.push('}');
        }
        writeln!(self.text, " {value}").expect(TEXT_GROWS);
    }
}

/// "label_value can be any sequence of UTF-8 characters, but the backslash, double-quote, and line
/// feed characters have to be escaped."
fn escape(value: &str, text: &mut String) {
    for c in value.chars() {
        match c {
            '\\' => text.push_str("\\\\"),
            '"' => text.push_str("\\\""),
            '\n' => text.push_str("\\n"),
            other => text.push(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    static LATENCY: Family = Family {
        name: "latency_ms",
        kind: Kind::Summary,
        labels: &["request", "dir"],
        help: "How long.",
    };

    #[test]
    fn one_header_then_the_series() {
        let mut text = String::new();
        let mut series = Series::new(&LATENCY, &mut text);
        series.put(&["", ""], 1);
        series.summary(&["Fetch", "a\"b\\c\nd"], 7, &[("0.5", 0.25)]);
        let escaped = r#"dir="a\"b\\c\nd""#;
        let want = format!(
            "# HELP latency_ms How long.\n# TYPE latency_ms summary\nlatency_ms 1\n\
             latency_ms{{request=\"Fetch\",{escaped},quantile=\"0.5\"}} 0.25\n\
             latency_ms_count{{request=\"Fetch\",{escaped}}} 7\n"
        );
        assert_eq!(text, want);
    }

    #[test]
    fn the_buckets_of_a_histogram_add_up() {
        static WAIT: Family =
            Family { name: "wait", kind: Kind::Histogram, labels: &[], help: "How long." };
        let mut text = String::new();
        let mut times = Histogram::default();
        times.record(500_000);
        times.record(20_000_000_000);
        Series::new(&WAIT, &mut text).histogram(&[], &times);
        assert!(text.contains("{le=\"0.000256\"} 0\nwait_bucket{le=\"0.000512\"} 1\n"), "{text}");
        let end = "\"16.777216\"} 1\nwait_bucket{le=\"+Inf\"} 2\nwait_sum 20.0005\nwait_count 2\n";
        assert!(text.ends_with(end), "{text}");
    }
}
