//! Topics that a shard is creating because clients asked for them.

use std::cell::RefCell;
use std::collections::BTreeSet;

/// Maximum number of topics that a shard creates at one time because clients asked for them. Further topics are
/// left out; their clients ask again.
const AT_ONCE_MAX: usize = 1000;

/// The names of these topics.
#[derive(Default)]
pub struct PendingTopics(RefCell<BTreeSet<String>>);

impl PendingTopics {
    /// Adds those of `names` that are not being created yet. Returns them.
    pub fn begin(&self, names: impl Iterator<Item = String>) -> Vec<String> {
        let mut under_way = self.0.borrow_mut();
        let begins =
            |name: &String| under_way.len() < AT_ONCE_MAX && under_way.insert(name.clone());
        names.filter(begins).collect()
    }

    /// Removes topics that were created, or could not be.
    pub fn end(&self, names: &[String]) {
        let mut under_way = self.0.borrow_mut();
        for name in names {
            under_way.remove(name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_is_created_once_however_many_ask() {
        let creations = PendingTopics::default();
        let names = |names: &[&str]| names.iter().map(ToString::to_string).collect::<Vec<_>>();
        assert_eq!(creations.begin(names(&["a", "b", "a"]).into_iter()), ["a", "b"]);
        assert_eq!(creations.begin(names(&["b", "c"]).into_iter()), ["c"]);
        creations.end(&names(&["b"]));
        assert_eq!(creations.begin(names(&["b"]).into_iter()), ["b"]);
        let many = (0..AT_ONCE_MAX * 2).map(|n| n.to_string());
        assert_eq!(creations.begin(many).len(), AT_ONCE_MAX - 3);
    }
}
