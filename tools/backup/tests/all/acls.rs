use std::collections::BTreeSet;

use flowstone_backup::restore::{Authorizer, Options};
use flowstone_backup::{Acl, Manifest, Topic};

/// ACLs for reading, such as `+anna:payroll -bob:pay*`.
fn acls(text: &str) -> BTreeSet<Acl> {
    let acl = |word: &str| {
        let (user, resource) = word[1..].split_once(':').unwrap();
        let prefix = resource.strip_suffix('*').filter(|it| !it.is_empty());
        Acl {
            resource_type: 2,
            resource_name: prefix.unwrap_or(resource).to_owned(),
            pattern_type: if prefix.is_some() { 4 } else { 3 },
            principal: format!("User:{user}"),
            host: "*".to_owned(),
            operation: 3,
            permission: if word.starts_with('+') { 3 } else { 2 },
        }
    };
    text.split_whitespace().map(acl).collect()
}

#[test]
fn a_restored_topic_refuses_whom_its_original_refuses() {
    let both = "+anna:payroll +bob:payroll";
    // The backup's ACLs, the cluster's ACLs, what is true of the cluster, and the new ACLs.
    for (backup, present, cluster, new) in [
        ("+eve:* -eve:pay*", "+eve:* -eve:pay*", "source original", "-eve:copy"),
        ("+eve:* -eve:pay*", "+eve:*", "other", "-eve:copy"),
        ("+eve:*", "+eve:* -eve:payroll", "source original", "-eve:copy"),
        ("-eve:*", "-eve:*", "source original", ""),
        (both, "+anna:payroll", "source original", "+anna:copy"),
        (both, "", "source original", ""),
        (both, "+anna:payroll", "source", "+anna:copy"),
        (both, "", "source", "+anna:copy +bob:copy"),
        (both, "+anna:payroll", "other", "+anna:copy +bob:copy"),
        ("+anna:pay*", "+anna:pay*", "source original", ""),
        ("+anna:pay*", "+anna:pay*", "source original open", "+anna:copy"),
    ] {
        let manifest = Manifest { acls: acls(backup), ..Manifest::default() };
        let own = manifest.acls.iter().filter(|it| it.resource_name == "payroll").cloned();
        let topic = Topic { name: "payroll".to_owned(), acls: own.collect(), ..Topic::default() };
        let authorizer = Authorizer {
            acls: acls(present),
            is_open: Some(cluster.contains("open")),
            is_source: cluster.contains("source"),
        };
        let has_original = cluster.contains("original");
        let restored =
            authorizer.restored((&manifest, &Options::default()), (&topic, "copy"), has_original);
        assert_eq!(restored.new, acls(new), "{backup} / {present} / {cluster}");
    }
}
