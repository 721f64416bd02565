//! Lists. Each leaves out what the user may not read, and only then applies `offset` and `limit`.

use std::collections::BTreeSet;

use flowstone_types::AclOperation::Describe;
use serde::Serialize;
use serde_json::json;

use crate::body::too_large;
use crate::decide::{Deciding, Decision, Step, Stop};
use crate::limits::RESPONSE_BYTES_MAX;
use crate::response::ApiError;
use crate::subject::{self, DEFAULT_CONTEXT};
use crate::table::{Version, Versions, has_prefix};

/// The default `limit` of `GET /schemas`, as in Confluent's registry. Other lists have none.
const SCHEMAS_LIMIT: usize = 1000;

impl<'a> Deciding<'a> {
    pub fn list_subjects(&self) -> Step<Decision> {
        let mut subjects = self.subjects_with_prefix(&self.call.subject)?;
        let shows = self.shown();
        subjects.retain(|(_, versions)| shows(versions.iter().rev().all(|it| it.is_deleted)));
        self.page(self.readable(subjects, |it| it.0)?.into_iter().map(|it| it.0))
    }

    pub fn list_schemas(&self) -> Step<Decision> {
        let subjects = self.readable(self.subjects_with_prefix(&self.call.subject)?, |it| it.0)?;
        let shows = self.shown();
        let is_latest_only = self.call.query.is("latestOnly");
        let all = subjects.into_iter().flat_map(|(subject, versions)| {
            let latest = versions.iter().rposition(|it| shows(it.is_deleted));
            let first = latest.filter(|_| is_latest_only).unwrap_or(0);
            versions.range(first..).filter(|it| shows(it.is_deleted)).map(move |it| (subject, it))
        });
        let mut body = vec![b'['];
        for (subject, version) in self.call.query.page(all, SCHEMAS_LIMIT)? {
            self.step(1)?;
            body.extend((body.len() > 1).then_some(b','));
            body.extend(self.marked_version_body(subject, version, version.is_deleted)?);
            if body.len() > RESPONSE_BYTES_MAX {
                let mut error = too_large("The list", RESPONSE_BYTES_MAX);
                error.message += " Use offset and limit.";
                return Err(error.into());
            }
        }
        body.push(b']');
        // After the loss of `_schemas`, this list saves what the brokers still know.
        Ok(Decision::ok(body).lasting(true))
    }

    pub fn list_versions(&self) -> Step<Decision> {
        let subject = &self.call.subject;
        let query = &self.call.query;
        self.require(Describe, subject)?;
        let versions = self.versions(subject)?;
        let shows = self.shown();
        if !versions.iter().any(|it| shows(true) || !it.is_deleted) {
            return Err(ApiError::subject_not_found(subject).into());
        }
        let as_negative = query.is("deletedAsNegative");
        let signed =
            |it: &Version| i64::from(it.number) * if as_negative && it.is_deleted { -1 } else { 1 };
        self.page(versions.iter().filter(|it| as_negative || shows(it.is_deleted)).map(signed))
    }

    pub fn list_holders(&self, id: u32, has_versions: bool) -> Step<Decision> {
        #[derive(Serialize)]
        struct Holder<'a> {
            subject: &'a str,
            version: u32,
        }
        let shows = self.shown();
        let mut holders = Vec::new();
        for subject in self.find_id(id)?.0.holders(id) {
            let mut versions = self.versions(subject)?.iter();
            let newest = versions.rfind(|it| it.schema.id == id && shows(it.is_deleted));
            holders.extend(newest.map(|it| Holder { subject, version: it.number }));
        }
        let holders = self.readable(holders, |it| it.subject)?;
        if has_versions {
            self.page(holders)
        } else {
            self.page(holders.iter().map(|it| it.subject))
        }
    }

    pub fn list_ids(&self, guid: u128) -> Step<Decision> {
        let found = match self.find_guid(guid, usize::MAX) {
            Err(Stop::Error(_) | Stop::Denied(..)) => Vec::new(),
            found => found?,
        };
        self.page(found.iter().map(|(context, it)| json!({"context": context, "id": it.id})))
    }

    pub fn list_referrers(&self, number: i32) -> Step<Decision> {
        self.require(Describe, &self.call.subject)?;
        let (subject, version) = self.find_version(number, true)?;
        let shows = self.shown();
        let mut referrers = Vec::new();
        for (referrer, it) in self.table.referrers(&subject, version.number) {
            self.step(1)?;
            referrers.extend(shows(it.is_deleted).then_some((&**referrer, it.schema.id)));
        }
        let referrers = self.readable(referrers, |it| it.0)?.into_iter();
        let ids: BTreeSet<_> = referrers.map(|(it, id)| (subject::context(it), id)).collect();
        self.page(ids.into_iter().map(|(_, id)| id))
    }

    /// A user sees a context with a readable subject, or all contexts with Describe on the cluster.
    pub fn list_contexts(&self) -> Step<Decision> {
        let mut names = BTreeSet::from([DEFAULT_CONTEXT]);
        if self.may(&[Describe], "")?[0] {
            self.step(self.table.contexts.len())?;
            let existing = self
                .table
                .contexts
                .iter()
                .filter(|(_, it)| it.is_declared || !it.schemas.is_empty());
            names.extend(existing.map(|(name, _)| &**name));
        } else {
            let mut subjects = self.subjects_with_prefix(":*:")?;
            subjects.retain(|it| subject::context(it.0) != DEFAULT_CONTEXT);
            names.extend(
                self.readable(subjects, |it| it.0)?.iter().map(|it| subject::context(it.0)),
            );
        }
        let prefix = self.call.query.get("contextPrefix").unwrap_or_default();
        self.page(names.into_iter().filter(|name| name.starts_with(prefix)))
    }

    /// Also the soft-deleted subjects.
    pub fn subjects_with_prefix(&self, prefix: &str) -> Step<Vec<(&'a str, &'a Versions)>> {
        let mut subjects = Vec::new();
        for (subject, versions) in self.table.subjects_near(prefix) {
            self.step(1 + versions.len() / 16)?;
            subjects.extend(has_prefix(subject, prefix).then_some((&**subject, &**versions)));
        }
        Ok(subjects)
    }

    /// Whether the call shows an entry that is soft-deleted, or one that is not.
    fn shown(&self) -> impl Fn(bool) -> bool + use<> {
        let only = self.call.query.is("deletedOnly");
        let also = self.call.query.is("deleted");
        move |is_deleted| if is_deleted { only || also } else { !only }
    }

    fn page<T: Serialize>(&self, all: impl IntoIterator<Item = T>) -> Step<Decision> {
        Ok(Decision::json(&self.call.query.page(all, usize::MAX)?))
    }
}
