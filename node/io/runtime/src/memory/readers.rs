//! Decides whether small responses for peers on this host are sent without a copy.
//!
//! A chunk of which any page was lent must be replaced by new pages, and the kernel clears them.
//! That costs about as much as three copies of the whole chunk. So a few consumers or followers at
//! the end of the logs are served by copies, and many are not.

/// The pages of new records after which the choice is made again: 64 MiB.
const WINDOW_PAGES: usize = 16 << 10;
/// Lending pays if each new page is sent at least this often.
const READERS_MIN: usize = 4;

/// Compares the records that are added to the tails with those that small responses send.
#[derive(Default)]
pub struct Readers {
    added_pages: usize,
    sent_pages: usize,
    are_few: bool,
}

impl Readers {
    /// Notes new pages of a log that has readers.
    pub fn add(&mut self, pages: usize) {
        self.added_pages += pages;
        if self.added_pages >= WINDOW_PAGES {
            let are_few = (1..READERS_MIN * self.added_pages).contains(&self.sent_pages);
            *self = Self { are_few, ..Self::default() };
        }
    }

    /// Notes pages of a small response. Returns whether they should be lent.
    pub fn send(&mut self, pages: usize) -> bool {
        self.sent_pages += pages;
        !self.are_few || self.sent_pages >= READERS_MIN * WINDOW_PAGES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether pages are lent after each new page was sent to so many readers.
    fn lends_after(readers: &mut Readers, count: usize) -> bool {
        for _ in 0..2 * WINDOW_PAGES / 16 {
            readers.send(16 * count);
            readers.add(16);
        }
        readers.send(0)
    }

    #[test]
    fn pages_are_lent_unless_few_readers_follow_the_logs() {
        let mut readers = Readers::default();
        assert!(readers.send(16));
        let lends = [1, 3, 4, 16, 2, 0].map(|count| lends_after(&mut readers, count));
        assert_eq!(lends, [false, false, true, true, false, true]);
    }

    #[test]
    fn records_that_are_read_again_and_again_are_lent_without_new_ones() {
        let mut readers = Readers::default();
        assert!(!lends_after(&mut readers, 1));
        assert!(readers.send(READERS_MIN * WINDOW_PAGES));
    }
}
