//! What producers would meet after a takeover, and after the way back, for `flowstone registry check`.

use std::collections::BTreeMap;

use flowstone_formats::Format;
use flowstone_http::escaped;
use serde_json::Value;

use crate::findings::{Finding, FindingKind as Kind};
use crate::json::Object;
use crate::response::code;
use crate::settings::{LEVEL, Mode};
use crate::stored::{Author, LATEST};
use crate::subject::{self, DEFAULT_CONTEXT, GLOBAL_SCOPE};
use crate::table::{Table, Version};
use crate::{Access, Call, Compiled, Situation, TopicOrigin, Writer, decide};

/// The memory for the compiled schemas of a check.
const COMPILED_BYTES_MAX: usize = 64 << 20;

impl Table {
    /// What may stop the next version of a subject. This compiles and compares schemas.
    pub fn takeover_findings(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        let mut add = |kind, place, message| findings.push(Finding { kind, place, message });
        let has_level =
            |scope: &str| self.configs.get(scope).is_some_and(|it| it.contains_key(LEVEL));
        if !has_level("") && !has_level(GLOBAL_SCOPE) {
            let message = "no record has the compatibility level, so the brokers use BACKWARD. \
                           The other registry may have another level in its own file";
            add(Kind::DefaultLevel, "global config".to_owned(), message.to_owned());
        }
        let compiled = Compiled::new(COMPILED_BYTES_MAX);
        for subject in self.subjects.keys() {
            let Some(latest) = self.version(subject, LATEST) else { continue };
            let place = format!("subject {subject} version {}", latest.number);
            if let Err((kind, why)) = self.try_as_next(subject, latest, &compiled) {
                add(kind, place, format!("a next version like it would be refused: {why}"));
            } else if self.configs_of("").flag("validateNewSchemas") != Some(false)
                && let Ok(schema) = compiled.compile(self, &latest.schema)
                && let Err(why) = schema.check_new()
            {
                let message = format!(
                    "{why}. The subject takes further versions like it, but a new subject would not"
                );
                add(Kind::InvalidSchema, place, message);
            }
        }
        for (scope, mode) in
            self.modes.iter().filter(|it| !matches!(it.1, Mode::ReadWrite | Mode::Forward))
        {
            let place = if scope.is_empty() {
                "global mode".to_owned()
            } else {
                format!("mode of {scope}")
            };
            add(
                Kind::Mode,
                place,
                format!(
                    "{} refuses the new versions of producers. Karapace ignores modes",
                    mode.name()
                ),
            );
        }
        findings.sort_by_key(|finding| finding.kind);
        findings
    }

    /// Asks the registry's own route whether this version could follow the subject's versions.
    fn try_as_next(
        &self,
        subject: &str,
        version: &Version,
        compiled: &Compiled,
    ) -> Result<(), (Kind, String)> {
        let refused = |why: String| (Kind::RefusedVersion, why);
        subject::check(subject).map_err(|it| refused(it.message))?;
        let schema = &version.schema;
        let body = Object::new()
            .with("schemaType", schema.format.name())
            .with("references", &schema.references)
            .with("schema", &schema.text);
        let target = format!("/compatibility/subjects/{}", escaped(subject));
        let body = body.end();
        let situation = Situation {
            table: self,
            compiled,
            access: &Access::Everything,
            writer: Writer::Owner,
            origin: TopicOrigin::default(),
            memory_bytes_max: usize::MAX,
            now_ms: 0,
            cluster_id: "",
            server_version: "",
        };
        let ask = |query: &str| -> Result<Value, (Kind, String)> {
            let call = Call::parse("POST", &format!("{target}/versions{query}"), &body, false);
            let call = call.map_err(|it| refused(it.message))?;
            let decision = decide(&call, &situation).expect("everything is allowed");
            Ok(serde_json::from_slice(&decision.response.body)
                .expect("the route answers with JSON"))
        };
        let answer = ask("")?;
        if let Some(why) = answer["message"].as_str() {
            let is_too_complex = answer["error_code"] == code::TOO_LARGE;
            return Err((
                if is_too_complex { Kind::IncompatibleVersion } else { Kind::RefusedVersion },
                why.to_owned(),
            ));
        }
        if answer["is_compatible"] == true {
            return Ok(());
        }
        let details = ask("?verbose=true")?;
        Err((
            Kind::IncompatibleVersion,
            details["messages"][0].as_str().unwrap_or_default().to_owned(),
        ))
    }

    /// What another registry would make of the records, once the brokers have written any.
    pub fn way_back_findings(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        if self.used_ids.is_none() {
            return findings;
        }
        let mut add = |kind, place, message| findings.push(Finding { kind, place, message });
        let mut first_by_id = BTreeMap::new();
        for (name, context) in &self.contexts {
            if &**name != DEFAULT_CONTEXT && !context.schemas.is_empty() {
                let message =
                    "Karapace has no contexts, and finds these subjects only by their full names";
                add(Kind::Context, format!("context {name}"), message.to_owned());
            }
            for (id, schema) in &context.schemas {
                let (other, first) = *first_by_id.entry(*id).or_insert((name, schema));
                if first.text != schema.text {
                    let message = format!(
                        "the contexts {other} and {name} have different schemas. Karapace serves only one of them"
                    );
                    add(Kind::SharedId, format!("id {id}"), message);
                }
            }
        }
        if first_by_id.last_key_value().map_or(0, |it| *it.0) < self.highest_id {
            let message = "no schema has the highest id. Another registry may give the ids of deleted or lost schemas to new ones";
            add(Kind::HighestId, format!("id {}", self.highest_id), message.to_owned());
        }
        let mut protobuf = Vec::new();
        for subject in self.subjects.keys() {
            for Version { number, schema, .. } in
                self.live(subject).filter(|it| it.schema.author == Author::Timed)
            {
                let place = format!("subject {subject} version {number}");
                if schema.format == Format::Protobuf {
                    protobuf.push(place);
                } else if schema.format == Format::Json && !schema.references.is_empty() {
                    add(
                        Kind::JsonReference,
                        place,
                        "Karapace ignores the references of a JSON schema".to_owned(),
                    );
                }
            }
        }
        // Without a takeover, the list would have every Protobuf version.
        if !protobuf.is_empty() && first_by_id.values().all(|it| it.1.author == Author::Timed) {
            protobuf = vec![format!("all {} Protobuf versions", protobuf.len())];
        }
        for place in protobuf {
            let message = "another registry serves the id, but may not find the text for a producer's file. \
                           Karapace compares the spelling, and drops the maps and options of a descriptor";
            add(Kind::ProtobufText, place, message.to_owned());
        }
        findings.sort_by_key(|finding| finding.kind);
        findings
    }
}
