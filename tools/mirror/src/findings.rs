//! What the surveys of a flow have found, besides the topics that they return. Pure.

use flowstone_wire::Uuid;

use crate::schemas::OtherRegistry;
use crate::selection::LeftOut;

#[derive(Default, Debug)]
pub(crate) struct Findings {
    unused_rules: Vec<String>,
    left_out: Vec<LeftOut>,
    /// The selected topics of the target that the last survey has not found following. A return may change that.
    pub awaited: Vec<String>,
    /// The names of the last survey's topics in the source.
    pub selected: Vec<String>,
    pub other_registry: Option<OtherRegistry>,
    schemas: Option<SchemasWriter>,
}

/// `mode = copy`: who has written the target's `_schemas`.
#[derive(Clone, Copy, Debug)]
struct SchemasWriter {
    topic_id: Uuid,
    is_this_flow: bool,
}

impl Findings {
    /// For a flow whose field rules have these entries in `topics`.
    pub fn new(rule_entries: Vec<String>) -> Self {
        Self { unused_rules: rule_entries, ..Self::default() }
    }

    /// The entries of the field rules' `topics` that have never matched a selected topic.
    pub fn unused_rules(&self) -> &[String] {
        &self.unused_rules
    }

    /// An entry that has matched once is not misspelt, so the deletion of its topic stops no other topic.
    pub fn see_unused_rules(&mut self, unused: &[String]) {
        self.unused_rules.retain(|entry| unused.contains(entry));
    }

    /// What the last survey has left out.
    pub fn left_out(&self) -> &[LeftOut] {
        &self.left_out
    }

    /// Returns what the survey before did not leave out.
    pub fn see_left_out(&mut self, all: Vec<LeftOut>) -> Vec<LeftOut> {
        let new = all.iter().filter(|it| !self.left_out.contains(it)).cloned().collect();
        self.left_out = all;
        new
    }

    /// Whether this flow has written the `_schemas` with this id. `None` until that is known.
    pub fn has_written_schemas(&self, topic_id: Uuid) -> Option<bool> {
        self.schemas.filter(|it| it.topic_id == topic_id).map(|it| it.is_this_flow)
    }

    pub const fn see_schemas(&mut self, topic_id: Uuid, is_this_flow: bool) {
        self.schemas = Some(SchemasWriter { topic_id, is_this_flow });
    }
}
