//! `flowstone schemas`: the subjects of a schema registry. It needs no broker.

use std::path::PathBuf;

use anyhow::bail;
use clap::builder::{NonEmptyStringValueParser, PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use flowstone_formats::Format;
use serde_json::{Value, json};

use super::change::{Confirm, report};
use crate::Common;
use crate::client::in_context_of;
use crate::decode::RegistryOption;
use crate::failure::Failure;
use crate::output::{Table, done, inert, plain, print_json, say};
use crate::schemas::{
    Difference, LATEST, Reference, Setting, Subjects, Version, found, read_schema, subject_path,
};

const LEVELS: [&str; 7] = [
    "BACKWARD",
    "BACKWARD_TRANSITIVE",
    "FORWARD",
    "FORWARD_TRANSITIVE",
    "FULL",
    "FULL_TRANSITIVE",
    "NONE",
];
const MODES: [&str; 3] = ["READWRITE", "READONLY", "IMPORT"];

const LIST_EXAMPLES: &str = "\
Examples:
  flowstone schemas list --schema-registry http://registry:8081
  flowstone schemas list orders --long";
const VERSIONS_EXAMPLES: &str = "\
Examples:
  flowstone schemas versions orders-value";
const SHOW_EXAMPLES: &str = "\
Examples:
  flowstone schemas show orders-value > order.avsc
  flowstone schemas show orders-value 3 --json
  flowstone schemas show --id 17";
const DIFF_EXAMPLES: &str = "\
Examples:
  flowstone schemas diff orders-value        the latest version against the one before it
  flowstone schemas diff orders-value 1 4";
const REGISTER_EXAMPLES: &str = "\
Examples:
  flowstone schemas register orders-value order.avsc
  flowstone schemas register customer customer.proto
  flowstone schemas register orders-value order.proto --reference customer.proto=customer@1

A schema that the subject already has is not registered again.";
const CHECK_EXAMPLES: &str = "\
Examples:
  flowstone schemas check orders-value order.avsc

The exit status is 1 if the schema is incompatible, and 4 if it is invalid. Nothing is registered.";
const DELETE_EXAMPLES: &str = "\
Examples:
  flowstone schemas delete orders-value 3
  flowstone schemas delete orders-value --permanent --yes

Consumers can still read the records of a soft-deleted version. After --permanent, they may not.";
const COMPATIBILITY_EXAMPLES: &str = "\
Examples:
  flowstone schemas compatibility
  flowstone schemas compatibility orders-value --set FULL_TRANSITIVE";
const MODE_EXAMPLES: &str = "\
Examples:
  flowstone schemas mode --set READONLY
  flowstone schemas mode orders-value --unset";

/// `flowstone schemas`.
#[derive(Args, Debug)]
#[command(mut_arg("schema_registry", |it| it.global(true)))]
pub struct Schemas {
    #[command(flatten)]
    registry: RegistryOption,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// List the subjects
    #[command(after_help = LIST_EXAMPLES)]
    List {
        /// Only subjects whose name contains this text
        text: Option<String>,
        /// Also show the latest version of each subject, with one request for each
        #[arg(short, long, conflicts_with = "deleted")]
        long: bool,
        /// Also list soft-deleted subjects
        #[arg(long)]
        deleted: bool,
    },
    /// List the versions of a subject, with the soft-deleted ones
    #[command(after_help = VERSIONS_EXAMPLES)]
    Versions {
        /// The subject
        subject: String,
    },
    /// Print a schema
    #[command(after_help = SHOW_EXAMPLES)]
    Show {
        /// The subject
        #[arg(required_unless_present = "id")]
        subject: Option<String>,
        /// The version [default: the latest]
        version: Option<u64>,
        /// Print the schema with this id. A subject then only selects the context
        #[arg(long, conflicts_with = "version")]
        id: Option<u64>,
    },
    /// Show what differs between two versions, and whether each reads the records of the other
    #[command(after_help = DIFF_EXAMPLES)]
    Diff {
        /// The subject
        subject: String,
        /// The first version [default: the one before the latest]
        from: Option<u64>,
        /// The second version [default: the latest]
        to: Option<u64>,
    },
    /// Register a file as the next version of a subject
    #[command(after_help = REGISTER_EXAMPLES)]
    Register(Candidate),
    /// Check whether a file is compatible with a subject
    #[command(after_help = CHECK_EXAMPLES)]
    Check(Candidate),
    /// Delete a subject, or one version
    #[command(after_help = DELETE_EXAMPLES)]
    Delete {
        /// The subject
        subject: String,
        /// Only this version
        version: Option<u64>,
        /// Remove the schemas for good, also those that are soft-deleted
        #[arg(long)]
        permanent: bool,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Show or set the compatibility level
    #[command(after_help = COMPATIBILITY_EXAMPLES)]
    Compatibility {
        #[command(flatten)]
        scope: Scope,
        /// The new level
        #[arg(long, value_name = "LEVEL", value_parser = LEVELS, ignore_case = true, conflicts_with = "unset")]
        set: Option<String>,
    },
    /// Show or set the mode
    #[command(after_help = MODE_EXAMPLES)]
    Mode {
        #[command(flatten)]
        scope: Scope,
        /// The new mode
        #[arg(long, value_name = "MODE", value_parser = MODES, ignore_case = true, conflicts_with = "unset")]
        set: Option<String>,
        /// Allow IMPORT although schemas exist, and keep them all. Without this, IMPORT deletes soft-deleted versions permanently
        #[arg(long, requires = "set")]
        force: bool,
    },
}

/// A schema in a file, for a subject.
#[derive(Args, Debug)]
struct Candidate {
    /// The subject, such as orders-value for the values of the topic orders
    subject: String,
    /// The file with the schema, or - for standard input
    file: PathBuf,
    /// The format [default: by the file's extension or content]
    #[arg(short, long, ignore_case = true, value_parser = formats())]
    format: Option<Format>,
    /// A registered schema that the file refers to; may be given several times. NAME is Avro's full name, Protobuf's import
    /// path, or the target of a $ref. The default version is the latest
    #[arg(short, long, value_name = "NAME=SUBJECT[@VERSION]", value_parser = reference)]
    reference: Vec<Reference>,
    /// Ignore each order that has no meaning, such as that of Protobuf's fields
    #[arg(long)]
    normalize: bool,
}

/// What a setting applies to.
#[derive(Args, Debug)]
struct Scope {
    /// The subject [default: all subjects without a value of their own]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    subject: Option<String>,
    /// Remove the subject's own value
    #[arg(long, requires = "subject")]
    unset: bool,
}

impl Schemas {
    /// Does it.
    pub fn run(self, common: &Common) -> anyhow::Result<()> {
        let subjects = &Subjects::new(self.registry.settings(common)?, common.timeout)?;
        match self.command {
            Command::List { text, long, deleted } => {
                let mut names = subjects.names(deleted)?;
                names.retain(|name| name.contains(text.as_deref().unwrap_or_default()));
                if !long {
                    let mut table = Table::new(&["subject"]);
                    for name in names {
                        table.push([json!(name)]);
                    }
                    return Ok(table.print(common.json)?);
                }
                // A subject may have been deleted since.
                let latest =
                    names.iter().filter_map(|it| found(subjects.version(it, None)).transpose());
                let latest = latest.map(|it| it.map(|version| (version, false)));
                Ok(table(&latest.collect::<Result<Vec<_>, _>>()?).print(common.json)?)
            }
            Command::Versions { subject } => {
                Ok(table(&versions(subjects, &subject)?).print(common.json)?)
            }
            Command::Show { subject, version, id } => {
                show(common, subjects, subject.as_deref(), version, id)
            }
            Command::Diff { subject, from, to } => diff(common, subjects, &subject, from, to),
            Command::Register(candidate) => candidate.register(common, subjects),
            Command::Check(candidate) => candidate.check(common, subjects),
            Command::Delete { subject, version, permanent, confirm } => {
                delete(common, subjects, (&subject, version), permanent, confirm)
            }
            Command::Compatibility { scope, set } => {
                scope.run(common, subjects, Setting::Compatibility, set, "")
            }
            Command::Mode { scope, set, force } => scope.run(
                common,
                subjects,
                Setting::Mode,
                set,
                if force { "?force=true" } else { "" },
            ),
        }
    }
}

/// All versions of a subject, and whether each is soft-deleted.
fn versions(subjects: &Subjects, subject: &str) -> Result<Vec<(Version, bool)>, Failure> {
    let live = found(subjects.numbers(subject, false))?.unwrap_or_default();
    let version = |number| {
        Ok((subjects.version(subject, Some(number))?, live.binary_search(&number).is_err()))
    };
    subjects.numbers(subject, true)?.into_iter().map(version).collect()
}

fn table(versions: &[(Version, bool)]) -> Table {
    let mut table = Table::new(&["subject", "version", "id", "format", "deleted", "references"]);
    for (Version { subject, number, id, format, references, .. }, is_deleted) in versions {
        let references = references.iter().map(ToString::to_string).collect();
        table.push([
            json!(subject),
            json!(number),
            json!(id),
            json!(format),
            json!(is_deleted),
            references,
        ]);
    }
    table
}

fn show(
    common: &Common,
    subjects: &Subjects,
    subject: Option<&str>,
    number: Option<u64>,
    id: Option<u64>,
) -> anyhow::Result<()> {
    let version = match id {
        None => subjects.version(subject.expect("clap requires it"), number)?,
        Some(id) => match subjects.with_id(id, subject, true)?.first() {
            Some((subject, number)) => subjects.version(subject, Some(*number))?,
            None => bail!("no subject that you may read has the id {id}"),
        },
    };
    let Version { subject, number, id, format, text, references } = &version;
    if common.json {
        let references: Vec<_> = references.iter().map(reference_json).collect();
        let all = json!({ "subject": subject, "version": number, "id": id, "format": format, "references": references, "schema": text });
        return Ok(print_json(&all)?);
    }
    // Standard output has only the schema, so that it can be saved.
    eprintln!("{}", inert(&format!("{subject} version {number}: id {id}, {format}")));
    for reference in references {
        eprintln!("--reference {}", inert(&reference.to_string()));
    }
    let text = subjects.readable(&version).0;
    Ok(say(inert(&text.trim_end().replace("\r\n", "\n")))?)
}

fn diff(
    common: &Common,
    subjects: &Subjects,
    subject: &str,
    from: Option<u64>,
    to: Option<u64>,
) -> anyhow::Result<()> {
    let to = subjects.version(subject, to)?;
    let from = match from {
        Some(from) => Some(from),
        None => subjects.numbers(subject, false)?.into_iter().rfind(|it| *it < to.number),
    };
    let Some(from) = from else { bail!("subject {subject} has only version {}", to.number) };
    let Difference { lines, backward, forward } =
        Difference::of(subjects, &subjects.version(subject, Some(from))?, &to);
    let mut lines: Vec<String> = lines.iter().map(ToString::to_string).collect();
    if common.json {
        return Ok(print_json(&json!({
            "subject": subject, "from": from, "to": to.number, "lines": lines,
            "backward_incompatibilities": backward.reasons, "forward_incompatibilities": forward.reasons,
        }))?);
    }
    lines.push(if lines.is_empty() {
        "The versions do not differ.".to_owned()
    } else {
        String::new()
    });
    for verdict in [backward, forward] {
        lines.push(verdict.to_string());
        lines.extend(verdict.reasons.iter().flatten().map(|it| format!("  {it}")));
    }
    Ok(say(inert(&lines.join("\n")))?)
}

impl Candidate {
    /// The body of a request.
    fn body(&self, subjects: &Subjects) -> Result<Value, Failure> {
        let (format, text) = read_schema(&self.file, self.format)?;
        // Registries differ in what they store for the version -1, so it is never sent.
        let pinned = |it: &Reference| {
            let subject = in_context_of(&self.subject, &it.subject);
            let version = Some(subjects.version(&subject, it.version)?.number);
            Ok(reference_json(&Reference { version, ..it.clone() }))
        };
        let references: Vec<Value> =
            self.reference.iter().map(pinned).collect::<Result<_, Failure>>()?;
        Ok(json!({ "schema": text, "schemaType": format.name(), "references": references }))
    }

    /// A POST of the body to a path of the subject.
    fn post(&self, subjects: &Subjects, path: &str, body: &Value) -> Result<Value, Failure> {
        let path = format!("{path}?verbose=true&normalize={}", self.normalize);
        subjects.call(Some(&self.subject), ("POST", &path), Some(body))
    }

    /// The version of the subject that has this schema.
    fn look_up(&self, subjects: &Subjects, body: &Value) -> Result<Option<Version>, Failure> {
        let json = found(self.post(subjects, &subject_path(&self.subject), body))?;
        json.map(|json| Version::of(&self.subject, &json)).transpose()
    }

    fn register(&self, common: &Common, subjects: &Subjects) -> anyhow::Result<()> {
        let subject = &self.subject;
        let body = self.body(subjects)?;
        let known = self.look_up(subjects, &body)?;
        let is_new = known.is_none();
        let (number, id) = if let Some(version) = known {
            (json!(version.number), json!(version.id))
        } else {
            let mut json =
                self.post(subjects, &format!("{}/versions", subject_path(subject)), &body)?;
            // Only newer registries tell the version. The schema is registered, whatever a further request gives.
            let number = json["version"]
                .as_u64()
                .or_else(|| Some(self.look_up(subjects, &body).ok()??.number));
            (json!(number), json["id"].take())
        };
        let verb = if is_new { "Registered" } else { "Already registered" };
        let line = format!("{verb}: {subject} version {}, id {id}", plain(&number));
        Ok(done(
            common.json,
            &json!({ "subject": subject, "version": number, "id": id, "new": is_new }),
            line,
        )?)
    }

    fn check(&self, common: &Common, subjects: &Subjects) -> anyhow::Result<()> {
        let subject = &self.subject;
        let file = self.file.display();
        let body = self.body(subjects)?;
        let compare = || {
            let path = format!("/compatibility{}/versions", subject_path(subject));
            match self.post(subjects, &path, &body) {
                // Karapace needs a version, and then applies the subject's level to all that it concerns.
                Err(Failure::RegistryRefused { code: 404 | 405, .. }) => {
                    self.post(subjects, &format!("{path}/{LATEST}"), &body)
                }
                other => other,
            }
        };
        // A known schema is accepted again, also if it is incompatible with later versions.
        let known = self.look_up(subjects, &body)?;
        let answer = if known.is_some() { None } else { found(compare())? };
        let is_compatible = answer.as_ref().is_none_or(|it| it["is_compatible"] == true);
        let messages =
            answer.iter().filter(|_| !is_compatible).filter_map(|it| it["messages"].as_array());
        let messages: Vec<&str> = messages.flatten().filter_map(Value::as_str).collect();
        let line = match &known {
            Some(version) => format!("{file} is version {} of {subject}.", version.number),
            None if !is_compatible => inert(&messages.join("\n")),
            None if found(subjects.numbers(subject, false))?.is_none() => {
                format!("{file} would be the first version of {subject}.")
            }
            None => format!("{file} is compatible with {subject}."),
        };
        let version = known.map(|it| it.number);
        done(
            common.json,
            &json!({ "subject": subject, "compatible": is_compatible, "version": version, "messages": messages }),
            line,
        )?;
        if !is_compatible {
            bail!("{file} is not compatible with {subject}");
        }
        Ok(())
    }
}

fn delete(
    common: &Common,
    subjects: &Subjects,
    (subject, number): (&str, Option<u64>),
    permanent: bool,
    confirm: Confirm,
) -> anyhow::Result<()> {
    let mut all = versions(subjects, subject)?;
    let listed: Vec<u64> = all.iter().map(|(it, _)| it.number).collect();
    let path = match number {
        Some(number) => subjects.version(subject, Some(number))?.path(),
        None => subject_path(subject),
    };
    all.retain(|(it, is_deleted)| {
        number.is_none_or(|number| it.number == number) && (permanent || !is_deleted)
    });
    let consequence = if permanent {
        "Consumers cannot read the records of these schemas any more, unless another subject has the same id."
    } else {
        "Producers do not find these versions any more. Their records stay readable."
    };
    if confirm.ask(&table(&all), consequence)? {
        if number.is_none() && subjects.numbers(subject, true)? != listed {
            bail!(
                "the versions of {subject} have changed meanwhile, so nothing is deleted. Repeat the command"
            );
        }
        // A permanent deletion needs a soft one first.
        if all.iter().any(|(_, is_deleted)| !is_deleted) {
            subjects.call(Some(subject), ("DELETE", &path), None)?;
        }
        if permanent {
            subjects.call(Some(subject), ("DELETE", &format!("{path}?permanent=true")), None)?;
        }
        for (_, is_deleted) in &mut all {
            *is_deleted = true;
        }
    }
    report(
        common,
        confirm.dry_run,
        &table(&all),
        ("Versions", if permanent { "deleted permanently" } else { "soft-deleted" }),
    )
}

impl Scope {
    /// Changes the setting if that is asked for, and prints it.
    fn run(
        &self,
        common: &Common,
        subjects: &Subjects,
        setting: Setting,
        value: Option<String>,
        query: &str,
    ) -> anyhow::Result<()> {
        let subject = self.subject.as_deref();
        let name = setting.name();
        let path = setting.path(subject) + query;
        if let Some(value) = value {
            subjects.call(subject, ("PUT", &path), Some(&json!({ name: value.to_uppercase() })))?;
        } else if self.unset {
            found(subjects.call(subject, ("DELETE", &path), None))?;
        }
        let (value, is_own) = subjects.setting(setting, subject)?;
        let is_inherited = subject.is_some() && !is_own;
        let line = inert(&value) + if is_inherited { " (inherited)" } else { "" };
        Ok(done(
            common.json,
            &json!({ "subject": subject, name: value, "inherited": is_inherited }),
            line,
        )?)
    }
}

fn reference_json(Reference { name, subject, version }: &Reference) -> Value {
    json!({ "name": name, "subject": subject, "version": version })
}

fn formats() -> impl TypedValueParser<Value = Format> {
    let named = |name: String| Format::named(&name.to_uppercase()).expect("it is a possible value");
    PossibleValuesParser::new(["avro", "protobuf", "json"]).map(named)
}

/// Reads `NAME=SUBJECT[@VERSION]`.
fn reference(text: &str) -> Result<Reference, String> {
    let parts = text.split_once('=').filter(|(name, rest)| !name.is_empty() && !rest.is_empty());
    let (name, rest) = parts.ok_or("expected NAME=SUBJECT or NAME=SUBJECT@VERSION")?;
    let numbered =
        rest.rsplit_once('@').and_then(|(subject, version)| Some((subject, version.parse().ok()?)));
    let (subject, version) =
        numbered.map_or((rest, None), |(subject, version)| (subject, Some(version)));
    Ok(Reference { name: name.to_owned(), subject: subject.to_owned(), version })
}
