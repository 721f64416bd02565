//! JSON Schema.

mod compatibility;
mod fuzz;
mod limits;
mod patterns;
mod schemas;
mod values;

use flowstone_formats::{Format, InvalidValue, Payload, Schema};

const DRAFT_4: &str = r#""$schema":"http://json-schema.org/draft-04/schema#""#;
const DRAFT_2019: &str = r#""$schema":"https://json-schema.org/draft/2019-09/schema""#;
const DRAFT_2020: &str = r#""$schema":"https://json-schema.org/draft/2020-12/schema""#;

/// The tests write `'` for `"`, and `D4`, `D2019` or `D2020` for the member `$schema`.
fn json(text: &str) -> String {
    text.replace('\'', "\"")
        .replace("D4", DRAFT_4)
        .replace("D2019", DRAFT_2019)
        .replace("D2020", DRAFT_2020)
}

#[track_caller]
fn schema(text: &str) -> Schema {
    Schema::compile(Format::Json, &json(text), &[]).unwrap()
}

fn validate(schema: &Schema, value: &str) -> Result<(), InvalidValue> {
    schema.validate(Payload { indexes: &[], bytes: json(value).as_bytes() })
}

/// The kind and the path of each incompatibility.
fn differences(writer: &Schema, reader: &Schema) -> String {
    let all = reader.incompatibilities(writer).unwrap();
    all.iter().map(|it| format!("{} {}", it.kind, it.path)).collect::<Vec<_>>().join(", ")
}

/// The cells of each line, which ` | ` separates.
fn rows<const N: usize>(table: &str) -> impl Iterator<Item = [&str; N]> {
    table.trim().lines().map(|line| {
        let cells: Vec<_> = line.split(" | ").map(str::trim).collect();
        cells.try_into().expect(line)
    })
}
