//! Compatibility, with the verdicts and the names of Confluent's registry in its strict policy. `has_type` is the exception.
//!
//! Each pair of subschemas counts as compatible until its comparison finds a difference. The pairs that relied on it are then
//! compared again. So recursive schemas end, and no depth of references needs stack. `shape` sorts subschemas into classes,
//! `keywords` has the rules of each class, and `branches` those of `allOf`, `anyOf` and `oneOf`.

mod branches;
mod keywords;
mod shape;

use std::collections::{HashMap, VecDeque};
use std::rc::Rc;

use foldhash::fast::FixedState;
use shape::{Class, Shape};

use super::Subschema;
use crate::limits::{COMPARISON_STEPS_MAX, INCOMPATIBILITIES_MAX};
use crate::{Incompatibility, TooComplex};

/// So many pairs are compared within each other. A deeper pair waits in the queue.
const NESTING_MAX: usize = 32;
/// The steps of a new pair. They bound the memory.
const PAIR_STEPS: usize = 4;
/// The most bytes of a path. A longer path loses its beginning.
const PATH_BYTES_MAX: usize = 1000;

pub(super) fn incompatibilities<'a>(
    writer: Subschema<'a>,
    reader: Subschema<'a>,
) -> Result<Vec<Incompatibility>, TooComplex> {
    let mut comparison = Comparison { steps: COMPARISON_STEPS_MAX, ..Comparison::default() };
    let (writer, reader) = (comparison.shape(writer), comparison.shape(reader));
    let root = comparison.pair(writer, reader, false)?;
    while let Some(pair) = comparison.queue.pop_front() {
        comparison.pairs[pair].is_queued = false;
        comparison.decide(pair)?;
    }
    Ok(comparison.report(root))
}

struct Pair<'a> {
    writer: Shape<'a>,
    reader: Shape<'a>,
    /// Empty while the pair counts as compatible. It only names pairs that had differences before.
    differences: Vec<Difference<'a>>,
    /// The pairs that rely on its compatibility.
    dependents: Vec<usize>,
    is_queued: bool,
    /// Whether it was first reached by trying a branch. Only the verdict matters then, so the first difference is enough.
    is_trial: bool,
}

#[derive(Clone, Copy)]
struct Difference<'a> {
    place: Place<'a>,
    cause: Cause,
}

/// A path from a pair.
#[derive(Clone, Copy)]
enum Place<'a> {
    Here,
    Keyword(&'static str),
    Member(&'static str, &'a str),
    Item(usize),
}

#[derive(Clone, Copy)]
enum Cause {
    /// Confluent's name, and what the reader's schema does.
    Kind(&'static str, &'static str),
    Pair(usize),
}

#[derive(Default)]
struct Comparison<'a> {
    pairs: Vec<Pair<'a>>,
    places: HashMap<(Shape<'a>, Shape<'a>), usize, FixedState>,
    shapes: HashMap<Subschema<'a>, Shape<'a>, FixedState>,
    branches: HashMap<Shape<'a>, Rc<branches::Branches<'a>>, FixedState>,
    queue: VecDeque<usize>,
    /// The pairs that are being compared, each with its differences so far.
    open: Vec<(usize, Vec<Difference<'a>>)>,
    steps: usize,
}

impl<'a> Comparison<'a> {
    fn shape(&mut self, of: Subschema<'a>) -> Shape<'a> {
        *self.shapes.entry(of).or_insert_with(|| Shape::of(of))
    }

    /// Whether the reader accepts what the writer allows, as far as is known.
    fn fits(&mut self, writer: Shape<'a>, reader: Shape<'a>) -> Result<bool, TooComplex> {
        self.pair(writer, reader, true).map(|pair| self.pairs[pair].differences.is_empty())
    }

    /// The same, and the differences of the two become differences of the current pair.
    fn descend(
        &mut self,
        place: Place<'a>,
        writer: Subschema<'a>,
        reader: Subschema<'a>,
    ) -> Result<bool, TooComplex> {
        let (current, differences) = self.open.last().expect("a pair is being compared");
        let is_trial = self.pairs[*current].is_trial;
        if is_trial && !differences.is_empty() {
            return self.pay(1).map(|()| true);
        }
        let (writer, reader) = (self.shape(writer), self.shape(reader));
        let pair = self.pair(writer, reader, is_trial)?;
        let fits = self.pairs[pair].differences.is_empty();
        if !fits {
            self.note(place, Cause::Pair(pair));
        }
        Ok(fits)
    }

    fn differs(&mut self, place: Place<'a>, kind: &'static str, what: &'static str) {
        self.note(place, Cause::Kind(kind, what));
    }

    fn note(&mut self, place: Place<'a>, cause: Cause) {
        let (_, differences) = self.open.last_mut().expect("a pair is being compared");
        if differences.len() < INCOMPATIBILITIES_MAX {
            differences.push(Difference { place, cause });
        }
    }

    fn pair(
        &mut self,
        writer: Shape<'a>,
        reader: Shape<'a>,
        is_trial: bool,
    ) -> Result<usize, TooComplex> {
        self.pay(1)?;
        let writer = self.target(writer)?;
        let reader = self.target(reader)?;
        let new = self.pairs.len();
        let pair = *self.places.entry((writer, reader)).or_insert(new);
        if pair == new {
            self.pay(PAIR_STEPS)?;
            let is_queued = self.open.len() == NESTING_MAX;
            self.pairs.push(Pair {
                writer,
                reader,
                differences: Vec::new(),
                dependents: Vec::new(),
                is_queued,
                is_trial,
            });
            if is_queued {
                self.queue.push_back(pair);
            } else {
                self.decide(pair)?;
            }
        }
        if self.pairs[pair].differences.is_empty() {
            self.pairs[pair].dependents.extend(self.open.last().map(|(asking, _)| *asking));
        }
        Ok(pair)
    }

    /// Follows references. A cycle of them says nothing, and stays a reference.
    fn target(&mut self, mut shape: Shape<'a>) -> Result<Shape<'a>, TooComplex> {
        let mut marked = shape;
        let mut hops = 0_usize;
        while shape.class == Class::Ref
            && let Some(next) = shape.of.referred()
        {
            self.pay(1)?;
            shape = self.shape(next);
            hops += 1;
            if shape == marked {
                break;
            }
            marked = if hops.is_power_of_two() { shape } else { marked };
        }
        Ok(shape)
    }

    fn decide(&mut self, pair: usize) -> Result<(), TooComplex> {
        let Pair { writer, reader, ref differences, .. } = self.pairs[pair];
        if !differences.is_empty() {
            return Ok(());
        }
        self.open.push((pair, Vec::new()));
        self.compare(writer, reader)?;
        let (_, differences) = self.open.pop().expect("it was pushed");
        if !differences.is_empty() {
            self.pairs[pair].differences = differences;
            for dependent in std::mem::take(&mut self.pairs[pair].dependents) {
                if !std::mem::replace(&mut self.pairs[dependent].is_queued, true) {
                    self.queue.push_back(dependent);
                }
            }
        }
        Ok(())
    }

    fn compare(&mut self, writer: Shape<'a>, reader: Shape<'a>) -> Result<(), TooComplex> {
        if writer.class.criterion().is_some() && reader.class.criterion().is_some() {
            return self.combinations(writer, reader);
        }
        match (writer.class, reader.class) {
            (Class::Integer | Class::Number, Class::Integer | Class::Number) => {
                self.numbers(writer, reader)
            }
            (Class::Enum | Class::Const, Class::Enum | Class::Const) => self.values(writer, reader),
            (Class::Enum | Class::Const, _) if self.has_type(writer, reader)? => Ok(()),
            (class, other) if class == other => self.keywords(class, writer.of, reader.of),
            (Class::False, _) | (_, Class::Empty) => Ok(()),
            _ if writer.is_connect_bytes() && reader.is_connect_bytes() => Ok(()),
            _ => {
                if !self.one_branch_fits(writer, reader)? {
                    self.differs(Place::Here, "TYPE_CHANGED", "has another type");
                }
                Ok(())
            }
        }
    }

    /// The differences of a pair that several paths reach are listed once.
    fn report(&mut self, root: usize) -> Vec<Incompatibility> {
        let mut all = Vec::new();
        let mut waiting = vec![(String::new(), Cause::Pair(root))];
        while all.len() < INCOMPATIBILITIES_MAX
            && let Some((path, cause)) = waiting.pop()
        {
            match cause {
                Cause::Kind(kind, what) => all.push(Incompatibility {
                    kind,
                    path: format!("#/{}", path.trim_start_matches('/')),
                    description: format!("the reader's schema {what}"),
                }),
                Cause::Pair(pair) => {
                    let differences = std::mem::take(&mut self.pairs[pair].differences).into_iter();
                    waiting.extend(differences.rev().map(|it| (it.place.after(&path), it.cause)));
                }
            }
        }
        all
    }

    fn pay(&mut self, steps: usize) -> Result<(), TooComplex> {
        self.steps = self.steps.checked_sub(steps).ok_or(TooComplex)?;
        Ok(())
    }
}

impl Place<'_> {
    fn after(self, path: &str) -> String {
        let path = match self {
            Self::Here => path.to_owned(),
            Self::Keyword(keyword) => format!("{path}/{keyword}"),
            Self::Member(keyword, name) => format!("{path}/{keyword}/{name:.PATH_BYTES_MAX$}"),
            Self::Item(index) => format!("{path}/items/{index}"),
        };
        match path.len().saturating_sub(PATH_BYTES_MAX) {
            0 => path,
            excess => format!("...{}", &path[path.ceil_char_boundary(excess)..]),
        }
    }
}
