//! Whether a value fits a subschema. `format` is only an annotation.
//!
//! Invariant: running out of steps ends the whole validation. It never counts as a branch that does not fit, which `not` would
//! turn into a pass.

use std::cmp::Ordering;

use super::compile::{Check, INTEGER, Members, Node, TYPES};
use super::constants::Listed;
use super::number::Decimal;
use super::pattern::{OutOfSteps, Pattern, Unfinished};
use super::resolve::Draft;
use super::tape::{Id, Kind, Tape, Value};
use super::{Schema, Subschema};
use crate::limits::DEPTH_MAX;
use crate::{Effort, InvalidValue};

/// The most subschemas within each other. One level of a value often takes a property, a `oneOf`, a `$ref` and an `allOf`.
const NESTING_MAX: usize = 5 * DEPTH_MAX;

/// Why a value does not pass. It has text of the schema only.
#[derive(Debug)]
pub enum Refusal<'a> {
    /// The value is not JSON.
    Malformed(String),
    /// A keyword refuses the value.
    Violation(Violation<'a>),
    /// The value reaches a part of the schema that cannot be checked.
    Flaw(&'a str),
    /// The check needs too many steps or levels.
    TooComplex,
}

/// A keyword that refuses a field.
#[derive(Debug)]
pub struct Violation<'a> {
    /// The keyword, or `false` for the schema that allows nothing.
    pub keyword: &'static str,
    /// Innermost first.
    path: Vec<Step<'a>>,
    /// What `type` allows.
    types: u8,
}

#[derive(Clone, Copy, Debug)]
enum Step<'a> {
    /// The name that the schema has for it, or `*`.
    Member(&'a str),
    Element,
}

const UNNAMED: Step<'static> = Step::Member("*");

impl<'a> Violation<'a> {
    /// The names of the members that lead to the field. A name that the schema does not have is `*`.
    pub fn names(&self) -> impl Iterator<Item = &'a str> {
        self.path.iter().rev().filter_map(|step| match step {
            Step::Member(name) => Some(*name),
            Step::Element => None,
        })
    }

    fn field(&self) -> String {
        self.path.iter().rev().fold(String::new(), |field, step| match step {
            Step::Member(name) if field.is_empty() => field + name,
            Step::Member(name) => field + "." + name,
            Step::Element => field + "[]",
        })
    }

    fn cause(&self) -> String {
        match self.keyword {
            "false" => "the schema allows no value here".to_owned(),
            "required" => "the required field is missing".to_owned(),
            "type" => {
                let types = TYPES.iter().enumerate().filter(|(bit, _)| self.types >> bit & 1 == 1);
                let types: Vec<_> = types.map(|(_, name)| *name).collect();
                format!("the type must be {}", types.join(" or "))
            }
            keyword => format!("the value violates the keyword {keyword}"),
        }
    }
}

impl<'a> Refusal<'a> {
    fn within(mut self, step: Step<'a>) -> Self {
        if let Self::Violation(violation) = &mut self {
            violation.path.push(step);
        }
        self
    }
}

impl From<Refusal<'_>> for InvalidValue {
    fn from(refusal: Refusal<'_>) -> Self {
        let cause = match refusal {
            Refusal::Violation(it) => return Self { field: it.field(), cause: it.cause() },
            Refusal::Malformed(why) => format!("the value is not JSON: {why}"),
            Refusal::Flaw(why) => format!("the schema cannot be checked: {why}"),
            Refusal::TooComplex => {
                "the value cannot be checked within the limits of steps and levels".to_owned()
            }
        };
        Self { field: String::new(), cause }
    }
}

impl From<OutOfSteps> for Refusal<'_> {
    fn from(_: OutOfSteps) -> Self {
        Self::TooComplex
    }
}

impl From<Unfinished> for Refusal<'_> {
    fn from(unfinished: Unfinished) -> Self {
        match unfinished {
            Unfinished::Effort => Self::TooComplex,
            Unfinished::Backtracking => {
                Self::Flaw("a pattern backtracks too much to end within the limits of steps")
            }
        }
    }
}

type Checked<'a, T = ()> = Result<T, Refusal<'a>>;

impl<'a> Subschema<'a> {
    /// Checks the text of a value, in at most so many steps.
    pub fn check(self, json: &[u8], steps: usize) -> Result<(), Refusal<'a>> {
        self.check_within(json, Effort { steps, ..Effort::UNLIMITED })
    }

    /// The memory of the effort is for the searches of patterns.
    pub(super) fn check_within(self, json: &[u8], effort: Effort) -> Result<(), Refusal<'a>> {
        let tape = Tape::parse(json).map_err(|why| Refusal::Malformed(why.to_string()))?;
        let mut validator = Validator {
            schema: self.schema,
            steps: effort.steps,
            pattern_bytes_max: effort.memory_bytes,
            nesting: 0,
            scope: Vec::new(),
            key: Vec::new(),
        };
        validator.check(self.id, tape.at(0), &mut [])
    }
}

/// Each `seen` says which children of the value have been evaluated. It is empty unless an `unevaluated*` keyword asks.
struct Validator<'a> {
    schema: &'a Schema,
    steps: usize,
    pattern_bytes_max: usize,
    nesting: usize,
    /// The resources that have been entered, for `$dynamicRef`.
    scope: Vec<u32>,
    /// A buffer for `const` and `enum`.
    key: Vec<u8>,
}

impl<'a> Validator<'a> {
    /// Most subschemas are only a type, and need no call.
    #[inline]
    fn check(&mut self, id: Id, value: Value<'_>, seen: &mut [bool]) -> Checked<'a> {
        self.pay(1)?;
        let Some(node) = self.schema.node(id) else { return Ok(()) };
        match *node.checks {
            [Check::Type(types)] if types >> value.kind() as u8 & 1 == 1 => Ok(()),
            [Check::Type(types)] if types & INTEGER != 0 && value.is_plain_integer() => Ok(()),
            _ => self.enter(node, value, seen),
        }
    }

    fn enter(&mut self, node: &'a Node, value: Value<'_>, seen: &mut [bool]) -> Checked<'a> {
        if self.nesting == NESTING_MAX {
            return Err(Refusal::TooComplex);
        }
        let outer = self.scope.len();
        if self.schema.is_dynamic && self.scope.last() != Some(&node.resource) {
            self.scope.push(node.resource);
        }
        self.nesting += 1;
        let checked = if matches!(node.checks.last(), Some(Check::Unevaluated(..))) {
            self.apart(value.count(), seen, |this, seen| this.all(&node.checks, value, seen))
        } else {
            self.all(&node.checks, value, seen)
        };
        self.nesting -= 1;
        self.scope.truncate(outer);
        checked
    }

    /// This function recurses, so each check has a function of its own. That keeps the frames small without optimisation.
    fn all(&mut self, checks: &'a [Check], value: Value<'_>, seen: &mut [bool]) -> Checked<'a> {
        for check in checks {
            match check {
                Check::Members(members) => self.members(members, value, seen),
                Check::Names(id) => self.names(*id, value),
                Check::Dependencies(keyword, all) => self.dependencies(keyword, *all, value, seen),
                Check::Elements { first, rest } => self.elements(*first, *rest, value, seen),
                Check::Contains { wanted, min, max } => {
                    self.contains(*wanted, (*min, *max), value, seen)
                }
                Check::Ref(id) => self.check(*id, value, seen),
                Check::DynamicRef { anchors, otherwise } => {
                    self.steps = self.steps.saturating_sub(self.scope.len());
                    let outermost = self.scope.iter().find_map(|resource| anchors.get(resource));
                    self.check(*outermost.unwrap_or(otherwise), value, seen)
                }
                Check::If { condition, then, otherwise } => {
                    self.conditional(*condition, [*then, *otherwise], value, seen)
                }
                Check::AllOf(all) => self.all_of(*all, value, seen),
                Check::AnyOf(all) => self.some_of("anyOf", *all, value, seen),
                Check::OneOf(all) => self.some_of("oneOf", *all, value, seen),
                Check::Not(id) => {
                    self.attempt(*id, value, &mut []).and_then(|it| holds(it.is_some(), "not"))
                }
                Check::Unevaluated(kind, id) => self.unevaluated(*kind, *id, value, seen),
                _ => self.without_subschemas(check, value),
            }?;
        }
        Ok(())
    }

    fn without_subschemas(&mut self, check: &'a Check, value: Value<'_>) -> Checked<'a> {
        match (check, value.kind()) {
            (Check::Never, _) => holds(false, "false"),
            (Check::Flaw(why), _) => Err(Refusal::Flaw(why)),
            (Check::Type(types), kind) => {
                if kind == Kind::Number {
                    self.pay(value.text().len() / 8)?;
                }
                let fits =
                    types >> kind as u8 & 1 == 1 || types & INTEGER != 0 && value.is_integer();
                let violation = || Violation { keyword: "type", path: Vec::new(), types: *types };
                if fits { Ok(()) } else { Err(Refusal::Violation(violation())) }
            }
            (Check::Values(keyword, keys), _) => {
                self.write_key(value)?;
                holds(keys.binary_search_by(|it| (**it).cmp(&self.key)).is_ok(), keyword)
            }
            (Check::Bound { keyword, limit, side, is_exclusive }, Kind::Number) => {
                let order = self.number(value)?.cmp(limit);
                holds(order == *side || order == Ordering::Equal && !is_exclusive, keyword)
            }
            (Check::MultipleOf(unit), Kind::Number) => {
                self.pay(8 + value.text().len())?;
                holds(self.number(value)?.is_multiple_of(unit), "multipleOf")
            }
            (Check::Size { keyword, kind, min, max }, _) if *kind == value.kind() => {
                self.pay(value.steps() - 1)?;
                holds(
                    (*min..=*max).contains(&(value.count() + value.text().chars().count())),
                    keyword,
                )
            }
            (Check::Pattern(pattern), Kind::String) => {
                holds(self.finds(pattern, value)?, "pattern")
            }
            (Check::Unique, Kind::Array) => holds(self.is_unique(value)?, "uniqueItems"),
            _ => Ok(()),
        }
    }

    /// The key stays empty for an array or an object that equals no constant of the schema.
    fn write_key(&mut self, value: Value<'_>) -> Checked<'a> {
        self.key.clear();
        if self.schema.compares_containers || !matches!(value.kind(), Kind::Array | Kind::Object) {
            let steps = value.write_key(&mut self.key);
            self.pay(steps - 1)?;
        }
        Ok(())
    }

    fn number(&mut self, value: Value<'_>) -> Checked<'a, Decimal> {
        self.pay(1 + value.text().len() / 8)?;
        Ok(value.as_number().unwrap_or_default())
    }

    fn finds(&mut self, pattern: &Pattern, text: Value<'_>) -> Checked<'a, bool> {
        if self.schema.root().draft() == Draft::Mixed {
            return Ok(pattern.is_found_soon(text.text()));
        }
        Ok(pattern.is_found_within(text.text(), &mut self.steps, self.pattern_bytes_max)?)
    }

    fn is_unique(&mut self, array: Value<'_>) -> Checked<'a, bool> {
        let mut keys = Vec::new();
        let mut ranges = Vec::new();
        for element in array.elements() {
            let start = keys.len();
            self.pay(4 + element.write_key(&mut keys))?;
            ranges.push(start..keys.len());
        }
        ranges.sort_unstable_by_key(|it| &keys[it.clone()]);
        Ok(ranges.windows(2).all(|pair| keys[pair[0].clone()] != keys[pair[1].clone()]))
    }

    fn has_all(&mut self, keyword: &'static str, names: Id, object: Value<'_>) -> Checked<'a> {
        for name in self.schema.tape.at(names).elements().filter(|it| it.kind() == Kind::String) {
            self.pay(name.steps())?;
            if object.member(name.text()).is_none() {
                return holds(false, keyword).map_err(|it| it.within(Step::Member(name.text())));
            }
        }
        Ok(())
    }

    /// A missing member is reported before a wrong one.
    fn members(
        &mut self,
        members: &'a Members,
        object: Value<'_>,
        seen: &mut [bool],
    ) -> Checked<'a> {
        let checked = self.each_member(members, object, seen);
        if let Some((names, count)) = members.properties.required
            && object.kind() == Kind::Object
            && checked.as_ref().ok() != Some(&count)
        {
            self.has_all("required", names, object)?;
        }
        checked.map(drop)
    }

    /// Returns how many of the members are required properties.
    fn each_member(
        &mut self,
        Members { properties, patterns, other }: &'a Members,
        object: Value<'_>,
        seen: &mut [bool],
    ) -> Checked<'a, usize> {
        let mut required = 0;
        for (at, ((name, member), hash)) in object.members().zip(object.name_hashes()).enumerate() {
            self.pay(name.steps())?;
            let declared = properties.find(hash, name.bytes());
            let step = || declared.map_or(UNNAMED, |it| Step::Member(&it.name));
            required += usize::from(declared.is_some_and(|it| it.is_required));
            let mut is_matched = declared.is_some();
            for (pattern, id) in patterns {
                if self.finds(pattern, name)? {
                    is_matched = true;
                    self.child(step, *id, member)?;
                }
            }
            if let Some(id) = declared.map(|it| it.schema).or(other.filter(|_| !is_matched)) {
                self.child(step, id, member)?;
            }
            mark(seen, at, is_matched || other.is_some());
        }
        Ok(required)
    }

    fn names(&mut self, id: Id, object: Value<'_>) -> Checked<'a> {
        for (name, _) in object.members() {
            let fits = self.attempt(id, name, &mut [])?.is_none();
            holds(fits, "propertyNames")?;
        }
        Ok(())
    }

    fn dependencies(
        &mut self,
        keyword: &'static str,
        all: Id,
        object: Value<'_>,
        seen: &mut [bool],
    ) -> Checked<'a> {
        for (name, _) in object.members() {
            self.pay(name.steps())?;
            if let Some(needed) = self.schema.tape.at(all).get(name.text()) {
                self.has_all(keyword, needed.id, object)?;
                self.check(needed.id, object, seen)?;
            }
        }
        Ok(())
    }

    fn elements(
        &mut self,
        first: Option<Id>,
        rest: Option<Id>,
        array: Value<'_>,
        seen: &mut [bool],
    ) -> Checked<'a> {
        for (at, element) in array.elements().enumerate() {
            let own = first.and_then(|it| self.schema.tape.at(it).element(at));
            let Some(id) = own.map(|it| it.id).or(rest) else { break };
            self.child(|| Step::Element, id, element)?;
            mark(seen, at, true);
        }
        Ok(())
    }

    fn contains(
        &mut self,
        wanted: Id,
        (min, max): (usize, usize),
        array: Value<'_>,
        seen: &mut [bool],
    ) -> Checked<'a> {
        if array.kind() != Kind::Array {
            return Ok(());
        }
        let evaluates = self.schema.at(wanted).draft() == Draft::V2020;
        let mut count = 0;
        for (at, element) in array.elements().enumerate() {
            let fits = self.attempt(wanted, element, &mut [])?.is_none();
            mark(seen, at, fits && evaluates);
            count += usize::from(fits);
        }
        holds(count >= min, if count == 0 { "contains" } else { "minContains" })?;
        holds(count <= max, "maxContains")
    }

    fn conditional(
        &mut self,
        condition: Id,
        branches: [Option<Id>; 2],
        value: Value<'_>,
        seen: &mut [bool],
    ) -> Checked<'a> {
        let is_refused = self.attempt(condition, value, seen)?.is_some();
        branches[usize::from(is_refused)].map_or(Ok(()), |id| self.check(id, value, seen))
    }

    fn all_of(&mut self, all: Id, value: Value<'_>, seen: &mut [bool]) -> Checked<'a> {
        for branch in self.schema.tape.at(all).elements() {
            self.check(branch.id, value, seen)?;
        }
        Ok(())
    }

    fn some_of(
        &mut self,
        keyword: &'static str,
        all: Id,
        value: Value<'_>,
        seen: &mut [bool],
    ) -> Checked<'a> {
        let schema = self.schema;
        let Some(listed) = schema.constants.of_union(all) else {
            return self.branches(
                keyword,
                schema.tape.at(all).elements().map(|it| it.id),
                value,
                seen,
            );
        };
        let listing = self.listing(listed, value)?;
        self.branches(keyword, listing.iter().map(|it| it.1), value, seen)
    }

    /// The entries of this value.
    fn listing(&mut self, listed: &'a [Listed], value: Value<'_>) -> Checked<'a, &'a [Listed]> {
        self.pay(1)?;
        self.write_key(value)?;
        let rest = &listed[listed.partition_point(|it| *it.0 < *self.key)..];
        Ok(&rest[..rest.partition_point(|it| *it.0 == *self.key)])
    }

    /// If no branch fits, the one that has got furthest names the field.
    fn branches(
        &mut self,
        keyword: &'static str,
        branches: impl Iterator<Item = Id>,
        value: Value<'_>,
        seen: &mut [bool],
    ) -> Checked<'a> {
        let mut fitting = 0;
        let mut furthest = None::<Violation<'a>>;
        for branch in branches {
            match self.attempt(branch, value, seen)? {
                None if keyword == "anyOf" && seen.is_empty() => return Ok(()),
                None => fitting += 1,
                Some(violation) => furthest = Some(violation.or_further(furthest)),
            }
        }
        match furthest {
            Some(violation) if fitting == 0 => Err(Refusal::Violation(violation)),
            _ => holds(fitting == 1 || fitting > 1 && keyword == "anyOf", keyword),
        }
    }

    fn unevaluated(
        &mut self,
        kind: Kind,
        id: Id,
        value: Value<'_>,
        seen: &mut [bool],
    ) -> Checked<'a> {
        if kind != value.kind() {
            return Ok(());
        }
        let step = || if kind == Kind::Array { Step::Element } else { UNNAMED };
        let children = value.members().map(|(_, it)| it).chain(value.elements());
        for (child, is_seen) in children.zip(seen) {
            if !std::mem::replace(is_seen, true) {
                self.child(step, id, child)?;
            }
        }
        Ok(())
    }

    fn child(&mut self, step: impl FnOnce() -> Step<'a>, id: Id, value: Value<'_>) -> Checked<'a> {
        self.check(id, value, &mut []).map_err(|refusal| refusal.within(step()))
    }

    /// Tries a subschema that need not fit.
    fn attempt(
        &mut self,
        id: Id,
        value: Value<'_>,
        seen: &mut [bool],
    ) -> Checked<'a, Option<Violation<'a>>> {
        let checked = if seen.is_empty() {
            self.check(id, value, seen)
        } else {
            self.apart(seen.len(), seen, |this, seen| this.check(id, value, seen))
        };
        match checked {
            Ok(()) => Ok(None),
            Err(Refusal::Violation(violation)) => Ok(Some(violation)),
            Err(other) => Err(other),
        }
    }

    /// Runs `check` with a `seen` of its own, which counts only after a success.
    fn apart(
        &mut self,
        count: usize,
        seen: &mut [bool],
        check: impl FnOnce(&mut Self, &mut [bool]) -> Checked<'a>,
    ) -> Checked<'a> {
        self.pay(count)?;
        let mut own = vec![false; count];
        check(self, &mut own)?;
        seen.iter_mut().zip(own).for_each(|(is_seen, own)| *is_seen |= own);
        Ok(())
    }

    fn pay(&mut self, steps: usize) -> Result<(), OutOfSteps> {
        self.steps = self.steps.checked_sub(steps).ok_or(OutOfSteps)?;
        Ok(())
    }
}

impl Violation<'_> {
    /// Of two branches, the one with the longer path. A wrong type says least, and two of them add up.
    fn or_further(mut self, earlier: Option<Self>) -> Self {
        let Some(earlier) = earlier else { return self };
        let progress = |it: &Self| (it.path.len(), it.types == 0);
        if self.path.is_empty() && earlier.path.is_empty() && self.types != 0 {
            self.types |= earlier.types;
        }
        if progress(&earlier) > progress(&self) { earlier } else { self }
    }
}

const fn holds<'a>(is_true: bool, keyword: &'static str) -> Checked<'a> {
    if is_true {
        Ok(())
    } else {
        Err(Refusal::Violation(Violation { keyword, path: Vec::new(), types: 0 }))
    }
}

fn mark(seen: &mut [bool], at: usize, is_evaluated: bool) {
    if let Some(is_seen) = seen.get_mut(at) {
        *is_seen |= is_evaluated;
    }
}
