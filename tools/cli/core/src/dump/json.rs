//! Records of any type as JSON.

use bytes::Bytes;
use flowstone_schema::View;
use serde_json::{Map, Value, json};

/// The fields of a record. Unknown tagged fields are listed only if there are some.
pub fn to_json(view: View<'_>) -> Value {
    match view {
        View::Null => Value::Null,
        View::Bool(value) => json!(value),
        View::Integer(value) => json!(value),
        View::Float(value) if value.is_finite() => json!(value),
        View::Float(value) => json!(value.to_string()), // JSON has no such number.
        View::Uuid(id) => json!(id.to_string()),
        View::Text(text) => json!(text),
        View::Bytes(bytes) => json!(escaped(bytes)),
        View::List(items) => items.into_iter().map(to_json).collect(),
        View::Struct(fields, unknown) => {
            let mut object: Map<_, _> =
                fields.into_iter().map(|(name, view)| (name.to_owned(), to_json(view))).collect();
            if !unknown.all().is_empty() {
                let tags = unknown.all().iter().map(|(tag, bytes)| json!([tag, escaped(bytes)]));
                object.insert("unknown_tags".to_owned(), tags.collect());
            }
            Value::Object(object)
        }
    }
}

/// Printable ASCII as it is. Other bytes, quotes and backslashes are escaped.
fn escaped(bytes: &Bytes) -> String {
    let escape = |byte: &u8| match byte {
        0 => "\\0".to_owned(),
        b'\'' => "'".to_owned(),
        other => other.escape_ascii().to_string(),
    };
    bytes.iter().map(escape).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_schema::{Field, UnknownTags, schema};
    use flowstone_types::Uuid;

    schema! {
        struct Inner {
            list: Vec<i32>,
            none: Option<String>,
            rate: f64,
        }

        struct Outer {
            text: String,
            id: Uuid,
            bytes: Bytes,
            some: Option<Inner>,
            many: Vec<Inner>,
        }
    }

    #[test]
    fn records_show_all_their_fields() {
        let inner = || Inner { list: vec![1, -2], rate: 0.5, ..Inner::default() };
        let text = "a \"quoted\", {odd}\n\u{1f}\u{e9}";
        let id: Uuid = "-4L6g3nShT-eMCtK--X86g".parse().unwrap();
        let outer = Outer {
            text: text.to_owned(),
            id,
            bytes: Bytes::from_static(b"k\x00\""),
            some: Some(inner()),
            many: vec![inner(), Inner { rate: f64::NAN, ..Inner::default() }],
            unknown_tags: UnknownTags::from(vec![(9, Bytes::from_static(b"x"))]),
        };
        let want = json!({ "list": [1, -2], "none": null, "rate": 0.5 });
        let odd = json!({ "list": [], "none": null, "rate": "NaN" });
        assert_eq!(
            to_json(outer.view()),
            json!({ "text": text, "id": id.to_string(), "bytes": "k\\0\\\"", "some": want, "many": [want, odd], "unknown_tags": [[9, "x"]] })
        );
    }

    #[test]
    fn bytes_are_escaped_as_in_a_literal() {
        let all: Bytes = (0..=255).collect();
        assert_eq!(format!("b\"{}\"", escaped(&all)), format!("{all:?}"));
    }
}
