//! The document that a policy sees as `input`. It is that of opa-kafka-plugin, with the claims of a token.

use crate::identity::Identity;
use crate::principal;
use flowstone_access::Question;
use flowstone_audit::constant;
use flowstone_config::SecurityProtocol;
use flowstone_wire::Api;
use serde_json::{Value, json};
use std::net::IpAddr;

/// The input for a question of this client, whose listener has this protocol.
pub fn document(client: &Identity, protocol: SecurityProtocol, question: Question<'_>) -> String {
    let (kind, name) = principal::split(&client.principal);
    let mut principal = json!({ "principalType": kind, "name": name });
    if let Some(claims) = client.claims() {
        principal["claims"] = Value::Object(claims.all().clone());
    }
    let (key, correlation) = client.asked.get();
    let header = json!({
        "clientId": client.id.as_deref(),
        "correlationId": correlation,
        "requestApiKey": key,
        "requestApiVersion": client.version,
    });
    let header_version =
        Api::from_key(key).map_or(2, |api| api.request_header_version(client.version));
    let software = client.software.borrow();
    let (software, version) =
        software.as_deref().map_or(("unknown", "unknown"), |it| (&it.name, &it.version));
    let input = json!({
        "action": {
            "operation": constant(question.operation),
            "resourcePattern": {
                "resourceType": constant(question.resource),
                "name": question.name.unwrap_or_default(),
                "patternType": if question.name.is_some() { "LITERAL" } else { "PREFIXED" },
                "unknown": false,
            },
            "resourceReferenceCount": u8::from(question.name.is_some()),
            "logIfAllowed": true,
            "logIfDenied": true,
        },
        "requestContext": {
            "clientAddress": java_address(client.address.ip()),
            "clientInformation": { "softwareName": software, "softwareVersion": version },
            "connectionId": format!("{}-{}-{}", client.listener, client.address, client.connection.0),
            // The plugin sends `name`, and its manual says `data`.
            "header": { "name": header, "data": header, "headerVersion": header_version },
            "listenerName": client.listener,
            "principal": principal,
            "securityProtocol": protocol.name(),
        },
    });
    input.to_string()
}

/// An address as Java's `InetAddress` shows it.
fn java_address(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => format!("/{address}"),
        IpAddr::V6(address) => {
            format!("/{}", address.segments().map(|segment| format!("{segment:x}")).join(":"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_access::Claims;
    use flowstone_types::{AclOperation, AclResource};

    #[test]
    fn the_input_has_the_forms_of_java_and_the_claims() {
        let mut client = Identity::new("[::1]:7".parse().unwrap(), "APPS", false);
        client.principal = "User:CN=a:\"b".into();
        client.set_claims(Claims::from_json(br#"{"groups": ["x"]}"#));
        let any = Question::any(AclOperation::IdempotentWrite, AclResource::TransactionalId);
        let input = document(&client, SecurityProtocol::SaslSsl, any);
        let input: Value = serde_json::from_str(&input).unwrap();
        let pattern = json!({"resourceType": "TRANSACTIONAL_ID", "name": "", "patternType": "PREFIXED", "unknown": false});
        assert_eq!(input["action"]["resourcePattern"], pattern);
        assert_eq!(input["action"]["operation"], "IDEMPOTENT_WRITE");
        let principal =
            json!({"principalType": "User", "name": "CN=a:\"b", "claims": {"groups": ["x"]}});
        assert_eq!(input["requestContext"]["principal"], principal);
        assert_eq!(input["requestContext"]["clientAddress"], "/0:0:0:0:0:0:0:1");
    }
}
