//! Whether a reader's schema resolves all that a writer's schema allows, by the rules of Java's `SchemaCompatibility`.
//!
//! A pair of types is compatible until a fault is found in the pair, or in a pair that it needs. So recursive types need no
//! special case. Work lists replace recursion, because a chain of named types may be far deeper than its JSON.

use std::collections::{BTreeMap, BTreeSet};

use super::model::{PRIMITIVES, Place};
use super::{Field, Schema, Type, TypeId};
use crate::limits::{COMPARISON_STEPS_MAX, DEPTH_MAX, INCOMPATIBILITIES_MAX};
use crate::{Incompatibility, TooComplex};

/// The steps that a new pair counts. This bounds the memory of a comparison to about 50 MB.
const STEPS_PER_PAIR: usize = 6;
/// The most symbols that a description lists.
const SYMBOLS_SHOWN_MAX: usize = 10;

impl Schema {
    pub(crate) fn incompatibilities(
        &self,
        writer: &Self,
    ) -> Result<Vec<Incompatibility>, TooComplex> {
        let mut comparison = Comparison {
            reader: self,
            writer,
            pairs: Vec::new(),
            ids: BTreeMap::new(),
            open: Vec::new(),
            failed: Vec::new(),
            unions: BTreeMap::new(),
            steps: 0,
        };
        let root = comparison.pair((self.root, writer.root));
        comparison.solve()?;
        Ok(comparison.explain(root))
    }
}

/// A type of the reader, and a type of the writer.
type Types = (TypeId, TypeId);
/// An index of [`Comparison::pairs`].
type PairId = usize;

struct Pair {
    types: Types,
    /// The pairs that rely on this one.
    dependents: Vec<PairId>,
    /// For a union of the reader: how many of its branches were tried.
    tried: usize,
    /// For a union of the reader: the first branch of the writer's kind that has failed.
    nearest: Option<PairId>,
    /// What makes this pair incompatible: a pair that has failed earlier, or this pair if it has a fault of its own.
    cause: Option<PairId>,
}

/// What the compatibility of a pair depends on.
#[derive(Clone, Copy)]
enum Part {
    Pair(Step, Types),
    Fault(Fault),
}

/// The way from a type to a type within it.
#[derive(Clone, Copy)]
enum Step {
    Items,
    Values,
    /// A field of the reader.
    Field(usize),
    /// A branch of the writer.
    Branch(usize),
}

#[derive(Clone, Copy)]
enum Fault {
    Type,
    Name,
    Size(usize, usize),
    Symbols,
    NoBranch,
    NoDefault(usize),
    SeveralFields(usize),
}

/// How a branch of the reader's union is found for a type of the writer.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Key<'a> {
    FullName(&'a str),
    SimpleName(&'a str),
    Unnamed,
}

struct Comparison<'a> {
    reader: &'a Schema,
    writer: &'a Schema,
    pairs: Vec<Pair>,
    ids: BTreeMap<Types, PairId>,
    /// The pairs to examine.
    open: Vec<PairId>,
    /// The incompatible pairs whose dependents are still to be told.
    failed: Vec<PairId>,
    /// The branches of the reader's unions, so that a large union is not searched for each branch of the writer.
    unions: BTreeMap<TypeId, BTreeMap<Key<'a>, Vec<TypeId>>>,
    steps: usize,
}

impl<'a> Comparison<'a> {
    fn solve(&mut self) -> Result<(), TooComplex> {
        while self.steps <= COMPARISON_STEPS_MAX {
            if let Some(failed) = self.failed.pop() {
                for dependent in std::mem::take(&mut self.pairs[failed].dependents) {
                    self.lose(dependent, failed);
                }
            } else if let Some(id) = self.open.pop() {
                self.examine(id);
            } else {
                return Ok(());
            }
        }
        Err(TooComplex)
    }

    fn pair(&mut self, types: Types) -> PairId {
        *self.ids.entry(types).or_insert_with(|| {
            self.steps += STEPS_PER_PAIR;
            self.open.push(self.pairs.len());
            let dependents = Vec::new();
            self.pairs.push(Pair { types, dependents, tried: 0, nearest: None, cause: None });
            self.pairs.len() - 1
        })
    }

    fn examine(&mut self, id: PairId) {
        let types = self.pairs[id].types;
        self.steps += 1;
        if let Some(branches) = self.choice(types) {
            match self.next_branch(id, branches) {
                Some(branch) => self.rely(id, (branch, types.1)),
                None => self.fail(id, self.pairs[id].nearest.unwrap_or(id)),
            }
            return;
        }
        for part in self.parts(types) {
            self.steps += 1;
            match part {
                Part::Pair(_, types) => self.rely(id, types),
                Part::Fault(_) => self.fail(id, id),
            }
        }
    }

    fn rely(&mut self, id: PairId, on: Types) {
        let needed = self.pair(on);
        match self.pairs[needed].cause {
            Some(_) => self.lose(id, needed),
            None => self.pairs[needed].dependents.push(id),
        }
    }

    /// Tells a pair that a pair that it relies on is incompatible. A union of the reader then tries its next branch.
    fn lose(&mut self, id: PairId, needed: PairId) {
        if self.choice(self.pairs[id].types).is_none() {
            return self.fail(id, needed);
        }
        // That some other primitive type does not match explains nothing.
        let (reader, writer) = self.pairs[needed].types;
        if self.reader[reader].kind.keyword() == self.writer[writer].kind.keyword() {
            self.pairs[id].nearest.get_or_insert(needed);
        }
        self.open.push(id);
    }

    fn fail(&mut self, id: PairId, cause: PairId) {
        if self.pairs[id].cause.is_none() {
            self.pairs[id].cause = Some(cause);
            self.failed.push(id);
        }
    }

    /// The branches of the reader, if any one of them may read the writer's type.
    fn choice(&self, (reader, writer): Types) -> Option<&'a [TypeId]> {
        match (&self.reader[reader].kind, &self.writer[writer].kind) {
            (_, Type::Union(_)) => None,
            (Type::Union(branches), _) => Some(branches),
            _ => None,
        }
    }

    /// The next branch whose name does not rule it out.
    fn next_branch(&mut self, id: PairId, branches: &[TypeId]) -> Option<TypeId> {
        let reader = self.reader;
        let Pair { types, tried, .. } = &mut self.pairs[id];
        let index = self.unions.entry(types.0).or_insert_with(|| {
            let mut index = BTreeMap::<_, Vec<_>>::new();
            for &branch in branches {
                let mut add = |key| index.entry(key).or_default().push(branch);
                let Some(name) = &reader[branch].name else {
                    add(Key::Unnamed);
                    continue;
                };
                add(Key::SimpleName(reader[branch].simple_name()));
                for full in name.aliases.iter().chain([&name.full]) {
                    add(Key::FullName(full));
                }
                self.steps += name.aliases.len();
            }
            index
        });
        let writer = &self.writer[types.1];
        let keys = [
            Key::FullName(writer.full_name()),
            Key::SimpleName(writer.simple_name()),
            Key::Unnamed,
        ];
        let [full, simple, unnamed] =
            keys.map(|key| index.get(&key).map_or(&[][..], Vec::as_slice));
        *tried += 1;
        full.iter().chain(simple).chain(unnamed).nth(*tried - 1).copied()
    }

    /// All that must hold for a pair, in Java's order.
    fn parts(&mut self, types: Types) -> Vec<Part> {
        let (reader, writer) = (&self.reader[types.0], &self.writer[types.1]);
        let mut parts = Vec::new();
        if let Some(name) = &reader.name
            && reader.kind.keyword() == writer.kind.keyword()
            && reader.simple_name() != writer.simple_name()
        {
            self.steps += name.aliases.len();
            let is_alias = name.aliases.iter().any(|alias| alias == writer.full_name());
            parts.extend((!is_alias).then_some(Part::Fault(Fault::Name)));
        }
        match (&reader.kind, &writer.kind) {
            (_, Type::Union(branches)) => {
                let part = |(at, id): (_, &_)| Part::Pair(Step::Branch(at), (types.0, *id));
                parts.extend(branches.iter().enumerate().map(part));
            }
            (Type::Union(_), _) => parts.push(Part::Fault(Fault::NoBranch)),
            (Type::Array(own), Type::Array(of)) => parts.push(Part::Pair(Step::Items, (*own, *of))),
            (Type::Map(own), Type::Map(of)) => parts.push(Part::Pair(Step::Values, (*own, *of))),
            (Type::Fixed(own), Type::Fixed(size)) => {
                parts.extend((own != size).then_some(Part::Fault(Fault::Size(*own, *size))));
            }
            (Type::Enum { symbols, default }, Type::Enum { symbols: written, .. }) => {
                self.steps += written.len();
                let has = |symbol: &String| symbols.position(symbol).is_some();
                let is_readable = default.as_ref().is_some_and(has) || written.iter().all(has);
                parts.extend((!is_readable).then_some(Part::Fault(Fault::Symbols)));
            }
            (Type::Record(fields), Type::Record(written)) => {
                for (at, field) in fields.iter().enumerate() {
                    self.steps += 1 + field.aliases.len();
                    let names = field.aliases.iter().chain([&field.name]);
                    let mut found = names.filter_map(|name| written.position(name));
                    parts.push(match (found.next(), found.next()) {
                        (Some(it), None) => Part::Pair(Step::Field(at), (field.of, written[it].of)),
                        (Some(_), Some(_)) => Part::Fault(Fault::SeveralFields(at)),
                        (None, _) if field.default.is_some() => continue,
                        (None, _) => Part::Fault(Fault::NoDefault(at)),
                    });
                }
            }
            (Type::Long, Type::Int)
            | (Type::Float, Type::Int | Type::Long)
            | (Type::Double, Type::Int | Type::Long | Type::Float)
            | (Type::Bytes, Type::String)
            | (Type::String, Type::Bytes) => {}
            (own, other) if own.keyword() == other.keyword() => {}
            _ => parts.push(Part::Fault(Fault::Type)),
        }
        parts
    }

    /// Lists the faults below a pair, depth first.
    fn explain(&mut self, root: PairId) -> Vec<Incompatibility> {
        let mut found = Vec::new();
        let mut seen = BTreeSet::from([root]);
        let mut path = Vec::new();
        let mut to_visit = Vec::new();
        let mut entered = self.pairs[root].cause.map(|_| (root, Place::default()));
        while found.len() < INCOMPATIBILITIES_MAX {
            if let Some((id, place)) = entered.take() {
                let parts = self.parts(self.pairs[id].types).into_iter().rev();
                to_visit.extend(parts.map(|part| (id, part, place, path.len())));
            }
            let Some((id, part, mut place, depth)) = to_visit.pop() else { break };
            path.truncate(depth);
            match part {
                Part::Fault(fault) => found.push(self.incompatibility(id, fault, place, &path)),
                Part::Pair(step, types) => {
                    let inner = self.ids[&types];
                    // Fields share the pairs of their primitive types, and each such field is listed.
                    let is_primitive = types.0 < PRIMITIVES.len();
                    if self.pairs[inner].cause.is_some() && (seen.insert(inner) || is_primitive) {
                        if let Step::Field(at) = step {
                            place = self.field(self.pairs[id].types.0, at);
                        }
                        path.push(step);
                        entered = Some((inner, place));
                    }
                }
            }
        }
        found
    }

    fn fields(&self, record: TypeId) -> &'a [Field] {
        let Type::Record(fields) = &self.reader[record].kind else { unreachable!("it has fields") };
        fields
    }

    fn field(&self, record: TypeId, at: usize) -> Place<'a> {
        Place { owner: Some(record), field: Some(&self.fields(record)[at].name) }
    }

    /// The path is Java's: a JSON pointer into the reader's schema, with the indexes of the writer's branches.
    fn incompatibility(
        &mut self,
        id: PairId,
        fault: Fault,
        place: Place<'a>,
        steps: &[Step],
    ) -> Incompatibility {
        let (kind, end, mut description) = self.describe(self.pairs[id].types, fault, place);
        if let Some(nearest) = self.pairs[id].nearest {
            description = format!("{description} ({})", self.root_cause(nearest));
        }
        let skipped = steps.len().saturating_sub(DEPTH_MAX);
        let steps = steps[skipped..].iter().map(|step| match step {
            Step::Items => "/items".to_owned(),
            Step::Values => "/values".to_owned(),
            Step::Field(at) => format!("/fields/{at}/type"),
            Step::Branch(at) => format!("/{at}"),
        });
        let start = (skipped > 0).then(|| "/...".to_owned());
        let path: String = start.into_iter().chain(steps).chain([end]).collect();
        Incompatibility { kind, path: if path.is_empty() { "/".into() } else { path }, description }
    }

    /// Describes one fault below an incompatible pair.
    fn root_cause(&mut self, mut id: PairId) -> String {
        let mut place = Place::default();
        loop {
            let Pair { types, cause, .. } = self.pairs[id];
            let cause = cause.expect("the pair has failed");
            for part in self.parts(types) {
                match part {
                    Part::Fault(fault) if cause == id => {
                        return self.describe(types, fault, place).2;
                    }
                    Part::Pair(Step::Field(at), inner) if inner == self.pairs[cause].types => {
                        place = self.field(types.0, at);
                    }
                    _ => {}
                }
            }
            assert_ne!(id, cause, "a pair that is its own cause has a fault");
            id = cause;
        }
    }

    /// Java's name of a fault, the end of its path, and its description.
    fn describe(
        &self,
        types: Types,
        fault: Fault,
        mut place: Place<'a>,
    ) -> (&'static str, String, String) {
        let (reader, writer) = (&self.reader[types.0], &self.writer[types.1]);
        let own = reader.title();
        let other = writer.title();
        let cannot_read = format!("the reader's {own} cannot read the writer's {other}");
        let (kind, end, what) = match fault {
            Fault::Type => ("TYPE_MISMATCH", String::new(), cannot_read),
            Fault::NoBranch => ("MISSING_UNION_BRANCH", String::new(), cannot_read),
            Fault::Name => {
                let what = format!("{cannot_read} without the alias {}", writer.full_name());
                ("NAME_MISMATCH", "/name".to_owned(), what)
            }
            Fault::Size(size, written) => {
                let what =
                    format!("the reader's {own} has {size} bytes, and the writer's {written}");
                ("FIXED_SIZE_MISMATCH", "/size".to_owned(), what)
            }
            Fault::Symbols => {
                let missing = missing_symbols(&reader.kind, &writer.kind);
                let what = format!("the reader's {own} has no default, and lacks {missing}");
                ("MISSING_ENUM_SYMBOLS", "/symbols".to_owned(), what)
            }
            Fault::NoDefault(at) => {
                place = self.field(types.0, at);
                let what = "the writer lacks the field, and the reader has no default for it";
                // Java has another name for the fault if the field is an enum with a default.
                let (kind, end) = match self.reader[self.fields(types.0)[at].of].kind {
                    Type::Enum { default: Some(_), .. } => ("TYPE_MISMATCH", "/type"),
                    _ => ("READER_FIELD_MISSING_DEFAULT_VALUE", ""),
                };
                (kind, format!("/fields/{at}{end}"), what.to_owned())
            }
            // Java throws an exception, which Confluent's registry reports as an incompatibility.
            Fault::SeveralFields(at) => {
                place = self.field(types.0, at);
                let what = "more than one of its name and aliases match a field of the writer";
                ("READER_FIELD_MATCHES_SEVERAL_FIELDS", format!("/fields/{at}"), what.to_owned())
            }
        };
        (kind, end, place.say(self.reader, &what))
    }
}

fn missing_symbols(reader: &Type, writer: &Type) -> String {
    let (Type::Enum { symbols, .. }, Type::Enum { symbols: written, .. }) = (reader, writer) else {
        unreachable!("only enums have symbols")
    };
    let mut missing =
        written.iter().map(String::as_str).filter(|it| symbols.position(it).is_none());
    let shown = missing.by_ref().take(SYMBOLS_SHOWN_MAX).collect::<Vec<_>>().join(", ");
    match missing.count() {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}
