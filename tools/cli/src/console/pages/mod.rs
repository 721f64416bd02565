//! The pages. maud escapes the markup in every value, and `inert` the invisible characters of the whole page, so names and records stay text.

mod chart;
mod clients;
mod configs;
mod field;
mod groups;
mod mirrors;
mod moves;
mod overview;
mod parts;
mod records;
mod schemas;
mod search;
mod times;
mod topics;
mod traffic;
mod view;

use std::time::Duration;

use flowstone_wire::ErrorCode;
use maud::{DOCTYPE, Html, html};

use super::Site;
use crate::client::Cluster;
use crate::commands::produce::now_ms;
use crate::failure::Failure;
use crate::http::{Answer, Request, StatusCode};
use crate::output::{inert, time_text};
use view::View;

/// The overview and the moves load themselves again after so many seconds.
const REFRESH_SECONDS: u32 = 15;
/// A page asks for no further schema once it has waited for the registry for this long.
const REGISTRY_TIME_MAX: Duration = Duration::from_secs(5);
/// The status of a page that lacks an answer of the cluster.
const INCOMPLETE: StatusCode = StatusCode::BAD_GATEWAY;

/// The style sheet.
pub fn style() -> Answer {
    Answer::new(StatusCode::OK, "text/css; charset=utf-8", include_str!("style.css"))
}

/// The page with this name. A failure is a page too.
pub(super) fn respond(
    name: &str,
    request: &Request,
    connected: Result<(Cluster, Vec<i32>), Failure>,
    site: &Site<'_>,
) -> Answer {
    type Page = fn(&mut View<'_>) -> Result<Html, Failure>;
    // The title of a page ends with the subject in its query.
    let (section, title, page): (&str, &str, Page) = match name {
        "" => ("Overview", "Overview", overview::page),
        "topics" => ("Topics", "Topics", topics::list),
        "topic" => ("Topics", "Topic", topics::one),
        "records" => ("Topics", "Records of", records::page),
        "search" => ("Topics", "Search in", search::page),
        "clients" => ("Topics", "Clients of", clients::page),
        "configs" => ("Topics", "Configs of", configs::of_topic),
        "topic-schemas" => ("Topics", "Schemas of", schemas::of_topic),
        "schemas" => ("Schemas", "Schemas", schemas::list),
        "subject" => ("Schemas", "Subject", schemas::one),
        "broker" => ("Overview", "Broker", configs::of_broker),
        "moves" => ("Moves", "Moves", moves::page),
        "groups" => ("Groups", "Groups", groups::list),
        "group" => ("Groups", "Group", groups::one),
        "mirrors" => ("Mirrors", "Mirrors", mirrors::page),
        _ => return Answer::text(StatusCode::NOT_FOUND, "There is no such page."),
    };
    let subject = ["name", "topic", "id"].into_iter().find_map(|key| request.query.get(key));
    let id = connected.as_ref().ok().and_then(|(cluster, _)| cluster.id.clone());
    let made = connected.and_then(|(cluster, serving)| {
        let mut view = View::new(cluster, serving, site, request)?;
        let content = page(&mut view)?;
        Ok((view.status, content))
    });
    let (status, content) = made.unwrap_or_else(|it| failed(&it, site.brokers.are_known()));
    let time = time_text(now_ms()).unwrap_or_default();
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                @if ["", "moves"].contains(&name) { meta http-equiv="refresh" content=(REFRESH_SECONDS); }
                title { (title) @if let Some(subject) = subject { " " (subject) } " - Flowstone" }
                link rel="icon" href="data:,";
                link rel="stylesheet" href="style.css";
            }
            body {
                header {
                    b { "Flowstone" }
                    nav {
                        @for (title, link) in [("Overview", "./"), ("Topics", "topics"), ("Groups", "groups"), ("Schemas", "schemas"), ("Moves", "moves"), ("Mirrors", "mirrors")] {
                            a href=(link) aria-current=[(title == section).then_some("page")] { (title) }
                        }
                    }
                    span {
                        @if let Some(id) = id { "Cluster " code { (id) } " at " }
                        (time.get(11..19).unwrap_or_default()) " UTC"
                    }
                }
                main { (content) }
            }
        }
    };
    Answer::new(status, "text/html; charset=utf-8", inert(&page.into_string()))
}

/// The status and the text for a failure. Once the brokers are known, the advice to give another address would mislead.
fn failed(failure: &Failure, are_brokers_known: bool) -> (StatusCode, Html) {
    let is_refusal = matches!(
        failure,
        Failure::Refused { .. } | Failure::RegistryRefused { .. } | Failure::Usage(_)
    );
    let is_unavailable = failure.may_pass() && !failure.is(ErrorCode::UnknownTopicOrPartition);
    let status = if is_refusal && !is_unavailable { StatusCode::BAD_REQUEST } else { INCOMPLETE };
    let text = match failure {
        Failure::Unreachable { address, cause } if are_brokers_known => format!(
            "{address} cannot be reached: {cause}\nStart the brokers that are down, or check the network. Then load the page again."
        ),
        other => other.to_string(),
    };
    (status, parts::failure(&text))
}
