//! Java's Avro library has judged random pairs of schemas. `Pairs.java` says how, and describes the lines.
//!
//! `AVRO_PAIRS` may name a longer output of that program. Such a run also lists a few schemas that Java 1.12 misreads: names
//! without a namespace that are used within one, and defaults of a type whose definition is not yet complete.

use std::collections::BTreeSet;

use flowstone_formats::{Form, Schema};

use super::compile;

pub const PAIRS: &str = include_str!("../../golden/avro/pairs.tsv");

fn result(schema: &Schema) -> String {
    let text = schema.text(Form::Stored);
    let hash =
        text.encode_utf16().fold(0_u32, |hash, it| hash.wrapping_mul(31).wrapping_add(it.into()));
    format!("{hash:x}{}", if schema.check_new().is_ok() { "" } else { "!" })
}

#[test]
fn texts_refusals_and_verdicts_equal_those_of_java() {
    let longer = std::env::var("AVRO_PAIRS").map(|path| std::fs::read_to_string(path).unwrap());
    let mut pairs = 0;
    let mut compatible = 0;
    let mut differences = Vec::new();
    for line in longer.as_deref().unwrap_or(PAIRS).lines() {
        let columns: Vec<_> = line.split('\t').collect();
        let references = if columns[0].is_empty() { &[] } else { &columns[..1] };
        let [reader, writer] = [1, 2].map(|at| {
            let schema = compile(columns[at], references).ok();
            let java = columns[at + 2];
            let own = schema.as_ref().map_or("!".to_owned(), result);
            if own != java && !(java == "!" && own.ends_with('!')) {
                differences
                    .push(format!("{own} is {java} in Java: {} {}", columns[0], columns[at]));
            }
            schema
        });
        let (Some(reader), Some(writer), false) = (reader, writer, columns[5] == "-") else {
            continue;
        };
        let found = reader.incompatibilities(&writer).unwrap();
        let mut kinds: BTreeSet<_> = found.iter().map(|it| it.kind).collect();
        // Java does not list a union that leads back to an incompatible record.
        if kinds.len() > 1 && !columns[5].contains("MISSING_UNION_BRANCH") {
            kinds.remove("MISSING_UNION_BRANCH");
        }
        let own = Vec::from_iter(kinds).join(",");
        // Confluent's registry reports an exception as an incompatibility.
        if own != columns[5] && (columns[5] != "EXCEPTION" || own.is_empty()) {
            differences.push(format!("[{own}] is [{}] in Java: {line}", columns[5]));
        }
        pairs += 1;
        compatible += usize::from(found.is_empty());
    }
    println!("{pairs} pairs, {compatible} compatible, {} differences", differences.len());
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert!(compatible > pairs / 4 && compatible < pairs * 3 / 4);
}
