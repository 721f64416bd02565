//! The comparison of `allOf`, `anyOf` and `oneOf`.

use std::collections::{HashSet, VecDeque};
use std::rc::Rc;

use super::shape::Shape;
use super::{Comparison, Place};
use crate::TooComplex;

pub(super) struct Branches<'a> {
    /// Each branch once.
    distinct: Vec<Shape<'a>>,
    /// Whether the schema lists exactly one.
    is_single: bool,
}

impl<'a> Comparison<'a> {
    /// Compares two shapes that both have branches.
    pub(super) fn combinations(
        &mut self,
        writer: Shape<'a>,
        reader: Shape<'a>,
    ) -> Result<(), TooComplex> {
        let (old, new) = (self.branches(writer)?, self.branches(reader)?);
        let (from, to) = (writer.class.criterion(), reader.class.criterion());
        let is_extended = from == to
            || to == Some("anyOf")
            || old.is_single && (new.is_single || to == Some("oneOf"))
            || new.is_single && from == Some("allOf");
        if !is_extended {
            self.differs(
                Place::Here,
                "COMBINED_TYPE_CHANGED",
                "combines its subschemas in another way",
            );
            return Ok(());
        }
        let (old, new) = (&old.distinct, &new.distinct);
        if old.len() < new.len() && to == Some("allOf") {
            self.differs(
                Place::Here,
                "PRODUCT_TYPE_EXTENDED",
                "has more subschemas that must all fit",
            );
        } else if old.len() > new.len() && from != Some("allOf") {
            self.differs(Place::Here, "SUM_TYPE_NARROWED", "has fewer alternatives");
        }
        if !self.are_matched(old, new)? {
            self.differs(
                Place::Here,
                "COMBINED_TYPE_SUBSCHEMAS_CHANGED",
                "has no compatible counterpart for one of the subschemas",
            );
        }
        Ok(())
    }

    /// Whether one of the reader's alternatives accepts the writer, or the reader accepts one of the writer's conditions.
    pub(super) fn one_branch_fits(
        &mut self,
        writer: Shape<'a>,
        reader: Shape<'a>,
    ) -> Result<bool, TooComplex> {
        let (old, new) = (self.branches(writer)?, self.branches(reader)?);
        if old.is_single || writer.class.criterion() == Some("allOf") {
            for branch in &old.distinct {
                if self.fits(*branch, reader)? {
                    return Ok(true);
                }
            }
        }
        if new.is_single || reader.class.criterion() != Some("allOf") {
            for branch in &new.distinct {
                if self.fits(writer, *branch)? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    fn branches(&mut self, of: Shape<'a>) -> Result<Rc<Branches<'a>>, TooComplex> {
        if let Some(known) = self.branches.get(&of) {
            return Ok(Rc::clone(known));
        }
        let all = of.branches();
        let mut keys = HashSet::new();
        let mut distinct = Vec::new();
        for branch in &all {
            let mut key = Vec::new();
            self.pay(1 + branch.write_key(&mut key) / 8)?;
            distinct.extend(keys.insert((branch.class, key)).then_some(*branch));
        }
        let branches = Rc::new(Branches { distinct, is_single: all.len() == 1 });
        self.branches.insert(of, Rc::clone(&branches));
        Ok(branches)
    }

    /// Whether each branch of the shorter list gets a compatible branch of its own in the other list.
    ///
    /// This is a maximum matching by augmenting paths. It compares only the pairs that it needs, and begins behind the last
    /// match, so branches in the same order take linear time.
    fn are_matched(&mut self, old: &[Shape<'a>], new: &[Shape<'a>]) -> Result<bool, TooComplex> {
        let is_old_shorter = old.len() <= new.len();
        let few = old.len().min(new.len());
        let many = old.len().max(new.len());
        self.pay(many)?;
        // The partner of each branch, and the search and the branch that last reached each of the many.
        let mut of_few = vec![None; few];
        let mut of_many = vec![None; many];
        let mut reached = vec![(usize::MAX, 0); many];
        let mut first = 0;
        for search in 0..few {
            let mut waiting = VecDeque::from([search]);
            let mut free = None;
            while free.is_none()
                && let Some(one) = waiting.pop_front()
            {
                for other in (first..many).chain(0..first) {
                    let (writer, reader) = if is_old_shorter { (one, other) } else { (other, one) };
                    if reached[other].0 == search {
                        self.pay(1)?;
                    } else if self.fits(old[writer], new[reader])? {
                        reached[other] = (search, one);
                        let Some(partner) = of_many[other] else {
                            free = Some(other);
                            first = other + 1;
                            break;
                        };
                        waiting.push_back(partner);
                    }
                }
            }
            if free.is_none() {
                return Ok(false);
            }
            while let Some(other) = free {
                let (_, one) = reached[other];
                of_many[other] = Some(one);
                free = of_few[one].replace(other);
            }
        }
        Ok(true)
    }
}
