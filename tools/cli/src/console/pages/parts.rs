//! What several pages show: numbers, links, tiles, long lists, failures.

use maud::{Html, html};

use super::View;
use crate::output::{Table, bytes_text, plain};

/// The rows of one page.
const ROWS_MAX: usize = 100;
/// A longer text in a table may be broken within a word. A time has 24 bytes.
const WORD_BYTES_MAX: usize = 24;
/// What stands for a value that is not known.
pub const UNKNOWN: &str = "\u{2013}";

/// A relative link.
pub fn link(page: &str, query: &[(&str, &str)]) -> String {
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(query).finish();
    format!("{page}?{query}")
}

/// A number with commas between thousands.
pub fn count(number: impl TryInto<u64>) -> String {
    let digits = number.try_into().map_or_else(|_| UNKNOWN.into(), |it| it.to_string());
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at) % 3 == 0 {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// A number with its noun, such as `1 record` or `1,200 records`.
pub fn counted(number: impl TryInto<u64>, noun: &str) -> String {
    let number = count(number);
    format!("{number} {noun}{}", if number == "1" { "" } else { "s" })
}

/// A text in which each `part` is marked, in any case of its ASCII letters.
pub fn marked(text: &str, part: &str) -> Html {
    let part = part.trim().to_ascii_lowercase();
    let folded = if part.is_empty() { String::new() } else { text.to_ascii_lowercase() };
    let mut pieces = Vec::new();
    let mut done = 0;
    for (at, _) in folded.match_indices(&part).filter(|_| !part.is_empty()) {
        pieces.push((&text[done..at], &text[at..at + part.len()]));
        done = at + part.len();
    }
    html! { @for (before, found) in pieces { (before) mark { (found) } } (&text[done..]) }
}

/// The text of a value that may be unknown.
pub fn known<T>(value: Option<T>, text: impl FnOnce(T) -> String) -> String {
    value.map_or_else(|| UNKNOWN.to_owned(), text)
}

/// Bytes with a unit.
pub fn bytes(bytes: u64) -> String {
    bytes_text(bytes as f64)
}

/// Records a second.
pub fn rate(rate: f32) -> String {
    if (0.05..9.95).contains(&rate) { format!("{rate:.1}") } else { count(rate.round() as u64) }
}

/// A time span in its two largest units.
pub fn span(seconds: i64) -> String {
    match seconds {
        ..60 => format!("{seconds} s"),
        60..3_600 => format!("{} min {} s", seconds / 60, seconds % 60),
        3_600..86_400 => format!("{} h {} min", seconds / 3_600, seconds % 3_600 / 60),
        _ => format!("{} d {} h", seconds / 86_400, seconds % 86_400 / 3_600),
    }
}

/// A figure with its name. `class` is the name of a state, or empty.
pub fn tile(title: &str, value: &str, class: &str) -> Html {
    html! { div class={ "tile " (class) } { span { (title) } b { (value) } } }
}

/// A short text in the colour of a state.
pub fn badge(class: &str, text: &str) -> Html {
    html! { span class={ "badge " (class) } { (text) } }
}

/// Advice, with what stands between backticks as code.
pub fn advice(text: &str) -> Html {
    html! {
        @for (at, part) in text.split('`').enumerate() {
            @if at % 2 == 1 { code { (part) } } @else { (part) }
        }
    }
}

/// What could not be read, and what to do.
pub fn failure(failure: &impl std::fmt::Display) -> Html {
    let text = failure.to_string();
    let (what, to_do) = text.split_once('\n').unwrap_or((&text, ""));
    html! { div.finding.wrong { p { b { (what) } } p { (advice(to_do)) } } }
}

/// The first rows of a command's table, or a note if it has none.
pub fn rows(table: &Table, if_empty: &str) -> Html {
    let (columns, rows) = table.cells();
    html! {
        @if rows.is_empty() { p.note { (if_empty) } } @else {
            table.rows {
                tr { @for name in columns { th { (name.replace('_', " ")) } } }
                @for row in rows.iter().take(ROWS_MAX) { tr { @for text in row.iter().map(plain) { td.long[text.len() > WORD_BYTES_MAX] { (text) } } } }
            }
        }
        @if rows.len() > ROWS_MAX { p.note { "Not shown: " (counted(rows.len() - ROWS_MAX, "more row")) "." } }
    }
}

/// A field that filters a list by name.
pub fn filter(view: &View<'_>) -> Html {
    html! {
        form {
            @for (key, value) in &view.request.query {
                @if key != "filter" && key != "page" { input type="hidden" name=(key) value=(value); }
            }
            input type="search" name="filter" value=(view.asked("filter")) placeholder="Filter by name" aria-label="Filter by name";
            button { "Filter" }
        }
    }
}

/// Whether a name has the text of a [`filter`], in any case.
pub fn is_filtered_in(name: &str, wanted: &str) -> bool {
    name.to_lowercase().contains(&wanted.trim().to_lowercase())
}

/// The note of an empty list.
pub fn nothing_found(view: &View<'_>, noun: &str) -> Html {
    let wanted = view.asked("filter").trim();
    html! {
        p.note {
            @if wanted.is_empty() { "There is no " (noun) " that you may see." }
            @else { "No " (noun) " has " code { (wanted) } " in its name." }
        }
    }
}

/// A link to this page with another value of one key. A list then begins at its first page, unless that key is the page.
pub fn same_page_with(view: &View<'_>, key: &str, value: &str) -> String {
    let others = view.request.query.iter().filter(|(other, _)| *other != key && *other != "page");
    let mut query: Vec<_> = others.map(|(key, value)| (&**key, &**value)).collect();
    query.push((key, value));
    link("", &query)
}

/// The rows of the page that the query names, and the links to its neighbours.
pub fn paged<'a, T>(view: &View<'_>, rows: &'a [T]) -> (&'a [T], Html) {
    let pages = rows.len().div_ceil(ROWS_MAX).max(1);
    let page = view.page.clamp(1, pages);
    let first = (page - 1) * ROWS_MAX;
    let end = rows.len().min(page * ROWS_MAX);
    let to = |page: usize| same_page_with(view, "page", &page.to_string());
    let links = html! {
        @if pages > 1 {
            p.pages {
                @if page > 1 { a href=(to(page - 1)) { "Previous" } }
                span { (count(first + 1)) " to " (count(end)) " of " (count(rows.len())) }
                @if page < pages { a href=(to(page + 1)) { "Next" } }
            }
        }
    };
    (&rows[first..end], links)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_easy_to_read() {
        assert_eq!(
            [0, 999, 1000, 12_345_678, -1].map(count),
            ["0", "999", "1,000", "12,345,678", UNKNOWN]
        );
        assert_eq!([0.0, 0.25, 1234.4].map(rate), ["0", "0.2", "1,234"]);
        assert_eq!([59, 61, 7260, 90_000].map(span), ["59 s", "1 min 1 s", "2 h 1 min", "1 d 1 h"]);
    }

    #[test]
    fn matches_are_found_and_marked_in_any_case() {
        assert!(is_filtered_in("Billing-\u{c4}", " LING-\u{e4} "));
        let shown = marked("<Order> \u{e4} order", "ORDER").into_string();
        assert_eq!(shown, "&lt;<mark>Order</mark>&gt; \u{e4} <mark>order</mark>");
        assert_eq!(marked("a<", "").into_string(), "a&lt;");
        assert_eq!([1, 1_000].map(|it| counted(it, "record")), ["1 record", "1,000 records"]);
    }

    #[test]
    fn markup_stays_text() {
        assert_eq!(advice("`<b>` & <i>").into_string(), "<code>&lt;b&gt;</code> &amp; &lt;i&gt;");
        assert_eq!(link("group", &[("name", "a&b=\"#")]), "group?name=a%26b%3D%22%23");
    }
}
