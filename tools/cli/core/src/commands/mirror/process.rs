//! This process, as one flow sees it: the clock, the log and the field rules.

use std::cell::RefCell;
use std::collections::BTreeSet;

use bytes::Bytes;
use flowstone_client::mirror::SCHEMAS;
use flowstone_mirror::{HEARTBEATS, Host};
use flowstone_protect::{Cause, Coverage, Fingerprint, Rule, Rules};
use flowstone_types::Timestamp;

use super::log;
use crate::client::clock;
use crate::failure::Failure;
use crate::protection::Protection;

pub struct Process {
    pub rules: Rules,
    pub protection: RefCell<Protection>,
    /// The topics whose first batch was searched for the paths of their rule. `None` unless the process copies.
    searched: RefCell<Option<BTreeSet<String>>>,
}

impl Process {
    pub fn new(rules: Rules) -> Result<Self, Failure> {
        let protection = RefCell::new(Protection::load(rules.clone())?);
        Ok(Self { rules, protection, searched: RefCell::new(None) })
    }

    /// From now on, the results of the rules leave.
    pub fn begin_to_copy(&self) {
        self.protection.borrow_mut().wait_before_drops();
        self.searched.replace(Some(BTreeSet::new()));
    }
}

impl Host for Process {
    fn wall_clock(&self) -> Timestamp {
        clock()
    }

    fn log(&self, line: &str) {
        log(line);
    }

    fn rule_for(&self, topic: &str, is_compacted: bool) -> Result<Option<String>, String> {
        if let Some(rule) = self.rules.for_topic(topic) {
            return rule.check_topic(is_compacted).map(|()| Some(rule.name().to_owned()));
        }
        let why = match self.rules.in_any_case(topic) {
            _ if topic == SCHEMAS => return Ok(None),
            Some(entry) => format!("because {entry} differs in upper and lower case"),
            None if topic == HEARTBEATS || self.rules.allows_unchanged(topic) => return Ok(None),
            None => "and protect.unchanged does not list it".to_owned(),
        };
        Err(format!("it has no field rule, {why}. Give the topic a rule, or exclude it"))
    }

    fn unused_rules(&self, topics: &[&str]) -> Vec<String> {
        self.rules.unused(topics)
    }

    fn protect(&self, topic: &str, batch: &Bytes) -> Result<Option<Bytes>, String> {
        let mut protection = self.protection.borrow_mut();
        let protected = protection.apply(topic, batch).map_err(|refusal| refusal.to_string())?;
        if protected.is_some()
            && self.searched.borrow_mut().as_mut().is_some_and(|all| all.insert(topic.to_owned()))
            && let Some(rule) = self.rules.for_topic(topic)
        {
            let mut coverage = Coverage::default();
            protection.search(topic, batch, &mut coverage);
            for remark in coverage.remarks(rule).iter().filter(|it| it.is_exposure) {
                log(&format!("warning: topic {topic}: {}", remark.text));
            }
        }
        Ok(protected.map(|it| it.batch))
    }

    fn may_expose(&self, topic: &str) -> bool {
        self.rules.for_topic(topic).is_some_and(Rule::may_expose)
    }

    fn search(&self, topic: &str, batch: &Bytes, found: &mut Coverage) -> Result<bool, String> {
        let mut protection = self.protection.borrow_mut();
        // The rule fetches the schemas of the batch.
        let applied = protection.apply(topic, batch);
        protection.search(topic, batch, found);
        match applied {
            Err(refusal) if matches!(refusal.cause, Cause::Registry(_)) => Err(refusal.to_string()),
            // The partition stops at that record, and names the cause.
            Err(_) => Ok(true),
            Ok(protected) => Ok(protected.is_some()),
        }
    }

    fn exposing_paths(&self, topics: &[String], mut found: Coverage) -> Vec<String> {
        let Some(rule) = topics.first().and_then(|it| self.rules.for_topic(it)) else {
            return Vec::new();
        };
        let exposures = |found: &Coverage| -> Vec<String> {
            found.remarks(rule).into_iter().filter(|it| it.is_exposure).map(|it| it.text).collect()
        };
        // All flows wait for these requests.
        for topic in topics {
            if !found.has_evidence() || !exposures(&found).is_empty() {
                self.protection.borrow_mut().search_latest_schema(topic, &mut found);
            }
        }
        exposures(&found)
    }

    fn tokenises_keys(&self, topic: &str) -> bool {
        self.rules.for_topic(topic).is_some_and(Rule::tokenises_keys)
    }

    fn protect_keys(&self, topic: &str, batch: &Bytes) -> Result<Option<Bytes>, String> {
        self.protection
            .borrow_mut()
            .apply_to_keys(topic, batch)
            .map_err(|why| format!("keys of {topic}: {why}"))
    }

    fn first_drop(&self, topic: &str, batch: &Bytes) -> Option<String> {
        self.protection.borrow_mut().first_drop(topic, batch)
    }

    fn fingerprint(&self, topic: &str) -> Fingerprint {
        self.rules.fingerprint(topic, self.protection.borrow().keys())
    }

    fn digest_of_rules(&self) -> String {
        self.rules.digest(self.protection.borrow().keys())
    }
}
