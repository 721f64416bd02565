//! The mirrors of `--mirror-config`: the rows of `flowstone mirror status`, added up by topic.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use maud::{Html, html};
use serde_json::Value;

use super::View;
use super::parts::{badge, count, failure, filter, is_filtered_in, known, marked, paged, tile};
use crate::failure::Failure;
use crate::output::plain;

/// The states of a partition that need a person.
const BROKEN: [&str; 4] = ["gap", "forked", "ahead", "stopped"];

/// One topic of one flow.
#[derive(Default)]
struct Mirrored {
    /// That of a broken partition, if there is one.
    state: String,
    partitions: usize,
    lag: Option<i64>,
}

impl Mirrored {
    fn is_broken(&self) -> bool {
        BROKEN.contains(&&*self.state)
    }

    fn add(&mut self, row: &Value) {
        if !self.is_broken() {
            self.state = plain(&row["state"]);
        }
        self.partitions += 1;
        self.lag = self.lag.into_iter().chain(row["lag"].as_i64()).reduce(i64::saturating_add);
    }

    fn badge(&self) -> Html {
        let class = match &*self.state {
            _ if self.is_broken() => "wrong",
            "mirrored" => "ok",
            _ => "unknown",
        };
        badge(class, &self.state)
    }
}

/// All topics: the broken ones first, then by their lag.
#[expect(clippy::unnecessary_wraps, reason = "all pages have one type")]
pub fn page(view: &mut View<'_>) -> Result<Html, Failure> {
    let Some(status) = view.mirrors else {
        return Ok(html! {
            div.title { h1 { "Mirrors" } }
            p.note { "Start the console with " code { "--mirror-config FILE" } " to see the flows of a mirror's properties file." }
        });
    };
    let mut problems = Vec::new();
    let rows = status.rows(|why, _| problems.push(why)).map(|table| table.to_json());
    let rows = rows.map_err(|error| problems.push(format!("{error:#}"))).unwrap_or_default();
    let mut topics: BTreeMap<(String, String), Mirrored> = BTreeMap::new();
    for row in rows.as_array().into_iter().flatten() {
        topics.entry((plain(&row["flow"]), plain(&row["topic"]))).or_default().add(row);
    }
    let wanted = view.asked("filter");
    let mut topics: Vec<_> =
        topics.into_iter().filter(|((_, name), _)| is_filtered_in(name, wanted)).collect();
    topics.sort_by_key(|(_, it)| Reverse((it.is_broken(), it.lag)));
    let lag = topics.iter().filter_map(|(_, it)| it.lag).reduce(i64::saturating_add);
    let (shown, pages) = paged(view, &topics);
    Ok(html! {
        div.title { h1 { "Mirrors" } (filter(view)) }
        @for why in &problems { (failure(why)) }
        div.tiles {
            (tile("Topics", &count(topics.len()), ""))
            (tile("Records that are not copied yet", &known(lag, count), ""))
        }
        table {
            tr { th { "Flow" } th { "Source topic" } th { "State" } th.n { "Partitions" } th.n { "Lag in records" } }
            @for ((flow, topic), it) in shown {
                tr {
                    td { (flow) }
                    td { (marked(topic, wanted)) }
                    td { (it.badge()) }
                    td.n { (count(it.partitions)) }
                    td.n { (known(it.lag, count)) }
                }
            }
        }
        (pages)
    })
}
