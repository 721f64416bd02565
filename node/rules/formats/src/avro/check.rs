//! The rules for a new schema: those of Java's parser with strict names and checked defaults, as Confluent's registry sets it.

use std::collections::BTreeSet;

use super::model::{Place, primitive, split_name};
use super::{Field, Schema, Type, TypeId};
use crate::InvalidSchema;
use crate::json_tree::Json;
use crate::limits::DEPTH_MAX;

/// The largest array of a JVM.
const FIXED_BYTES_MAX: usize = i32::MAX as usize - 8;
/// The most steps for all defaults of a schema. Unions and the defaults of nested records multiply them.
const DEFAULT_STEPS_MAX: usize = 2_000_000;

impl Schema {
    /// The references were checked when they were registered.
    pub(crate) fn check_new(&self) -> Result<(), InvalidSchema> {
        if let Some(mistake) = &self.mistake {
            return Err(InvalidSchema(mistake.clone()));
        }
        let mut check = Check { schema: self, place: Place::default(), steps: 0 };
        let mut named = (self.first_own..self.nodes.len()).filter(|id| self[*id].name.is_some());
        let result =
            check.unions(self.root).and_then(|()| named.try_for_each(|id| check.named(id)));
        result.map_err(|why| InvalidSchema(check.place.say(self, &why)))
    }
}

struct Check<'a> {
    schema: &'a Schema,
    place: Place<'a>,
    steps: usize,
}

impl Check<'_> {
    fn named(&mut self, id: TypeId) -> Result<(), String> {
        let node = &self.schema[id];
        self.place = Place { owner: Some(id), field: None };
        if primitive(node.full_name()).is_some() {
            return Err("the name belongs to a primitive type".to_owned());
        }
        node.full_name().split('.').try_for_each(identifier)?;
        let mut aliases = node.name.iter().flat_map(|name| &name.aliases);
        aliases.try_for_each(|alias| identifier(split_name(alias).1))?;
        match &node.kind {
            Type::Fixed(size) if *size > FIXED_BYTES_MAX => {
                Err(format!("the size is above {FIXED_BYTES_MAX}"))
            }
            Type::Enum { symbols, default } => {
                symbols.iter().try_for_each(|symbol| identifier(symbol))?;
                match (symbols.duplicate(), default) {
                    (Some(symbol), _) => Err(format!("the symbol {symbol} occurs twice")),
                    (_, Some(default)) if symbols.position(default).is_none() => {
                        Err(format!("the default {default} is not one of the symbols"))
                    }
                    _ => Ok(()),
                }
            }
            Type::Record(fields) => {
                if let Some(name) = fields.duplicate() {
                    return Err(format!("the field {name} occurs twice"));
                }
                fields.iter().try_for_each(|field| {
                    self.place.field = Some(&field.name);
                    identifier(&field.name)?;
                    self.unions(field.of)?;
                    self.default(field)
                })
            }
            _ => Ok(()),
        }
    }

    /// Checks the unions within a type, down to the next named types.
    fn unions(&self, id: TypeId) -> Result<(), String> {
        match &self.schema[id].kind {
            Type::Array(of) | Type::Map(of) => self.unions(*of),
            Type::Union(branches) => {
                let mut names = BTreeSet::new();
                branches.iter().try_for_each(|id| {
                    let branch = &self.schema[*id];
                    if matches!(branch.kind, Type::Union(_)) {
                        return Err("a union cannot be a branch of a union".to_owned());
                    }
                    if !names.insert(branch.full_name()) {
                        return Err(format!("a union has {} twice", branch.full_name()));
                    }
                    self.unions(*id)
                })
            }
            _ => Ok(()),
        }
    }

    fn default(&mut self, field: &Field) -> Result<(), String> {
        let Some(default) = &field.default else { return Ok(()) };
        if self.has_valid_default(field, 0) {
            Ok(())
        } else if self.steps > DEFAULT_STEPS_MAX {
            Err("the default contains itself, or is too complex to check".to_owned())
        } else if *default == Json::Null {
            Err("the default is null, so the type must be a union with \"null\"".to_owned())
        } else {
            let title = self.schema[field.of].title();
            Err(format!("the default is not a value of the field's type, {title}"))
        }
    }

    fn has_valid_default(&mut self, field: &Field, depth: usize) -> bool {
        let Some(default) = &field.default else { return false };
        let is_not_finite = matches!(self.schema[field.of].kind, Type::Float | Type::Double)
            && matches!(default.as_str(), Some("NaN" | "Infinity" | "-Infinity"));
        is_not_finite || self.fits(field.of, default, depth)
    }

    /// As in Java, any string passes for an enum or a fixed type, and any branch of a union may match.
    fn fits(&mut self, id: TypeId, value: &Json, depth: usize) -> bool {
        self.steps += if depth > 2 * DEPTH_MAX { DEFAULT_STEPS_MAX } else { 1 };
        if self.steps > DEFAULT_STEPS_MAX {
            return false;
        }
        let depth = depth + 1;
        match (&self.schema[id].kind, value) {
            (Type::Null, Json::Null)
            | (Type::Boolean, Json::Bool(_))
            | (Type::Float | Type::Double, Json::Number(_))
            | (Type::String | Type::Bytes | Type::Fixed(_) | Type::Enum { .. }, Json::String(_)) => {
                true
            }
            (Type::Int, Json::Number(digits)) => digits.parse::<i32>().is_ok(),
            (Type::Long, Json::Number(digits)) => digits.parse::<i64>().is_ok(),
            (Type::Array(of), Json::Array(items)) => {
                items.iter().all(|it| self.fits(*of, it, depth))
            }
            (Type::Map(of), Json::Object(members)) => {
                members.iter().all(|it| self.fits(*of, &it.1, depth))
            }
            (Type::Union(branches), _) => branches.iter().any(|it| self.fits(*it, value, depth)),
            (Type::Record(fields), Json::Object(members)) => {
                self.steps += fields.len() + members.len();
                fields.iter().zip(fields.values(members)).all(|(field, value)| match value {
                    Some(value) => self.fits(field.of, value, depth),
                    None => self.has_valid_default(field, depth),
                })
            }
            _ => false,
        }
    }
}

fn identifier(name: &str) -> Result<(), String> {
    let is_valid = name.starts_with(|first: char| !first.is_ascii_digit())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if is_valid {
        return Ok(());
    }
    Err(format!(
        "the name \"{name}\" is invalid. Use only A-Z, a-z, 0-9 and _, and do not begin with a digit"
    ))
}
