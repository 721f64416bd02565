//! Protobuf values. An omitted field is not written. Nor is a field that the schema does not have, also in a message
//! that is kept whole: nobody has approved it.

mod decode;
mod schema;

pub(crate) use decode::decode;
use flowstone_formats::protobuf::wire::{self, Item, LENGTH, VARINT};
use flowstone_formats::protobuf::{Declared, Field, Id, KEY, Label, VALUE};
pub(crate) use schema::Schema;
use schema::{Kind, Type};

use crate::fields::Fields;
use crate::paths::{Action, Node};
use crate::{Cause, DEPTH_MAX, OUTPUT_BYTES_MAX};

pub(crate) const MALFORMED: Cause = Cause::Malformed("Protobuf");

/// Appends what passes of `value` to `out`.
pub(crate) fn rewrite(
    value: &[u8],
    schema: &Schema,
    indexes: &[usize],
    root: &Node,
    fields: &mut Fields<'_>,
    out: &mut Vec<u8>,
) -> Result<(), Cause> {
    let id = schema.message_of(indexes, value)?;
    out.extend(Reader { schema, fields }.message(value, id, root, 0)?);
    Ok(())
}

struct Reader<'a, 'b> {
    schema: &'a Schema,
    fields: &'a mut Fields<'b>,
}

impl Reader<'_, '_> {
    fn message(
        &mut self,
        bytes: &[u8],
        id: Id,
        node: &Node,
        depth: usize,
    ) -> Result<Vec<u8>, Cause> {
        let schema = self.schema;
        let mut out = Vec::new();
        for item in wire::items(bytes) {
            let item = item.ok_or(MALFORMED)?;
            let Some(field) = known(schema, id, item) else { continue };
            match self.member(&field.name, item, field, node, depth)? {
                Some(value) => item.put(&value, &mut out),
                None if field.label == Label::Required => {
                    return Err(Cause::Required(field.name.clone()));
                }
                None => {}
            }
            if out.len() > OUTPUT_BYTES_MAX {
                return Err(Cause::TooLarge);
            }
        }
        Ok(out)
    }

    /// The new value of a field, or of an entry of a map. `None` if it is omitted.
    fn member(
        &mut self,
        name: &str,
        item: Item<'_>,
        field: &Field,
        parent: &Node,
        depth: usize,
    ) -> Result<Option<Vec<u8>>, Cause> {
        let node = parent.member(name);
        let outer = self.fields.enter(name);
        let value = match (self.schema.type_of(field), node.on_object()) {
            (_, Some(Action::Omit)) => None,
            (Type::Message(_), _) if depth == DEPTH_MAX => return Err(Cause::TooDeep),
            (Type::Message(_), Some(Action::Token | Action::Encrypt)) => {
                return Err(node.not_text());
            }
            (Type::Message(id), _) => match self.schema.kind(id) {
                Kind::Plain => Some(self.message(item.bytes, id, node, depth + 1)?),
                Kind::LikeEntry if differs_for_a_list(node) => {
                    return Err(Cause::MapOrList(field.name.clone()));
                }
                Kind::Entry | Kind::LikeEntry => self.entry(item.bytes, id, node, depth + 1)?,
            },
            (Type::Text, _) => self.fields.change(node.on_scalar()?, item.bytes)?,
            (Type::Number(..) | Type::Unknown, _) => match node.on_scalar()? {
                Action::Omit => None,
                Action::Keep | Action::Decrypt => Some(item.bytes.to_vec()),
                Action::Token | Action::Encrypt => return Err(node.not_text()),
                Action::Mask | Action::MaskButLastFour => Some(match item.wire_type {
                    VARINT => vec![0],
                    LENGTH => Vec::new(),
                    _ => vec![0; item.bytes.len()],
                }),
            },
        };
        self.fields.leave(outer);
        Ok(value)
    }

    /// One entry of a map. Its key is its name in a path.
    fn entry(
        &mut self,
        bytes: &[u8],
        id: Id,
        node: &Node,
        depth: usize,
    ) -> Result<Option<Vec<u8>>, Cause> {
        // The keys of a map are data, so a mask leaves no entry.
        if matches!(node.on_object(), Some(Action::Mask | Action::MaskButLastFour)) {
            return Ok(None);
        }
        let schema = self.schema;
        let mut key = None;
        let mut value = None;
        for item in wire::items(bytes) {
            let item = item.ok_or(MALFORMED)?;
            match (item.number, known(schema, id, item)) {
                (KEY, Some(_)) => key = Some(item),
                (VALUE, Some(field)) => value = Some((item, field)),
                _ => {}
            }
        }
        let name = key_name(key, schema.types.message(id).field(KEY).ok_or(MALFORMED)?.declared);
        let mut out = Vec::new();
        if let Some(item) = key {
            item.put(item.bytes, &mut out);
        }
        let Some((item, field)) = value else {
            return Ok((node.member(&name).action != Action::Omit).then_some(out));
        };
        let Some(value) = self.member(&name, item, field, node, depth)? else { return Ok(None) };
        item.put(&value, &mut out);
        Ok(Some(out))
    }
}

/// The key of a map's entry as a path names it. A key that is absent has the default of its type.
fn key_name(key: Option<Item<'_>>, of: Declared) -> String {
    if of.is_number() {
        return of.integer_text(key.map_or(0, Item::integer));
    }
    String::from_utf8_lossy(key.map_or(&[], |key| key.bytes)).into_owned()
}

/// Whether the paths below this node would name or protect `key` or `value` in a list of such messages. The keys of a map leave
/// in clear.
fn differs_for_a_list(node: &Node) -> bool {
    let is_changed =
        !matches!(node.member("key").action, Action::Omit | Action::Keep | Action::Decrypt);
    node.names("key") || node.names("value") || (node.on_object().is_none() && is_changed)
}

/// The field of an item, unless it is an unknown field.
fn known<'a>(schema: &'a Schema, id: Id, item: Item<'_>) -> Option<&'a Field> {
    let field = schema.types.message(id).field(item.number);
    field.filter(|it| schema.type_of(it).takes(item, it.is_repeated()))
}
