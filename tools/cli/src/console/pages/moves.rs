//! The reassignments that are in progress.

use std::collections::BTreeMap;

use maud::{Html, html};

use super::View;
use super::parts::{UNKNOWN, bytes, count, known, link, paged, span};
use crate::commands::partitions::moves::in_progress;
use crate::commands::partitions::throttle;
use crate::commands::produce::now_ms;
use crate::console::copies::Sample;
use crate::failure::Failure;
use crate::survey;

/// The page.
pub fn page(view: &mut View<'_>) -> Result<Html, Failure> {
    let moves = in_progress(&mut view.cluster)?;
    let throttles = throttle::of_moves(&mut view.cluster, &moves).ok();
    let asked = view.serving.iter().filter(|_| !moves.is_empty());
    let stored: BTreeMap<_, _> =
        asked.filter_map(|id| Some((*id, survey::stored(&mut view.cluster, *id).ok()?))).collect();
    let sizes = survey::sizes(stored.values());
    let at_ms = now_ms();
    let moves: Vec<_> = moves.into_iter().collect();
    let (shown, pages) = paged(view, &moves);
    let ids = |ids: &[i32]| ids.iter().map(i32::to_string).collect::<Vec<_>>().join(", ");
    let per_second = |rate: u64| format!("{}/s", bytes(rate));
    Ok(html! {
        div.title { h1 { "Moves in progress: " (count(moves.len())) } }
        @if moves.is_empty() { p.note { "No partition is being reassigned." } } @else {
            table {
                tr { th { "Topic" } th { "Partition" } th { "From brokers" } th { "To brokers" } th { "Copied" } th.n { "Rate" } th.n { "Throttle" } th.n { "Time left" } }
                @for (place, change) in shown {
                    @let copied = change.added().map(|id| stored.get(&id)?.replicas.get(place)).min().flatten();
                    @let sample = copied.zip(sizes.get(place)).map(|(&copied, &size)| Sample { at_ms, copied, size });
                    @let pace = sample.and_then(|sample| view.copies.note(place, sample));
                    tr {
                        td { a href=(link("topic", &[("name", &place.0)])) { (place.0) } }
                        td { (place.1) }
                        td { (ids(&change.old)) }
                        td { (ids(&change.new)) }
                        td {
                            @if let Some(Sample { copied, size, .. }) = sample {
                                meter value=(copied) max=(size) {} " " (bytes(copied)) " of " (bytes(size))
                            } @else { (UNKNOWN) }
                        }
                        td.n { (known(pace.as_ref(), |it| per_second(it.bytes_per_second))) }
                        td.n { (known(throttles.as_ref(), |all| all.get(place).copied().map_or("none".to_owned(), per_second))) }
                        td.n { (known(pace.and_then(|it| it.seconds_left), |seconds| span(seconds as i64))) }
                    }
                }
            }
            p.note { "The rate is the mean of up to five minutes in which this page was open. A throttle is for all moves of a broker together." }
        }
        (pages)
    })
}
