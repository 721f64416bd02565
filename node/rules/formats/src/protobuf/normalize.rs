//! Removes from a file what has no meaning: the order of imports, fields and options, and the spelling of names and numbers.
//!
//! The text and the descriptor of one file become equal. The order of messages stays, because records name them by index.

use std::collections::BTreeMap;
use std::mem::take;

use super::options::{self, Place};
use super::tree::{
    Declarations, Extend, Field, File, Label, Message, Options, Reserved, Value, camel_case,
};
use super::types::Types;

pub(super) fn normalize(file: &mut File, types: &Types) {
    let normalizer = Normalizer { types, is_proto2: file.is_proto2() };
    let scope = file.scope();
    if normalizer.is_proto2 {
        file.syntax.clear();
    }
    file.imports.sort();
    file.imports.dedup();
    normalizer.declarations(&mut file.inner, &scope);
    for method in file.services.iter_mut().flat_map(|it| &mut it.methods) {
        method.types.iter_mut().for_each(|it| normalizer.qualify(&scope, &mut it.1));
    }
    options::for_each(file, types, normalize_options);
}

struct Normalizer<'a> {
    types: &'a Types,
    is_proto2: bool,
}

impl Normalizer<'_> {
    fn declarations(&self, inner: &mut Declarations, scope: &str) {
        for message in &mut inner.messages {
            self.message(message, &format!("{scope}.{}", message.name));
        }
        for declared in &mut inner.enums {
            split_and_sort(&mut declared.reserved);
            // No client loads an enum of proto3 that does not begin with zero.
            let rank = |number: i32| (!self.is_proto2 && number != 0, number);
            declared.values.sort_by(|a, b| (rank(a.0), &a.1).cmp(&(rank(b.0), &b.1)));
        }
        let mut places = BTreeMap::new();
        for mut extend in take(&mut inner.extends).into_iter().filter(|it| !it.fields.is_empty()) {
            self.qualify(scope, &mut extend.extendee);
            let place = *places.entry(extend.extendee.clone()).or_insert(inner.extends.len());
            match inner.extends.get_mut(place) {
                Some(Extend { fields, .. }) => fields.extend(extend.fields),
                None => inner.extends.push(extend),
            }
        }
        inner.extends.iter_mut().for_each(|it| self.fields(&mut it.fields, scope));
    }

    fn message(&self, message: &mut Message, scope: &str) {
        self.declarations(&mut message.inner, scope);
        self.fields(&mut message.fields, scope);
        message.inner.join(&mut message.fields);
        split_and_sort(&mut message.reserved);
        for (ranges, options) in take(&mut message.extensions) {
            message.extensions.extend(ranges.into_iter().map(|it| (vec![it], options.clone())));
        }
        message.extensions.sort_by(|a, b| a.0.cmp(&b.0));
    }

    fn fields(&self, fields: &mut [Field], scope: &str) {
        fields.sort_by_key(|it| it.number);
        for field in fields {
            if self.is_proto2 && field.label == Label::Absent && field.oneof.is_none() {
                field.label = Label::Optional;
            }
            let usual = Value::Text(camel_case(&field.name).into());
            field.options.settings.retain(|it| it.path != ["json_name"] || it.value != usual);
            for default in field.options.settings.iter_mut().filter(|it| it.path == ["default"]) {
                let declared = self.types.resolve(scope, &field.type_name);
                if let Value::Word(word) = &mut default.value
                    && let Some(canonical) = options::canonical(self.types, declared, word)
                {
                    *word = canonical;
                }
            }
            self.qualify(scope, &mut field.type_name);
        }
    }

    fn qualify(&self, scope: &str, name: &mut String) {
        let qualified = self.types.qualified(scope, name).to_owned();
        *name = qualified;
    }
}

fn split_and_sort(reserved: &mut Vec<Vec<Reserved>>) {
    *reserved = take(reserved).into_iter().flatten().map(|it| vec![it]).collect();
    reserved.sort();
}

/// The way through the bytes of a descriptor merges the parts of an option, and gives each name and number one spelling.
fn normalize_options(place: Place<'_>, options: &mut Options) {
    options::encode(place, options);
    options::decode(place, options);
    options.settings.sort_by_cached_key(|it| it.path.join(".").replace(['(', ')'], ""));
    options.settings.iter_mut().for_each(|it| normalize_value(&mut it.value));
}

fn normalize_value(value: &mut Value) {
    match value {
        Value::Word(_) | Value::Text(_) => {}
        Value::List(list) => {
            list.iter_mut().for_each(normalize_value);
            if list.len() == 1 {
                *value = list.remove(0);
            }
        }
        Value::Map(members) => {
            members.retain(|it| !it.1.elements().is_empty());
            members.sort_by(|a, b| a.0.cmp(&b.0));
            for (_, value) in members {
                normalize_value(value);
            }
        }
    }
}
