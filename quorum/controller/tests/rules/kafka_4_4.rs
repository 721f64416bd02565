//! What the levels of `metadata.version` from Kafka 4.4 add (KIP-1276, KIP-1312).

use crate::common::{after, apply, cluster, with_random};
use flowstone_controller::{ErrorKind, create_acls, unregister_controller};
use flowstone_metadata::Image;
use flowstone_metadata::features::METADATA_VERSION;
use flowstone_metadata::records::{
    AccessControlEntryRecord, FeatureLevelRecord, RegisterControllerRecord,
};
use flowstone_types::{AclOperation, AclPattern, AclPermission, AclResource, NodeId};

fn at(feature_level: i16) -> Image {
    let mut image = cluster(&[]);
    let name = METADATA_VERSION.into();
    let level = FeatureLevelRecord { name, feature_level, ..Default::default() };
    let controller = RegisterControllerRecord { controller_id: 7, ..Default::default() };
    apply(&mut image, [level.into(), controller.into()]);
    image
}

#[test]
fn an_acl_for_a_range_of_addresses_needs_4_4_iv1() {
    let create = |level, host: &str| {
        let acl = AccessControlEntryRecord {
            resource_type: AclResource::Topic.number(),
            resource_name: "t".into(),
            pattern_type: AclPattern::Literal.number(),
            principal: "User:a".into(),
            host: host.into(),
            operation: AclOperation::Read.number(),
            permission_type: AclPermission::Deny.number(),
            ..Default::default()
        };
        let mut decision = with_random(|random| create_acls(&at(level), &[acl], random));
        decision.response.remove(0).map_err(|error| error.kind)
    };
    assert_eq!(create(31, "192.0.2.0/24"), Err(ErrorKind::UnsupportedVersion));
    assert_eq!(create(32, "192.0.2.0/24"), Ok(()));
    assert_eq!(create(32, "192.0.2.0/33"), Err(ErrorKind::InvalidRequest));
}

#[test]
fn another_controller_is_unregistered_from_4_4_iv2_on() {
    let unregister =
        |level, id, active| unregister_controller(&at(level), NodeId(id), NodeId(active));
    assert!(after(&at(33), &unregister(33, 7, 1).unwrap()).controllers.is_empty());
    assert_eq!(unregister(32, 7, 1).unwrap_err().kind, ErrorKind::UnsupportedVersion);
    assert_eq!(unregister(33, 7, 7).unwrap_err().kind, ErrorKind::InvalidRequest);
    assert_eq!(unregister(33, 8, 1).unwrap_err().kind, ErrorKind::ControllerIdNotRegistered);
}
