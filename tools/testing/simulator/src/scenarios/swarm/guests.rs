//! Users with ALLOW and DENY rules, on a listener of their own. All other clients are super users.

use std::time::Duration;

use flowstone_client::{Acl, Error, Network, check};
use flowstone_runtime::sim::Control;
use flowstone_wire::messages::DeleteAclsRequest;
use flowstone_wire::messages::delete_acls_request::DeleteAclsFilter;
use flowstone_wire::{ErrorCode, string};

use super::history::Step;
use super::run::Run;
use super::site::Site;
use crate::client::fetch_request;
use crate::network::Simulated;
use crate::scenarios::cluster::Member;

const PORT: u16 = 9094;
/// May read each topic by its name, until that is revoked.
pub const READER: &str = "alice";
/// May read all topics, but for the prefixes of the run's topics.
pub const OUTSIDER: &str = "bob";
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
const DENY: i8 = 2;
const ALLOW: i8 = 3;

/// The node with an authorizer, and a broker with the users' listener.
pub fn admitting(control: &Control, member: &Member) -> Member {
    let member = member.configured(
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
         super.users=User:ANONYMOUS\n",
    );
    if !member.is_broker() {
        return member;
    }
    let address = member.address(control);
    let controller = member.is_controller().then(|| format!(",CONTROLLER://{}:9093", address.ip()));
    let controller = controller.unwrap_or_default();
    member.configured(&format!(
        "listeners=PLAINTEXT://{address},GUESTS://{}:{PORT}{controller}\n\
         listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,GUESTS:SASL_PLAINTEXT\n\
         sasl.enabled.mechanisms=PLAIN\n\
         listener.name.guests.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule \
         required user_{READER}=\"secret\" user_{OUTSIDER}=\"secret\";\n",
        address.ip()
    ))
}

pub async fn grant(run: &Run) {
    let mut acls = vec![allowing(OUTSIDER, "*")];
    for topic in &run.topics {
        acls.push(allowing(READER, topic));
        acls.push(read_acl(OUTSIDER, DENY, PREFIXED, &topic[..3]));
    }
    run.insist("CreateAcls", async |client| client.create_acls(&acls).await).await;
    for topic in &run.topics {
        run.ledger.borrow_mut().refuse(topic, OUTSIDER, "a DENY rule");
    }
}

pub async fn revoke(run: &Run, step: Step) -> Option<()> {
    run.tell(format_args!("revoke the permission of {READER} on {}", step.topic));
    let acl = allowing(READER, step.topic);
    let filter = DeleteAclsFilter::default()
        .with_resource_type_filter(acl.resource_type)
        .with_resource_name_filter(Some(string(&acl.resource_name)))
        .with_pattern_type_filter(acl.pattern_type)
        .with_principal_filter(Some(string(&acl.principal)))
        .with_host_filter(None)
        .with_operation(acl.operation)
        .with_permission_type(acl.permission);
    let request = DeleteAclsRequest::default().with_filters(vec![filter]);
    let removed = run.insist("DeleteAcls", async |client| {
        let it = client.call_any(|_| request.clone()).await?;
        check(|| "ACLs".to_owned(), it.filter_results[0].error_code, None)?;
        Ok(it.filter_results[0].matching_acls.len())
    });
    // Otherwise this site did not have the permission, and the operator has changed nothing.
    (removed.await > 0).then(|| run.ledger.borrow_mut().refuse(step.topic, READER, "a revocation"))
}

/// Lets each user try to read a topic, or a copy of it.
pub async fn judge(run: &Run, topic: &'static str, copy: &str) {
    for user in [READER, OUTSIDER].into_iter().filter(|_| run.has("guests")) {
        if run
            .insist("a login", async |_| may_read(run.site(), run.any_broker(), user, copy).await)
            .await
        {
            run.judge(|ledger| ledger.judge_reader(topic, user, copy));
        }
    }
}

/// Whether a broker lets a user read a topic.
pub async fn may_read(site: &Site, broker: i32, user: &str, topic: &str) -> Result<bool, Error> {
    let host = site.address(broker).ip();
    let connection = Simulated.connect(&format!("{host}:{PORT}"), Duration::from_secs(2)).await?;
    let password = format!("\0{user}\0secret").into_bytes();
    let login = connection.authenticate("PLAIN", password, async |_| Ok(None)).await;
    login.map_err(|error| Error::Invalid(format!("{error:?}")))?;
    let response = connection.call_in(11, &fetch_request(topic, 0, 0)).await?;
    let code = response.responses[0].partitions[0].error_code;
    Ok(code != ErrorCode::TopicAuthorizationFailed as i16)
}

pub fn allowing(user: &str, topic: &str) -> Acl {
    read_acl(user, ALLOW, LITERAL, topic)
}

fn read_acl(user: &str, permission: i8, pattern_type: i8, name: &str) -> Acl {
    let topic = 2;
    let read = 3;
    Acl {
        resource_type: topic,
        resource_name: name.to_owned(),
        pattern_type,
        principal: format!("User:{user}"),
        host: "*".to_owned(),
        operation: read,
        permission,
    }
}
