//! The list of groups, and one group. All figures are those of [`crate::lag`], as in `flowstone groups`.

use std::cmp::Reverse;

use maud::{Html, html};

use super::parts::{
    UNKNOWN, badge, count, filter, is_filtered_in, known, link, marked, nothing_found, paged,
    same_page_with, span, tile,
};
use super::{INCOMPLETE, View};
use crate::failure::Failure;
use crate::lag::{Amount, Answer, Cause, Group, Lag, Member, Order, Progress, Question, ranked};

/// The members that a page lists. `flowstone groups describe --members` lists all.
const MEMBERS_MAX: usize = 500;
/// What the row of a partition shows of a member id.
const ID_BYTES_MAX: usize = 12;
/// The values of `sort` in a query, each with its order and its column. The first is the default.
const ORDERS: [(&str, Order, &str); 3] = [
    ("lag", Order::Lag, "Lag in records"),
    ("time", Order::Time, "Lag in time"),
    ("name", Order::Name, "Group"),
];

/// All groups.
pub fn list(view: &mut View<'_>) -> Result<Html, Failure> {
    let wanted = view.asked("filter");
    let question = Question { is_wanted: &|name| is_filtered_in(name, wanted), ..Question::ALL };
    let if_empty = nothing_found(view, "group");
    let table = table(view, question, &if_empty)?;
    Ok(html! { div.title { h1 { "Groups" } (filter(view)) } (table) })
}

/// The groups of a topic, with their lag in that topic.
pub fn of_topic(view: &mut View<'_>, topic: &str) -> Html {
    let question = Question { topic: Some(topic), ..Question::ALL };
    let table = table(view, question, &html! { p.note { "No group reads this topic." } });
    view.part(table)
}

fn table(view: &mut View<'_>, question: Question<'_>, if_empty: &Html) -> Result<Html, Failure> {
    let order = order(view)?;
    let silent = view.silent();
    let answer = Question { silent: &silent, ..question }.ask(&mut view.cluster)?;
    if !answer.missing_groups.is_empty() {
        view.status = INCOMPLETE;
    }
    let groups = ranked(&answer.groups, order);
    let (shown, pages) = paged(view, &groups);
    let heading = |wanted: Order| {
        let (key, _, title) = ORDERS.into_iter().find(|it| it.1 == wanted).expect("all are listed");
        html! { a href=(same_page_with(view, "sort", key)) aria-current=[(wanted == order).then_some("true")] { (title) } }
    };
    Ok(html! {
        (gaps(&answer))
        @if !groups.is_empty() {
            table.groups {
                tr { th { (heading(Order::Name)) } th.n { (heading(Order::Lag)) } th.n { (heading(Order::Time)) } th { "Cause" } th { "State" } th { "Type" } th.n { "Members" } th.n { "Partitions" } }
                @for (group, lag) in shown {
                    tr {
                        td { a href=(link("group", &[("name", &group.name)])) { (marked(&group.name, view.asked("filter"))) } }
                        td.n data-title="Lag in records" { (amount(lag.records, count)) }
                        td.n data-title="Lag in time" { (amount(lag.seconds, span)) }
                        td.cause.behind[lag.is_behind] { (Cause::text(&lag.causes)) }
                        td { (state(group, lag)) }
                        td { (group.kind) }
                        td.n data-title="Members" { (known(group.member_count(), count)) }
                        td.n data-title="Partitions" { (known(group.partitions.as_ref(), |all| count(all.len()))) }
                    }
                }
            }
        } @else if answer.gaps().next().is_none() { (if_empty) }
        (pages)
    })
}

fn order(view: &View<'_>) -> Result<Order, Failure> {
    let asked = view.asked("sort");
    let found = ORDERS.into_iter().find(|(key, ..)| asked.is_empty() || *key == asked);
    let wrong =
        || Failure::Usage(format!("Sort: {asked} is no order.\nWrite `lag`, `time` or `name`."));
    found.map(|(_, order, _)| order).ok_or_else(wrong)
}

/// One group, with its worst partitions first.
pub fn one(view: &mut View<'_>) -> Result<Html, Failure> {
    let name = view.required("name", "Name")?;
    let silent = view.silent();
    let answer = Question { silent: &silent, ..Question::ALL }.ask_for(&mut view.cluster, name)?;
    let group = &answer.groups[0];
    let lag = group.lag();
    let mut partitions: Vec<_> = group.progress().iter().collect();
    partitions.sort_by_cached_key(|it| Reverse(it.records().value().unwrap_or(i64::MAX)));
    let (shown, pages) = paged(view, &partitions);
    Ok(html! {
        div.title { h1 { (name) } (state(group, &lag)) span.note { (group.kind) } }
        (gaps(&answer))
        @if !lag.causes.is_empty() {
            div.finding.warning[lag.is_behind] { p { "Cause: " b { (Cause::text(&lag.causes)) } } }
        }
        div.tiles {
            (tile("Members", &known(group.member_count(), count), ""))
            (tile("Lag in records", &amount(lag.records, count), ""))
            (tile("Lag in time", &amount(lag.seconds, span), ""))
        }
        @if shown.is_empty() { p.note { "The group has neither an offset nor a partition." } } @else {
            table.progress {
                tr { th { "Topic" } th { "Partition" } th.n { "Lag in records" } th.n { "Lag in time" } th { "Cause" } th.n { "Committed" } th.n { "End" } th { "Member" } }
                @for it in shown {
                    tr {
                        td { a href=(link("topic", &[("name", &it.topic)])) { (it.topic) } }
                        td data-title="Partition" { (it.index) }
                        td.n data-title="Lag in records" { (records(it)) }
                        td.n data-title="Lag in time" { (amount(it.seconds(), span)) }
                        td.cause { (Cause::in_partition(group, it)) }
                        td.n data-title="Committed" { (known(it.committed, count)) }
                        td.n data-title="End" { (known(it.log, |log| count(log.end))) }
                        td data-title="Member" { @if let Some(member) = group.reader(it) { code title=(member.id) { (short_name(member)) } } @else { (UNKNOWN) } }
                    }
                }
            }
        }
        (pages)
        (members(group))
    })
}

/// The lag of a partition. It links to the records that wait.
fn records(partition: &Progress) -> Html {
    let lag = amount(partition.records(), count);
    let Some(offset) = partition.next_offset().filter(|_| partition.has_waiting()) else {
        return html! { (lag) };
    };
    let index = partition.index.to_string();
    let query =
        [("topic", &*partition.topic), ("partition", &index), ("offset", &offset.to_string())];
    html! { a href=(link("records", &query)) title="Show the next records" { (lag) } }
}

/// The instance id, or the end of the member id. A member id begins with the client id, which members may share.
fn short_name(member: &Member) -> String {
    let Member { id, instance, .. } = member;
    let start = id.floor_char_boundary(id.len().saturating_sub(ID_BYTES_MAX));
    instance
        .clone()
        .unwrap_or_else(|| format!("{}{}", if start > 0 { "\u{2026}" } else { "" }, &id[start..]))
}

fn members(group: &Group) -> Html {
    let all = group.members.as_deref().unwrap_or_default();
    html! {
        @if !all.is_empty() {
            h2 { "Members" }
            table.members {
                tr { th { "Member id" } th { "Instance id" } th { "Client id" } th { "Host" } th.n { "Partitions" } }
                @for it in all.iter().take(MEMBERS_MAX) {
                    tr {
                        td { code { (it.id) } }
                        td { (it.instance.as_deref().unwrap_or(UNKNOWN)) }
                        td { (it.client) @if it.throttled_as.is_some() { " " (badge("warning", "throttled")) } }
                        td { (it.host.trim_start_matches('/')) }
                        td.n { (count(it.partitions.len())) }
                    }
                }
            }
        }
        @if all.len() > MEMBERS_MAX { p.note { "The first " (MEMBERS_MAX) " of " (count(all.len())) " members are shown." } }
    }
}

/// What the page lacks.
fn gaps(answer: &Answer) -> Html {
    let lines = answer.gaps().map(ToString::to_string).chain(answer.doubts());
    let class = if answer.missing_groups.is_empty() { "warning" } else { "wrong" };
    html! { @for line in lines { div class={ "finding " (class) } { p { b { "Incomplete: " } (line) } } } }
}

fn amount(amount: Amount, text: fn(i64) -> String) -> String {
    match amount {
        Amount::Unknown => UNKNOWN.to_owned(),
        Amount::AtLeast(number) => format!("\u{2265} {}", text(number)),
        Amount::Exactly(number) => text(number),
    }
}

fn state(group: &Group, lag: &Lag) -> Html {
    match &*group.state {
        "" => badge("unknown", "Unknown"),
        _ if lag.causes.contains(&Cause::NoMember) => badge("warning", "No consumers"),
        state if lag.is_behind => badge("warning", state),
        "Stable" => badge("ok", "Stable"),
        state => badge("unknown", state),
    }
}
