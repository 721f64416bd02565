//! Which paths of a rule name a field. A misspelt path protects nothing, and its field leaves below a kept parent.

use std::collections::BTreeSet;

use flowstone_batch::Record;
use serde_json::Value;

use crate::Part;
use crate::paths::Action;
use crate::schemas::Schema;
use crate::value::{Encoded, Format};
use crate::{Rule, SchemaId, Schemas, json};

/// What some schemas and records have shown of one rule.
#[derive(Default, Debug)]
pub struct Coverage {
    /// The paths that name a field.
    found: BTreeSet<String>,
    /// The schemas that were searched, with the indexes of their Protobuf message.
    searched: BTreeSet<(SchemaId, Vec<usize>)>,
    has_evidence: bool,
    /// `keep` lets fields leave that it does not name.
    keeps_unnamed: bool,
    has_framed_key: bool,
}

/// What an operator should look at.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Remark {
    /// What was found, and what to do.
    pub text: String,
    /// Whether a field may leave in clear for this reason.
    pub is_exposure: bool,
}

impl Coverage {
    /// Searches the value of a record, and its schema.
    pub fn add_record(&mut self, rule: &Rule, record: &Record, schemas: &Schemas) {
        let Some(format) = rule.format else { return };
        self.has_framed_key |= format != Format::Json
            && matches!(Encoded::of(record, Part::Key, Format::Avro), Ok(Some(_)));
        let Ok(Some(value)) = Encoded::of(record, Part::Value, format) else { return };
        if let Some(id) = value.id {
            self.add_schema(rule, id, &value.indexes, schemas);
        }
        if format.is_json()
            && let Ok(tree) = serde_json::from_slice::<Value>(value.payload)
        {
            self.add(rule, |names| json::has(&tree, names));
        }
    }

    /// Searches a schema, if it was fetched. `indexes` name the message of a Protobuf schema.
    pub fn add_schema(&mut self, rule: &Rule, id: SchemaId, indexes: &[usize], schemas: &Schemas) {
        match schemas.find(id) {
            Ok(Schema::Missing | Schema::Invalid(_)) | Err(_) => {}
            Ok(_) if !self.searched.insert((id, indexes.to_vec())) => {}
            Ok(Schema::Avro(schema)) => self.add(rule, |names| schema.has(names)),
            Ok(Schema::Protobuf(schema)) => self.add(rule, |names| schema.has(indexes, names)),
            Ok(Schema::Json(schema)) => self.add(rule, |names| schema.has(names)),
        }
    }

    fn add(&mut self, rule: &Rule, has: impl Fn(&[Option<String>]) -> bool) {
        self.has_evidence = true;
        for path in rule.paths.iter().filter(|path| has(&path.names)) {
            self.found.insert(path.text.clone());
            self.keeps_unnamed |= path.action == Action::Keep
                && (path.names.contains(&None) || has(&[&path.names[..], &[None]].concat()));
        }
    }

    /// Whether any record or schema was searched.
    pub const fn has_evidence(&self) -> bool {
        self.has_evidence
    }

    /// The paths that name no field, and the settings that consumers may not bear.
    pub fn remarks(&self, rule: &Rule) -> Vec<Remark> {
        let mut remarks = Vec::new();
        let mut add = |text: &str, is_exposure| {
            remarks.push(Remark { text: format!("protect.{}: {text}", rule.name()), is_exposure });
        };
        if !self.has_evidence {
            add("its paths are not checked, because its topics have no record or schema", false);
        }
        let unmatched =
            rule.paths.iter().filter(|path| !path.is_optional && !self.found.contains(&path.text));
        for path in unmatched.filter(|_| self.has_evidence) {
            let is_exposure = self.keeps_unnamed && path.action != Action::Keep;
            let advice = if is_exposure {
                ". If it is misspelt, its field leaves in clear. Correct it, or list single fields under keep. If the path is right, add :optional to it"
            } else {
                ""
            };
            let path = &path.text;
            add(
                &format!("`{path}` matches no field of the sampled records or schemas{advice}"),
                is_exposure,
            );
        }
        if rule.format == Some(Format::FramedJson) {
            add(
                "values are not checked against their JSON schema, so consumers may refuse them. That needs schema.registry.url and validate = true",
                false,
            );
        }
        if self.has_framed_key && rule.key == Action::Token && rule.key_format.is_none() {
            add(
                "the keys seem to name a schema. Set key-format, or consumers can neither deserialise nor join their tokens",
                false,
            );
        }
        remarks
    }
}
