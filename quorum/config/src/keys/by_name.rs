//! Finds a server key by its name, in a table that is sorted when this is compiled: the configs of a topic take a hundred
//! such lookups.

use super::{Key, SERVER};
use core::cmp::Ordering;

/// The server key with this name.
pub(super) fn find(name: &str) -> Option<&'static Key> {
    let found = SORTED.binary_search_by(|key| compare(key.name, name));
    found.ok().map(|at| SORTED[at])
}

/// The keys with the shortest names come first, because lengths are compared faster than texts.
static SORTED: [&Key; COUNT] = sorted();

const COUNT: usize = {
    let mut count = 0;
    let mut table = 0;
    while table < SERVER.len() {
        count += SERVER[table].len();
        table += 1;
    }
    count
};

const fn sorted() -> [&'static Key; COUNT] {
    let mut keys = [&SERVER[0][0]; COUNT];
    let mut count = 0;
    let mut table = 0;
    while table < SERVER.len() {
        let mut row = 0;
        while row < SERVER[table].len() {
            let key = &SERVER[table][row];
            let mut at = count;
            while at > 0 && matches!(compare(key.name, keys[at - 1].name), Ordering::Less) {
                keys[at] = keys[at - 1];
                at -= 1;
            }
            keys[at] = key;
            count += 1;
            row += 1;
        }
        table += 1;
    }
    keys
}

/// Traits cannot be used in a constant.
const fn compare(a: &str, b: &str) -> Ordering {
    if a.len() != b.len() {
        return if a.len() < b.len() { Ordering::Less } else { Ordering::Greater };
    }
    let (a, b) = (a.as_bytes(), b.as_bytes());
    let mut at = 0;
    while at < a.len() {
        if a[at] != b[at] {
            return if a[at] < b[at] { Ordering::Less } else { Ordering::Greater };
        }
        at += 1;
    }
    Ordering::Equal
}
