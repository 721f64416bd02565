//! The effective configs of a topic and of a broker.

use maud::{Html, html};

use super::parts::{UNKNOWN, badge};
use super::{View, topics};
use crate::commands::configs::{ResourceKind, describe, source};
use crate::failure::Failure;

/// The page of a topic's configs.
pub fn of_topic(view: &mut View<'_>) -> Result<Html, Failure> {
    let topic = view.topic(view.required("name", "Name")?)?;
    let table = table(view, ResourceKind::Topic, &topic.name)?;
    Ok(html! { (topics::title(&topic, "configs")) (table) })
}

/// The page of a broker.
pub fn of_broker(view: &mut View<'_>) -> Result<Html, Failure> {
    view.required("id", "Id")?;
    let id = view.broker("id", "Id")?.expect("it is not empty");
    let has_replica = |it: &crate::client::Partition| it.replicas.contains(&id);
    let held = view.cluster.topics().values().filter(|it| it.partitions.iter().any(has_replica));
    let held = held.count();
    let serves = view.serving.contains(&id);
    let table = serves.then(|| table(view, ResourceKind::Broker, &id.to_string())).transpose()?;
    Ok(html! {
        div.title { h1 { "Broker " (id) } (if serves { badge("ok", "serving") } else { badge("wrong", "not serving") }) }
        p { a href={ "topics?broker=" (id) } { "Topics with a replica on this broker: " (held) } }
        @if let Some(table) = table { h2 { "Configs" } (table) }
    })
}

/// All keys with the sources of their values. The defaults are last.
fn table(view: &mut View<'_>, kind: ResourceKind, name: &str) -> Result<Html, Failure> {
    let mut all = describe(&mut view.cluster, kind, name, None, false)?;
    all.sort_by_cached_key(|it| (it.config_source, it.name.to_string()));
    Ok(html! {
        table.configs {
            tr { th { "Key" } th { "Value" } th { "Source" } }
            @for it in &all {
                tr {
                    td { code { (&*it.name) } }
                    td { @if it.is_sensitive { span.note { "secret" } } @else { (it.value.as_deref().unwrap_or(UNKNOWN)) } }
                    td { @if source(it) == "default" { span.note { "default" } } @else { (badge("ok", source(it))) } }
                }
            }
        }
    })
}
