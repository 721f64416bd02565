//! Registers a schema: finds it, or gives it a version and an id.

use std::borrow::Cow;
use std::sync::Arc;

use flowstone_formats::{Form, Format, Rendering};
use flowstone_types::AclOperation::{AlterConfigs, Describe, Write};

use super::lookup::{Candidate, Likeness};
use crate::body::{Posted, too_large};
use crate::decide::{Change, Deciding, Decision, Step};
use crate::json::Object;
use crate::limits::{IMPORTED_MAX, NUMBER_MAX, SETTING_BYTES_MAX, SIMILAR_MAX};
use crate::metadata::{self, Metadata};
use crate::outline::outline;
use crate::record::{self, Key, Record};
use crate::response::{ApiError, code};
use crate::settings::{Mode, RULE_SETS, context_scope, is_turned_on};
use crate::stored::{Author, LATEST, StoredSchema};
use crate::subject::{self, DEFAULT_CONTEXT};
use crate::table::Version;

impl Deciding<'_> {
    pub fn register(&self, posted: &Posted) -> Step<Decision> {
        let subject = &*self.call.subject;
        let may_read = self.may(&[Describe, Write], subject)?[0];
        self.require(Write, subject)?;
        let latest = self.table.version(subject, LATEST);
        let candidate = match latest {
            Some(Version { schema, .. }) if posted.text.is_empty() => {
                self.require(Describe, subject)?;
                self.candidate_of(
                    subject,
                    schema.format,
                    &schema.text,
                    Cow::Borrowed(&schema.references),
                )
            }
            _ => self.candidate(subject, posted)?,
        };
        let respond = |version: &Version| -> Step<Decision> {
            Ok(Decision::ok(if may_read && self.call.accepts_unknown_properties {
                self.version_body(subject, version)?
            } else {
                Object::new().with("id", &version.schema.id).end()
            }))
        };

        let is_meant = |it: &Version| {
            let has_number = match posted.version {
                Some(-1) => latest.is_some_and(|latest| latest.number == it.number),
                number => number.is_none_or(|number| number == i64::from(it.number)),
            };
            // Another registry may have given the id to two schemas. The one that is not served for it needs a new id.
            let context = self.table.context_of(subject);
            let is_served = || context.schemas[&it.schema.id].is_copy_of(&it.schema);
            !it.is_deleted
                && has_number
                && posted.id.is_none_or(|id| id == i64::from(it.schema.id))
                && (!context.duplicates.contains(&it.schema.id) || is_served())
        };
        if let Some(known) = self.find(&candidate, posted, is_meant)? {
            return Ok(respond(known)?.lasting(true));
        }

        subject::check(subject)?;
        self.require_owner()?;
        self.require_writable()?;
        self.refuse_rules_and_aliases(posted)?;
        self.require_memory()?;
        let (number, schema) = if self.table.mode_of(subject) == Mode::Import {
            self.imported(&candidate, posted)?
        } else {
            self.evolved(&candidate, posted, may_read)?
        };
        let id = schema.id;
        let (author, time_ms) = if schema.author == Author::Karapace && self.is_of_karapace(subject)
        {
            (Author::Karapace, 0)
        } else {
            (Author::Timed, self.situation.now_ms)
        };
        let version =
            Version { number, is_deleted: false, author, schema, offset: 0, time_ms, unused: None };
        let change = Change { version: Some(number), id: Some(id), ..self.change(Write) };
        self.write(respond(&version)?, self.records_for(version), change)
    }

    /// Whether the subject has Karapace's spelling. A subject that only shares an id with such a subject does not.
    fn is_of_karapace(&self, subject: &str) -> bool {
        self.table.version(subject, LATEST).is_some_and(|it| it.author == Author::Karapace)
    }

    /// A rule may encrypt fields, so a version without the rules of its predecessors would expose them.
    fn refuse_rules_and_aliases(&self, posted: &Posted) -> Step<()> {
        let subject = &self.call.subject;
        let configs = self.table.configs_of(subject);
        let has = |name: &str| configs.get(name).is_some_and(|it| is_turned_on(name, it));
        let feature = if posted.rules.is_some() {
            "new rule sets"
        } else if RULE_SETS.into_iter().any(has)
            || self.table.live(subject).any(|it| it.schema.rules().is_some())
        {
            "new versions of a subject that has a rule set"
        } else if has("alias") {
            "new versions of a subject that is an alias"
        } else {
            return Ok(());
        };
        Err(ApiError::unsupported(feature).into())
    }

    /// The next version in `READWRITE`.
    fn evolved(
        &self,
        candidate: &Candidate<'_>,
        posted: &Posted,
        may_read: bool,
    ) -> Step<(u32, Arc<StoredSchema>)> {
        let subject = candidate.subject;
        if posted.id.is_some() {
            let message = format!(
                "Subject {subject} is not in import mode, so the request cannot choose an id."
            );
            return Err(ApiError::not_permitted(message).into());
        }
        self.check_new(candidate)?;
        let number = self.next_version()?;
        if posted.version.is_some_and(|it| it != -1 && it != i64::from(number)) {
            return Err(ApiError::invalid_schema(
                "the version is not the next version of the subject",
            )
            .into());
        }
        if self.call.query.is("force") {
            self.require(AlterConfigs, subject)?;
        } else {
            let messages = self.incompatibilities(candidate, self.table.live(subject))?;
            if !messages.is_empty() {
                let details =
                    if may_read { messages.join("; ") } else { "they need Describe".to_owned() };
                // Clients and their tests match the start of this sentence.
                let message = format!(
                    "Schema being registered is incompatible with an earlier schema for subject \"{subject}\", details: {details}"
                );
                return Err(ApiError::new(code::INCOMPATIBLE, message).into());
            }
        }

        let mut metadata = self.metadata_for(subject, posted);
        if posted.version.is_some()
            || metadata.as_ref().is_some_and(|it| it.properties.contains_key(metadata::VERSION))
        {
            let properties = &mut metadata.get_or_insert_default().properties;
            properties.insert(metadata::VERSION.to_owned(), number.to_string());
        }
        // Karapace finds a schema only in its own spelling. Its subjects keep that spelling, so that the way back stays open.
        let follows_karapace = candidate.format == Format::Protobuf && self.is_of_karapace(subject);
        let schema = &self.parsed(candidate)?.schema;
        let rendered = (follows_karapace && candidate.is_descriptor())
            .then(|| schema.rendered(Rendering::KarapaceDescriptor));
        let rendered = rendered.flatten().filter(|text| !text.is_empty());
        let rendered = rendered.as_deref().map(|text| candidate.with_text(text));
        let candidate = rendered.as_ref().unwrap_or(candidate);
        let mut new = stored(candidate, &self.parsed(candidate)?.text, metadata.as_ref())?;
        if rendered.is_some() {
            new.author = Author::Karapace;
        }
        let likeness = if follows_karapace { Likeness::Form } else { Likeness::Meaning };
        if let Some(equal) = self.equal_schema(candidate, likeness, &new, metadata.as_ref())? {
            return Ok((number, equal));
        }
        new.id = following(self.table.highest_used_id(self.situation.origin), "id")?;
        Ok((number, Arc::new(new)))
    }

    /// A schema of the context that is equal to the new one: a soft-deleted version, or a version of another subject.
    fn equal_schema(
        &self,
        candidate: &Candidate<'_>,
        likeness: Likeness,
        new: &StoredSchema,
        metadata: Option<&Metadata>,
    ) -> Step<Option<Arc<StoredSchema>>> {
        let Some(context) = self.table.contexts.get(subject::context(candidate.subject)) else {
            return Ok(None);
        };
        // With `normalize`, the id's text must be the normalized one, and the GUID finds that.
        let mut outlines =
            vec![outline(new.format, &new.text), outline(new.format, candidate.text)];
        outlines.dedup();
        outlines.retain(|_| candidate.form == Form::Stored);
        let similar =
            outlines.into_iter().flat_map(|it| context.with_outline(it).take(SIMILAR_MAX));
        let own = self
            .table
            .versions(candidate.subject)
            .iter()
            .rev()
            .map(|it| &context.schemas[&it.schema.id]);
        for it in own.chain(context.with_guid(new.guid)).chain(similar) {
            if (new.author != Author::Karapace || it.author == Author::Karapace)
                && self.is_same(candidate, it, likeness)?
                && it.rules().is_none()
                && it.metadata().as_ref() == metadata
            {
                return Ok(Some(it.clone()));
            }
        }
        Ok(None)
    }

    /// A version in `IMPORT`, with the id of the request.
    fn imported(
        &self,
        candidate: &Candidate<'_>,
        posted: &Posted,
    ) -> Step<(u32, Arc<StoredSchema>)> {
        let subject = candidate.subject;
        let in_range =
            |number: i64| u32::try_from(number).ok().filter(|it| (1..=IMPORTED_MAX).contains(it));
        let Some(id) = posted.id.and_then(in_range) else {
            let message = format!(
                "Subject {subject} is in import mode, so the request needs an id from 1 to {IMPORTED_MAX}."
            );
            return Err(ApiError::not_permitted(message).into());
        };
        let number = match posted.version {
            None | Some(-1) => self.next_version()?,
            Some(number) => in_range(number).ok_or_else(|| {
                ApiError::new(
                    code::INVALID_VERSION,
                    format!("An imported version must be from 1 to {IMPORTED_MAX}."),
                )
            })?,
        };
        if self.table.version(subject, number as i32).is_some_and(|it| it.schema.id != id) {
            let message = format!(
                "Version {number} of subject {subject} has another id, which records may name. Import this schema under another subject."
            );
            return Err(ApiError::not_permitted(message).into());
        }
        let context = subject::context(subject);
        if let Some(known) = self.table.contexts.get(context).and_then(|it| it.schemas.get(&id)) {
            if self.is_same(candidate, known, Likeness::Meaning)?
                && known.rules().is_none()
                && known.metadata().unwrap_or_default()
                    == posted.metadata.clone().unwrap_or_default()
            {
                return Ok((number, known.clone()));
            }
            let message = format!(
                "Overwrite new schema with id {id} is not permitted: the id names another schema."
            );
            return Err(ApiError::not_permitted(message).into());
        }
        // Records of any topic may name an id that is gone. So the permissions of one subject cannot give it a new meaning.
        if id <= self.table.highest_used_id(self.situation.origin)
            && self.table.mode_of(&context_scope(subject)) != Mode::Import
        {
            self.require(AlterConfigs, "")?;
        }
        // Registries print Protobuf differently, and the GUID must survive a migration.
        let keeps_text = candidate.format == Format::Protobuf && !candidate.is_descriptor();
        let text = if keeps_text { candidate.text } else { &self.parsed(candidate)?.text };
        Ok((
            number,
            Arc::new(StoredSchema { id, ..stored(candidate, text, posted.metadata.as_ref())? }),
        ))
    }

    /// It follows soft-deleted versions too, and never replaces a record that only another registry can read.
    fn next_version(&self) -> Step<u32> {
        let subject = &*self.call.subject;
        let mut number = self.table.versions(subject).back().map_or(0, |it| it.number);
        loop {
            number = following(number, "version")?;
            if !self.table.has_skipped(&Key::Schema(subject.into(), number)) {
                return Ok(number);
            }
        }
    }

    fn records_for(&self, mut version: Version) -> Vec<Record> {
        let subject = &*self.call.subject;
        let origin = self.situation.origin;
        let mut records = Vec::new();
        if !self.table.knows(origin) {
            records.push(record::used_ids(self.table.used_ids_now(origin)));
        }
        let name = subject::context(subject);
        let context = self.table.contexts.get(name);
        if name != DEFAULT_CONTEXT && !context.is_some_and(|it| it.is_declared) {
            records.push(record::context(name));
        }

        // As in Confluent's registry, the new version replaces the soft-deleted versions with its id.
        let versions = self.table.versions(subject);
        let is_duplicate = context.is_some_and(|it| it.duplicates.contains(&version.schema.id));
        let replaced: Vec<_> = versions
            .iter()
            .filter(|it| {
                (it.is_deleted && it.schema.id == version.schema.id && it.number < version.number)
                    && !is_duplicate
                    && self.table.referrers(subject, it.number).next().is_none()
            })
            .collect();
        for it in &replaced {
            records.extend(self.table.tombstones(&Key::Schema(subject.into(), it.number)));
        }
        // An import may bring a soft-deleted version back.
        let old = self.table.version(subject, version.number as i32);
        if let Some(old) = old {
            version.offset = old.offset;
            version.unused.clone_from(&old.unused);
        }
        records.push(record::version(subject, &version, is_duplicate && old.is_some()));
        // Karapace forgets the config of a subject with its last version.
        if let Some(config) = self.table.configs.get(subject)
            && !replaced.is_empty()
            && replaced.len() == versions.len()
        {
            records.push(record::config(subject, (**config).clone()));
        }
        records
    }
}

fn stored(
    candidate: &Candidate<'_>,
    text: &str,
    metadata: Option<&Metadata>,
) -> Step<StoredSchema> {
    let metadata = metadata.map(Metadata::raw);
    if metadata.as_ref().is_some_and(|it| it.get().len() > SETTING_BYTES_MAX) {
        return Err(too_large("The metadata", SETTING_BYTES_MAX).into());
    }
    Ok(StoredSchema::new(
        candidate.format,
        text.into(),
        (*candidate.references).into(),
        metadata,
        None,
    ))
}

fn following(number: u32, what: &str) -> Result<u32, ApiError> {
    let message = || format!("No {what} is left: the highest is {NUMBER_MAX}.");
    if number < NUMBER_MAX { Ok(number + 1) } else { Err(ApiError::not_permitted(message())) }
}
