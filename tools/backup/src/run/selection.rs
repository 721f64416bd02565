//! Which topics are backed up. Each entry of a list matches a topic, or the operator is told that it does not.

use std::collections::BTreeMap;
use std::str::FromStr;

use flowstone_client::Topic;
use flowstone_client::mirror::SCHEMAS;
use flowstone_types::valid_topic_name;
use flowstone_wire::ErrorCode;
use regex::Regex;
use regex_syntax::hir::{Class, Hir, HirKind};

use super::survey::Codes;
use crate::Manifest;

/// A name, or a regular expression for whole names.
#[derive(Clone, Debug)]
pub struct TopicPattern {
    text: String,
    regex: Regex,
}

impl FromStr for TopicPattern {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if !fits_names(&regex_syntax::parse(text).map_err(|why| why.to_string())?) {
            return Err("no topic name can match it. Names have only ASCII letters, digits, `.`, `_` and `-`. Separate entries by commas, without quotes or comments".to_owned());
        }
        let regex = Regex::new(&format!("^(?:{text})$")).map_err(|why| why.to_string())?;
        Ok(Self { text: text.to_owned(), regex })
    }
}

/// Whether each alternative of an expression can match with the characters of topic names alone.
fn fits_names(hir: &Hir) -> bool {
    let is_legal = |byte: &u8| byte.is_ascii_alphanumeric() || b"._-".contains(byte);
    let mut legal = (0..=u8::MAX).filter(is_legal);
    match hir.kind() {
        HirKind::Empty | HirKind::Look(_) => true,
        HirKind::Literal(literal) => literal.0.iter().all(is_legal),
        HirKind::Class(Class::Unicode(class)) => legal
            .any(|byte| class.iter().any(|it| (it.start()..=it.end()).contains(&char::from(byte)))),
        HirKind::Class(Class::Bytes(class)) => {
            legal.any(|byte| class.iter().any(|it| (it.start()..=it.end()).contains(&byte)))
        }
        HirKind::Repetition(repetition) => repetition.min == 0 || fits_names(&repetition.sub),
        HirKind::Capture(capture) => fits_names(&capture.sub),
        HirKind::Concat(parts) | HirKind::Alternation(parts) => parts.iter().all(fits_names),
    }
}

/// The lists of topics.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// Only these topics. Without any, all but the internal topics.
    pub topics: Vec<TopicPattern>,
    /// Not these topics.
    pub exclude: Vec<TopicPattern>,
    /// Topics whose application deletes the records that it has processed, so that missed records are no failure.
    pub purged: Vec<TopicPattern>,
}

/// An entry without effect, or an empty backup.
#[derive(PartialEq, Eq)]
pub(super) struct Remark {
    pub(super) text: String,
    /// Whether the backup lacks something that was asked for.
    pub(super) is_failure: bool,
}

fn matches(patterns: &[TopicPattern], topic: &str) -> bool {
    patterns.iter().any(|pattern| pattern.regex.is_match(topic))
}

impl Selection {
    pub(super) fn is_chosen(&self, topic: &str) -> bool {
        self.is_included(topic) && !matches(&self.exclude, topic)
    }

    fn is_included(&self, topic: &str) -> bool {
        self.topics.is_empty() || matches(&self.topics, topic)
    }

    /// Kafka Streams purges its repartition topics.
    pub(super) fn is_purged(&self, topic: &str) -> bool {
        topic.ends_with("-repartition") || matches(&self.purged, topic)
    }

    /// The plain names in `topics` that the cluster does not list.
    pub(super) fn unlisted_names(&self, listed: &BTreeMap<String, Topic>) -> Vec<String> {
        let texts = self.topics.iter().map(|pattern| &pattern.text);
        texts.filter(|it| valid_topic_name(it) && !listed.contains_key(*it)).cloned().collect()
    }

    /// `codes` are the cluster's answers for [`Self::unlisted_names`]. A deleted topic that the backup has is no failure,
    /// and neither is a cluster that `is_empty` for certain.
    pub(super) fn remarks(
        &self,
        listed: &BTreeMap<String, Topic>,
        manifest: &Manifest,
        codes: &Codes,
        is_empty: bool,
    ) -> Vec<Remark> {
        let kept = || manifest.topics.values().map(|topic| &topic.name);
        let mut remarks = Vec::new();
        for TopicPattern { text, regex } in self.topics.iter().filter(|it| !it.text.is_empty()) {
            let found: Vec<&Topic> =
                listed.values().filter(|it| regex.is_match(&it.name)).collect();
            if found.iter().any(|it| !it.internal && self.is_chosen(&it.name)) {
                continue;
            }
            let why = if found.iter().any(|it| !it.internal) {
                ", except those of --exclude"
            } else if !found.is_empty() {
                ", except internal topics, which are not backed up"
            } else if codes.get(text) == Some(&(ErrorCode::TopicAuthorizationFailed as i16)) {
                ": the user lacks DESCRIBE on a topic of this name (TOPIC_AUTHORIZATION_FAILED). The backup needs READ and DESCRIBE_CONFIGS on the topic"
            } else {
                ""
            };
            let is_failure = valid_topic_name(text)
                && self.is_chosen(text)
                && !kept().any(|it| regex.is_match(it));
            remarks.push(Remark {
                text: format!("no topic matches `{text}` of --topics{why}"),
                is_failure,
            });
        }
        for TopicPattern { text, regex } in self.exclude.iter().filter(|it| !it.text.is_empty()) {
            if !listed.keys().chain(kept()).any(|name| regex.is_match(name)) {
                remarks.push(Remark {
                    text: format!("no topic matches `{text}` of --exclude"),
                    is_failure: false,
                });
            }
        }
        if listed.contains_key(SCHEMAS)
            && !self.is_included(SCHEMAS)
            && !matches(&self.exclude, SCHEMAS)
        {
            let text =
                format!("--topics leaves out {SCHEMAS}, which has the schemas of the records");
            remarks.push(Remark { text, is_failure: false });
        }
        if !kept().any(|name| self.is_included(name)) && !remarks.iter().any(|it| it.is_failure) {
            let text = if is_empty {
                "the cluster has no topics"
            } else {
                "no topic is backed up. Check --topics, --exclude and the user's permissions"
            };
            remarks.push(Remark { text: text.to_owned(), is_failure: !is_empty });
        }
        remarks
    }
}
