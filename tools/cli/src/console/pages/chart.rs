//! Rates over time, as inline SVG. A line ends where samples are missing.

use maud::{Html, html};

use super::parts::{rate, span};
use crate::console::history::HOLD_MS;

/// The drawing is this wide and high. The style sheet stretches it.
const SIZE: f32 = 100.0;

/// The latest rate, unless it is out of date.
pub fn latest(rates: &[(i64, f32)], now_ms: i64) -> Option<f32> {
    rates.last().filter(|(at, _)| now_ms - at <= HOLD_MS).map(|(_, rate)| *rate)
}

/// A line without axes, for a row of a table.
pub fn line(rates: &[(i64, f32)]) -> Html {
    let [(first, _), .., (last, _)] = *rates else { return html! {} };
    let top = peak(rates).max(f32::MIN_POSITIVE);
    let x = |at: i64| (at - first) as f32 / (last - first) as f32 * SIZE;
    let point = |(at, rate): &(i64, f32)| format!("{:.1},{:.1}", x(*at), (1.0 - rate / top) * SIZE);
    html! {
        svg viewBox={ "0 0 " (SIZE) " " (SIZE) } preserveAspectRatio="none" role="img" aria-label="The rate over time" {
            @for part in rates.chunk_by(|before, after| after.0 - before.0 <= HOLD_MS) {
                // The first point is there twice, so that a single sample is a dot.
                @let points = part[..1].iter().chain(part).map(point).collect::<Vec<_>>().join(" ");
                @let (left, right) = (x(part[0].0), x(part[part.len() - 1].0));
                polygon points=(format!("{left:.1},{SIZE} {points} {right:.1},{SIZE}")) {}
                polyline points=(points) {}
            }
        }
    }
}

/// Records a second, with the scales.
pub fn large(rates: &[(i64, f32)], now_ms: i64) -> Html {
    scaled(&html! { "Records a second" }, rates, rate, now_ms)
}

/// The line with its scales. `text` writes a rate.
pub fn scaled(title: &Html, rates: &[(i64, f32)], text: fn(f32) -> String, now_ms: i64) -> Html {
    let ago = |at: i64| format!("{} ago", span((now_ms - at).max(0) / 1000));
    html! {
        figure {
            @if let [(first, _), .., (last, _)] = *rates {
                figcaption { span { (title) } span { "peak " (text(peak(rates))) } }
                (line(rates))
                figcaption { span { (ago(first)) } span { @if now_ms - last > HOLD_MS { (ago(last)) } @else { "now" } } }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_in_the_samples_is_a_gap_in_the_chart() {
        let rates = [(0, 8.0), (10_000, 8.0), (90_000, 4.0), (100_000, 8.0)];
        let drawn = line(&rates).into_string();
        for points in ["0.0,0.0 0.0,0.0 10.0,0.0", "90.0,50.0 90.0,50.0 100.0,0.0"] {
            assert!(drawn.contains(&format!("<polyline points=\"{points}\">")), "{drawn}");
        }
        assert!(large(&rates, 105_000).into_string().contains(">now<"));
        assert!(large(&rates, 170_000).into_string().contains(">1 min 10 s ago<"));
    }
}
