//! Deletes versions, subjects and contexts. A soft deletion hides a version, and a permanent one writes tombstones.

use flowstone_types::AclOperation::{AlterConfigs, Delete};

use super::read::version_not_found;
use crate::decide::{Change, Deciding, Decision, Step};
use crate::record::{self, Key, Record};
use crate::response::{ApiError, Response, code};
use crate::subject;
use crate::table::Version;

impl Deciding<'_> {
    pub fn delete_version(&self, number: i32) -> Step<Decision> {
        let subject = &*self.call.subject;
        let is_permanent = self.call.query.is("permanent");
        self.require(Delete, subject)?;
        self.work(0)?;
        let version = self.table.version(subject, number);
        let version = version.ok_or_else(|| self.not_found(version_not_found(number), true))?;
        let number = version.number;
        let id = version.schema.id;
        let what = format!("Subject '{subject}' Version {number}");
        if version.is_deleted && !is_permanent {
            return Err(soft_deleted(code::VERSION_SOFT_DELETED, &what).into());
        }
        self.require_writable()?;
        self.require_unreferenced(subject, number, is_permanent, |_| false)?;
        let records = if !is_permanent {
            let is_duplicate = self.table.context_of(subject).duplicates.contains(&id);
            vec![record::version(
                subject,
                &Version { is_deleted: true, ..version.clone() },
                is_duplicate,
            )]
        } else if version.is_deleted {
            let is_last = self.table.versions(subject).len() == 1;
            self.purge(is_last.then_some(subject), [(subject, number)])
        } else {
            return Err(not_soft_deleted(code::VERSION_NOT_SOFT_DELETED, &what).into());
        };
        let change =
            Change { version: Some(number), id: Some(id), is_permanent, ..self.change(Delete) };
        self.write(Decision::json(&number), records, change)
    }

    pub fn delete_subject(&self) -> Step<Decision> {
        let subject = &*self.call.subject;
        let is_permanent = self.call.query.is("permanent");
        self.require(Delete, subject)?;
        self.work(0)?;
        let versions = self.table.versions(subject);
        let highest = versions.back().ok_or_else(|| ApiError::subject_not_found(subject))?.number;
        let what = format!("Subject '{subject}'");
        let is_live = self.table.live(subject).next().is_some();
        if !is_live && !is_permanent {
            return Err(soft_deleted(code::SUBJECT_SOFT_DELETED, &what).into());
        }
        self.require_writable()?;
        let deleted = versions.iter().filter(|it| is_permanent || !it.is_deleted);
        let numbers: Vec<_> = deleted.map(|it| it.number).collect();
        for number in &numbers {
            self.require_unreferenced(subject, *number, is_permanent, |it| it == subject)?;
        }
        let records = if !is_permanent {
            // Compaction will remove the subject's previous DELETE_SUBJECT record. This one must do all its work: it covers the
            // highest version even if that is soft-deleted, and versions that are gone without a tombstone get one.
            let gone = self.table.leftover_versions(subject);
            let gone: Vec<_> = gone.map(|number| (subject, number)).collect();
            let mut records = if gone.is_empty() { Vec::new() } else { self.purge(None, gone) };
            records.push(record::deletion(subject, highest));
            records
        } else if is_live {
            return Err(not_soft_deleted(code::SUBJECT_NOT_SOFT_DELETED, &what).into());
        } else {
            // The newest go first, because they may refer to older versions.
            self.purge(Some(subject), numbers.iter().rev().map(|number| (subject, *number)))
        };
        self.write(
            Decision::json(&numbers),
            records,
            Change { is_permanent, ..self.change(Delete) },
        )
    }

    pub fn delete_context(&self) -> Step<Decision> {
        self.require(AlterConfigs, "")?;
        let name = subject::context(&self.call.subject);
        let context = self.table.contexts.get(name);
        if context.is_some_and(|it| !it.schemas.is_empty()) {
            let message =
                format!("Context {name} is not empty. Delete its subjects permanently first.");
            return Err(ApiError::new(code::CONTEXT_NOT_EMPTY, message).into());
        }
        let is_declared = context.is_some_and(|it| it.is_declared);
        let records = if is_declared {
            self.table.tombstones(&Key::Context(name.into()))
        } else {
            Vec::new()
        };
        self.write(Decision::of(Response::new(204, Vec::new())), records, self.change(AlterConfigs))
    }

    /// A soft-deleted referrer only prevents a permanent deletion. The error does not name the referrer, which may be hidden.
    pub fn require_unreferenced(
        &self,
        subject: &str,
        number: u32,
        is_permanent: bool,
        goes_too: impl Fn(&str) -> bool,
    ) -> Step<()> {
        let mut referrers = self.table.referrers(subject, number);
        if referrers.any(|(referrer, it)| (is_permanent || !it.is_deleted) && !goes_too(referrer)) {
            let message = format!(
                "One or more references exist to version {number} of subject '{subject}'. Delete the schemas that refer to it first."
            );
            return Err(ApiError::new(code::REFERENCED, message).into());
        }
        Ok(())
    }

    /// The records that delete versions permanently, and the settings of a subject that ends with them.
    ///
    /// The highest id comes first. Compaction removes the versions, and their ids must not be given out again.
    pub fn purge<'s>(
        &self,
        ending: Option<&str>,
        versions: impl IntoIterator<Item = (&'s str, u32)>,
    ) -> Vec<Record> {
        let used = self.table.used_ids_now(self.situation.origin);
        let is_recorded = self.table.used_ids.as_deref() == Some(&used);
        let mut records = Vec::from_iter((!is_recorded).then(|| record::used_ids(used)));
        let mut keys: Vec<_> =
            versions.into_iter().map(|(it, number)| Key::Schema(it.into(), number)).collect();
        // The last version follows the settings. If the deletion takes several batches, the subject then exists until the last.
        let last = keys.pop();
        keys.extend(
            ending.filter(|it| self.table.modes.contains_key(*it)).map(|it| Key::Mode(it.into())),
        );
        keys.extend(
            ending
                .filter(|it| self.table.configs.contains_key(*it))
                .map(|it| Key::Config(it.into())),
        );
        records.extend(keys.iter().chain(&last).flat_map(|key| self.table.tombstones(key)));
        records
    }
}

fn soft_deleted(code: u32, what: &str) -> ApiError {
    ApiError::new(
        code,
        format!("{what} was soft deleted. Set permanent=true to delete it permanently."),
    )
}

fn not_soft_deleted(code: u32, what: &str) -> ApiError {
    ApiError::new(
        code,
        format!(
            "{what} was not deleted first. Delete it without permanent=true, and then repeat this request."
        ),
    )
}
