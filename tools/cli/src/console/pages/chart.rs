//! Rates over time, as inline SVG.

use maud::{Html, html};

use super::parts::{known, rate, span};

/// The drawing is this wide and high. The style sheet stretches it.
const SIZE: f32 = 100.0;

/// The latest rate.
pub fn latest(rates: &[(i64, f32)]) -> String {
    known(rates.last(), |(_, last)| rate(*last))
}

/// A line without axes, for a row of a table.
pub fn line(rates: &[(i64, f32)]) -> Html {
    let [(first, _), .., (last, _)] = *rates else { return html! {} };
    let top = peak(rates).max(f32::MIN_POSITIVE);
    let points = rates.iter().map(|(at, rate)| {
        let x = (at - first) as f32 / (last - first) as f32;
        format!("{:.1},{:.1}", x * SIZE, (1.0 - rate / top) * SIZE)
    });
    let points = points.collect::<Vec<_>>().join(" ");
    html! {
        svg viewBox={ "0 0 " (SIZE) " " (SIZE) } preserveAspectRatio="none" role="img" aria-label="The rate over time" {
            polygon points={ "0," (SIZE) " " (points) " " (SIZE) "," (SIZE) } {}
            polyline points=(points) {}
        }
    }
}

/// Records a second, with the scales.
pub fn large(rates: &[(i64, f32)]) -> Html {
    scaled(&html! { "Records a second" }, rates, rate)
}

/// The line with its scales. `text` writes a rate.
pub fn scaled(title: &Html, rates: &[(i64, f32)], text: fn(f32) -> String) -> Html {
    html! {
        figure {
            @if let [(first, _), .., (last, _)] = *rates {
                figcaption { span { (title) } span { "peak " (text(peak(rates))) } }
                (line(rates))
                figcaption { span { (span((last - first) / 1000)) " ago" } span { "now" } }
            } @else {
                figcaption { span { (title) } }
                figcaption { "The traffic appears after a few samples. Load the page again." }
            }
        }
    }
}

fn peak(rates: &[(i64, f32)]) -> f32 {
    rates.iter().map(|(_, rate)| *rate).fold(0.0, f32::max)
}
