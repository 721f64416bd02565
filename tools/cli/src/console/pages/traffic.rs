//! The traffic on the first page: a small chart for each measure, and the busiest topics.

use maud::{Html, html};

use super::parts::{bytes, known, link, rate};
use super::{View, chart};
use crate::client::Topic;
use crate::commands::produce::now_ms;
use crate::console::history::{Measure, Rates};

/// The charts show so many milliseconds.
const SHOWN_MS: i64 = 15 * 60_000;
/// The rows of the busiest topics.
const TOPICS_MAX: usize = 5;

/// A measure, as the page shows it.
struct Column {
    measure: Measure,
    title: &'static str,
    text: fn(f32) -> String,
}

/// Only the first is known without the brokers' counters.
const COLUMNS: [Column; 4] = [
    Column { measure: Measure::RecordsIn, title: "Records in", text: records_text },
    Column { measure: Measure::BytesIn, title: "Bytes in", text: bytes_text },
    Column { measure: Measure::RecordsOut, title: "Records out", text: records_text },
    Column { measure: Measure::BytesOut, title: "Bytes out", text: bytes_text },
];

/// Takes a sample, and shows the topics that are not internal.
pub fn section(view: &mut View<'_>) -> Html {
    view.sample(|_| true);
    let has_counters = view.history.sample_counters(&mut view.cluster, &view.serving);
    let columns = if has_counters { &COLUMNS[..] } else { &COLUMNS[..1] };
    let topics: Vec<&Topic> = view.cluster.topics().values().filter(|it| !it.internal).collect();
    let now = now_ms();
    // Records weigh little beside bytes, so they decide only where the bytes are not known.
    let load = |topic: &Topic| {
        let rates = columns.iter().filter_map(|it| view.history.latest(it.measure, topic));
        rates.sum::<f32>()
    };
    let mut busiest: Vec<_> = topics.iter().map(|topic| (load(topic), *topic)).collect();
    busiest.retain(|(load, _)| *load > 0.0);
    busiest.sort_by(|one, other| other.0.total_cmp(&one.0));
    busiest.truncate(TOPICS_MAX);
    html! {
        h2 { "Traffic" }
        div.charts {
            @for Column { measure, title, text } in columns {
                @let rates = recent(view.history.of_cluster(*measure, view.user), now);
                (chart::scaled(&html! { (title) b { (known(chart::latest(&rates, now), text)) } }, &rates, *text, now))
            }
        }
        @if !has_counters {
            p.note { "The bytes, and the traffic of consumers, need Describe on the cluster, and brokers that report them. Apache Kafka does not." }
        }
        @if !busiest.is_empty() {
            table.busiest {
                tr { th { "Busiest topics" } @for it in columns { th.n { (it.title) } } th {} }
                @for (_, topic) in busiest {
                    tr {
                        td { a href=(link("topic", &[("name", &topic.name)])) { (topic.name) } }
                        @for it in columns { td.n { (known(view.history.latest(it.measure, topic), it.text)) } }
                        td { (chart::line(&recent(view.history.of_topic(Measure::RecordsIn, topic), now))) }
                    }
                }
            }
        }
    }
}

fn recent(mut rates: Rates, now_ms: i64) -> Rates {
    rates.retain(|(at, _)| now_ms - at <= SHOWN_MS);
    rates
}

fn records_text(per_second: f32) -> String {
    format!("{}/s", rate(per_second))
}

fn bytes_text(per_second: f32) -> String {
    format!("{}/s", bytes(per_second as u64))
}
