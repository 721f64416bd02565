//! Compares two versions of a file, with the verdicts and the names of Confluent's registry.
//!
//! Messages match by name, and fields by number. Enums, options, services and extensions may change in any way.
//! A map also matches the list of entries that Karapace stores for it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::Schema;
use super::tree::Label;
use super::types::{Coding, Declared, Field, Id, KEY, Message, Types, VALUE};
use crate::limits::{COMPARISON_STEPS_MAX, INCOMPATIBILITIES_MAX};
use crate::{Incompatibility, TooComplex};

pub(super) fn compare(
    reader: &Schema,
    writer: &Schema,
) -> Result<Vec<Incompatibility>, TooComplex> {
    let mut comparison = Comparison {
        reader: &reader.types,
        writer: &writer.types,
        seen: BTreeSet::new(),
        waiting: VecDeque::new(),
        steps: 0,
        found: Vec::new(),
    };
    if reader.package != writer.package {
        let (new, old) = (&reader.package, &writer.package);
        let why = format!("the reader's package is \"{new}\", and the writer's is \"{old}\"");
        comparison.add("PACKAGE_CHANGED", "", why);
    }
    comparison.nested(&reader.own, &writer.own, None);
    while let Some((pair, user)) = comparison.waiting.pop_front() {
        if comparison.found.len() == INCOMPATIBILITIES_MAX
            || comparison.steps > COMPARISON_STEPS_MAX
        {
            break;
        }
        comparison.messages(pair, user);
    }
    if comparison.found.is_empty() && comparison.steps > COMPARISON_STEPS_MAX {
        return Err(TooComplex);
    }
    Ok(comparison.found)
}

/// A field of the reader, with its message.
type Place<'a> = (&'a Message, &'a Field);

struct Comparison<'a> {
    reader: &'a Types,
    writer: &'a Types,
    /// Each pair of the reader's and the writer's message is compared once, so recursive messages end.
    seen: BTreeSet<[Id; 2]>,
    /// An imported message has the field that has led to it.
    waiting: VecDeque<([Id; 2], Option<Place<'a>>)>,
    steps: usize,
    found: Vec<Incompatibility>,
}

/// Types of one kind are compared further.
#[derive(PartialEq, Eq)]
enum Kind {
    Scalar,
    Map,
    Message,
    Group,
}

impl<'a> Comparison<'a> {
    /// Pairs the messages of one scope, and of all scopes within it.
    fn nested(&mut self, new: &[Id], old: &[Id], user: Option<Place<'a>>) {
        let (reader, writer) = (self.reader, self.writer);
        self.steps += new.len() + old.len();
        if self.steps > COMPARISON_STEPS_MAX {
            return;
        }
        let new: BTreeMap<_, _> =
            new.iter().map(|id| (last_name(reader.message(*id)), *id)).collect();
        for &old_id in old {
            let message = writer.message(old_id);
            match new.get(last_name(message)) {
                _ if message.is_entry || message.is_group => {}
                Some(&new_id) if self.seen.insert([new_id, old_id]) => {
                    self.waiting.push_back(([new_id, old_id], user));
                    self.nested(&reader.message(new_id).nested.all, &message.nested.all, user);
                }
                Some(_) => {}
                None if message.is_like_entry => {}
                None => {
                    let why = format!("the reader lacks the message {}", &message.full_name[1..]);
                    self.add("MESSAGE_REMOVED", &path(message), why);
                }
            }
        }
    }

    fn messages(&mut self, [new, old]: [Id; 2], user: Option<Place<'a>>) {
        let (new, old) = (self.reader.message(new), self.writer.message(old));
        self.steps += 1 + new.fields.len() + old.fields.len() + new.oneofs.len();
        let count = self.found.len();
        self.oneofs(new, old);
        for field in &new.fields {
            match old.field(field.number) {
                Some(earlier) => self.fields((new, field), field, earlier, true),
                None if field.label == Label::Required => {
                    self.add_at(
                        "REQUIRED_FIELD_ADDED",
                        (new, field),
                        "is required, and the writer lacks it",
                    );
                }
                None => {}
            }
        }
        // A `oneof` may go as a whole, but not in part.
        let names: BTreeSet<_> = new.oneofs.iter().collect();
        let kept = old.fields.iter().filter(|it| new.field(it.number).is_some());
        let kept: BTreeSet<_> = kept.filter_map(|it| it.oneof).collect();
        for field in old.fields.iter().filter(|it| new.field(it.number).is_none()) {
            if field.oneof.is_some_and(|at| kept.contains(&at) || names.contains(&old.oneofs[at])) {
                self.add_at(
                    "ONEOF_FIELD_REMOVED",
                    (old, field),
                    "is in a oneof, and the reader lacks it",
                );
            } else if field.label == Label::Required {
                self.add_at(
                    "REQUIRED_FIELD_REMOVED",
                    (old, field),
                    "is required, and the reader lacks it",
                );
            }
        }
        if let Some(user) = user.filter(|_| self.found.len() > count) {
            let why = format!("uses the message {}, which is incompatible", &new.full_name[1..]);
            self.add_at("FIELD_NAMED_TYPE_CHANGED", user, &why);
        }
    }

    /// The reader keeps one field of a `oneof`. So the writer must not be able to set two of them.
    fn oneofs(&mut self, new: &Message, old: &Message) {
        let mut origins = BTreeMap::<usize, (usize, BTreeSet<usize>)>::new();
        for field in &new.fields {
            if let Some((at, earlier)) = field.oneof.zip(old.field(field.number)) {
                let (plain_count, oneofs) = origins.entry(at).or_default();
                *plain_count += usize::from(earlier.oneof.is_none());
                oneofs.extend(earlier.oneof);
            }
        }
        for (at, (plain_count, oneofs)) in origins {
            let kind = match plain_count {
                2.. => "MULTIPLE_FIELDS_MOVED_TO_ONEOF",
                _ if plain_count + oneofs.len() > 1 => "FIELD_MOVED_TO_EXISTING_ONEOF",
                _ => continue,
            };
            let name = &new.oneofs[at];
            let why = format!("the writer may set several fields of the reader's oneof {name}");
            self.add(kind, &format!("{}/{name}", path(new)), why);
        }
    }

    /// `new` and `old` are the fields at `place`, or the keys or the values of their maps.
    fn fields(&mut self, place: Place<'a>, new: &Field, old: &Field, may_be_map: bool) {
        let (reader, writer) = (self.reader, self.writer);
        let sides = [(reader, new), (writer, old)];
        let has_map = may_be_map
            && sides.iter().any(|(types, it)| matches!(it.declared, Declared::Message(id) if types.message(id).is_entry));
        let kinds = sides.map(|(types, field)| match field.declared {
            Declared::Message(id) if has_map && types.message(id).is_entry => Kind::Map,
            Declared::Message(id)
                if has_map && field.is_repeated() && types.message(id).is_like_entry =>
            {
                Kind::Map
            }
            Declared::Message(_) | Declared::Unknown => Kind::Message,
            Declared::Group(_) => Kind::Group,
            _ => Kind::Scalar,
        });
        let kind = match (new.declared, old.declared) {
            _ if kinds[0] != kinds[1] => "FIELD_KIND_CHANGED",
            (Declared::Message(new), Declared::Message(old)) if kinds[0] == Kind::Map => {
                for number in [KEY, VALUE] {
                    let pair =
                        reader.message(new).field(number).zip(writer.message(old).field(number));
                    if let Some((new, old)) = pair {
                        self.fields(place, new, old, false);
                    }
                }
                return;
            }
            (Declared::Message(new_id), Declared::Message(old_id))
                if local_name(reader.message(new_id)) != local_name(writer.message(old_id)) =>
            {
                "FIELD_NAMED_TYPE_CHANGED"
            }
            (Declared::Message(new), Declared::Message(old))
            | (Declared::Group(new), Declared::Group(old)) => {
                if self.seen.insert([new, old]) {
                    self.waiting.push_back(([new, old], Some(place)));
                    let [new, old] = [reader.message(new), writer.message(old)];
                    self.nested(&new.nested.all, &old.nested.all, Some(place));
                }
                return;
            }
            _ if kinds[0] == Kind::Message && new.type_name == old.type_name => return,
            _ if kinds[0] == Kind::Message => "FIELD_NAMED_TYPE_CHANGED",
            (new, old) if encoding(new) != encoding(old) => "FIELD_SCALAR_KIND_CHANGED",
            _ => {
                let has_labels = new.label != Label::Absent && old.label != Label::Absent;
                if has_labels && new.label != old.label && new.declared.is_number() {
                    let why = format!(
                        "is {:?} for the reader, and {:?} for the writer",
                        new.label, old.label
                    );
                    self.add_at("FIELD_NUMERIC_LABEL_CHANGED", place, &why.to_lowercase());
                }
                return;
            }
        };
        let (new, old) = (&new.type_name, &old.type_name);
        self.add_at(
            kind,
            place,
            &format!("has the type {new} for the reader, and {old} for the writer"),
        );
    }

    fn add_at(&mut self, kind: &'static str, (message, field): Place<'_>, why: &str) {
        if self.found.len() < INCOMPATIBILITIES_MAX {
            let oneof = field.oneof.map_or_default(|at| format!("/{}", message.oneofs[at]));
            let path = format!("{}{oneof}/{}", path(message), field.number);
            self.add(kind, &path, format!("the field {} {why}", field.name));
        }
    }

    fn add(&mut self, kind: &'static str, path: &str, description: String) {
        if self.found.len() < INCOMPATIBILITIES_MAX {
            self.found.push(Incompatibility { kind, path: format!("#/{path}"), description });
        }
    }
}

/// Scalars with the same result can read each other.
const fn encoding(declared: Declared) -> (u8, bool, bool) {
    let is_zigzag =
        matches!(declared, Declared::Int(_, Coding::Zigzag) | Declared::Long(_, Coding::Zigzag));
    (declared.wire_type(), is_zigzag, matches!(declared, Declared::Float(_)))
}

/// The name of a message without its package.
fn local_name(message: &Message) -> &str {
    &message.full_name[message.package_bytes + 1..]
}

fn last_name(message: &Message) -> &str {
    message.full_name.rsplit('.').next().unwrap_or_default()
}

fn path(message: &Message) -> String {
    local_name(message).replace('.', "/")
}
