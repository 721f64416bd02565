use std::collections::BTreeSet;

use flowstone_backup::restore::{Authorizer, Options};
use flowstone_backup::{Acl, GroupOffset, Manifest, Topic};
use flowstone_client::at_once;
use flowstone_plan::{Difference, TopicState, differences};

use crate::common::{FIRST, Memory, see};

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

/// The rows that need consent, such as `payroll User:anna`.
fn asked(rows: &[Difference]) -> Vec<String> {
    let principal =
        |row: &Difference| row.subject.to_string().split(' ').nth(2).unwrap().to_owned();
    let rows = rows.iter().filter(|row| row.needs_consent);
    rows.map(|row| format!("{} {}", row.topic, principal(row))).collect()
}

#[test]
fn an_acl_that_may_have_been_revoked_is_a_new_right() {
    let manifest = Manifest { acls: acls("+anna:payroll"), ..Manifest::default() };
    let topic =
        Topic { name: "payroll".to_owned(), acls: manifest.acls.clone(), ..Topic::default() };
    for (present, is_open, no_acls, exposed) in [
        ("", false, false, &["payroll User:anna"][..]),
        ("+bob:*", true, false, &["payroll User:anna"]),
        ("+anna:payroll", false, false, &[]),
        ("+anna:pay*", false, false, &[]),
        ("", false, true, &[]),
        ("", true, false, &["payroll User:anna"]),
        ("", true, true, &["payroll User:*"]),
    ] {
        let authorizer =
            Authorizer { acls: acls(present), is_open: Some(is_open), is_source: true };
        let options = Options { no_acls, ..Options::default() };
        let restored = authorizer.restored((&manifest, &options), (&topic, "payroll"), false);
        let [before, after] = [restored.original, restored.after]
            .map(|access| TopicState { access, ..TopicState::default() });
        assert_eq!(asked(&differences("payroll", &before, &after)), exposed, "{present} {is_open}");
    }
}

#[test]
fn each_acl_of_all_acls_is_in_the_plan() {
    let of_group = acls("+bob:billing").into_iter().map(|it| Acl { resource_type: 3, ..it });
    let mut manifest = Manifest { acls: of_group.collect(), ..Manifest::default() };
    manifest.acls.extend(acls("+anna:old +anna:new +anna:gone +eve:future*"));
    let rows = |is_source| {
        let authorizer = Authorizer { acls: acls(""), is_open: Some(false), is_source };
        authorizer.all_acls(&manifest, &["old"].into(), &["new"].into())
    };
    let exposed = [
        "old User:anna",
        "Topic gone User:anna",
        "Topic future (prefix) User:eve",
        "Group billing User:bob",
    ];
    assert_eq!(asked(&rows(true)), exposed);
    assert_eq!((rows(false).len(), asked(&rows(false)).len()), (4, 0));
}

#[test]
fn a_deleted_topic_keeps_the_patterns_that_protected_it() {
    for (before, after, is_open, new) in [
        ("+anna:pay*", "", true, "+anna:payroll"),
        ("+eve:* -eve:pay*", "+eve:*", false, "-eve:payroll"),
    ] {
        let mut writer = Memory::default().writer().unwrap();
        let topic =
            |id: &str| Topic { name: "payroll".to_owned(), id: id.to_owned(), ..Topic::default() };
        let generation = writer.see_topics(vec![topic("first")], 0)[0];
        writer.see_acls(acls(before));
        // Another topic with its name ends it.
        writer.see_topics(vec![topic("second")], 1);
        writer.see_acls(acls(after));
        writer.see_acls(acls(after));
        let manifest = writer.manifest();
        let authorizer = Authorizer { acls: acls(after), is_open: Some(is_open), is_source: true };
        let ended = (&manifest.topics[&generation], "payroll");
        let restored = authorizer.restored((manifest, &Options::default()), ended, false);
        assert_eq!(restored.new, acls(new), "{before}");
    }
}

#[test]
fn with_all_acls_a_topic_has_its_patterns_before_its_records() {
    for (backup, new) in [
        ("+anna:pay* +bob:tax*", "+anna:pay*"),
        ("+anna:pay* -anna:payments -anna:tax", "+anna:pay* -anna:payments"),
    ] {
        let manifest = Manifest { acls: acls(backup), ..Manifest::default() };
        let topic = Topic { name: "payroll".to_owned(), ..Topic::default() };
        let authorizer = Authorizer { is_open: Some(true), ..Authorizer::default() };
        let options = Options { all_acls: true, ..Options::default() };
        let restored = authorizer.restored((&manifest, &options), (&topic, "payroll"), false);
        assert_eq!(restored.new, acls(new), "{backup}");
    }
}

#[test]
fn a_topic_that_only_a_pattern_protects_needs_an_authorizer_in_another_cluster() {
    for (backup, is_source, is_needed) in [
        ("+anna:pay*", false, true),
        ("+anna:pay*", true, false),
        ("+anna:tax*", false, false),
        ("+*:*", false, false),
        ("+*:* -eve:pay*", false, true),
        ("+*:* -eve:pay*", true, false),
    ] {
        let manifest = Manifest { acls: acls(backup), ..Manifest::default() };
        let topic = Topic { name: "payroll".to_owned(), ..Topic::default() };
        let found = Authorizer::is_needed(&manifest, (&topic, "payroll"), is_source);
        assert_eq!(found, is_needed, "{backup} {is_source}");
    }
}

#[test]
fn a_generation_keeps_its_groups_and_acls_if_the_source_goes_back_in_time() {
    let at = |offset| GroupOffset { offset, metadata: String::new(), seen: 0 };
    for is_restarted in [false, true] {
        let store = Memory::default();
        let mut writer = store.writer().unwrap();
        see(&mut writer, "a", 0);
        writer.see_acls(acls("+anna:orders -eve:ord*"));
        writer.see_group_offset(FIRST, "g", at(20));
        if is_restarted {
            at_once(writer.commit(0)).unwrap();
            writer = store.writer().unwrap();
        } else {
            writer.confirm(&[1]);
        }
        writer.see_acls(acls("+fired:orders"));
        writer.see_group_offset(FIRST, "g", at(50));
        writer.diverge(1, 1);
        let ended = &writer.manifest().topics[&1];
        assert_eq!((&ended.acls, ended.groups["g"][&0].offset), (&acls("+anna:orders"), 20));
        assert_eq!(ended.last_patterns, Some(acls("-eve:ord*")));
    }
}
