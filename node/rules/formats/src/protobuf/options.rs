//! Converts options between the settings of a text and the bytes of a descriptor.

use std::collections::BTreeMap;

use super::tokens::integer;
use super::tree::{Declarations, File, Options, Setting, Value};
use super::types::{Coding, Declared, Field, Message, Types};
use super::wire::{self, FIXED_32, Item, LENGTH, put_bits, put_bytes, put_tag};

/// The most levels of messages in an option of a descriptor. Deeper ones are left out, like options that no file declares.
const OPTION_DEPTH_MAX: usize = 32;

/// Where options stand.
#[derive(Clone, Copy)]
pub(super) struct Place<'a> {
    pub types: &'a Types,
    pub scope: &'a str,
    /// A message of `descriptor.proto` without its suffix `Options`, such as `Field`.
    pub kind: &'static str,
}

/// Calls `visit` for all options of a file.
pub(super) fn for_each(file: &mut File, types: &Types, visit: fn(Place<'_>, &mut Options)) {
    let scope = file.scope();
    let at = |kind| Place { types, scope: &scope, kind };
    visit(at("File"), &mut file.options);
    for service in &mut file.services {
        visit(at("Service"), &mut service.options);
        service.methods.iter_mut().for_each(|it| visit(at("Method"), &mut it.options));
    }
    for_each_within(&mut file.inner, at("File"), visit);
}

fn for_each_within(inner: &mut Declarations, outer: Place<'_>, visit: fn(Place<'_>, &mut Options)) {
    for declared in &mut inner.enums {
        visit(outer.of("Enum"), &mut declared.options);
        declared.values.iter_mut().for_each(|it| visit(outer.of("EnumValue"), &mut it.2));
    }
    for field in inner.extends.iter_mut().flat_map(|it| &mut it.fields) {
        visit(outer.of("Field"), &mut field.options);
    }
    for message in &mut inner.messages {
        let place = Place { scope: &format!("{}.{}", outer.scope, message.name), ..outer };
        visit(place.of("Message"), &mut message.options);
        message.fields.iter_mut().for_each(|it| visit(place.of("Field"), &mut it.options));
        message.oneofs.iter_mut().for_each(|it| visit(place.of("Oneof"), &mut it.1));
        message.extensions.iter_mut().for_each(|it| visit(place.of("ExtensionRange"), &mut it.1));
        for_each_within(&mut message.inner, place, visit);
    }
}

/// Moves each setting that fits its declaration into the bytes. The other settings stay.
pub(super) fn encode(place: Place<'_>, options: &mut Options) {
    let Options { settings, encoded } = options;
    settings.retain(|Setting { path, value }| {
        let mut bytes = Vec::new();
        let fits = place.message().and_then(|it| place.put(it, path, value, 0, &mut bytes));
        encoded.extend(fits.map_or_default(|()| bytes));
        fits.is_none()
    });
}

/// Turns the bytes into settings.
pub(super) fn decode(place: Place<'_>, options: &mut Options) {
    let bytes = std::mem::take(&mut options.encoded);
    let Some(message) = (!bytes.is_empty()).then(|| place.message()).flatten() else { return };
    let settings = place.members(message, &bytes, 0).into_iter().flat_map(|(field, values)| {
        let path = vec![field.name.replace('[', "(").replace(']', ")")];
        values.into_iter().map(move |value| Setting { path: path.clone(), value })
    });
    options.settings.splice(..0, settings);
}

impl<'a> Place<'a> {
    const fn of(self, kind: &'static str) -> Self {
        Self { kind, ..self }
    }

    fn message(self) -> Option<&'a Message> {
        match self.types.built_in?.named(&format!(".google.protobuf.{}Options", self.kind))? {
            Declared::Message(id) => Some(self.types.message(id)),
            _ => None,
        }
    }

    fn put(
        self,
        message: &Message,
        path: &[String],
        value: &Value,
        depth: usize,
        out: &mut Vec<u8>,
    ) -> Option<()> {
        let (name, below) = path.split_first().filter(|_| depth < OPTION_DEPTH_MAX)?;
        let field = self.types.member(self.scope, message, name)?;
        for value in value.elements() {
            let mut inner = Vec::new();
            match (field.declared, value, below) {
                (Declared::Message(id), _, [_, ..]) => {
                    self.put(self.types.message(id), below, value, depth + 1, &mut inner)?;
                }
                (Declared::Message(id), Value::Map(members), []) => {
                    for (name, value) in members {
                        let path = std::slice::from_ref(name);
                        self.put(self.types.message(id), path, value, depth + 1, &mut inner)?;
                    }
                }
                (Declared::String | Declared::Bytes, Value::Text(text), []) => inner.extend(text),
                (declared, Value::Word(word), []) if field.number > 0 => {
                    put_tag(out, field.number, declared.wire_type());
                    put_bits(out, declared.wire_type(), bits(self.types, declared, word)?);
                    continue;
                }
                _ => return None,
            }
            put_bytes(out, field.number, inner);
        }
        Some(())
    }

    /// The fields that are set, in the order of their declaration.
    fn members(
        self,
        message: &'a Message,
        bytes: &[u8],
        depth: usize,
    ) -> Vec<(&'a Field, Vec<Value>)> {
        let mut fields = BTreeMap::<_, (_, Vec<_>)>::new();
        for item in wire::items(bytes).flatten().take_while(|_| depth < OPTION_DEPTH_MAX) {
            let number = item.number;
            let field = message.field(number).or_else(|| self.types.extension(message, number));
            let Some(field) = field.filter(|it| it.declared != Declared::Unknown) else { continue };
            let items =
                &mut fields.entry((field.position, number)).or_insert((field, Vec::new())).1;
            let wire_type = field.declared.wire_type();
            if item.wire_type == wire_type {
                items.push(item);
            } else if item.wire_type == LENGTH {
                items.extend(item.unpacked(wire_type).flatten());
            }
        }
        let values = fields.into_values().map(|(field, items)| {
            // The last of several scalars counts, and several messages are merged.
            let each = if field.is_repeated() { 1 } else { items.len().max(1) };
            let values = items.chunks(each).filter_map(|it| self.value(field, it, depth));
            let mut values: Vec<_> = values.collect();
            if matches!(field.declared, Declared::Message(id) if self.types.message(id).is_entry) {
                values.sort();
            }
            (field, values)
        });
        values.filter(|it| !it.1.is_empty()).collect()
    }

    fn value(self, field: &Field, items: &[Item<'_>], depth: usize) -> Option<Value> {
        let last = items.last()?;
        match field.declared {
            Declared::Message(id) => {
                let bytes: Vec<_> = items.iter().flat_map(|it| it.bytes).copied().collect();
                let members = self.members(self.types.message(id), &bytes, depth + 1);
                let members = members.into_iter().map(|(field, mut values)| {
                    let value =
                        if field.is_repeated() { Value::List(values) } else { values.remove(0) };
                    (field.name.clone(), value)
                });
                Some(Value::Map(members.collect()))
            }
            Declared::String | Declared::Bytes => (!field.omits_zero || !last.bytes.is_empty())
                .then(|| Value::Text(last.bytes.to_vec())),
            declared => (!field.omits_zero || last.integer() != 0)
                .then(|| Value::Word(word(self.types, declared, last.integer()))),
        }
    }
}

/// The one way to write a number, a boolean or a value of an enum. `None` if the word is none of this type.
pub(super) fn canonical(types: &Types, declared: Declared, written: &str) -> Option<String> {
    bits(types, declared, written).map(|bits| word(types, declared, bits))
}

fn bits(types: &Types, declared: Declared, word: &str) -> Option<u64> {
    let value = match (declared, word) {
        (Declared::Float(_), _) => {
            let whole = integer(word).filter(|it| *it != 0).map(|it| it.to_string());
            let bits = declared.float_bits(whole.as_deref().unwrap_or(word));
            return bits.or_else(|| declared.float_bits(word.strip_suffix(['f', 'F'])?));
        }
        (Declared::Int(_, Coding::Boolean), "true" | "True" | "t") => Some(1),
        (Declared::Int(_, Coding::Boolean), "false" | "False" | "f") => Some(0),
        (Declared::Enum(id), _) => types.enumeration(id).number(word).map(i128::from),
        _ => None,
    };
    declared.integer_bits(value.or_else(|| integer(word))?)
}

fn word(types: &Types, declared: Declared, bits: u64) -> String {
    let digits = match declared {
        Declared::Float(FIXED_32) => format!("{:?}", f32::from_bits(bits as u32)),
        Declared::Float(_) => format!("{:?}", f64::from_bits(bits)),
        Declared::Enum(id) if let Some(name) = types.enumeration(id).name(bits as i32) => {
            return name.to_owned();
        }
        _ => declared.integer_text(bits),
    };
    digits.trim_end_matches(".0").to_ascii_lowercase()
}
