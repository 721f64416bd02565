//! The rows of a plan, for each part of a topic.

use flowstone_plan::{
    Access, Acls, Effect, Log, Resource, Rule, TopicState, differences, needs_consent,
};

/// Rules such as `+anna:read -*:all +@staff:read`. The last one is for a group.
fn access(text: &str) -> Access {
    let rule = |word: &str| {
        let (user, operation) = word[1..].split_once(':').unwrap();
        let names = ["all", "read", "write", "create", "delete", "alter", "describe"];
        Rule {
            permission: if word.starts_with('+') { 3 } else { 2 },
            principal: match user.strip_prefix('@') {
                Some(group) => format!("Group:{group}"),
                None => format!("User:{user}"),
            },
            operation: 2 + names.iter().position(|it| *it == operation).unwrap() as i8,
            host: "*".to_owned(),
        }
    };
    text.split_whitespace().map(rule).collect()
}

fn with_log(log: Log) -> TopicState {
    TopicState { logs: [(0, log)].into(), ..TopicState::default() }
}

fn effects(before: &TopicState, after: &TopicState) -> Vec<(Effect, Option<i64>)> {
    differences("t", before, after).iter().map(|row| (row.effect, row.offsets)).collect()
}

#[test]
fn each_offset_that_is_lost_or_revived_is_counted_once() {
    let check = |after: TopicState, expected: &[(Effect, i64)]| {
        let expected: Vec<_> = expected.iter().map(|it| (it.0, Some(it.1))).collect();
        assert_eq!(effects(&with_log(Log::new(10, 100)), &after), expected, "{after:?}");
    };
    check(with_log(Log::new(10, 100)), &[]);
    check(with_log(Log::new(10, 120)), &[]);
    check(with_log(Log::new(60, 90)), &[(Effect::Loses, 50), (Effect::Loses, 10)]);
    check(with_log(Log::new(500, 500)), &[(Effect::Loses, 90)]);
    check(with_log(Log::new(0, 100)), &[(Effect::Revives, 10)]);
    check(with_log(Log::new(0, 4)), &[(Effect::Revives, 4), (Effect::Loses, 90)]);
    check(TopicState::default(), &[(Effect::Loses, 90)]);
}

#[test]
fn compaction_loses_records_and_can_revive_keys() {
    let policy = |name: &str, end| TopicState {
        configs: [("cleanup.policy".to_owned(), name.to_owned())].into(),
        ..with_log(Log::new(0, end))
    };
    assert_eq!(effects(&policy("delete", 5), &policy("compact", 5)), [(Effect::Loses, None)]);
    assert_eq!(effects(&policy("delete", 0), &policy("compact", 0)), [(Effect::Changes, None)]);
    let thinned = with_log(Log { lacks_keys_from: Some(2), ..Log::new(0, 5) });
    assert_eq!(effects(&with_log(Log::new(0, 5)), &thinned), [(Effect::Revives, None)]);
}

#[test]
fn only_a_new_right_exposes() {
    for (before, after, exposes) in [
        ("", "+anna:read", true),
        ("+anna:read", "+anna:all", true),
        ("+anna:read", "+*:read", true),
        ("+*:read -anna:all", "+*:read", true),
        ("+anna:all -*:read", "+anna:all -bob:read", true),
        ("+@staff:read -bob:read", "+@staff:read", true),
        ("+@staff:read -@guests:read", "+@staff:read", true),
        ("+anna:read -@guests:read", "+anna:read", true),
        ("+@staff:read -flowstone-nobody:read", "+@staff:read", false),
        ("+anna:read", "", false),
        ("+*:all", "+anna:read", false),
        ("+anna:write", "+anna:describe", false),
        ("-anna:read", "+anna:read -anna:all", false),
        ("+bob:read -anna:read", "+bob:read", false),
        ("+anna:read -anna:write", "+anna:read", false),
    ] {
        let [old, new] =
            [before, after].map(|it| TopicState { access: access(it), ..TopicState::default() });
        assert_eq!(needs_consent(&differences("t", &old, &new)), exposes, "{before} to {after}");
    }
}

#[test]
fn a_group_may_go_back_but_must_keep_an_offset() {
    let at = |offset: Option<i64>| TopicState {
        offsets: offset.map(|it| (("sink".to_owned(), 0), it)).into_iter().collect(),
        ..TopicState::default()
    };
    assert_eq!(effects(&at(Some(7)), &at(Some(5))), [(Effect::Changes, None)]);
    assert_eq!(effects(&at(Some(7)), &at(None)), [(Effect::Loses, None)]);
}

#[test]
fn a_copy_refuses_whom_its_original_refuses() {
    for (original, copy, is_open, added) in [
        ("+*:read -anna:read", "+*:read", false, "-anna:read"),
        ("+*:read -anna:read", "+*:read", true, "-anna:read"),
        ("+*:read -anna:read", "+*:read -anna:all", false, ""),
        ("+bob:all", "", false, ""),
        ("+bob:all", "", true, "+bob:all"),
        ("+bob:all -anna:read", "", true, "+bob:all -anna:read"),
    ] {
        let original = access(original);
        let mut copy = access(copy);
        let rules = original.for_copy(&copy, is_open);
        assert_eq!(rules, Vec::from_iter(access(added).0));
        copy.0.extend(rules);
        let [old, new] = [original, copy]
            .map(|it| TopicState { access: it.in_cluster(is_open), ..TopicState::default() });
        assert!(!needs_consent(&differences("t", &old, &new)), "{old:?} {new:?}");
    }
}

#[test]
fn the_acls_of_other_resources_have_rows() {
    // Each is the name of a group, or a prefix with `*`, and its rules.
    let acls = |all: &[(&str, &str)]| -> Acls {
        let of_group = |(name, rules): &(&str, &str)| {
            let pattern_type = if name.ends_with('*') { 4 } else { 3 };
            let name = name.trim_end_matches('*').to_owned();
            let resource = Resource { resource_type: 3, pattern_type, name };
            access(rules).0.into_iter().map(move |rule| (resource.clone(), rule))
        };
        all.iter().flat_map(of_group).collect()
    };
    let anna = ("pay", "+anna:read");
    let prefix = ("p*", "+anna:read");
    for (before, after, is_open, exposed) in [
        (&[][..], &[anna][..], false, Some("Group pay")),
        (&[], &[anna], true, None),
        (&[prefix], &[prefix, anna], false, None),
        (&[anna], &[prefix], false, Some("Group p (prefix)")),
        (&[anna], &[], false, None),
        (&[anna], &[], true, Some("Group pay")),
        (&[prefix, anna], &[prefix], true, None),
    ] {
        let rows = acls(before).differences(&acls(after), is_open, |_| true);
        let found = rows.iter().find(|row| row.needs_consent).map(|row| &*row.topic);
        assert_eq!(found, exposed, "{before:?} to {after:?}");
    }
}
