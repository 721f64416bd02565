//! Compares a new schema with the earlier versions of its subject.

use flowstone_types::AclOperation::Describe;

use super::lookup::Candidate;
use super::read::version_not_found;
use crate::body::Posted;
use crate::compiled::missing;
use crate::decide::{Deciding, Decision, Step, Stop};
use crate::json::Object;
use crate::response::{ApiError, code};
use crate::stored::LATEST;
use crate::table::Version;

impl<'a> Deciding<'a> {
    pub fn check_compatibility(&self, posted: &Posted, number: Option<i32>) -> Step<Decision> {
        let subject = &self.call.subject;
        self.require(Describe, subject)?;
        self.work(0)?;
        let earlier = match number {
            None => self.table.live(subject).collect::<Vec<_>>(),
            Some(LATEST) => self.table.version(subject, LATEST).into_iter().collect(),
            Some(number) => {
                let version = self.table.version(subject, number).filter(|it| !it.is_deleted);
                vec![version.ok_or_else(|| version_not_found(number))?]
            }
        };
        let messages = self.candidate(subject, posted).and_then(|candidate| {
            self.check_new(&candidate)?;
            self.incompatibilities(&candidate, earlier)
        });
        let is_verbose = self.call.query.is("verbose");
        let messages = match messages {
            Err(Stop::Error(error)) if is_verbose && error.code == code::INVALID_SCHEMA => {
                vec![error.message]
            }
            messages => messages?,
        };
        let body = Object::new().with("is_compatible", &messages.is_empty());
        Ok(Decision::ok(body.with_some("messages", is_verbose.then_some(messages)).end()))
    }

    /// Applies the rules that stored and imported schemas need not meet.
    pub fn check_new(&self, candidate: &Candidate<'_>) -> Step<()> {
        for it in &*candidate.references {
            if self.table.version(&it.target, it.version).is_none_or(|it| it.is_deleted) {
                return Err(missing(&it.target, it.version).into());
            }
        }
        let schema = &self.parsed(candidate)?.schema;
        if self.table.configs_of(candidate.subject).flag("validateNewSchemas") != Some(false)
            && let Err(why) = schema.check_new()
            && !self.continues_invalid_schema(candidate)?
        {
            let why = format!("{why}. The config validateNewSchemas=false accepts such a schema");
            return Err(ApiError::invalid_schema(why).into());
        }
        Ok(())
    }

    /// Whether the latest version breaks those rules too. Its producers cannot change their names or defaults.
    fn continues_invalid_schema(&self, candidate: &Candidate<'_>) -> Step<bool> {
        let latest = self.table.version(candidate.subject, LATEST);
        let Some(latest) = latest.filter(|it| it.schema.format == candidate.format) else {
            return Ok(false);
        };
        Ok(self.compile(&latest.schema)?.is_ok_and(|(it, _)| it.check_new().is_err()))
    }

    /// The differences to the newest incompatible version. `earlier` has the newest version first.
    pub fn incompatibilities(
        &self,
        candidate: &Candidate<'_>,
        earlier: impl IntoIterator<Item = &'a Version>,
    ) -> Step<Vec<String>> {
        let level = self.table.configs_of(candidate.subject).level();
        let count = if level.is_transitive() {
            usize::MAX
        } else {
            usize::from(level.is_backward() || level.is_forward())
        };
        let new = self.parsed(candidate)?;
        for Version { number, schema, .. } in earlier.into_iter().take(count) {
            // An invalid version must not block its repair.
            let Ok((old, old_bytes)) = self.compile(schema)? else { continue };
            let mut messages = Vec::new();
            for (is_asked, reader, writer, direction) in [
                (
                    level.is_backward(),
                    &new.schema,
                    &*old,
                    format!("The new schema cannot read version {number}"),
                ),
                (
                    level.is_forward(),
                    &*old,
                    &new.schema,
                    format!("Version {number} cannot read the new schema"),
                ),
            ] {
                if is_asked {
                    self.work(new.bytes + old_bytes)?;
                    let found = reader.incompatibilities(writer).map_err(|why| {
                        ApiError::new(
                            code::TOO_LARGE,
                            format!("Version {number} and the new schema: {why}."),
                        )
                    })?;
                    messages.extend(found.iter().map(|it| format!("{direction}: {it}")));
                }
            }
            if !messages.is_empty() {
                messages.push(format!("The compatibility level is {}", level.0));
                return Ok(messages);
            }
        }
        Ok(Vec::new())
    }
}
