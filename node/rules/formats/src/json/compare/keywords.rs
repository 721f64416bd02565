//! The comparison of two subschemas of the same class.
//!
//! Like Confluent's registry, it does not compare `if`, `contains`, `propertyNames`, `format` or the subschemas of
//! `patternProperties`. An object or a tuple is open if it allows any other member or item, and closed if it allows none.

use std::cmp::Ordering::{self, Greater, Less};
use std::collections::BTreeSet;

use super::shape::{Class, Shape};
use super::{Comparison, Place};
use crate::TooComplex;
use crate::json::Subschema;
use crate::json::compile::Check;
use crate::json::number::Decimal;
use crate::json::resolve::Draft;
use crate::json::tape::{Kind, Value};

type Compared<T = ()> = Result<T, TooComplex>;

/// A keyword, the direction in which it gets narrower, and the names for adding and for narrowing it.
type Limit = (&'static str, Ordering, &'static str, &'static str);

const STRING_LIMITS: &[Limit] = &[
    ("maxLength", Less, "MAX_LENGTH_ADDED", "MAX_LENGTH_DECREASED"),
    ("minLength", Greater, "MIN_LENGTH_ADDED", "MIN_LENGTH_INCREASED"),
];
const NUMBER_LIMITS: &[Limit] = &[
    ("maximum", Less, "MAXIMUM_ADDED", "MAXIMUM_DECREASED"),
    ("minimum", Greater, "MINIMUM_ADDED", "MINIMUM_INCREASED"),
    ("exclusiveMaximum", Less, "EXCLUSIVE_MAXIMUM_ADDED", "EXCLUSIVE_MAXIMUM_DECREASED"),
    ("exclusiveMinimum", Greater, "EXCLUSIVE_MINIMUM_ADDED", "EXCLUSIVE_MINIMUM_INCREASED"),
];
const OBJECT_LIMITS: &[Limit] = &[
    ("maxProperties", Less, "MAX_PROPERTIES_ADDED", "MAX_PROPERTIES_DECREASED"),
    ("minProperties", Greater, "MIN_PROPERTIES_ADDED", "MIN_PROPERTIES_INCREASED"),
];
const ARRAY_LIMITS: &[Limit] = &[
    ("maxItems", Less, "MAX_ITEMS_ADDED", "MAX_ITEMS_DECREASED"),
    ("minItems", Greater, "MIN_ITEMS_ADDED", "MIN_ITEMS_INCREASED"),
    ("maxContains", Less, "MAX_CONTAINS_ADDED", "MAX_CONTAINS_DECREASED"),
    ("minContains", Greater, "MIN_CONTAINS_ADDED", "MIN_CONTAINS_INCREASED"),
];

/// A keyword for the other members or items, and the names for forbidding and for narrowing them.
type RestNames = (&'static str, &'static str, &'static str);

const OTHER_PROPERTIES: [RestNames; 2] = [
    ("additionalProperties", "ADDITIONAL_PROPERTIES_REMOVED", "ADDITIONAL_PROPERTIES_NARROWED"),
    ("unevaluatedProperties", "UNEVALUATED_PROPERTIES_REMOVED", "UNEVALUATED_PROPERTIES_NARROWED"),
];
const OTHER_ITEMS: [RestNames; 2] = [
    ("additionalItems", "ADDITIONAL_ITEMS_REMOVED", "ADDITIONAL_ITEMS_NARROWED"),
    ("unevaluatedItems", "UNEVALUATED_ITEMS_REMOVED", "UNEVALUATED_ITEMS_NARROWED"),
];

/// What an object or a tuple allows beside the members or items that it lists.
#[derive(Clone, Copy, PartialEq)]
enum Unlisted<'a> {
    Open,
    Closed,
    Only(Subschema<'a>),
}

impl<'a> Unlisted<'a> {
    /// What the subschema of a keyword such as `additionalProperties` allows.
    fn allowed_by(schema: Option<Subschema<'a>>) -> Self {
        match schema.map(|it| (it, it.value().as_bool())) {
            None | Some((_, Some(true))) => Self::Open,
            Some((_, Some(false))) => Self::Closed,
            Some((schema, None)) => Self::Only(schema),
        }
    }
}

/// Whether the reader's `required` has a name, and the writer's has it too.
#[derive(Clone, Copy, PartialEq)]
enum Need {
    Optional,
    StillRequired,
    NewlyRequired,
}

/// The subschemas of an array.
struct Items<'a> {
    all: Option<Subschema<'a>>,
    tuple: Vec<Subschema<'a>>,
    additional: Option<Subschema<'a>>,
}

impl<'a> Items<'a> {
    fn of(array: Subschema<'a>) -> Self {
        let items = array.get("items");
        let additional = array.get("additionalItems");
        if items.is_some_and(|it| it.value().kind() == Kind::Array) {
            return Self { all: None, tuple: array.list("items"), additional };
        }
        let tuple = array.list("prefixItems");
        if array.draft() <= Draft::V7 || tuple.is_empty() && items.is_some_and(Subschema::is_object)
        {
            Self { all: items, tuple, additional }
        } else {
            Self { all: None, tuple, additional: items }
        }
    }
}

impl<'a> Comparison<'a> {
    pub(super) fn keywords(
        &mut self,
        class: Class,
        old: Subschema<'a>,
        new: Subschema<'a>,
    ) -> Compared {
        match class {
            Class::String => self.strings(old, new),
            Class::Object => self.objects(old, new),
            Class::Array => self.arrays(old, new),
            Class::Not if let (Some(old), Some(new)) = (old.get("not"), new.get("not")) => {
                let (old, new) = (self.shape(old), self.shape(new));
                if !self.fits(new, old)? {
                    self.differs(
                        Place::Keyword("not"),
                        "NOT_TYPE_EXTENDED",
                        "excludes more values",
                    );
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn strings(&mut self, old: Subschema<'a>, new: Subschema<'a>) -> Compared {
        self.limits(STRING_LIMITS, old, new)?;
        let Some(pattern) = new.keyword("pattern") else { return Ok(()) };
        self.pay(pattern.steps())?;
        let place = Place::Keyword("pattern");
        match old.keyword("pattern") {
            None => self.differs(place, "PATTERN_ADDED", "adds a pattern"),
            Some(old) if old.text() == pattern.text() => {}
            Some(_) => self.differs(place, "PATTERN_CHANGED", "has another pattern"),
        }
        Ok(())
    }

    pub(super) fn numbers(&mut self, writer: Shape<'a>, reader: Shape<'a>) -> Compared {
        self.limits(NUMBER_LIMITS, writer.of, reader.of)?;
        let place = Place::Keyword("multipleOf");
        match (self.number(writer.of, "multipleOf")?, self.number(reader.of, "multipleOf")?) {
            (_, None) => {}
            (None, Some(_)) => self.differs(place, "MULTIPLE_OF_ADDED", "adds a unit"),
            (Some(old), Some(new)) if old.is_multiple_of(&new) => {}
            (Some(old), Some(new)) if new.is_multiple_of(&old) => {
                self.differs(place, "MULTIPLE_OF_EXPANDED", "has a larger unit");
            }
            _ => self.differs(place, "MULTIPLE_OF_CHANGED", "has another unit"),
        }
        if (writer.class, reader.class) == (Class::Number, Class::Integer) {
            self.differs(Place::Here, "TYPE_NARROWED", "allows only integers");
        }
        Ok(())
    }

    fn limits(&mut self, limits: &[Limit], old: Subschema<'a>, new: Subschema<'a>) -> Compared {
        for &(keyword, narrower, added, narrowed) in limits {
            let Some(new) = self.number(new, keyword)? else { continue };
            match self.number(old, keyword)? {
                None => self.differs(Place::Keyword(keyword), added, "adds this limit"),
                Some(old) if new.cmp(&old) == narrower => {
                    self.differs(Place::Keyword(keyword), narrowed, "has a narrower limit");
                }
                Some(_) => {}
            }
        }
        Ok(())
    }

    fn number(&mut self, of: Subschema<'a>, keyword: &str) -> Compared<Option<Decimal>> {
        let value = of.keyword(keyword);
        self.pay(value.map_or(0, |it| it.text().len() / 8))?;
        let number = value.and_then(Value::as_number);
        Ok(match keyword {
            "minContains" | "maxContains"
                if of.draft() <= Draft::V7 || of.get("contains").is_none() =>
            {
                None
            }
            "minContains" => number.or(Some(Decimal::of("1"))),
            _ => number,
        })
    }

    /// A `const` counts as an `enum` with one value.
    pub(super) fn values(&mut self, writer: Shape<'a>, reader: Shape<'a>) -> Compared {
        let are_constants = writer.class == Class::Const && reader.class == Class::Const;
        let [old, new] = [writer, reader].map(|Shape { of, class, .. }| {
            let keyword = if class == Class::Const { "const" } else { "enum" };
            let keys = of.checks().iter().find_map(|check| match check {
                Check::Values(name, keys) if *name == keyword => Some(&**keys),
                _ => None,
            });
            keys.unwrap_or_default()
        });
        self.pay(old.iter().chain(new).map(|key| 16 + key.len()).sum::<usize>() / 64)?;
        let is_within = |part: &[Box<[u8]>], all: &[Box<[u8]>]| {
            part.iter().all(|it| all.binary_search(it).is_ok())
        };
        if !is_within(old, new) {
            let kind =
                if is_within(new, old) { "ENUM_ARRAY_NARROWED" } else { "ENUM_ARRAY_CHANGED" };
            self.differs(
                Place::Keyword(if are_constants { "const" } else { "enum" }),
                kind,
                "lacks a value that the writer's schema allows",
            );
        }
        Ok(())
    }

    /// Whether the reader is a type without further keywords, and each value of the writer's `const` or `enum` has that type.
    ///
    /// Confluent's registry calls this a changed type, although the reader accepts all old records.
    pub(super) fn has_type(&mut self, writer: Shape<'a>, reader: Shape<'a>) -> Compared<bool> {
        let kind = match reader.class {
            Class::Null => Kind::Null,
            Class::Boolean => Kind::Boolean,
            Class::Integer | Class::Number => Kind::Number,
            Class::String => Kind::String,
            _ => return Ok(false),
        };
        let limits = reader.class.keywords(reader.of.draft());
        if limits.iter().any(|it| reader.of.keyword(it).is_some()) {
            return Ok(false);
        }
        let values: Vec<_> = match writer.class {
            Class::Const => writer.of.keyword("const").into_iter().collect(),
            _ => writer.of.keyword("enum").into_iter().flat_map(Value::elements).collect(),
        };
        self.pay(values.len())?;
        let fits = |it: &Value<'_>| {
            it.kind() == kind && (reader.class != Class::Integer || it.is_plain_integer())
        };
        Ok(values.iter().all(fits))
    }

    fn objects(&mut self, old: Subschema<'a>, new: Subschema<'a>) -> Compared {
        let was_required = self.names(old.keyword("required"))?;
        let required = self.names(new.keyword("required"))?;
        for name in required.difference(&was_required) {
            let is_lacking = match [old, new].map(|it| member(it, "properties", name)) {
                [_, None] => true,
                [Some(_), Some(property)] => !has_default(property),
                // `added_property` judges a new property.
                [None, Some(_)] => false,
            };
            if is_lacking {
                self.differs(
                    Place::Member("required", name),
                    "REQUIRED_ATTRIBUTE_ADDED",
                    "requires a property that was optional and has no default",
                );
            }
        }
        for (name, property) in members(old, "properties") {
            self.pay(name.len() / 64)?;
            let place = Place::Member("properties", name);
            if let Some(kept) = member(new, "properties", name) {
                self.descend(place, property, kept)?;
                continue;
            }
            match self.other_property(new, name)? {
                Unlisted::Only(rest) if !self.descend(place, property, rest)? => self.differs(
                    place,
                    "PROPERTY_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
                    "lacks this property, and its schema for other properties does not cover it",
                ),
                Unlisted::Closed if self.shape(property).class != Class::False => self.differs(
                    place,
                    "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL",
                    "lacks this property, and allows no other properties",
                ),
                _ => {}
            }
        }
        for (name, property) in members(new, "properties") {
            self.pay(name.len() / 64)?;
            if member(old, "properties", name).is_none() {
                let need = match (was_required.contains(name), required.contains(name)) {
                    (_, false) => Need::Optional,
                    (true, true) => Need::StillRequired,
                    (false, true) => Need::NewlyRequired,
                };
                self.added_property(old, name, property, need)?;
            }
        }
        self.dependencies(old, new)?;
        let additional = [old, new].map(|it| it.get("additionalProperties"));
        self.rests(OTHER_PROPERTIES, additional, old, new)?;
        self.limits(OBJECT_LIMITS, old, new)
    }

    fn added_property(
        &mut self,
        old: Subschema<'a>,
        name: &'a str,
        property: Subschema<'a>,
        need: Need,
    ) -> Compared {
        let is_required = need != Need::Optional;
        let place = Place::Member("properties", name);
        let rest = self.other_property(old, name)?;
        if rest == Unlisted::Open {
            let kind = match (is_required, has_default(property)) {
                _ if self.shape(property).class == Class::Empty && need != Need::NewlyRequired => {
                    return Ok(());
                }
                (true, true) => "REQUIRED_PROPERTY_WITH_DEFAULT_ADDED_TO_OPEN_CONTENT_MODEL",
                (true, false) => "REQUIRED_PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL",
                (false, _) => "OPTIONAL_PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL",
            };
            self.differs(
                place,
                kind,
                "adds a property, for which the writer's open object allows any value",
            );
            return Ok(());
        }
        if let Unlisted::Only(rest) = rest
            && !self.descend(place, rest, property)?
        {
            self.differs(
                place,
                "PROPERTY_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
                "adds a property that is narrower than the writer's schema for other properties",
            );
        }
        if is_required && !has_default(property) {
            self.differs(
                place,
                "REQUIRED_PROPERTY_ADDED_TO_UNOPEN_CONTENT_MODEL",
                "adds a required property without a default",
            );
        }
        Ok(())
    }

    /// What an object allows for a name that is not in its `properties`. An object with patterns is never open.
    fn other_property(&mut self, object: Subschema<'a>, name: &str) -> Compared<Unlisted<'a>> {
        self.pay(1)?;
        for (pattern, id) in object.patterns() {
            if pattern.is_found(name, &mut self.steps).map_err(|_| TooComplex)? {
                return Ok(Unlisted::Only(object.schema.at(*id)));
            }
        }
        Ok(
            match self.rest(object.get("additionalProperties"), object.get("unevaluatedProperties"))
            {
                Unlisted::Open if !object.patterns().is_empty() => Unlisted::Closed,
                rest => rest,
            },
        )
    }

    fn rest(
        &mut self,
        additional: Option<Subschema<'a>>,
        unevaluated: Option<Subschema<'a>>,
    ) -> Unlisted<'a> {
        match Unlisted::allowed_by(additional) {
            Unlisted::Open => {
                Unlisted::allowed_by(unevaluated.filter(|it| self.shape(*it).class != Class::Empty))
            }
            rest => rest,
        }
    }

    fn rests(
        &mut self,
        names: [RestNames; 2],
        additional: [Option<Subschema<'a>>; 2],
        old: Subschema<'a>,
        new: Subschema<'a>,
    ) -> Compared {
        let unevaluated = [old, new].map(|it| it.get(names[1].0));
        let mut rests =
            [additional.map(Unlisted::allowed_by), unevaluated.map(|it| self.rest(None, it))];
        // There, even an `unevaluated*` that allows everything is narrower than none.
        if let ([None, Some(added)], Unlisted::Open) = (unevaluated, rests[1][1]) {
            rests[1][1] = Unlisted::Only(added);
        }
        for ((keyword, removed, narrowed), rests) in names.into_iter().zip(rests) {
            let place = Place::Keyword(keyword);
            match rests {
                [Unlisted::Closed, _] | [_, Unlisted::Open] => {}
                [_, Unlisted::Closed] => self.differs(place, removed, "allows only what it lists"),
                [Unlisted::Open, _] => {
                    self.differs(place, narrowed, "restricts what it does not list");
                }
                [Unlisted::Only(old), Unlisted::Only(new)] => drop(self.descend(place, old, new)?),
            }
        }
        Ok(())
    }

    fn dependencies(&mut self, old: Subschema<'a>, new: Subschema<'a>) -> Compared {
        const KEYWORDS: [&str; 3] = ["dependencies", "dependentRequired", "dependentSchemas"];
        let is_list = |it: Subschema<'_>| it.value().kind() == Kind::Array;
        for (name, needed) in KEYWORDS.into_iter().flat_map(|it| members(new, it)) {
            self.pay(1 + name.len() / 64)?;
            let place = Place::Member("dependencies", name);
            let mut before = KEYWORDS.into_iter().filter_map(|it| member(old, it, name));
            match (before.find(|it| is_list(*it) == is_list(needed)), is_list(needed)) {
                (None, false) => self.differs(
                    place,
                    "DEPENDENCY_SCHEMA_ADDED",
                    "adds a schema that applies with this property",
                ),
                (Some(before), false) => drop(self.descend(place, before, needed)?),
                (before, true) => {
                    let old = self.names(before.map(Subschema::value))?;
                    let new = self.names(Some(needed.value()))?;
                    let kind = match () {
                        () if new.is_subset(&old) => continue,
                        () if old.is_empty() => "DEPENDENCY_ARRAY_ADDED",
                        () if old.is_subset(&new) => "DEPENDENCY_ARRAY_EXTENDED",
                        () => "DEPENDENCY_ARRAY_CHANGED",
                    };
                    self.differs(place, kind, "requires further properties with this one");
                }
            }
        }
        Ok(())
    }

    fn names(&mut self, list: Option<Value<'a>>) -> Compared<BTreeSet<&'a str>> {
        let names = || list.into_iter().flat_map(Value::elements);
        self.pay(names().map(Value::steps).sum())?;
        Ok(names().map(Value::text).collect())
    }

    fn arrays(&mut self, old: Subschema<'a>, new: Subschema<'a>) -> Compared {
        let (before, after) = (Items::of(old), Items::of(new));
        self.pay(before.tuple.len() + after.tuple.len())?;
        match (before.all, after.all) {
            (_, None) => {}
            (None, Some(_)) => {
                self.differs(
                    Place::Keyword("items"),
                    "SCHEMA_ADDED",
                    "adds a schema for the items",
                );
            }
            (Some(old), Some(new)) => drop(self.descend(Place::Keyword("items"), old, new)?),
        }
        let old_rest = self.rest(before.additional, old.get("unevaluatedItems"));
        let new_rest = self.rest(after.additional, new.get("unevaluatedItems"));
        for index in 0..before.tuple.len().max(after.tuple.len()) {
            let place = Place::Item(index);
            let (kind, what) = match (
                before.tuple.get(index).copied(),
                after.tuple.get(index).copied(),
                old_rest,
                new_rest,
            ) {
                (Some(old), Some(new), ..) => {
                    self.descend(place, old, new)?;
                    continue;
                }
                (Some(old), None, _, Unlisted::Only(rest))
                    if !self.descend(place, old, rest)? =>
                {
                    (
                        "ITEM_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
                        "lacks this item, and its schema for other items does not cover it",
                    )
                }
                (Some(old), None, _, Unlisted::Closed) if self.shape(old).class != Class::False => {
                    (
                        "ITEM_REMOVED_FROM_CLOSED_CONTENT_MODEL",
                        "lacks this item, and allows no other items",
                    )
                }
                (None, Some(new), Unlisted::Only(rest), _)
                    if !self.descend(place, rest, new)? =>
                {
                    (
                        "ITEM_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
                        "adds an item that is narrower than the writer's schema for other items",
                    )
                }
                (None, Some(new), Unlisted::Open, _) if self.shape(new).class != Class::Empty => (
                    "ITEM_ADDED_TO_OPEN_CONTENT_MODEL",
                    "adds an item, for which the writer's open tuple allows any value",
                ),
                _ => continue,
            };
            self.differs(place, kind, what);
        }
        self.rests(OTHER_ITEMS, [before.additional, after.additional], old, new)?;
        let is_unique =
            |it: Subschema<'_>| it.keyword("uniqueItems").and_then(Value::as_bool) == Some(true);
        if is_unique(new) && !is_unique(old) {
            self.differs(
                Place::Keyword("uniqueItems"),
                "UNIQUE_ITEMS_ADDED",
                "requires unique items",
            );
        }
        self.limits(ARRAY_LIMITS, old, new)
    }
}

fn member<'a>(of: Subschema<'a>, keyword: &str, name: &str) -> Option<Subschema<'a>> {
    Some(of.schema.at(of.keyword(keyword)?.get(name)?.id))
}

/// In the order of the text.
fn members<'a>(
    of: Subschema<'a>,
    keyword: &str,
) -> impl Iterator<Item = (&'a str, Subschema<'a>)> + use<'a> {
    let mut all: Vec<_> = of.keyword(keyword).into_iter().flat_map(Value::members).collect();
    all.sort_unstable_by_key(|(name, _)| name.id);
    all.into_iter().map(move |(name, it)| (name.text(), of.schema.at(it.id)))
}

/// Up to draft 7, a `$ref` hides a default. In later drafts, Confluent's registry takes a default of null for none.
fn has_default(property: Subschema<'_>) -> bool {
    let Some(default) = property.keyword("default") else { return false };
    if property.draft() <= Draft::V7 {
        property.referred().is_none()
    } else {
        default.kind() != Kind::Null
    }
}
