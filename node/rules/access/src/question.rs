//! What an authorizer is asked, and the answers of a policy that one connection remembers.

use crate::authorizer::index;
use flowstone_types::{AclOperation, AclResource};
use std::collections::HashMap;

/// May a client do an operation on a resource?
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Question<'a> {
    /// The operation.
    pub operation: AclOperation,
    /// The type of the resource.
    pub resource: AclResource,
    /// Its name. `None` asks for at least one resource of the type.
    pub name: Option<&'a str>,
}

impl<'a> Question<'a> {
    /// About the resource with this name.
    pub const fn new(operation: AclOperation, resource: AclResource, name: &'a str) -> Self {
        Self { operation, resource, name: Some(name) }
    }

    /// About the cluster.
    pub const fn cluster(operation: AclOperation) -> Self {
        Self::new(operation, AclResource::Cluster, AclResource::CLUSTER_NAME)
    }

    /// About at least one resource of a type.
    pub const fn any(operation: AclOperation, resource: AclResource) -> Self {
        Self { operation, resource, name: None }
    }

    /// The same resource with each operation that it has (KIP-430).
    pub fn each_operation(self) -> impl Iterator<Item = Self> {
        self.resource.operations().iter().map(move |&operation| Self { operation, ..self })
    }

    fn bit(self) -> u128 {
        1 << (index(self.resource) * 16 + self.operation.number() as usize)
    }
}

/// The answers for one client.
#[derive(Default, Debug)]
pub struct Answers {
    named: HashMap<Box<str>, Bits>,
    any: Bits,
    bytes: usize,
}

/// A bit for each type of resource and operation.
#[derive(Clone, Copy, Default, Debug)]
struct Bits {
    known: u128,
    allowed: u128,
}

impl Answers {
    /// The answer, if there is one.
    pub fn get(&self, question: Question<'_>) -> Option<bool> {
        let bits = question.name.map_or(Some(&self.any), |name| self.named.get(name))?;
        (bits.known & question.bit() != 0).then(|| bits.allowed & question.bit() != 0)
    }

    /// Notes an answer.
    pub fn set(&mut self, question: Question<'_>, allows: bool) {
        let bits = match question.name {
            Some(name) => self.named.entry(name.into()).or_insert_with(|| {
                self.bytes += size_of::<(Box<str>, Bits)>() + name.len();
                Bits::default()
            }),
            None => &mut self.any,
        };
        let bit = question.bit();
        bits.known |= bit;
        bits.allowed = if allows { bits.allowed | bit } else { bits.allowed & !bit };
    }

    /// The memory that they take, with their names.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_for_one_question_only() {
        use AclResource as R;
        let types =
            [R::Topic, R::Group, R::Cluster, R::TransactionalId, R::DelegationToken, R::User];
        let of =
            |it| [Question::new(AclOperation::All, it, ""), Question::any(AclOperation::All, it)];
        let all: Vec<_> =
            types.into_iter().flat_map(of).flat_map(Question::each_operation).collect();
        for &asked in &all {
            let mut answers = Answers::default();
            for allows in [true, false] {
                answers.set(asked, allows);
                for &other in &all {
                    assert_eq!(answers.get(other), (other == asked).then_some(allows));
                }
            }
        }
    }
}
