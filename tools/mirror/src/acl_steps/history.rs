//! What the mirror remembers about the ACLs of one copy. Pure.
//!
//! The target stores it as a sorted list of texts. The first character of a text tells its field. Only this file knows that form.

use std::collections::BTreeSet;

use flowstone_client::Lineage;
use flowstone_plan::Rule;
use serde::{Deserialize, Serialize};

use super::rule_id::RuleId;

const OWN: char = '=';
const KEPT: char = '!';
const LAPSED: char = '~';
const SOURCE: char = '@';

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(from = "BTreeSet<String>", into = "BTreeSet<String>")]
pub struct AclHistory {
    /// The ACLs that the mirror has given the copy.
    pub copied: BTreeSet<RuleId>,
    /// The ALLOWs that the mirror has given itself.
    pub own: BTreeSet<RuleId>,
    /// The ACLs that the source has lost with its metadata, and has not got back.
    pub kept: BTreeSet<RuleId>,
    /// The ACLs that the source had at a promotion, and has lacked at some time since.
    pub lapsed: BTreeSet<Lapse>,
    /// The id of the source's topic. While one topic replaces another, both ids are here.
    pub source_ids: BTreeSet<String>,
    /// The facts of the source's cluster.
    pub lineage: Lineage,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Lapse {
    /// The number of the promotion.
    pub promotion: u32,
    pub rule: RuleId,
}

impl AclHistory {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether the source has had any ACL.
    pub fn has_rules(&self) -> bool {
        !self.copied.is_empty() || !self.kept.is_empty()
    }

    pub fn has_copied(&self, rule: &Rule) -> bool {
        self.copied.contains(&RuleId::of(rule))
    }

    /// Whether it is an ALLOW that the mirror has given itself.
    pub fn is_own(&self, rule: &Rule) -> bool {
        self.own.contains(&RuleId::of(rule))
    }

    /// Whether the source has lost this rule with its metadata.
    pub fn is_kept(&self, rule: &Rule) -> bool {
        self.kept.contains(&RuleId::of(rule)) || self.kept.contains(&RuleId::reading(rule))
    }

    /// Drops all that belongs to a replaced source. The lineage stays, so that the history differs from its successor and is
    /// stored again.
    pub fn without_source(self) -> Self {
        Self { own: self.own, lineage: self.lineage, ..Self::default() }
    }

    /// All that either history has.
    pub fn union(&self, other: &Self) -> Self {
        Self {
            copied: &self.copied | &other.copied,
            own: &self.own | &other.own,
            kept: &self.kept | &other.kept,
            lapsed: &self.lapsed | &other.lapsed,
            source_ids: &self.source_ids | &other.source_ids,
            lineage: Lineage(&self.lineage.0 | &other.lineage.0),
        }
    }
}

impl Lapse {
    fn parse(text: &str) -> Option<Self> {
        let (promotion, rule) = text.split_once(' ')?;
        Some(Self { promotion: promotion.parse().ok()?, rule: RuleId::parse(rule)? })
    }
}

impl From<BTreeSet<String>> for AclHistory {
    fn from(texts: BTreeSet<String>) -> Self {
        let after = |kind: char| texts.iter().filter_map(move |it| it.strip_prefix(kind));
        Self {
            copied: texts.iter().filter_map(|it| RuleId::parse(it)).collect(),
            own: after(OWN).filter_map(RuleId::parse).collect(),
            kept: after(KEPT).filter_map(RuleId::parse).collect(),
            lapsed: after(LAPSED).filter_map(Lapse::parse).collect(),
            source_ids: after(SOURCE).map(str::to_owned).collect(),
            lineage: Lineage::among(&texts),
        }
    }
}

impl From<AclHistory> for BTreeSet<String> {
    fn from(history: AclHistory) -> Self {
        let AclHistory { copied, own, kept, lapsed, source_ids, lineage } = history;
        let mut texts = lineage.0;
        texts.extend(copied.iter().map(RuleId::to_string));
        texts.extend(own.iter().map(|rule| format!("{OWN}{rule}")));
        texts.extend(kept.iter().map(|rule| format!("{KEPT}{rule}")));
        texts.extend(lapsed.iter().map(|it| format!("{LAPSED}{} {}", it.promotion, it.rule)));
        texts.extend(source_ids.iter().map(|id| format!("{SOURCE}{id}")));
        texts
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_list_of_0_5_0_opens_whole_and_keeps_its_bytes() {
        let text = r#"["!-0c","!0d","-0a","0b","=0e","@id","directory d","reached 8","~2 -0f"]"#;
        let id = |text: &str| RuleId::parse(text).unwrap();
        let expected = AclHistory {
            copied: [id("-0a"), id("0b")].into(),
            own: [id("0e")].into(),
            kept: [id("-0c"), id("0d")].into(),
            lapsed: [Lapse { promotion: 2, rule: id("-0f") }].into(),
            source_ids: ["id".to_owned()].into(),
            lineage: Lineage(["directory d".to_owned(), "reached 8".to_owned()].into()),
        };
        assert_eq!(serde_json::from_str::<AclHistory>(text).unwrap(), expected);
        assert_eq!(json!(expected).to_string(), text);
    }

    #[test]
    fn the_id_of_a_rule_stays_the_same() {
        assert_eq!(RuleId::of(&Rule::all_for("User:anna")).to_string(), "97472e44a60bb53d");
        assert!(RuleId::of(&Rule::placeholder()).to_string().starts_with('-'));
    }
}
