//! The part of the overview that shows where the time of requests goes.

use flowstone_wire::symptoms::{RequestTimes, SlowRequests};
use maud::{Html, html};

use super::parts::{UNKNOWN, count, counted, link, span};
use crate::doctor::ClusterFacts;

/// The slow requests that are shown, the latest first.
const SLOW_ROWS_MAX: usize = 20;

/// Nothing if no broker tells its times, as with Apache Kafka.
pub fn sections(facts: &ClusterFacts) -> Html {
    let mut slow: Vec<_> = facts.slow.iter().collect();
    slow.sort_by_key(|(broker, it)| (it.age_seconds, *broker));
    let rows: Vec<_> =
        facts.times.iter().flat_map(|(id, all)| all.iter().map(move |it| (*id, it))).collect();
    html! {
        @if !slow.is_empty() {
            h2 { "Slow requests" }
            table.slow {
                tr { th { "Node" } th { "Request" } th { "Waited for" } th { "Stage" } th { "Partition" } th.n { "Time" } th.n { "Count" } th.n { "Latest" } }
                @for (broker, requests) in slow.iter().take(SLOW_ROWS_MAX) { (slow_row(*broker, requests)) }
            }
            @if slow.len() > SLOW_ROWS_MAX { p.note { "Not shown: " (counted(slow.len() - SLOW_ROWS_MAX, "older row")) "." } }
        }
        @if let Some((_, first)) = rows.first() {
            h2 { "Where the time goes" }
            table.stages {
                tr { th { "Node" } th { "Request" } @for it in &first.stages { th.n { (it.stage) } } }
                @for (broker, times) in &rows { (times_row(*broker, times)) }
            }
            p.note { "The median and the 99th percentile of the last one to two minutes. A fetch waits for records in its remote stage." }
        }
    }
}

fn slow_row(broker: i32, requests: &SlowRequests) -> Html {
    let SlowRequests { request, waited_for, stage, partition, .. } = requests;
    html! {
        tr {
            td { a href={ "broker?id=" (broker) } { (broker) } }
            td { (request) }
            td { b { (waited_for) } }
            td { (stage) }
            td {
                @if let Some((topic, _)) = partition.rsplit_once('-') {
                    a href=(link("topic", &[("name", topic)])) { (partition) }
                } @else { (UNKNOWN) }
            }
            td.n { (time(requests.micros)) }
            td.n { (count(requests.count)) }
            td.n { (span(requests.age_seconds.into())) " ago" }
        }
    }
}

fn times_row(broker: i32, times: &RequestTimes) -> Html {
    html! {
        tr {
            td { a href={ "broker?id=" (broker) } { (broker) } }
            td { (times.request) }
            @for it in &times.stages { td.n { span.note { (time(it.median_micros)) " / " } (time(it.p99_micros)) } }
        }
    }
}

/// A time with two or three digits.
fn time(micros: i64) -> String {
    let ms = micros as f64 / 1000.0;
    match micros {
        ..=0 => "0".to_owned(),
        1..1_000 => format!("{ms:.2} ms"),
        1_000..10_000 => format!("{ms:.1} ms"),
        10_000..1_000_000 => format!("{ms:.0} ms"),
        _ => format!("{:.1} s", ms / 1000.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_wire::symptoms::{StageTimes, Symptoms};

    #[test]
    fn the_overview_names_what_a_broker_has_waited_for() {
        let mut facts = ClusterFacts::default();
        facts.add_symptoms(3, Symptoms::default());
        assert_eq!(sections(&facts).into_string(), "");
        let stage = StageTimes {
            stage: "remote".into(),
            median_micros: 250,
            p99_micros: 1_400_000,
            ..Default::default()
        };
        let times =
            RequestTimes { request: "Produce".into(), stages: vec![stage], ..Default::default() };
        let waited_for = "follower 5".into();
        let partition = "my-orders-3".into();
        let slow = SlowRequests { waited_for, partition, micros: 412_300, ..Default::default() };
        facts.add_symptoms(
            4,
            Symptoms { times: vec![times], slow: vec![slow], ..Default::default() },
        );
        let page = sections(&facts).into_string();
        for part in [
            "<b>follower 5</b>",
            "\"topic?name=my-orders\">my-orders-3<",
            ">412 ms<",
            ">0.25 ms / </span>1.4 s<",
        ] {
            assert!(page.contains(part), "{part} is not in {page}");
        }
    }
}
