//! Finds the version of a subject that a posted schema means.
//!
//! A text that equals a stored text needs no compilation, so even a stored schema that is invalid is found. Any other text is
//! compared in its printed form, because another registry may have stored the same schema in another spelling.
//!
//! Other registries store only a part of a Protobuf file, above all of a descriptor, and Karapace respells the numbers of a
//! JSON schema. So a file also finds the text that they make of it, but only among their own versions.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;

use flowstone_formats::{Form, Format, Rendering, Schema};
use flowstone_types::AclOperation::Describe;

use crate::body::Posted;
use crate::compiled::{Sources, missing};
use crate::decide::{Deciding, Decision, Step, Stop};
use crate::metadata::{self, Metadata};
use crate::response::{ApiError, code};
use crate::settings::METADATA;
use crate::stored::{Author, LATEST, Reference, StoredSchema};
use crate::subject;
use crate::table::Version;

const ALL_AUTHORS: [Author; 3] = [Author::Timed, Author::Untimed, Author::Karapace];
const OTHER_REGISTRIES: [Author; 2] = [Author::Untimed, Author::Karapace];

/// A posted schema, for one subject.
pub struct Candidate<'a> {
    pub subject: &'a str,
    pub format: Format,
    pub text: &'a str,
    /// None has the version [`LATEST`].
    pub references: Cow<'a, [Reference]>,
    pub form: Form,
    parsed: OnceCell<Parsed>,
}

impl Candidate<'_> {
    /// Base64 has neither of the characters that end a declaration.
    pub fn is_descriptor(&self) -> bool {
        self.format == Format::Protobuf && !self.text.contains([';', '}'])
    }

    pub fn with_text<'t>(&'t self, text: &'t str) -> Candidate<'t> {
        let Self { subject, format, form, .. } = *self;
        let references = Cow::Borrowed(&*self.references);
        Candidate { subject, format, text, references, form, parsed: OnceCell::new() }
    }
}

/// How alike two schemas must be.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Likeness {
    /// Letter by letter.
    Text,
    /// They print the same.
    Form,
    /// They differ at most in what the request's `normalize` ignores, or as a Protobuf text differs from its descriptor.
    Meaning,
    /// They are the same with `normalize`, even if the request has none.
    Normalized,
}

pub struct Parsed {
    pub schema: Schema,
    /// With those of its references.
    pub bytes: usize,
    /// In the candidate's form.
    pub text: String,
    lookup_text: String,
    lookup_hash: u32,
}

impl<'a> Deciding<'a> {
    pub fn look_up(&self, posted: &Posted) -> Step<Decision> {
        self.require(Describe, &self.call.subject)?;
        let may_be_deleted = self.call.query.is("deleted");
        let found = self.in_any_context(|subject| {
            let is_named = subject == self.call.subject;
            let found = self.candidate(subject, posted).and_then(|candidate| {
                if is_named && self.table.versions(subject).is_empty() {
                    return Ok(None);
                }
                self.find(&candidate, posted, |it| may_be_deleted || !it.is_deleted)
            });
            match found {
                Ok(version) => Ok(version.map(|it| (subject.to_owned(), it))),
                // The references may exist only in the context of a namesake.
                Err(Stop::Error(error))
                    if error.code == code::INVALID_SCHEMA
                        && (!is_named || self.table.versions(subject).is_empty()) =>
                {
                    Ok(None)
                }
                Err(stop) => Err(stop),
            }
        })?;
        let (subject, version) =
            found.ok_or_else(|| self.not_found(ApiError::schema_not_found(), may_be_deleted))?;
        Ok(Decision::ok(self.version_body(&subject, version)?)
            .lasting(subject == self.call.subject))
    }

    /// Requires that the user may read what the schema refers to. Otherwise a reference would make any schema readable.
    pub fn candidate<'c>(&self, subject: &'c str, posted: &'c Posted) -> Step<Candidate<'c>> {
        let mut references = Cow::Borrowed(&*posted.references);
        self.step(references.len())?;
        if subject != self.call.subject {
            Reference::qualify(references.to_mut(), subject::context(subject));
        }
        self.require_versions(
            &references.iter().map(|it| (&*it.target, it.version)).collect::<Vec<_>>(),
        )?;
        if references.iter().any(|it| it.version == LATEST) {
            for it in references.to_mut().iter_mut().filter(|it| it.version == LATEST) {
                let latest = self.table.version(&it.target, LATEST);
                it.version = latest.ok_or_else(|| missing(&it.target, LATEST))?.number as i32;
            }
        }
        Ok(self.candidate_of(subject, posted.format, &posted.text, references))
    }

    pub fn candidate_of<'c>(
        &self,
        subject: &'c str,
        format: Format,
        text: &'c str,
        references: Cow<'c, [Reference]>,
    ) -> Candidate<'c> {
        let normalizes = self.call.query.is("normalize")
            || self.table.configs_of(subject).flag("normalize") == Some(true);
        let form = if normalizes { Form::Normalized } else { Form::Stored };
        Candidate { subject, format, text, references, form, parsed: OnceCell::new() }
    }

    pub fn parsed<'c>(&self, candidate: &'c Candidate<'_>) -> Step<&'c Parsed> {
        if let Some(parsed) = candidate.parsed.get() {
            return Ok(parsed);
        }
        if candidate.text.is_empty() {
            return Err(ApiError::invalid_schema("the schema is empty").into());
        }
        self.work(0)?;
        let sources = Sources::of(self.table, candidate.text, &candidate.references)?;
        self.work(sources.bytes)?;
        let schema = sources.compile(candidate.format)?;
        let text = schema.text(candidate.form);
        let lookup_text = schema.lookup_text();
        Ok(candidate.parsed.get_or_init(|| Parsed {
            schema,
            bytes: sources.bytes,
            lookup_hash: hash(&lookup_text),
            lookup_text,
            text,
        }))
    }

    /// The newest of the chosen versions that has the candidate's schema, and the metadata and rules of the request.
    pub fn find(
        &self,
        candidate: &Candidate<'_>,
        posted: &Posted,
        is_chosen: impl Fn(&Version) -> bool,
    ) -> Step<Option<&'a Version>> {
        // The request may mean its own metadata, or the metadata that a registration would give it.
        let latest = self.table.version(candidate.subject, LATEST);
        self.step_bytes(latest.map_or(0, |it| it.schema.annotation_bytes()))?;
        let own = posted.metadata.clone().unwrap_or_default();
        let mut inherited = self.metadata_for(candidate.subject, posted).unwrap_or_default();
        if !own.properties.contains_key(metadata::VERSION) {
            inherited.properties.remove(metadata::VERSION);
        }
        // A registration always gets the metadata of the config.
        let configs = self.table.configs_of(candidate.subject);
        let is_merged =
            self.call.may_write() && METADATA.iter().any(|it| configs.get(it).is_some());
        let own = if is_merged && posted.id.is_none() { inherited.clone() } else { own };
        let has_annotations = |version: &Version| -> Step<bool> {
            self.step_bytes(version.schema.annotation_bytes())?;
            let stored = version.schema.metadata().unwrap_or_default();
            // A request without rules finds a version with rules, and its client then gets them.
            Ok((posted.rules.is_none() || posted.rules == version.schema.rules())
                && (own.finds(stored.clone(), version.number)
                    || inherited.finds(stored, version.number)))
        };
        let versions = self.versions(candidate.subject)?;
        let search = |candidate: &Candidate<'_>,
                      likeness,
                      authors: &[Author]|
         -> Step<Option<&'a Version>> {
            for version in versions.iter().rev() {
                if is_chosen(version)
                    && authors.contains(&version.author)
                    && self.has_schema(version, candidate, likeness)?
                    && has_annotations(version)?
                {
                    return Ok(Some(version));
                }
            }
            Ok(None)
        };
        if let Some(found) = search(candidate, Likeness::Text, &ALL_AUTHORS)? {
            return Ok(Some(found));
        }
        let parsed = self.parsed(candidate)?;
        let renderings = if candidate.is_descriptor() {
            [Some(Rendering::KarapaceDescriptor), Some(Rendering::ConfluentDescriptor)]
        } else {
            [Some(Rendering::KarapaceText), None]
        };
        let texts =
            renderings.map(|it| parsed.schema.rendered(it?).filter(|text| !text.is_empty()));
        let [of_karapace, of_confluent] =
            texts.each_ref().map(|text| text.as_deref().map(|it| candidate.with_text(it)));
        // The other registry's own text comes first. Its subject may also have the whole file, from a client that posts text.
        for (candidate, likeness, authors) in [
            (of_karapace.as_ref(), Likeness::Form, &[Author::Karapace][..]),
            (of_confluent.as_ref(), Likeness::Form, &[Author::Untimed]),
            (Some(candidate), Likeness::Form, &ALL_AUTHORS),
            (Some(candidate), Likeness::Meaning, &ALL_AUTHORS),
            (of_confluent.as_ref(), Likeness::Normalized, &OTHER_REGISTRIES),
            (of_karapace.as_ref(), Likeness::Normalized, &OTHER_REGISTRIES),
        ] {
            if let Some(candidate) = candidate
                && let Some(found) = search(candidate, likeness, authors)?
            {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    fn has_schema(
        &self,
        version: &Version,
        candidate: &Candidate<'_>,
        likeness: Likeness,
    ) -> Step<bool> {
        if likeness != Likeness::Meaning {
            return self.is_same(candidate, &version.schema, likeness);
        }
        // Karapace stores JSON with sorted members, and Protobuf's maps before the nested messages. Its clients still post
        // their own order. Its records have no time.
        let needed = if version.time().is_none() { Likeness::Normalized } else { likeness };
        Ok(self.is_same(candidate, &version.schema, needed)?
            || self.is_resolved(candidate, &version.schema)?)
    }

    /// The metadata of a new version: that of the request, or else of the latest version, between the two of the config.
    pub fn metadata_for(&self, subject: &str, posted: &Posted) -> Option<Metadata> {
        let configs = self.table.configs_of(subject);
        let inherited = || self.table.version(subject, LATEST)?.schema.metadata();
        let own = posted.metadata.clone().or_else(inherited);
        let [default, overriding] = METADATA.map(|name| configs.metadata(name));
        [default, own, overriding].into_iter().flatten().reduce(Metadata::merged)
    }

    /// Compares the formats, the references and the texts.
    pub fn is_same(
        &self,
        candidate: &Candidate<'_>,
        stored: &Arc<StoredSchema>,
        likeness: Likeness,
    ) -> Step<bool> {
        if stored.format != candidate.format
            || (likeness == Likeness::Text && stored.text.len() != candidate.text.len())
        {
            return Ok(false);
        }
        self.step(stored.references.len() + stored.text.len() / 1024)?;
        if !self.are_same_references(candidate, &stored.references) {
            return Ok(false);
        }
        if likeness == Likeness::Text {
            return Ok(*stored.text == *candidate.text);
        }
        let parsed = self.parsed(candidate)?;
        if stored.lookup_hash.get().is_some_and(|hash| *hash != parsed.lookup_hash) {
            return Ok(false);
        }
        let Ok((schema, _)) = self.compile(stored)? else { return Ok(false) };
        let lookup_text = schema.lookup_text();
        stored.lookup_hash.get_or_init(|| hash(&lookup_text));
        // Without `normalize`, the order of Protobuf's fields counts, as far as a descriptor can show it.
        let means_the_same = || {
            candidate.form == Form::Normalized
                || candidate.is_descriptor()
                || (candidate.format == Format::Protobuf
                    && schema.serialized() == parsed.schema.serialized())
        };
        Ok(lookup_text == parsed.lookup_text
            && (likeness == Likeness::Normalized
                || schema.text(Form::Stored) == parsed.text
                || (likeness == Likeness::Meaning && means_the_same())))
    }

    /// Whether the candidate defines the types that a stored schema refers to. Java's generated Avro classes carry such a text.
    fn is_resolved(&self, candidate: &Candidate<'_>, stored: &Arc<StoredSchema>) -> Step<bool> {
        let are_avro = candidate.format == Format::Avro && stored.format == Format::Avro;
        if !are_avro || !candidate.references.is_empty() || stored.references.is_empty() {
            return Ok(false);
        }
        let resolved = self.compile(stored)?.ok().and_then(|(it, _)| it.resolved(candidate.form));
        Ok(resolved.as_ref() == Some(&self.parsed(candidate)?.text))
    }

    /// The order of references has no meaning for `normalize`.
    fn are_same_references(&self, candidate: &Candidate<'_>, stored: &[Reference]) -> bool {
        let keys = |references: &[Reference]| {
            let mut keys: Vec<_> = references
                .iter()
                .map(|it| {
                    let latest =
                        (it.version == LATEST).then(|| self.table.version(&it.target, LATEST));
                    let version = latest.flatten().map_or(it.version, |it| it.number as i32);
                    (it.name.clone(), it.target.clone(), version)
                })
                .collect();
            if candidate.form == Form::Normalized {
                keys.sort();
            }
            keys
        };
        *candidate.references == *stored
            || (candidate.references.len() == stored.len()
                && keys(&candidate.references) == keys(stored))
    }
}

fn hash(text: &str) -> u32 {
    let mut hasher = DefaultHasher::new();
    hasher.write(text.as_bytes());
    hasher.finish() as u32
}
