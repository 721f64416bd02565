//! The subjects of the schema registry, their versions, and the topics that use them.
//!
//! The registry knows only the console's credentials. So a user with an own login sees only the subjects of the topics that the
//! user may describe.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use flowstone_client::TopicConfigs;
use flowstone_config::{SubjectNameStrategy, Value};
use maud::{Html, html};

use super::parts::{
    UNKNOWN, badge, count, counted, failure, filter, is_filtered_in, known, link, marked,
    nothing_found, paged, tile,
};
use super::{REGISTRY_TIME_MAX, View, topics};
use crate::client::{block_on, split_context};
use crate::failure::Failure;
use crate::schemas::{Difference, Line, Setting, Subjects, Verdict, Version, found};

const PARTS: [&str; 2] = ["key", "value"];
const WHOLE_VALUES: &str = "flowstone.value.validation";
/// The most versions, topics or other subjects that the page of a subject lists.
const LISTED_MAX: usize = 20;
/// The most bytes of a schema or a difference that are shown.
const TEXT_BYTES_MAX: usize = 256 << 10;
const BASIS: &str = "This rests on the names of the subjects and on the topics' validation configs. No record was read.";

/// How a topic validates its keys or its values.
struct Validation {
    strategy: SubjectNameStrategy,
    /// What is checked, in words.
    checks: &'static str,
}

impl Validation {
    /// `None` if it does not.
    fn of(configs: &TopicConfigs, part: &str) -> Option<Self> {
        let config = |key: &str| configs.effective.get(key).map_or("", |it| it.trim());
        let checks_ids =
            config(&format!("confluent.{part}.schema.validation")).eq_ignore_ascii_case("true");
        let checks = match (if part == "value" { config(WHOLE_VALUES) } else { "" }, checks_ids) {
            ("refuse", _) => "refuses invalid values",
            ("report", true) => "refuses other ids, and reports invalid values",
            ("report", false) => "reports invalid values",
            (_, true) => "refuses other ids",
            (_, false) => return None,
        };
        let strategy =
            SubjectNameStrategy::parse(config(&format!("confluent.{part}.subject.name.strategy")));
        Some(Self { strategy: strategy.unwrap_or(SubjectNameStrategy::Topic), checks })
    }

    /// Whether the topic takes the schemas of this subject. The name of a record has no hyphen.
    fn accepts(&self, topic: &str, part: &str, subject: &str) -> bool {
        let rest = subject.strip_prefix(topic).and_then(|it| it.strip_prefix('-'));
        match self.strategy {
            SubjectNameStrategy::Topic => rest == Some(part),
            SubjectNameStrategy::TopicRecord => {
                rest.is_some_and(|it| !it.contains('-') && !PARTS.contains(&it))
            }
            SubjectNameStrategy::Record => !subject.contains(['-', ':', '/']),
        }
    }
}

/// The topic after which a subject is named, if the user may describe that topic. The rest of the name is a part, or a record.
fn named_after<'a>(view: &View<'_>, subject: &'a str) -> Option<(&'a str, &'a str)> {
    let parts = split_context(subject).1.rsplit_once('-');
    parts.filter(|(topic, _)| view.cluster.topics().contains_key(*topic))
}

/// Another name may begin like a topic by chance, so it shows a subject to nobody.
fn may_see(view: &View<'_>, subject: &str) -> bool {
    !view.has_users || named_after(view, subject).is_some_and(|(_, part)| PARTS.contains(&part))
}

fn client(view: &View<'_>) -> Result<Subjects, Failure> {
    Subjects::new(view.registry.clone(), REGISTRY_TIME_MAX)
}

fn no_registry() -> Html {
    html! { p.note { "No schema registry is set. Start the console with " code { "--schema-registry URL" } "." } }
}

fn subject_link(subject: &str, version: Option<u64>) -> String {
    let version = version.map(|it| it.to_string());
    let query = [("name", subject)].into_iter().chain(version.as_deref().map(|it| ("version", it)));
    link("subject", &query.collect::<Vec<_>>())
}

/// Asks for one version after the other, until a request fails or the page has waited too long.
fn while_in_time<T>(
    all: impl Iterator<Item = T>,
    ask: impl Fn(T) -> Result<Version, Failure>,
) -> Vec<Option<Version>> {
    let began = Instant::now();
    all.take_while(|_| began.elapsed() < REGISTRY_TIME_MAX)
        .map_while(|it| found(ask(it)).ok())
        .collect()
}

/// One page of subjects. Only those cost a request each.
fn table(view: &View<'_>, subjects: &Subjects, names: &[String]) -> Html {
    let (shown, pages) = paged(view, names);
    let latest = while_in_time(shown.iter(), |name| subjects.version(name, None));
    html! {
        @if names.is_empty() { (nothing_found(view, "subject")) } @else {
            table {
                tr { th { "Subject" } th { "Format" } th.n { "Latest version" } th.n { "Id" } th { "Named after topic" } }
                @for (at, name) in shown.iter().enumerate() {
                    @let version = latest.get(at).and_then(Option::as_ref);
                    tr {
                        td { a href=(subject_link(name, None)) { (marked(name, view.asked("filter"))) } }
                        td { (version.map_or(UNKNOWN, |it| &it.format)) }
                        td.n { (known(version, |it| it.number.to_string())) }
                        td.n { (known(version, |it| it.id.to_string())) }
                        td { @if let Some((topic, _)) = named_after(view, name) { a href=(link("topic-schemas", &[("name", topic)])) { (topic) } } }
                    }
                }
            }
        }
        (pages)
        @if view.has_users { p.note { "You see the subjects TOPIC-key and TOPIC-value of the topics that you may describe." } }
    }
}

/// All subjects.
pub fn list(view: &mut View<'_>) -> Result<Html, Failure> {
    if !view.registry.has_url() {
        return Ok(html! { div.title { h1 { "Schemas" } } (no_registry()) });
    }
    let subjects = client(view)?;
    let wanted = view.asked("filter");
    let mut names = subjects.names(false)?;
    names.retain(|it| is_filtered_in(it, wanted) && may_see(view, it));
    Ok(html! { div.title { h1 { "Schemas" } (filter(view)) } (table(view, &subjects, &names)) })
}

/// The validation of a topic, and its subjects.
pub fn of_topic(view: &mut View<'_>) -> Result<Html, Failure> {
    let topic = view.topic(view.required("name", "Name")?)?;
    let configs = block_on(view.cluster.topic_config(&topic.name)).map_err(Failure::from);
    let validations =
        PARTS.map(|part| (part, configs.as_ref().ok().and_then(|it| Validation::of(it, part))));
    let is_used = |subject: &str| {
        let accepts = |(part, it): &(&str, Option<Validation>)| {
            it.as_ref().is_some_and(|it| it.accepts(&topic.name, part, subject))
        };
        named_after(view, subject).is_some_and(|(name, _)| name == topic.name)
            || validations.iter().any(accepts)
    };
    let subjects = || -> Result<Html, Failure> {
        let subjects = client(view)?;
        let mut names = subjects.names(false)?;
        names.retain(|it| is_used(it) && may_see(view, it));
        Ok(html! { (table(view, &subjects, &names)) p.note { (BASIS) } })
    };
    Ok(html! {
        (topics::title(&topic, "topic-schemas"))
        h2 { "Validation" }
        @if let Err(why) = &configs { (failure(why)) } @else {
            table.configs {
                tr { th { "Part" } th { "Validation" } th { "Subject" } }
                @for (part, validation) in &validations {
                    tr {
                        td { (part) }
                        @if let Some(it) = validation {
                            td { (badge("ok", it.checks)) }
                            td { code { @match it.strategy {
                                SubjectNameStrategy::Topic => { (topic.name) "-" (part) }
                                SubjectNameStrategy::TopicRecord => { (topic.name) "-RECORD" }
                                SubjectNameStrategy::Record => "RECORD",
                            } } }
                        } @else { td { span.note { "none" } } td {} }
                    }
                }
            }
        }
        h2 { "Subjects" }
        @if view.registry.has_url() { (subjects().unwrap_or_else(|why| failure(&why))) } @else { (no_registry()) }
    })
}

/// One version of a subject, compared with the version before it or with the one in the query.
pub fn one(view: &mut View<'_>) -> Result<Html, Failure> {
    let name = view.asked("name");
    if name.is_empty() || !may_see(view, name) {
        return Err(Failure::Usage("There is no such subject that you may see.".to_owned()));
    }
    let subjects = client(view)?;
    let version = subjects.version(name, view.number("version", "Version")?)?;
    let numbers = found(subjects.numbers(name, false))?.unwrap_or_default();
    let at = numbers.partition_point(|it| *it < version.number);
    let other = view.number("from", "Against")?.or_else(|| numbers[..at].last().copied());
    let other = other.map(|it| subjects.version(name, Some(it))).transpose()?;
    // The list is centred on the version, so each version of a long history can be reached.
    let end = numbers.len().min((at + LISTED_MAX / 2).max(LISTED_MAX));
    let near = &numbers[end.saturating_sub(LISTED_MAX)..end];
    let near = while_in_time(near.iter().rev(), |it| subjects.version(name, Some(*it)));
    let setting = |which| known(subjects.setting(which, Some(name)).ok(), |it| it.0);
    let mut sharing = subjects.with_id(version.id, Some(name), false).unwrap_or_default();
    sharing.retain(|(subject, _)| subject != name && may_see(view, subject));
    let users = users(view, sharing.iter().map(|it| &*it.0).chain([name]).collect());
    let text = subjects.readable(&version).0;
    let (start, rest) = text.split_at(text.floor_char_boundary(TEXT_BYTES_MAX));
    Ok(html! {
        div.title {
            h1 { (name) } (badge("", &format!("version {}", version.number)))
            @if numbers.get(at) != Some(&version.number) { (badge("warning", "soft-deleted")) }
            form {
                input type="hidden" name="name" value=(name);
                label { "Version " input type="number" min="1" name="version" value=(version.number); }
                label { "against " input type="number" min="1" name="from" value=[other.as_ref().map(|it| it.number)]; }
                button { "Compare" }
            }
        }
        div.tiles.words {
            (tile("Format", &version.format, ""))
            (tile("Id", &version.id.to_string(), ""))
            (tile("Compatibility", &setting(Setting::Compatibility), ""))
            (tile("Mode", &setting(Setting::Mode), ""))
        }
        @if let Some(other) = &other {
            h2 { "Changes from version " (other.number) }
            (difference(&Difference::of(&subjects, other, &version)))
        }
        h2 { "Topics" }
        (users)
        @if !sharing.is_empty() {
            p.note {
                "Other subjects with this schema: "
                @for (subject, number) in sharing.iter().take(LISTED_MAX) { a href=(subject_link(subject, Some(*number))) { (subject) } " " }
                @if sharing.len() > LISTED_MAX { "and " (count(sharing.len() - LISTED_MAX)) " more" }
            }
        }
        h2 { "Versions" }
        table {
            tr { th { "Version" } th { "Id" } th { "Format" } th { "References" } }
            @for it in near.iter().flatten() {
                tr.chosen[it.number == version.number] {
                    td { a href=(subject_link(name, Some(it.number))) { "Version " (it.number) } }
                    td { (it.id) }
                    td { (it.format) }
                    td { @for to in &it.references { div { code { (to.name) } " in " a href=(subject_link(&to.subject, to.version)) { (to.subject) } } } }
                }
            }
        }
        @if near.len() < numbers.len() { p.note { "The subject has " (count(numbers.len())) " versions." } }
        h2 { "Schema" }
        code.schema { span { (start.trim_end().replace("\r\n", "\n")) } @if !rest.is_empty() { span.note { "and " (counted(rest.len(), "more byte")) } } }
    })
}

fn difference(difference: &Difference) -> Html {
    let mut bytes = 0;
    let lines = difference.lines.iter().map(|it| (it, it.to_string()));
    let lines: Vec<_> = lines
        .take_while(|(_, text)| {
            bytes += text.len();
            bytes <= TEXT_BYTES_MAX
        })
        .collect();
    let verdict = |it: &Verdict| {
        let state =
            it.reasons.as_ref().map_or("", |all| if all.is_empty() { "ok" } else { "warning" });
        html! { div class={ "finding " (state) } { p { (it) } @for reason in it.reasons.iter().flatten() { p { (reason) } } } }
    };
    html! {
        (verdict(&difference.backward))
        (verdict(&difference.forward))
        @if difference.lines.is_empty() { p.note { "The versions do not differ." } } @else {
            code.schema {
                @for (line, text) in &lines { @match line {
                    Line::Same(_) => span { (text) },
                    Line::Removed(_) => del.wrong { (text) },
                    Line::Added(_) => ins.ok { (text) },
                    Line::Skipped(_) => span.note { (text) },
                } }
                @if lines.len() < difference.lines.len() { span.note { "and " (counted(difference.lines.len() - lines.len(), "more line")) } }
            }
        }
    }
}

/// The topics that are named by one of these subjects, or whose validation accepts one.
fn users(view: &mut View<'_>, subjects: BTreeSet<&str>) -> Html {
    let keys = PARTS.iter().flat_map(|part| {
        ["schema.validation", "subject.name.strategy"].map(|it| format!("confluent.{part}.{it}"))
    });
    let keys: Vec<String> = keys.collect();
    let keys: Vec<&str> = keys.iter().map(String::as_str).chain([WHOLE_VALUES]).collect();
    let names: Vec<String> = view.cluster.topics().keys().cloned().collect();
    let configs = block_on(view.cluster.some_topic_configs(&names, &keys)).unwrap_or_default();
    let mut rows = BTreeMap::new();
    for (topic, part) in names.iter().flat_map(|topic| PARTS.map(|part| (&**topic, part))) {
        let Some(validation) =
            configs.get(topic).and_then(|it| Validation::of(it.as_ref().ok()?, part))
        else {
            continue;
        };
        if let Some(subject) = subjects.iter().find(|it| validation.accepts(topic, part, it)) {
            rows.insert((topic, part), (*subject, badge("ok", validation.checks)));
        }
    }
    for subject in subjects {
        if let Some((topic, rest)) = named_after(view, subject) {
            let is_listed = rows.iter().any(|((name, _), row)| (*name, row.0) == (topic, subject));
            let place = (topic, if PARTS.contains(&rest) { rest } else { "key or value" });
            if is_listed && !PARTS.contains(&rest) {
                continue;
            }
            let is_known = configs.get(place.0).is_some_and(Result::is_ok);
            rows.entry(place).or_insert_with(|| (subject, html! { span.note { (if is_known { "none for this subject" } else { UNKNOWN }) } }));
        }
    }
    html! {
        @if !rows.is_empty() {
            table {
                tr { th { "Topic" } th { "Part" } th { "Subject" } th { "Validation" } }
                @for ((topic, part), (subject, validation)) in rows.iter().take(LISTED_MAX) {
                    tr { td { a href=(link("topic-schemas", &[("name", topic)])) { (topic) } } td { (part) } td { (subject) } td { (validation) } }
                }
            }
        }
        p.note {
            @if rows.is_empty() { "No topic is known to use this schema. " }
            @if rows.len() > LISTED_MAX { "Not shown: " (counted(rows.len() - LISTED_MAX, "more row")) ". " }
            (BASIS)
        }
    }
}
