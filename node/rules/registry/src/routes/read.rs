//! Serves one schema: by id, by GUID, by version or by metadata.

use std::borrow::Cow;
use std::sync::Arc;

use flowstone_formats::framing::uuid;
use flowstone_formats::{Form, Format};
use flowstone_types::AclOperation::Describe;

use crate::access::Question;
use crate::decide::{Deciding, Decision, Step, Stop};
use crate::json::Object;
use crate::response::{ApiError, code};
use crate::stored::{Author, StoredSchema};
use crate::subject::{self, DEFAULT_CONTEXT};
use crate::table::{Context, Version};

impl<'a> Deciding<'a> {
    pub fn get_id(&self, id: u32, is_text: bool) -> Step<Decision> {
        let (context, holder) = self.find_id(id)?;
        let schema = &context.schemas[&id];
        // Where another context may get the subject, a newer record may give the id another schema.
        let is_certain = holder.as_ref() == Some(&self.call.subject) || !self.names_bare_subject();
        let is_lasting = holder.is_some() || self.table.contexts.len() == 1;
        let decided = |body| Decision::ok(body).lasting(is_lasting).immutable(is_certain);
        if is_text {
            return Ok(decided(self.text(schema)?.as_bytes().to_vec()));
        }
        let mut object = Object::new();
        if let Some(holder) = holder.filter(|_| self.call.accepts_unknown_properties)
            && self.may(&[Describe], &holder)?[0]
        {
            let version = self.versions(&holder)?.iter().rfind(|it| it.schema.id == id);
            object =
                object.with("subject", &holder).with_some("version", version.map(|it| it.number));
        }
        let id_max = self
            .call
            .query
            .is("fetchMaxId")
            .then(|| self.table.highest_used_id(self.situation.origin));
        let object = self.schema_members(object, schema)?.with_some("maxId", id_max);
        Ok(if id_max.is_some() { Decision::ok(object.end()) } else { decided(object.end()) })
    }

    /// The context of a readable id, and the call's subject if that has the id.
    pub fn find_id(&self, id: u32) -> Step<(&'a Context, Option<String>)> {
        let holder =
            self.in_any_context(|it| Ok(self.table.holds(it, id).then(|| it.to_owned())))?;
        let name = subject::context(holder.as_ref().unwrap_or(&self.call.subject));
        let found = self.table.contexts.get(name).filter(|it| it.schemas.contains_key(&id));
        let not_found = || ApiError::new(code::SCHEMA_NOT_FOUND, format!("Schema {id} not found"));
        let context = found.ok_or_else(not_found)?;
        if !self.may_read_id(context, id)? {
            let message = format!(
                "The user is not authorized: schema {id} needs Describe on the topic of a subject that has it or refers to it."
            );
            return Err(denied(context, id, ApiError::new(code::FORBIDDEN, message)));
        }
        Ok((context, holder))
    }

    pub fn get_guid(&self, guid: u128) -> Step<Decision> {
        let (_, schema) = self.find_guid(guid, 1)?[0];
        Ok(Decision::ok(self.schema_members(Object::new(), schema)?.end()).immutable(true))
    }

    /// The first readable schemas with a GUID, each with its context. There is at least one.
    pub fn find_guid(
        &self,
        guid: u128,
        count_max: usize,
    ) -> Step<Vec<(&'a str, &'a Arc<StoredSchema>)>> {
        let mut found = Vec::new();
        let mut questions = Vec::new();
        // A hidden schema looks like an unknown one. Otherwise a user could test guesses of its text.
        let mut refusal = Stop::from(ApiError::schema_not_found());
        for (name, context) in &self.table.contexts {
            self.step(1)?;
            for schema in context.with_guid(guid.to_be_bytes()) {
                match self.may_read_id(context, schema.id) {
                    Ok(true) => found.push((&**name, schema)),
                    Ok(false) => refusal = denied(context, schema.id, ApiError::schema_not_found()),
                    Err(Stop::Ask(more)) => questions.extend(more),
                    Err(stop) => return Err(stop),
                }
                if found.len() == count_max && questions.is_empty() {
                    return Ok(found);
                }
            }
        }
        if !questions.is_empty() {
            questions.sort();
            questions.dedup();
            return Err(Stop::Ask(questions));
        }
        if found.is_empty() { Err(refusal) } else { Ok(found) }
    }

    pub fn get_version(&self, number: i32, is_text: bool) -> Step<Decision> {
        let (subject, version) = match self.find_version(number, self.call.query.is("deleted")) {
            Err(Stop::Error(error)) => {
                return self.require(Describe, &self.call.subject).and(Err(error.into()));
            }
            found => found?,
        };
        self.require_versions(&[(&subject, number)])?;
        let body = if is_text {
            self.text(&version.schema)?.as_bytes().to_vec()
        } else {
            self.version_body(&subject, version)?
        };
        Ok(Decision::ok(body).lasting(subject == self.call.subject))
    }

    /// A version of the call's subject, and that subject with the context in which it was found.
    pub fn find_version(&self, number: i32, may_be_deleted: bool) -> Step<(String, &'a Version)> {
        let found = self.in_any_context(|subject| {
            let version = self.table.version(subject, number);
            Ok(version
                .filter(|it| may_be_deleted || !it.is_deleted)
                .map(|it| (subject.to_owned(), it)))
        })?;
        found.ok_or_else(|| self.not_found(version_not_found(number), may_be_deleted))
    }

    pub fn get_with_metadata(&self) -> Step<Decision> {
        let subject = &self.call.subject;
        let query = &self.call.query;
        self.require(Describe, subject)?;
        let wanted: Vec<_> = query.all("key").zip(query.all("value")).collect();
        let may_be_deleted = query.is("deleted");
        for version in
            self.versions(subject)?.iter().rev().filter(|it| may_be_deleted || !it.is_deleted)
        {
            self.step_bytes(version.schema.annotation_bytes())?;
            let Some(metadata) = version.schema.metadata() else { continue };
            if wanted
                .iter()
                .all(|(key, value)| metadata.properties.get(*key).is_some_and(|it| it == value))
            {
                return Ok(Decision::ok(self.version_body(subject, version)?));
            }
        }
        Err(self.not_found(ApiError::schema_not_found(), may_be_deleted))
    }

    /// The error for something that the call's subject lacks, unless the whole subject is missing.
    pub fn not_found(&self, error: ApiError, may_be_deleted: bool) -> Stop {
        let subject = &self.call.subject;
        let exists =
            self.table.versions(subject).iter().rev().any(|it| may_be_deleted || !it.is_deleted);
        Stop::Error(if exists { error } else { ApiError::subject_not_found(subject) })
    }

    /// Tries the call's subject. If that names no context, its namesakes in other contexts follow, as in Confluent's registry.
    pub fn in_any_context<T>(
        &self,
        mut find: impl FnMut(&str) -> Step<Option<T>>,
    ) -> Step<Option<T>> {
        let mut found = find(&self.call.subject)?;
        if found.is_none() && self.names_bare_subject() {
            for context in self.table.contexts.keys().filter(|it| &***it != DEFAULT_CONTEXT) {
                self.step(1)?;
                let namesake = subject::join(context, &self.call.subject);
                found = if self.table.subjects.contains_key(&*namesake) {
                    find(&namesake)?
                } else {
                    None
                };
                if found.is_some() {
                    break;
                }
            }
        }
        Ok(found)
    }

    fn names_bare_subject(&self) -> bool {
        !self.call.subject.is_empty() && subject::context(&self.call.subject) == DEFAULT_CONTEXT
    }

    pub fn version_body(&self, subject: &str, version: &Version) -> Step<Vec<u8>> {
        self.marked_version_body(subject, version, false)
    }

    /// With `marks_deletion`, an older client too gets the member `deleted`.
    pub fn marked_version_body(
        &self,
        subject: &str,
        version: &Version,
        marks_deletion: bool,
    ) -> Step<Vec<u8>> {
        let head = Object::new().with("subject", subject).with("version", &version.number);
        let mut object =
            self.schema_members(head.with("id", &version.schema.id), &version.schema)?;
        if self.call.accepts_unknown_properties {
            object = object.with_some("ts", version.time());
        }
        if self.call.accepts_unknown_properties || marks_deletion {
            object = object.with("deleted", &version.is_deleted);
        }
        Ok(object.end())
    }

    fn schema_members(&self, object: Object, schema: &Arc<StoredSchema>) -> Step<Object> {
        self.step(schema.references.len())?;
        let mut references = Cow::Borrowed(&*schema.references);
        if self.call.query.get("referenceFormat") == Some("qualified") {
            references.to_mut().iter_mut().for_each(|it| it.subject = (*it.target).into());
        }
        let is_new_client = self.call.accepts_unknown_properties;
        let object = object.with_some("guid", is_new_client.then(|| uuid(schema.guid())));
        Ok(schema.describe(object, &references, is_new_client).with("schema", &self.text(schema)?))
    }

    /// The text in the form that the parameter `format` asks for. As in Confluent's registry, a form of another format has no effect.
    fn text<'s>(&self, schema: &'s Arc<StoredSchema>) -> Step<Cow<'s, str>> {
        self.step_bytes(schema.text.len() + schema.annotation_bytes())?;
        let form = self.call.query.get("format").unwrap_or_default().to_ascii_lowercase();
        match (&*form, schema.format) {
            ("serialized", Format::Protobuf) => {
                let compiled = self.compile(schema)??.0;
                let serialized = match schema.author {
                    Author::Timed => compiled.serialized(),
                    Author::Karapace | Author::Untimed => compiled.serialized_with_unmarked_maps(),
                };
                Ok(serialized.expect("Protobuf has this form").into())
            }
            ("resolved", Format::Avro) if schema.references.is_empty() => Ok(schema.text().into()),
            ("resolved", Format::Avro) => {
                let too_deep =
                    || ApiError::invalid_schema("it is too deep with its references resolved");
                Ok(self.compile(schema)??.0.resolved(Form::Stored).ok_or_else(too_deep)?.into())
            }
            ("ignore_extensions", Format::Protobuf) | ("logical", _) => {
                Err(ApiError::unsupported(&format!("format={form}")).into())
            }
            _ => Ok(schema.text().into()),
        }
    }
}

pub fn version_not_found(number: i32) -> ApiError {
    ApiError::new(code::VERSION_NOT_FOUND, format!("Version {number} not found."))
}

/// The audit log names a subject of the id. The user's error does not.
fn denied(context: &Context, id: u32, error: ApiError) -> Stop {
    let subject = context.holders(id).next().expect("each id has a subject");
    Stop::Denied(Question::new(Describe, subject), error)
}
