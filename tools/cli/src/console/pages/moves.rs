//! The reassignments that are in progress.

use std::collections::BTreeMap;

use maud::{Html, html};

use super::View;
use super::parts::{UNKNOWN, bytes, count, link, paged};
use crate::commands::partitions::moves::in_progress;
use crate::failure::Failure;
use crate::survey;

/// The page.
pub fn page(view: &mut View<'_>) -> Result<Html, Failure> {
    let moves: Vec<_> = in_progress(&mut view.cluster)?.into_iter().collect();
    let asked = view.serving.iter().filter(|_| !moves.is_empty());
    let stored: BTreeMap<_, _> =
        asked.filter_map(|id| Some((*id, survey::stored(&mut view.cluster, *id).ok()?))).collect();
    let sizes = survey::sizes(stored.values());
    let (shown, pages) = paged(view, &moves);
    let ids = |ids: &[i32]| ids.iter().map(i32::to_string).collect::<Vec<_>>().join(", ");
    Ok(html! {
        div.title { h1 { "Moves in progress: " (count(moves.len())) } }
        @if moves.is_empty() { p.note { "No partition is being reassigned." } } @else {
            table {
                tr { th { "Topic" } th { "Partition" } th { "From brokers" } th { "To brokers" } th { "Copied" } }
                @for (place, change) in shown {
                    @let copied = change.added().map(|id| stored.get(&id)?.replicas.get(place)).min().flatten();
                    tr {
                        td { a href=(link("topic", &[("name", &place.0)])) { (place.0) } }
                        td { (place.1) }
                        td { (ids(&change.old)) }
                        td { (ids(&change.new)) }
                        td {
                            @if let Some((copied, size)) = copied.zip(sizes.get(place)) {
                                meter value=(copied) max=(size) {} " " (bytes(*copied)) " of " (bytes(*size))
                            } @else { (UNKNOWN) }
                        }
                    }
                }
            }
        }
        (pages)
    })
}
