use flowstone_client::Acl;

use super::*;

const CLOSED: &str = "-flowstone-nobody:read";

fn pay(scope: Scope, history: AclHistory) -> Copying {
    Copying { source: "pay".into(), copy: "pay".into(), scope, history, ..Copying::default() }
}

/// The history of a mirror that has created these ACLs. The mirror is `User:mirror`.
fn listed(text: &str) -> AclHistory {
    let (own, copied): (Vec<_>, Vec<_>) =
        rules(text).into_iter().partition(|it| it.principal == "User:mirror");
    let [own, copied] = [own, copied].map(|all| all.iter().map(RuleId::of).collect());
    AclHistory { copied, own, ..AclHistory::default() }
}

/// ACLs of the topic `pay`, such as `+anna:read -@guests:all*`. The last one is for a group, and for a prefix.
fn acls(text: &str) -> BTreeSet<Acl> {
    let acl = |word: &str| {
        let (user, operation) = word[1..].trim_end_matches('*').split_once(':').unwrap();
        let index = ["all", "read", "write"].iter().position(|it| *it == operation).unwrap();
        let rule = Rule {
            permission: if word.starts_with('+') { 3 } else { 2 },
            principal: user
                .strip_prefix('@')
                .map_or(format!("User:{user}"), |it| format!("Group:{it}")),
            operation: 2 + index as i8,
            host: "*".to_owned(),
        };
        Acl { pattern_type: if word.ends_with('*') { 4 } else { 3 }, ..Acl::on("pay", rule) }
    };
    text.split_whitespace().map(acl).collect()
}

fn rules(text: &str) -> Vec<Rule> {
    Access::of(&acls(text), "pay").0.into_iter().collect()
}

/// The source is open. `copied` has the ACLs that the mirror has created in the target.
fn steps(
    source: &str,
    (target, is_open): (&str, Option<bool>),
    copied: &str,
    scope: Scope,
) -> AclSteps {
    let copying = pay(scope, listed(copied));
    let source = ClusterAcls::new(Some(acls(source)), Some(true));
    let steps = copying.steps(&source, &ClusterAcls::new(Some(acls(target)), is_open));
    assert!(
        copying.may_have_steps(&source) || (steps.create.is_empty() && steps.remove.is_empty())
    );
    steps
}

#[test]
fn a_copy_in_an_open_cluster_refuses_whom_its_source_refuses() {
    for (source, target, copied, create, remove) in [
        ("", "", "", "", ""),
        ("+*:all*", "", "", "", ""),
        ("+anna:read*", "", "", "+anna:read", ""),
        ("+anna:read* -bob:read*", "", "", "+anna:read", ""),
        ("+*:all* -bob:read*", "", "", "+*:all -bob:read", ""),
        ("+anna:read*", "+ops:all*", "", "", ""),
        ("+anna:read*", "+anna:read +ops:all", "+anna:read", "", ""),
        ("+shop:write", "", "", CLOSED, ""),
        ("+shop:write", "+anna:read", "+anna:read", CLOSED, "+anna:read"),
        ("+bob:read*", "+anna:read", "+anna:read", "+bob:read", "+anna:read"),
        ("", "+anna:read", "+anna:read", "", "+anna:read"),
    ] {
        let it = steps(source, (target, Some(true)), copied, Scope::All);
        assert_eq!((it.create, it.remove), (rules(create), rules(remove)), "{source} / {target}");
    }
}

fn open_cluster(text: &str) -> ClusterAcls {
    ClusterAcls::new(Some(acls(text)), Some(true))
}

#[test]
fn a_copy_without_its_source_only_loses_readers() {
    for (source, target, create, remove) in [
        ("", "", "", ""),
        ("", "+anna:read", CLOSED, "+anna:read"),
        ("", CLOSED, "", ""),
        ("+anna:read +bob:read", "+anna:read", "", ""),
        ("+*:read -bob:read*", "+*:read", "-bob:read", ""),
        ("+*:read", "+*:read -bob:read", "", ""),
    ] {
        let copying = pay(Scope::Narrowing, listed(target));
        let it = copying.steps(&open_cluster(source), &open_cluster(target));
        assert_eq!((it.create, it.remove), (rules(create), rules(remove)), "{source} / {target}");
    }
}

#[test]
fn a_topic_that_has_returned_gets_what_was_changed_since_the_promotion() {
    for (promoted, source, target, create, remove) in [
        // Each cluster keeps the ACLs that only it had.
        ("+ops:read -bob:read", "+ops:read -bob:read", "+*:read", "", ""),
        ("", "", "+late:read", "", ""),
        ("+anna:read*", "+anna:read* +anna:read", "+anna:read*", "", ""),
        ("", "+new:all +shop:write", "+ops:read", "+new:read", ""),
        ("+*:read", "+*:read -bob:read*", "+*:read", "-bob:read", ""),
        ("-bob:read", "+*:read -bob:read", "+ops:read", "+*:read -bob:read", ""),
        ("+anna:read", "", "+anna:read +ops:read", "", "+anna:read"),
        ("+anna:read", "", "+anna:all", "", "+anna:all"),
        ("+anna:read*", "", "+anna:read", "", "+anna:read"),
        ("+anna:read", "+anna:all*", "+anna:read", "", ""),
        ("+shop:write", "", "+shop:write", "", ""),
        ("+*:read -bob:read", "+*:read", "+*:read -bob:read -eve:read", "", "-bob:read"),
        ("+*:read -bob:read", "+*:read -bob:read", "+*:read -bob:all", "", ""),
    ] {
        let closed = |text| ClusterAcls::new(Some(acls(text)), Some(false));
        let at_promotion = closed(promoted).digests("pay");
        let copying = Copying { at_promotion, ..pay(Scope::Changes, AclHistory::default()) };
        let it = copying.steps(&closed(source), &closed(target));
        assert_eq!((it.create, it.remove), (rules(create), rules(remove)), "{source} / {target}");
    }
}

#[test]
fn an_acl_that_is_removed_and_added_again_flows_back() {
    let closed = |text| ClusterAcls::new(Some(acls(text)), Some(false));
    for (promoted, between, lacking) in [
        ("+anna:read +ops:read", "+ops:read", "+anna:read"),
        ("+*:read -bob:read", "+*:read", "-bob:read"),
    ] {
        let at_promotion = closed(promoted).digests("pay");
        let mut copying = Copying { at_promotion, ..pay(Scope::Changes, AclHistory::default()) };
        for _ in 0..2 {
            copying.history = copying.steps(&closed(between), &closed(between)).history;
        }
        assert_eq!(copying.steps(&closed(promoted), &closed(between)).create, rules(lacking));
        let next_failover = Copying { promotion: 2, ..copying };
        assert_eq!(next_failover.steps(&closed(promoted), &closed(between)).create, []);
    }
}

#[test]
fn a_copy_gets_no_reader_whom_0_3_0_has_marked_as_revoked() {
    let closed = |text| ClusterAcls::new(Some(acls(text)), Some(false));
    let of = |text| rules(text).iter().map(digest).collect::<BTreeSet<_>>();
    for (revoked, source, target, create) in [
        (of("+anna:read"), "+anna:read +bob:read", "", "+bob:read"),
        (of("+anna:all"), "+anna:all +bob:read", "", "+bob:read"),
        (["*".to_owned()].into(), "+anna:read -bob:read", "", "-bob:read"),
        // An operator has added it to the copy.
        (of("+anna:read"), "+anna:read", "+anna:read", ""),
    ] {
        let copying = Copying { revoked, ..pay(Scope::All, AclHistory::default()) };
        let it = copying.steps(&closed(source), &closed(target));
        assert_eq!((it.create, it.remove), (rules(create), Vec::new()), "{source}");
    }
}

#[test]
fn only_a_new_restriction_closes_an_open_topic_that_has_returned() {
    for (promoted, source, create) in [
        (Some("+anna:read"), "+anna:read +bob:read", ""),
        (Some(""), "+anna:read", "+anna:read"),
        (Some("+anna:read"), "+anna:read -bob:read", "+anna:read -bob:read"),
        (None, "+anna:read", ""),
        (None, "+*:read -bob:read", "+*:read -bob:read"),
    ] {
        let at_promotion = promoted.and_then(|it| open_cluster(it).digests("pay"));
        let copying = Copying { at_promotion, ..pay(Scope::Changes, AclHistory::default()) };
        let it = copying.steps(&open_cluster(source), &open_cluster(""));
        assert_eq!(it.create, rules(create), "{promoted:?} / {source}");
    }
}

#[test]
fn a_restored_topic_gets_each_deny_and_only_new_readers() {
    for (scope, promoted, source, target, create) in [
        (Scope::Changes, "+anna:read +ops:read", "", "+ops:read", ""),
        (Scope::Changes, "+anna:read", "", "", ""),
        (Scope::Changes, "+anna:read", "+new:read", "", "+new:read"),
        (Scope::Changes, "+*:read -bob:read", "", "+*:read", "-bob:read"),
        (Scope::Narrowing, "+*:read -bob:read", "+new:read", "+*:read", "-bob:read"),
    ] {
        let closed = |text| ClusterAcls::new(Some(acls(text)), Some(false));
        let source = format!("{promoted} {source}");
        let at_promotion = closed(promoted).digests("pay");
        let copying = Copying { is_restored: true, ..first_site(scope, at_promotion) };
        let it = copying.steps(&closed(&source), &closed(target));
        assert_eq!((it.create, it.doubtful), (rules(create), Vec::new()), "{source}");
    }
}

#[test]
fn a_restored_topic_without_acls_stays_open_unless_the_mirror_has_seen_some() {
    let source = open_cluster("+anna:read");
    for (scope, given, create, doubtful) in [
        (Scope::Changes, "", "", ""),
        (Scope::Narrowing, "", "", ""),
        (Scope::Changes, "+anna:read", "+anna:read", "+anna:read"),
        (Scope::Narrowing, "+anna:read", CLOSED, ""),
    ] {
        let given = listed(given);
        let copying =
            Copying { is_restored: true, given, ..first_site(scope, source.digests("pay")) };
        let it = copying.steps(&source, &open_cluster(""));
        assert_eq!((it.create, it.doubtful), (rules(create), rules(doubtful)), "{scope:?}");
    }
}

#[test]
fn without_a_backup_each_reader_from_before_the_promotion_is_in_doubt() {
    const ALL: &str = "+anna:read +ops:read +new:read -bob:read";
    let at_promotion = open_cluster("+anna:read +ops:read -bob:read").digests("pay");
    for (is_first_site, doubtful) in [(true, "+anna:read"), (false, "")] {
        let copying = Copying { is_first_site, ..first_site(Scope::All, at_promotion.clone()) };
        let it = copying.steps(&open_cluster(ALL), &open_cluster("+ops:all*"));
        assert_eq!((it.create, it.doubtful), (rules(ALL), rules(doubtful)));
    }
}

fn first_site(scope: Scope, at_promotion: Option<BTreeSet<RuleId>>) -> Copying {
    Copying { is_first_site: true, at_promotion, ..pay(scope, AclHistory::default()) }
}

#[test]
fn a_rebuilt_source_has_revoked_no_reader_of_the_lost_one() {
    let closed = |text| ClusterAcls::new(Some(acls(text)), Some(false));
    let from =
        |id: &str| Copying { source_id: id.into(), ..pay(Scope::All, AclHistory::default()) };
    let list = from("lost").steps(&closed("+anna:read"), &closed("")).history;
    let stored = CopiedAcls::from([("pay".to_owned(), list)]);
    for (id, remove) in [("rebuilt", ""), ("lost", "+anna:read")] {
        let copying = Copying { at_promotion: closed("").digests("pay"), ..from(id) };
        let it = copying.with_history(&stored).steps(&closed(""), &closed("+anna:read"));
        assert_eq!(it.remove, rules(remove), "{id}");
    }
}

#[test]
fn a_source_that_has_lost_its_metadata_has_revoked_no_reader() {
    let closed = |text| ClusterAcls::new(Some(acls(text)), Some(false));
    let round = |list, (directory, has_source): (&str, bool), source| {
        let copying = Copying { source_id: "id".into(), ..pay(Scope::All, AclHistory::default()) };
        let mut copying = copying.with_history(&CopiedAcls::from([("pay".to_owned(), list)]));
        copying.see_lineage(&Lineage([format!("directory {directory}")].into()), has_source);
        copying.steps(&closed(source), &closed("+anna:read"))
    };
    let list = round(AclHistory::default(), ("old", true), "+anna:read").history;
    for (now, remove) in
        [(("new", false), ""), (("old", false), "+anna:read"), (("new", true), "+anna:read")]
    {
        assert_eq!(round(list.clone(), now, "").remove, rules(remove), "{now:?}");
    }
    let after_loss = round(list, ("new", false), "").history;
    assert_eq!(round(after_loss.clone(), ("new", false), "").remove, []);
    let restored = round(after_loss, ("new", false), "+anna:read").history;
    assert_eq!(round(restored, ("new", false), "").remove, rules("+anna:read"));
}

#[test]
fn a_promoted_topic_that_has_lost_its_metadata_has_removed_no_acl_of_the_first_site() {
    const BOTH: &str = "+*:read -bob:read";
    let closed = |text| ClusterAcls::new(Some(acls(text)), Some(false));
    let at_promotion = closed(BOTH).digests("pay");
    let lineage = |directory| Lineage([format!("directory {directory}")].into());
    let mut copying = Copying {
        at_promotion,
        lineage: lineage("old"),
        ..pay(Scope::Changes, AclHistory::default())
    };
    for _ in 0..2 {
        copying.see_lineage(&lineage("new"), false);
        let it = copying.steps(&closed(""), &closed(BOTH));
        assert_eq!(it.remove, []);
        copying.history = it.history;
    }
}

#[test]
fn an_allow_that_both_clusters_have_follows_the_source() {
    let it = steps("+anna:read", ("+anna:read +ops:read", Some(false)), "", Scope::All);
    assert_eq!(it.history, listed("+anna:read"));
}

#[test]
fn a_writable_copy_loses_only_the_readers_that_the_mirror_has_created() {
    const BOTH: &str = "+anna:read +ops:read";
    let closed = |text| ClusterAcls::new(Some(acls(text)), Some(false));
    let mut copying = Copying { is_writable: true, ..pay(Scope::All, AclHistory::default()) };
    for target in ["+ops:read", BOTH] {
        copying.history = copying.steps(&closed(BOTH), &closed(target)).history;
    }
    assert_eq!(copying.steps(&closed(""), &closed(BOTH)).remove, rules("+anna:read"));
}

#[test]
fn only_a_cluster_that_is_known_to_be_closed_needs_no_acl() {
    for (is_open, scope, create) in [
        (Some(false), Scope::All, ""),
        (None, Scope::All, CLOSED),
        (Some(true), Scope::Narrowing, CLOSED),
    ] {
        assert_eq!(steps("+anna:read*", ("", is_open), "", scope).create, rules(create));
    }
}

#[test]
fn a_copy_gets_each_deny_that_may_limit_one_of_its_readers() {
    for (source, target, create) in [
        ("+@staff:read -@guests:read* -bob:read*", "", "+@staff:read -@guests:read -bob:read"),
        ("+anna:read -@guests:read* -bob:read*", "", "+anna:read -@guests:read"),
        ("-bob:all*", "+@staff:read*", "-bob:read"),
    ] {
        assert_eq!(
            steps(source, (target, Some(false)), "", Scope::All).create,
            rules(create),
            "{source}"
        );
    }
}

#[test]
fn the_mirror_keeps_its_access_to_an_open_copy_that_it_closes() {
    for (source, target, is_open, create) in [
        ("+anna:read*", "", Some(true), Some("+anna:read")),
        ("+anna:read", "", Some(true), Some("+anna:read")),
        ("+anna:read*", "", None, Some("")),
        ("+shop:write", "", Some(true), Some("")),
        ("+mirror:all*", "", Some(true), Some("")),
        ("+anna:read", "", Some(false), None),
        ("+anna:read", "+ops:all*", Some(true), None),
        ("+*:all*", "", Some(true), None),
    ] {
        let mut it = steps(source, (target, is_open), "", Scope::All);
        assert_eq!(it.closes, create.is_some(), "{source} / {target}");
        if let Some(create) = create {
            it.keep_access(&["User:mirror".to_owned()]);
            assert_eq!(it.create, [rules("+mirror:all"), rules(create)].concat(), "{source}");
        }
    }
}

#[test]
fn an_acl_is_listed_from_before_its_creation_until_after_its_removal() {
    let it = steps("+bob:read", ("+anna:read", Some(false)), "+anna:read", Scope::All);
    let lists = [listed("+anna:read +bob:read"), listed("+bob:read")];
    assert_eq!(it.histories(&listed("+anna:read")), lists.map(Some));
    assert_eq!(it.histories(&listed("+bob:read")), [None, None]);
}

#[test]
fn a_copy_follows_a_source_that_allows_more() {
    const BILLING: &str = "+*:read -billing:read";
    for (source, target, copied, create, remove) in [
        ("+*:read", BILLING, BILLING, "", "-billing:read"),
        ("+*:read -billing:all*", BILLING, BILLING, "-billing:all", ""),
        // An operator has created the DENY.
        ("+*:read", BILLING, "+*:read", "", ""),
        // No ALLOW of the source matches these.
        ("+anna:read", "+anna:read -*:write", "+anna:read -*:write", "", "-*:write"),
        ("+anna:read +shop:write", "+anna:read -shop:all", "+anna:read -shop:all", "", "-shop:all"),
        ("", CLOSED, CLOSED, "", CLOSED),
        ("+shop:write", CLOSED, CLOSED, "", ""),
        ("", "+mirror:all", "+mirror:all", "", "+mirror:all"),
        ("", "+mirror:all +ops:read", "+mirror:all", "", ""),
        ("+anna:read*", "+mirror:all", "+mirror:all", "+anna:read", ""),
    ] {
        let it = steps(source, (target, Some(true)), copied, Scope::All);
        assert_eq!((it.create, it.remove), (rules(create), rules(remove)), "{source} / {target}");
    }
}
