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

use std::time::Duration;

use maud::{DOCTYPE, Html, html};

use super::Site;
use super::history::History;
use crate::client::{Cluster, Topic};
use crate::commands::mirror;
use crate::commands::produce::now_ms;
use crate::decode::{Decoder, RegistrySettings};
use crate::failure::{Failure, check};
use crate::http::{Request, Response};
use crate::output::{inert, time_text};

/// The overview loads itself again after so many seconds.
const REFRESH_SECONDS: u32 = 15;
/// A page asks for no further schema once it has waited for the registry for this long.
const REGISTRY_TIME_MAX: Duration = Duration::from_secs(5);

/// What a page is made from.
struct View<'a> {
    /// The user's client. It has the metadata of all topics that the user may describe.
    cluster: Cluster,
    /// The brokers that answer. The others are not asked again.
    serving: Vec<i32>,
    history: &'a History,
    mirrors: Option<&'a mirror::Status>,
    registry: &'a RegistrySettings,
    /// Whether each user has a Kafka login. The credentials of the registry are still those of the console.
    has_users: bool,
    request: &'a Request,
}

impl<'a> View<'a> {
    /// A value of the query, or the empty text.
    fn asked(&self, key: &str) -> &'a str {
        self.request.query.get(key).map_or("", String::as_str)
    }

    /// Each page fetches its own schemas.
    fn decoder(&self, topic: &str) -> Decoder {
        Decoder::new(self.registry.clone(), topic, REGISTRY_TIME_MAX)
    }

    fn topic(&self, name: &str) -> Result<Topic, Failure> {
        let found = self.cluster.topics().get(name).cloned();
        let code = flowstone_wire::ErrorCode::UnknownTopicOrPartition as i16;
        found.ok_or_else(|| {
            check(|| format!("topic {name}"), code, None).expect_err("an error code")
        })
    }
}

/// The style sheet.
pub fn style() -> Response {
    Response { status: "200 OK", kind: "text/css", body: include_str!("style.css").to_owned() }
}

/// The page with this name. A failure is a page too.
pub(super) fn respond(
    name: &str,
    request: &Request,
    connected: Result<(Cluster, Vec<i32>), Failure>,
    site: &Site<'_>,
) -> Response {
    type Page = fn(&mut View<'_>) -> Result<Html, Failure>;
    let (section, page): (&str, Page) = match name {
        "" => ("Overview", overview::page),
        "topics" => ("Topics", topics::list),
        "topic" => ("Topics", topics::one),
        "records" => ("Topics", records::page),
        "search" => ("Topics", search::page),
        "clients" => ("Topics", clients::page),
        "configs" => ("Topics", configs::of_topic),
        "topic-schemas" => ("Topics", schemas::of_topic),
        "schemas" => ("Schemas", schemas::list),
        "subject" => ("Schemas", schemas::one),
        "broker" => ("Overview", configs::of_broker),
        "moves" => ("Moves", moves::page),
        "groups" => ("Groups", groups::list),
        "group" => ("Groups", groups::one),
        "mirrors" => ("Mirrors", mirrors::page),
        _ => return Response::text("404 Not Found", "There is no such page."),
    };
    let id = connected.as_ref().ok().and_then(|(cluster, _)| cluster.id.clone());
    let made = connected.and_then(|(cluster, serving)| {
        let Site { history, mirrors, registry, access, .. } = site;
        let has_users = !access.has_own_login();
        page(&mut View {
            cluster,
            serving,
            history,
            mirrors: mirrors.as_ref(),
            registry,
            has_users,
            request,
        })
    });
    let status = match &made {
        Ok(_) => "200 OK",
        Err(Failure::Refused { .. } | Failure::RegistryRefused { .. } | Failure::Usage(_)) => {
            "400 Bad Request"
        }
        Err(_) => "502 Bad Gateway",
    };
    let content = made.unwrap_or_else(|failure| parts::failure(&failure));
    let time = time_text(now_ms()).unwrap_or_default();
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                @if name.is_empty() { meta http-equiv="refresh" content=(REFRESH_SECONDS); }
                title { (section) " - Flowstone" }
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
    Response { status, kind: "text/html", body: inert(&page.into_string()) }
}
