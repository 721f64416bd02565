//! What a mirror topic records about itself in `flowstone.mirror.source`. Pure.
//!
//! The value is `CLUSTER/TOPIC`, then the stage of an unfinished command, then a JSON object with the other fields.
//! Brokers only compare it with the text in each write. So every change of it fences the processes that have not seen it.

use std::collections::BTreeSet;
use std::fmt;

use flowstone_client::mirror::{MirrorState, REGISTRY_OWNER, state_of};
use flowstone_client::{Configs, Topic};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::acl_steps::RuleId;
use crate::topic_configs::VALIDATION;

/// The beginning of a restored topic's mark, which `flowstone backup restore` writes.
pub const FROM_BACKUP: &str = "backup:";
/// A part of that mark if the topic has got the ACLs that its original had.
pub const WITH_ACLS: &str = ":acls";
/// In that mark, the name of the original follows this, if the topic has another name.
pub const RENAMED_FROM: &str = ":renamed=";
/// Kafka's limit for the value of a config, less some room for the origin and the stage.
const BYTES_MAX: usize = 32_500;
const STAGES: [(Stage, &str); 4] = [
    (Stage::Closing, "/closing"),
    (Stage::Fenced, "/fenced"),
    (Stage::Saving, "/saving"),
    (Stage::Filling, "/filling"),
];

/// Why a topic takes neither producers nor the mirror's writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stage {
    /// `promote` reads its final end offsets.
    Closing,
    /// `promote` has handed its producers over to the topic that the mark names.
    Fenced,
    /// `return` compares it, or copies it into its fork topic.
    Saving,
    /// `return` has created it again, and fills it.
    Filling,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Mark {
    /// The ids of the other cluster and of the topic there.
    #[serde(skip)]
    pub origin: String,
    #[serde(skip)]
    pub stage: Option<Stage>,
    /// The number of the latest promotion that the topic knows of. Of two promoted topics, the higher one is in use.
    pub promotion: u32,
    /// The alias of the source when the topic began to follow, or at that promotion. A site that is rebuilt has new ids, but the same alias.
    pub alias: String,
    /// For each partition: the offset at which the source's records end, and the offset after the promotion's control
    /// records. Empty if they are not recorded. While a fork is saved: the offsets from which its keys get their tokens.
    pub offsets: Vec<(i64, i64)>,
    /// The topic's own configs at its promotion, or at its return. They show which configs were changed since.
    pub base_configs: Option<Configs>,
    /// Its ACLs at its promotion. `None` if they could not be read.
    pub promoted_acls: Option<BTreeSet<RuleId>>,
    /// When the topic returned, its source's configs would have deleted records that it keeps.
    #[serde(alias = "owner_unknown")]
    pub keeps_more: bool,
    /// The topic is in the first site: its producers return to it after a failover.
    #[serde(rename = "original")]
    pub is_original: bool,
    /// From its return to its next promotion: the mark that a restore had given the topic.
    pub backup: String,
    /// Only 0.3.0 sets it: the digests of the topic's ALLOWs that its promoted copy had lost, or `*` for all.
    pub revoked: BTreeSet<String>,
    /// Its promotion has left the source in use.
    #[serde(rename = "drill")]
    pub is_drill: bool,
    /// A field rule may have changed records between the two topics.
    #[serde(rename = "protected")]
    pub is_protected: bool,
    /// The fingerprint of the field rule that the topic was written with. It outlasts promotions and returns.
    pub rule: String,
    /// During a return: the topic shares no records with the promoted topic.
    #[serde(rename = "unrelated")]
    pub is_unrelated: bool,
    /// While a fork is saved: the topic's own values of the configs that are overridden meanwhile.
    pub configs: Option<Configs>,
    /// While a fork is saved: whether the topic is compacted.
    #[serde(rename = "compacted")]
    pub is_compacted: bool,
    /// While it is filled: a forced promotion gives it all its former records, so the return cannot continue.
    #[serde(rename = "given_up")]
    pub is_given_up: bool,
}

impl Mark {
    /// The configs that have the state and the mark.
    pub const KEYS: &[&str] = &[MirrorState::KEY, MirrorState::SOURCE_KEY];

    /// The state and the mark of a topic with these configs.
    pub fn of(configs: &Configs) -> (MirrorState, Self) {
        let (state, text) = state_of(configs);
        let mark = Self::parse(text);
        (state, Self { stage: mark.stage.filter(|_| !state.is_writable()), ..mark })
    }

    /// Whether the topic with these configs is a mirror topic that no command has closed.
    pub fn follows(configs: &Configs) -> bool {
        matches!(Self::of(configs), (MirrorState::Following, Self { stage: None, .. }))
    }

    /// Whether a command has left the topic with these configs at this stage, also if an operator has made it writable since.
    pub fn was_at(configs: &Configs, stage: Stage) -> bool {
        Self::parse(state_of(configs).1).stage == Some(stage)
    }

    fn parse(text: &str) -> Self {
        let (name, fields) = text.split_at(text.find(" {").unwrap_or(text.len()));
        let stored: Self = serde_json::from_str(fields).unwrap_or_default();
        let staged = STAGES.iter().find_map(|(stage, end)| Some((name.strip_suffix(end)?, *stage)));
        let offsets = stored.offsets.iter().map(|(at, count)| (*at.max(&0), *count.max(&0)));
        Self {
            origin: staged.map_or(name, |it| it.0).to_owned(),
            stage: staged.map(|it| it.1),
            promotion: stored.promotion.min(1 << 31),
            offsets: offsets.map(|(at, count)| (at, at.saturating_add(count))).collect(),
            ..stored
        }
    }

    /// The id of the other cluster. The origin of a restored topic is a backup, and names no cluster.
    pub fn cluster(&self) -> Option<&str> {
        self.origin.split_once('/').map(|(cluster, _)| cluster)
    }

    /// The name of the topic whose records a restore has written under another name.
    pub fn renamed_from(&self) -> Option<&str> {
        let (_, rest) = self.origin.strip_prefix(FROM_BACKUP)?.split_once(RENAMED_FROM)?;
        rest.split(':').next()
    }

    /// Whether this is the other topic.
    pub fn names(&self, topic: &Topic) -> bool {
        self.origin.ends_with(&format!("/{}", topic.id))
    }

    /// The offset at which a partition was promoted. A partition that was added later shares no records.
    pub fn promoted_at(&self, index: i32) -> Option<i64> {
        (!self.offsets.is_empty()).then(|| self.offsets.get(index as usize).map_or(0, |it| it.0))
    }

    /// The offset of this topic's next record for a copy that ends at `end`. The control records of a promotion may have expired.
    pub fn next_record(&self, index: i32, end: i64) -> i64 {
        let control = self.offsets.get(index as usize).filter(|it| (it.0..it.1).contains(&end));
        control.map_or(end, |it| it.1)
    }

    pub fn at(&self, stage: Stage) -> Self {
        Self { stage: Some(stage), ..self.clone() }
    }

    /// The same without what only a return needs.
    pub fn after_return(&self) -> Self {
        Self {
            stage: None,
            offsets: Vec::new(),
            configs: None,
            is_compacted: false,
            is_unrelated: false,
            is_given_up: false,
            ..self.clone()
        }
    }

    /// The configs of a topic with this mark and this state.
    pub fn with_state(&self, state: MirrorState) -> Configs {
        Configs::from([
            (MirrorState::KEY.to_owned(), state.name().to_owned()),
            (MirrorState::SOURCE_KEY.to_owned(), self.to_string()),
        ])
    }
}

impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let stage = STAGES.iter().find(|(stage, _)| Some(*stage) == self.stage);
        write!(f, "{}{}", self.origin, stage.map_or("", |it| it.1))?;
        let offsets = self.offsets.iter().map(|(at, next)| (*at, (next - at).max(0))).collect();
        let mut stored = json!(Self { offsets, ..self.clone() });
        let defaults = json!(Self::default());
        let fits = stored.to_string().len() < BYTES_MAX;
        let fields = stored.as_object_mut().expect("a mark is an object");
        fields.retain(|key, value| *value != defaults[key] && (fits || key != "offsets"));
        if fields.is_empty() { Ok(()) } else { write!(f, " {stored}") }
    }
}

/// Whether a field rule may have changed or dropped records of the mirror topic with these own configs.
pub fn has_passed_field_rule(own: &Configs) -> bool {
    let (_, mark) = Mark::of(own);
    mark.is_protected || !mark.rule.is_empty()
}

/// The mark that a restore had given the mirror topic with these own configs, if the topic has returned since.
pub fn restore_before_return(own: &Configs) -> Option<String> {
    Some(Mark::of(own).1.backup).filter(|it| !it.is_empty())
}

/// The value of [`Mark::base_configs`] for a topic with these own configs. Some configs are never copied, and may be long.
pub fn base_of(mut own: Configs) -> Configs {
    let stays = |key: &str| key.starts_with("flowstone.") || key.ends_with(".throttled.replicas");
    own.retain(|key, _| key == REGISTRY_OWNER || VALIDATION.contains(&&**key) || !stays(key));
    own
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_without_a_promotion_keep_their_text() {
        for text in ["", "c/t", "c/t/saving", "c/t/filling", "backup 7", r#"c/t {"rule":"r"}"#] {
            assert_eq!(Mark::parse(text).to_string(), text);
        }
        let mark = Mark::parse("c/t/filling");
        assert_eq!(
            (&*mark.origin, mark.stage, mark.promoted_at(0)),
            ("c/t", Some(Stage::Filling), None)
        );
    }

    #[test]
    fn a_promotion_is_read_as_it_was_written() {
        let mark = Mark::parse(
            r#"c/t/fenced {"promotion":2,"alias":"a {","offsets":[[50,1],[0,0]],"keeps_more":true,"promoted_acls":["0a"],"base_configs":{"k":"v"},"unrelated":true,"configs":{}}"#,
        );
        assert_eq!(
            (mark.promotion, mark.keeps_more, &*mark.offsets),
            (2, true, &[(50, 51), (0, 0)][..])
        );
        assert_eq!([0, 2].map(|index| mark.promoted_at(index)), [Some(50), Some(0)]);
        assert_eq!(mark.promoted_acls, Some(["0a".to_owned().into()].into()));
        assert_eq!(mark.base_configs, Some([("k".to_owned(), "v".to_owned())].into()));
        assert_eq!(Mark::parse(&mark.to_string()), mark);
        let wide = Mark { offsets: vec![(1 << 40, 1 << 40); 5000], ..mark.clone() };
        assert_eq!(Mark::parse(&wide.to_string()), Mark { offsets: Vec::new(), ..mark });
    }

    /// Each write has the text of the mark, so reading and writing a mark must not change that text.
    #[test]
    fn the_marks_of_0_2_0_keep_their_text() {
        for text in [
            r#"c/t {"alias":"a","offsets":[[5,1]],"promotion":1,"protected":true,"rule":"r"}"#,
            r#"c/t/fenced {"original":true}"#,
            r#"c/t {"promoted_acls":["-ff","0a"],"promotion":1}"#,
            r#"c/t/closing {"original":true,"promotion":1}"#,
            r#"c/t/saving {"configs":{},"original":true,"promotion":1}"#,
            r#"c/t/filling {"compacted":true,"configs":{"retention.ms":"1"},"offsets":[[5,1]],"promotion":2}"#,
        ] {
            assert_eq!(Mark::parse(text).to_string(), text);
        }
        // Only this field has another name. A return that continues writes the mark again.
        let renamed = Mark::parse(r#"c/t {"owner_unknown":true,"promotion":1}"#);
        assert_eq!(renamed.to_string(), r#"c/t {"keeps_more":true,"promotion":1}"#);
    }

    #[test]
    fn the_marks_of_0_2_0_and_0_3_0_open_whole() {
        let mark = Mark::parse(
            r#"c/t/saving {"promotion":2,"alias":"a","offsets":[[5,1]],"original":true,"owner_unknown":true,"protected":true,"rule":"r","revoked":["0a"],"unrelated":true,"configs":{"retention.ms":"1"},"compacted":true,"gaps":["g"],"stale_keys":["k"],"given_up":true}"#,
        );
        let expected = Mark {
            origin: "c/t".to_owned(),
            stage: Some(Stage::Saving),
            promotion: 2,
            alias: "a".to_owned(),
            offsets: vec![(5, 6)],
            base_configs: None,
            promoted_acls: None,
            keeps_more: true,
            is_original: true,
            is_drill: false,
            backup: String::new(),
            revoked: ["0a".to_owned()].into(),
            is_protected: true,
            rule: "r".to_owned(),
            is_unrelated: true,
            configs: Some([("retention.ms".to_owned(), "1".to_owned())].into()),
            is_compacted: true,
            is_given_up: true,
        };
        assert_eq!([&mark, &Mark::parse(&mark.to_string())], [&expected; 2]);
    }
}
