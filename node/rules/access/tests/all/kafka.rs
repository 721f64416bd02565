//! The same answers as Kafka's own authorizer: `golden/kafka-4.3.1.txt` is the output of `golden/Verdicts.java`.

use flowstone_access::{Authorizer, SuperUsers, denying_acl};
use flowstone_metadata::Image;
use flowstone_metadata::records::AccessControlEntryRecord;
use flowstone_types::{AclOperation as O, AclResource as R, Uuid};
use std::sync::Arc;

const NAMES: [&str; 6] = ["a", "ab", "abc", "b", "h", "*"];
const PRINCIPALS: [&str; 3] = ["User:a", "User:b", "Group:a"];
const HOSTS: [&str; 2] = ["10.0.0.1", "::1"];
const OPERATIONS: [O; 5] = [O::Read, O::Write, O::Describe, O::AlterConfigs, O::DescribeConfigs];

#[test]
fn random_acls_give_the_answers_of_kafka() {
    let mut lines = 0;
    for line in include_str!("../golden/kafka-4.3.1.txt").lines() {
        let [open, acls, want] = line.split(' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
        let super_users = SuperUsers::new(["Group:a", "User:root"]);
        let authorizer = Authorizer::new(super_users, open == "1", &image(acls));
        let mut wanted = want.chars().flat_map(|digit| {
            let digit = digit.to_digit(16).unwrap();
            (0..4).rev().map(move |bit| digit >> bit & 1 == 1)
        });
        for principal in PRINCIPALS {
            for host in HOSTS {
                let client = authorizer.client(principal, host.parse().unwrap());
                for resource in [R::Topic, R::Group] {
                    for operation in OPERATIONS {
                        let asked = format!("{principal} from {host}: {operation:?} {resource:?}");
                        for name in NAMES {
                            let verdict = client.may(operation, resource, name);
                            let wanted = wanted.next().unwrap();
                            assert_eq!(
                                verdict.allows(),
                                wanted,
                                "{asked} {name}: {verdict:?}\n{line}"
                            );
                        }
                        let any = client.may_on_any(operation, resource);
                        assert_eq!(any, wanted.next().unwrap(), "{asked}, any\n{line}");
                    }
                }
            }
        }
        assert_eq!(wanted.next(), None);
        lines += 1;
    }
    assert_eq!(lines, 150);
}

fn image(acls: &str) -> Image {
    let mut image = Image::default();
    for (id, acl) in (1..).zip(acls.split(';').filter(|acl| *acl != "-")) {
        let [resource, name, pattern, principal, host, operation, permission] =
            acl.split(',').collect::<Vec<_>>()[..]
        else {
            panic!("{acl}")
        };
        let record = AccessControlEntryRecord {
            id: Uuid(id),
            resource_type: resource.parse().unwrap(),
            resource_name: name.into(),
            pattern_type: pattern.parse().unwrap(),
            principal: principal.into(),
            host: host.into(),
            operation: operation.parse().unwrap(),
            permission_type: permission.parse().unwrap(),
            ..Default::default()
        };
        image.acls.insert(record.id, Arc::new(record));
    }
    image
}

/// The bits are Kafka's: READ 3, WRITE 4, CREATE 5, DELETE 6, ALTER 7, DESCRIBE 8, DESCRIBE_CONFIGS 10,
/// ALTER_CONFIGS 11.
#[test]
fn authorized_operations_are_bits() {
    let image = image("2,t,3,User:a,*,3,3;2,t,3,User:a,*,11,3;2,secret,3,User:a,*,2,2");
    let authorizer = Authorizer::new(SuperUsers::new(["User:root"]), false, &image);
    let operations = |user, name| {
        let client = authorizer.client(user, [127, 0, 0, 1].into());
        client.authorized_operations(R::Topic, name)
    };
    assert_eq!(operations("User:a", "t"), 1 << 3 | 1 << 8 | 1 << 10 | 1 << 11);
    assert_eq!(operations("User:a", "secret"), 0);
    assert_eq!(operations("User:b", "t"), 0);
    assert_eq!(operations("User:root", "secret"), 0b1101_1111_1000);
}

#[test]
fn the_acl_behind_a_denial_is_found() {
    let acls = "2,t,3,User:a,*,3,3;2,t,4,User:*,10.0.0.1,3,2;2,t,3,User:b,*,3,2;2,*,3,User:c,*,2,2";
    let image = image(acls);
    let found = |principal, host: &str, operation, name| {
        let client = (principal, host.parse().unwrap());
        denying_acl(&image, client, (operation, R::Topic, name)).map(|acl| acl.id.0)
    };
    assert_eq!(found("User:a", "::ffff:10.0.0.1", O::Read, "t1"), Some(2));
    assert_eq!(found("User:a", "10.0.0.2", O::Read, "t"), None, "an ACL that allows");
    assert_eq!(found("User:b", "10.0.0.2", O::Read, "t"), Some(3));
    assert_eq!(found("User:b", "10.0.0.2", O::Write, "t"), None);
    assert_eq!(found("User:c", "10.0.0.2", O::Alter, "x"), Some(4));
}

/// A client of a socket for both IP versions has an address such as `::ffff:10.0.0.1`.
#[test]
fn an_ipv4_client_of_an_ipv6_socket_has_its_ipv4_address() {
    let image = image("2,t,3,User:a,10.0.0.1,3,3");
    let authorizer = Authorizer::new(SuperUsers::default(), false, &image);
    let client = authorizer.client("User:a", "::ffff:10.0.0.1".parse().unwrap());
    assert!(client.may(O::Read, R::Topic, "t").allows());
}

/// Prefixes that start with each other, among thousands that do not.
#[test]
fn every_prefix_of_a_name_counts() {
    let mut acls: Vec<_> = (0..5000).map(|at| format!("2,orders-{at},4,User:b,*,3,3")).collect();
    acls.extend(
        ["2,o,4,User:a,*,3,3", "2,orders-12,4,User:a,*,4,3", "2,orders-123,4,User:a,*,6,3"]
            .map(Into::into),
    );
    acls.extend((0..5000).map(|at| format!("2,orders-12{at}x,4,User:a,*,5,3")));
    let authorizer = Authorizer::new(SuperUsers::default(), false, &image(&acls.join(";")));
    let client = authorizer.client("User:a", [10, 0, 0, 1].into());
    let may = |name| {
        let operations = [O::Read, O::Write, O::Delete, O::Create];
        operations.map(|operation| client.may(operation, R::Topic, name).allows())
    };
    assert_eq!(may("n"), [false, false, false, false]);
    assert_eq!(may("orders-1"), [true, false, false, false]);
    assert_eq!(may("orders-12"), [true, true, false, false]);
    assert_eq!(may("orders-1234"), [true, true, true, false]);
    assert_eq!(may("orders-1234x"), [true, true, true, true]);
    assert_eq!(may("orders-1299999x"), [true, true, false, false]);
}

#[test]
fn prefixes_may_differ_within_a_character() {
    let acls = "2,zä,4,User:a,*,3,3;2,z,4,User:a,*,4,3;2,zää,4,User:a,*,6,3";
    let authorizer = Authorizer::new(SuperUsers::default(), false, &image(acls));
    let client = authorizer.client("User:a", [10, 0, 0, 1].into());
    let may =
        |name| [O::Read, O::Write, O::Delete].map(|it| client.may(it, R::Topic, name).allows());
    assert_eq!(may("zö"), [false, true, false]);
    assert_eq!(may("zäö"), [true, true, false]);
    assert_eq!(may("zäää"), [true, true, true]);
}
