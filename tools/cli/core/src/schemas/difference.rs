//! What differs between two versions: their lines, and whether each one reads the records of the other.

use flowstone_formats::Schema;
use similar::{Algorithm, DiffTag, capture_diff_slices};

use super::{Subjects, Version};

/// The unchanged lines that are shown around a change.
const CONTEXT_LINES: usize = 3;

/// A line of a difference.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Line {
    /// Both versions have it.
    Same(String),
    /// Only the first version has it.
    Removed(String),
    /// Only the second version has it.
    Added(String),
    /// So many lines of both versions are left out.
    Skipped(usize),
}

impl std::fmt::Display for Line {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Same(text) => write!(f, "  {text}"),
            Self::Removed(text) => write!(f, "- {text}"),
            Self::Added(text) => write!(f, "+ {text}"),
            Self::Skipped(1) => write!(f, "  ... 1 unchanged line"),
            Self::Skipped(count) => write!(f, "  ... {count} unchanged lines"),
        }
    }
}

/// Two versions, compared.
pub struct Difference {
    /// The changes of the references and of the text. It is empty if there are none.
    pub lines: Vec<Line>,
    /// Whether the second version reads the records of the first one.
    pub backward: Verdict,
    /// Whether the first version reads the records of the second one.
    pub forward: Verdict,
}

/// Whether a consumer with one version reads the records of another, by Flowstone's rules.
pub struct Verdict {
    /// The numbers of the consumer's version, and of the producer's.
    numbers: (u64, u64),
    /// Why it does not. `None` if the schemas cannot be compared.
    pub reasons: Option<Vec<String>>,
}

impl std::fmt::Display for Verdict {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let verb = match self.reasons.as_deref() {
            Some([]) => "can read",
            Some(_) => "cannot read all",
            None => "may or may not read",
        };
        let (reader, writer) = self.numbers;
        write!(f, "A consumer with version {reader} {verb} records of version {writer}.")
    }
}

impl Difference {
    /// Compares two versions.
    pub fn of(subjects: &Subjects, from: &Version, to: &Version) -> Self {
        let [(old, old_schema), (new, new_schema)] = [from, to].map(|version| {
            let (text, schema) = subjects.readable(version);
            let references = version.references.iter().map(|it| format!("reference {it}"));
            (references.chain(text.lines().map(str::to_owned)).collect::<Vec<_>>(), schema)
        });
        let verdict = |numbers, reader: Option<&Schema>, writer: Option<&Schema>| {
            let all = reader
                .zip(writer)
                .and_then(|(reader, writer)| reader.incompatibilities(writer).ok());
            Verdict {
                numbers,
                reasons: all.map(|all| all.iter().map(ToString::to_string).collect()),
            }
        };
        Self {
            lines: around_changes(&compare(&old, &new)),
            backward: verdict((to.number, from.number), new_schema.as_ref(), old_schema.as_ref()),
            forward: verdict((from.number, to.number), old_schema.as_ref(), new_schema.as_ref()),
        }
    }
}

/// All lines of both texts, with few changes.
fn compare(old: &[String], new: &[String]) -> Vec<Line> {
    // A new last member of a JSON object gives the line before it a comma, which is no change.
    let [old_keys, new_keys] =
        [old, new].map(|lines| lines.iter().map(|it| it.trim_end_matches(',')).collect::<Vec<_>>());
    let mut lines = Vec::new();
    for part in capture_diff_slices(Algorithm::Myers, &old_keys, &new_keys) {
        let old_lines = old[part.old_range()].iter().cloned();
        let new_lines = new[part.new_range()].iter().cloned();
        if part.tag() == DiffTag::Equal {
            lines.extend(new_lines.map(Line::Same));
        } else {
            lines.extend(old_lines.map(Line::Removed));
            lines.extend(new_lines.map(Line::Added));
        }
    }
    lines
}

/// Leaves out the lines that are far from any change.
fn around_changes(lines: &[Line]) -> Vec<Line> {
    let mut shown = Vec::new();
    for (at, line) in lines.iter().enumerate() {
        let near =
            &lines[at.saturating_sub(CONTEXT_LINES)..lines.len().min(at + CONTEXT_LINES + 1)];
        if near.iter().any(|it| !matches!(it, Line::Same(_))) {
            shown.push(line.clone());
        } else if let Some(Line::Skipped(count)) = shown.last_mut() {
            *count += 1;
        } else {
            shown.push(Line::Skipped(1));
        }
    }
    if matches!(*shown, [Line::Skipped(_)]) { Vec::new() } else { shown }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn only_changes_and_their_neighbours_are_shown() {
        let shown = |old, new| {
            let lines = around_changes(&compare(&words(old), &words(new)));
            lines.iter().map(ToString::to_string).collect::<Vec<_>>().join("|")
        };
        assert_eq!(shown("a b", "a b") + &shown("", ""), "");
        assert_eq!(shown("a b c", "a x c"), "  a|- b|+ x|  c");
        assert_eq!(shown("[ a ]", "[ a, b ]"), "  [|  a,|+ b|  ]");
        assert_eq!(shown("1 2 3 4 5 a", "1 2 3 4 5"), "  ... 2 unchanged lines|  3|  4|  5|- a");
    }

    #[test]
    fn each_difference_has_both_texts_and_the_fewest_changes() {
        fn fewest(old: &[String], new: &[String]) -> usize {
            match (old, new) {
                ([a, old @ ..], [b, new @ ..]) if a == b => fewest(old, new),
                ([_, shorter @ ..], [_, rest @ ..]) => {
                    1 + fewest(shorter, new).min(fewest(old, rest))
                }
                _ => old.len() + new.len(),
            }
        }
        let text = |bits: u32| {
            (0..bits.ilog2()).map(|at| (bits >> at & 1).to_string()).collect::<Vec<_>>()
        };
        for (old, new) in (1..64).flat_map(|old| (1..64).map(move |new| (text(old), text(new)))) {
            let mut texts = [Vec::new(), Vec::new()];
            let mut edits = 0;
            for line in compare(&old, &new) {
                let (text, sides) = match line {
                    Line::Same(text) => (text, 0..2),
                    Line::Removed(text) => (text, 0..1),
                    Line::Added(text) => (text, 1..2),
                    Line::Skipped(_) => unreachable!(),
                };
                edits += 2 - sides.len();
                sides.for_each(|side| texts[side].push(text.clone()));
            }
            assert_eq!((edits, texts), (fewest(&old, &new), [old, new]));
        }
    }
}
