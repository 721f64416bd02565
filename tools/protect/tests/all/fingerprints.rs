use flowstone_protect::{Fingerprint, Keys};

use crate::common::{TOPIC, keys, parse};

const RULE: &str =
    "key.file=f; r.topics=orders; r.format=json; r.keep=id, c; r.mask=c.email; r.key=token";

fn with(change: &str, keys: &Keys) -> Fingerprint {
    parse(&format!("{RULE}; {change}")).unwrap().fingerprint(TOPIC, keys)
}

fn stored() -> String {
    with("version=0", &keys()).after("").unwrap()
}

#[test]
fn the_stored_text_does_not_change() {
    assert_eq!(stored(), "rule1:0:c03157a6:59d6ee.eeb69d:23c50a.539102");
    assert!(with("version=9", &keys()).after("rule2:").is_err());
}

#[test]
fn a_rule_that_shows_more_needs_a_higher_version() {
    let changes = [
        "r.topics=other",
        "r.keep=*",
        "r.keep=id, c, card",
        "r.mask=",
        "r.mask=c.email:last4",
        "r.key=keep",
        "r.key-format=json",
        "r.headers=user",
    ];
    let changes = changes.map(|change| (change, keys())).into_iter();
    for (change, keys) in changes.chain([("r.key=token", Keys::generate())]) {
        let why = with(change, &keys).after(&stored()).unwrap_err();
        assert!(why.contains("protect.version = 1"), "{change}: {why}");
        assert!(with(&format!("{change}; version=1"), &keys).after(&stored()).is_ok(), "{change}");
    }
}

#[test]
fn a_rule_that_hides_more_is_taken_and_shuts_out_the_old_file() {
    for change in ["r.keep=c", "r.encrypt=c.name"] {
        let new = with(change, &keys()).after(&stored()).unwrap();
        assert!(with("version=0", &keys()).after(&new).is_err(), "{change}");
    }
    let mut rotated = keys();
    rotated.rotate();
    for change in ["r.keep=c,id", "r.on-error=drop", "r.encrypt=notes"] {
        assert_eq!(with(change, &rotated).after(&stored()), Ok(stored()), "{change}");
    }
}

#[test]
fn a_version_never_goes_back() {
    let second = with("version=2", &keys()).after(&stored()).unwrap();
    assert_eq!(with("version=0", &keys()).after(&second).as_ref(), Ok(&second));
    assert!(with("version=2; r.keep=*", &keys()).after(&second).is_err());
}

#[test]
fn processes_agree_on_rules_and_keys_and_not_on_places() {
    let digest =
        |change: &str, keys: &Keys| parse(&format!("{RULE}; {change}")).unwrap().digest(keys);
    let own = digest("key.file=f", &keys());
    assert_eq!(own, digest("key.file=g; r.keep=c,id; schema.registry.url=u", &keys()));
    assert_ne!(own, digest("r.encrypt=notes", &keys()));
    assert_ne!(own, digest("key.file=f", &Keys::generate()));
}

#[test]
fn a_protected_path_that_shows_more_needs_a_higher_version() {
    for (keep, mask, added, is_taken) in [
        ("*.email", "contacts", "contacts.name", false),
        ("*.b.c.email", "a.*.*", "*.b.c", false),
        ("id", "card", "prices.*", false),
        ("*.email", "contacts, contacts.name", "contacts.phone", true),
        ("*", "contacts", "*.email", true),
    ] {
        let old = format!("r.keep={keep}; r.mask={mask}");
        let new = with(&format!("{old}, {added}"), &keys());
        assert_eq!(new.after(&with(&old, &keys()).to_string()).is_ok(), is_taken, "{added}");
    }
}

#[test]
fn only_other_paths_change_a_recorded_rule() {
    for (change, would_change) in [
        ("version=1", false),
        ("r.mask=c.email:optional", false),
        ("r.mask=c.email, c.crad", true),
        ("r.mask=", false),
        ("r.mask=c.emial; version=1", true),
    ] {
        assert_eq!(with(change, &keys()).would_change(&stored()), would_change, "{change}");
    }
    assert!(with("version=0", &keys()).would_change(""));
}

#[test]
fn the_stored_text_tells_whether_keys_are_tokens() {
    let long = format!("r.keep={}", Vec::from_iter((0..50).map(|it| it.to_string())).join(","));
    for (change, expected) in [
        ("r.key=token", true),
        ("r.key-format=json", true),
        ("r.key=keep", false),
        ("r.key=keep; r.keep=; r.token=id", false),
        (&long, true),
    ] {
        let text = with(change, &keys()).to_string();
        assert_eq!(Fingerprint::may_have_token_keys(&text), expected, "{change}");
    }
    assert!(!Fingerprint::may_have_token_keys(""));
}
