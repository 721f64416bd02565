//! Who uses a topic, and who may: its groups, its users and its ACLs.

use flowstone_types::AclResource;
use flowstone_wire::ErrorCode;
use maud::{Html, html};

use super::parts::{failure, rows};
use super::{View, groups, topics};
use crate::commands::{acls, who};
use crate::failure::Failure;

/// The page. Each part needs other permissions, and fails by itself.
pub fn page(view: &mut View<'_>) -> Result<Html, Failure> {
    let topic = view.topic(view.required("name", "Name")?)?;
    let groups = groups::of_topic(view, &topic.name);
    let (users, missing) = who::users(&mut view.cluster, &topic, false);
    let acls = match acls::all(&mut view.cluster) {
        Ok(mut all) => {
            all.retain(|it| it.resource == AclResource::Topic.number() && it.covers(&topic.name));
            rows(&acls::table(&all), "No ACL applies to this topic.")
        }
        Err(why) if why.is(ErrorCode::SecurityDisabled) => {
            html! { p.note { "The cluster has no authorizer with ACLs." } }
        }
        Err(why) => failure(&why),
    };
    Ok(html! {
        (topics::title(&topic, "clients"))
        h2 { "Groups" }
        (groups)
        h2 { "Users" }
        @if let Some(why) = &missing { (failure(why)) }
        @for id in who::absent(&view.cluster, &topic) { p.note { "Broker " (id) " does not run, so its users are missing." } }
        (rows(&users, "No producer or consumer is known."))
        h2 { "ACLs" }
        (acls)
    })
}
