//! What a rule lets leave in clear, in a form that the target stores beside the copy.
//!
//! A process with an older file, or with another key file, finds there that it must not write. The fingerprint has a short
//! hash for each path, so that a rule which only hides more is told from one that shows more.

use std::collections::BTreeSet;
use std::fmt;

use flowstone_tls::{hex, sha256};

use crate::paths::{Action, Path};
use crate::{Keys, Rule, Rules};

/// The version of the text.
const PREFIX: &str = "rule1";
/// Each write to a mirror topic has the fingerprint. A rule with more paths has one hash for all of them.
const HASHES_MAX: usize = 48;
/// What is hashed for `key = token`, with a `key-format` and without one.
const TOKENS_IN_KEY: &str = "tokens in key";
const TOKEN_OF_KEY: &str = "token of key";

/// The protection of one topic. Its text is empty if the topic has no rule.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Fingerprint {
    /// `protect.version`.
    version: u32,
    rule: Option<Hashes>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Hashes {
    /// Of the token key. It is empty if the rule needs no keys.
    keys: String,
    /// Of what leaves in clear. A later rule may have fewer.
    shown: BTreeSet<String>,
    /// Of the exceptions within that, and of the form of tokenised keys. A later rule may have more.
    hidden: BTreeSet<String>,
}

impl Rules {
    /// The protection of a topic of the source.
    pub fn fingerprint(&self, topic: &str, keys: &Keys) -> Fingerprint {
        let rule = self.for_topic(topic).map(|rule| Hashes::of(rule, keys));
        Fingerprint { version: self.version, rule }
    }

    /// Equal for processes that protect all topics alike. Paths of files and addresses of the registry may differ.
    pub fn digest(&self, keys: &Keys) -> String {
        hex(&sha256([&*self.canonical, &keys.token_id()].concat().as_bytes()))
    }
}

impl Hashes {
    fn of(rule: &Rule, keys: &Keys) -> Self {
        let of_path = |kind: &str, names: &[Option<String>]| {
            let names = names.iter().map(|name| name.as_deref().unwrap_or_default());
            hash(&[kind].into_iter().chain(names).collect::<Vec<_>>().join("\0"))
        };
        let mut shown = BTreeSet::new();
        let mut hidden = BTreeSet::new();
        let shows = |path: &&Path| matches!(path.action, Action::Keep | Action::MaskButLastFour);
        for path in &rule.paths {
            let is_kept = path.action == Action::Keep;
            if shows(&path) {
                shown.insert(of_path(if is_kept { "keep" } else { "last4" }, &path.names));
            }
            let mut others = rule.paths.iter().filter(shows).filter(|it| it.names != path.names);
            if !is_kept && others.any(|other| other.overlaps(path)) {
                hidden.insert(of_path("hide", &path.names));
            }
            for inner in rule.paths.iter().filter(|it| it.opens(path)) {
                let both = [&path.names[..], &inner.names[..path.names.len()]].concat();
                shown.insert(of_path("open", &both));
            }
            // The names that a `*` matches leave, also if their values do not.
            let keeps = |it: &Path| it.action == Action::Keep && path.names.starts_with(&it.names);
            if let Some(last) = path.names.iter().rposition(Option::is_none)
                && !rule.paths.iter().any(keeps)
            {
                shown.insert(of_path("names", &path.names[..=last]));
            }
        }
        shown.extend(rule.headers.iter().map(|name| hash(&format!("header\0{name}"))));
        shown.extend((rule.key == Action::Keep).then(|| hash("key")));
        let tokens = if rule.key_format.is_some() { TOKENS_IN_KEY } else { TOKEN_OF_KEY };
        hidden.extend((rule.key == Action::Token).then(|| hash(tokens)));
        if shown.len() + hidden.len() > HASHES_MAX {
            let all: String = shown.into_iter().chain(hidden).collect();
            shown = [hash(&all)].into();
            hidden = BTreeSet::new();
        }
        let keys = if rule.needs_keys() { keys.token_id() } else { String::new() };
        Self { keys, shown, hidden }
    }
}

impl Fingerprint {
    /// Whether this process may write to a copy with the `stored` text, and would record other paths there.
    pub fn would_change(&self, stored: &str) -> bool {
        let is_recorded = parse(stored)
            .zip(self.rule.as_ref())
            .is_some_and(|((_, old), new)| old.shown == new.shown && old.hidden == new.hidden);
        !is_recorded && self.after(stored).is_ok()
    }

    /// Whether a copy with the `stored` text may have tokens as keys. The text of a long rule does not tell.
    pub fn may_have_token_keys(stored: &str) -> bool {
        parse(stored).is_some_and(|(_, Hashes { keys, shown, hidden })| {
            let may_be_long = !keys.is_empty() && shown.len() == 1 && hidden.is_empty();
            let has_clear_keys = shown.contains(&hash("key"));
            [TOKENS_IN_KEY, TOKEN_OF_KEY].iter().any(|it| hidden.contains(&hash(it)))
                || (may_be_long && !has_clear_keys)
        })
    }

    /// The text that a copy gets when this process writes to it. `stored` is its text so far. The error says why this process
    /// must not write, and follows the name of the copy.
    pub fn after(&self, stored: &str) -> Result<String, String> {
        if stored.is_empty() {
            return Ok(self.to_string());
        }
        let (version, old) = parse(stored).ok_or("was written by a newer version of Flowstone")?;
        let change = match &self.rule {
            _ if self.version > version => return Ok(self.to_string()),
            None => "with a field rule, and this file has no rule for it",
            Some(new) if !old.keys.is_empty() && !new.keys.is_empty() && old.keys != new.keys => {
                "with another key file"
            }
            Some(new)
                if !new.shown.is_subset(&old.shown) || !new.hidden.is_superset(&old.hidden) =>
            {
                "with a field rule that lets other fields, keys or headers leave"
            }
            Some(new) => {
                let keys = if new.keys.is_empty() { old.keys } else { new.keys.clone() };
                return Ok(Self { version, rule: Some(Hashes { keys, ..new.clone() }) }.to_string());
            }
        };
        Err(format!(
            "was written {change}. Give this process the current files. If the change is intended, set protect.version = {} in this flow",
            u64::from(version) + 1
        ))
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(Hashes { keys, shown, hidden }) = &self.rule else { return Ok(()) };
        let [shown, hidden] =
            [shown, hidden].map(|all| all.iter().map(String::as_str).collect::<Vec<_>>().join("."));
        write!(f, "{PREFIX}:{}:{keys}:{shown}:{hidden}", self.version)
    }
}

fn hash(text: &str) -> String {
    hex(&sha256(text.as_bytes())[..3])
}

fn parse(text: &str) -> Option<(u32, Hashes)> {
    let [PREFIX, version, keys, shown, hidden] = text.split(':').collect::<Vec<_>>()[..] else {
        return None;
    };
    let [shown, hidden] =
        [shown, hidden].map(|all| all.split_terminator('.').map(str::to_owned).collect());
    Some((version.parse().ok()?, Hashes { keys: keys.to_owned(), shown, hidden }))
}
