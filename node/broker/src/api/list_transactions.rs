//! ListTransactions (key 66): the transactional ids that this broker coordinates, with filters.

use super::handler::{Call, Changes, Handler, Questions, Refused, Respond};
use super::name_matching::matching;
use crate::broker::Broker;
use flowstone_access::Question;
use flowstone_re2::{Alphabet, translate};
use flowstone_runtime::{offload_costly, wall_clock};
use flowstone_transactions::{State, Text, Transaction};
use flowstone_types::{AclOperation, AclResource, Timestamp};
use flowstone_wire::messages::list_transactions_response::TransactionState;
use flowstone_wire::messages::{
    ListTransactionsRequest, ListTransactionsResponse, ProducerId, TransactionalId,
};
use flowstone_wire::{ErrorCode, string};
use regex::{Regex, RegexBuilder};
use std::collections::BTreeSet;
use std::iter::once;
use std::rc::Rc;
use std::sync::Arc;

/// Limits of a pattern for transactional ids: its text, and its compiled form.
const PATTERN_BYTES_MAX: usize = 4 << 10;
const COMPILED_BYTES_MAX: usize = 1 << 20;
/// States that Kafka knows and never lists.
const UNLISTED_STATES: [&str; 2] = ["Dead", "PrepareEpochFence"];

/// What a listed transaction must match. `None` matches all.
struct Filter {
    states: Option<Vec<State>>,
    producers: Option<BTreeSet<i64>>,
    started_before: Option<Timestamp>,
}

impl Filter {
    fn matches(&self, found: &Transaction) -> bool {
        self.states.as_ref().is_none_or(|states| states.contains(&found.state))
            && self.producers.as_ref().is_none_or(|ids| ids.contains(&found.producer.id.0))
            && self.started_before.is_none_or(|before| found.started < before)
    }
}

impl Respond for ListTransactionsRequest {
    /// Answers with the ids of all partitions, or with an error while one of them is still loading.
    async fn respond(
        request: Self,
        Call { broker, permissions, .. }: Call<'_>,
    ) -> ListTransactionsResponse {
        let failed =
            |code: ErrorCode| ListTransactionsResponse::default().with_error_code(code as i16);
        let mut pattern = None;
        if let Some(text) = request.transactional_id_pattern.filter(|text| !text.is_empty()) {
            pattern = offload_costly(move || whole_match(&text)).await;
            if pattern.is_none() {
                return failed(ErrorCode::InvalidRegularExpression);
            }
        }
        let names = request.state_filters;
        let ids = request.producer_id_filters;
        let is_asked = |state: &State| names.iter().any(|name| &**name == state.name());
        let filter = Arc::new(Filter {
            states: (!names.is_empty()).then(|| State::ALL.into_iter().filter(is_asked).collect()),
            producers: (!ids.is_empty()).then(|| ids.iter().map(|id| id.0).collect()),
            started_before: (request.duration_filter >= 0)
                .then(|| Timestamp(wall_clock().0.saturating_sub(request.duration_filter))),
        });
        let of_shards = broker.on_all(move |broker| list(broker, Arc::clone(&filter))).await;
        let Some(listed) = of_shards.into_iter().collect::<Option<Vec<_>>>() else {
            return failed(ErrorCode::CoordinatorLoadInProgress);
        };
        let mut listed = listed.concat();
        permissions.foresee(listed.iter().map(|(id, ..)| describe(id))).await;
        listed.retain(|(id, ..)| permissions.answer(describe(id)));
        if let Some(pattern) = pattern {
            let is_match = move |id: &str| pattern.is_match(id);
            listed = matching(listed, |(id, ..)| id, is_match).await;
        }
        let states = listed.iter().map(|(id, producer, state)| {
            TransactionState::default()
                .with_transactional_id(TransactionalId(string(&**id)))
                .with_producer_id(ProducerId(*producer))
                .with_transaction_state(string(state.name()))
        });
        let is_known = |name: &str| {
            UNLISTED_STATES.contains(&name) || State::ALL.iter().any(|state| state.name() == name)
        };
        ListTransactionsResponse::default()
            .with_unknown_state_filters(names.into_iter().filter(|name| !is_known(name)).collect())
            .with_transaction_states(states.collect())
    }
}

impl Handler for ListTransactionsRequest {
    const REFUSED: Option<Refused<Self>> = None;
    const CHANGES: Option<Changes<Self>> = None;

    /// The ids come from the coordinators.
    fn questions(_: &Self, _: &mut Questions<'_>) {}

    fn errors(response: &ListTransactionsResponse) -> impl Iterator<Item = i16> {
        once(response.error_code)
    }
}

fn describe(id: &str) -> Question<'_> {
    Question::new(AclOperation::Describe, AclResource::TransactionalId, id)
}

/// `None` while a partition is loading.
async fn list(broker: Rc<Broker>, filter: Arc<Filter>) -> Option<Vec<(Text, i64, State)>> {
    let mut listed = Vec::new();
    let look = |id: &Text, found: &Transaction| {
        if filter.matches(found) {
            listed.push((id.clone(), found.producer.id.0, found.state));
        }
    };
    let is_complete = broker.coordinators().transactions.visit(look).await;
    is_complete.then_some(listed)
}

/// A pattern that must match the whole id. `None` if it is invalid or too large.
fn whole_match(pattern: &str) -> Option<Regex> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return None;
    }
    let pattern = translate(pattern, Alphabet::Unicode).ok()?;
    let compile = |text: &str| RegexBuilder::new(text).size_limit(COMPILED_BYTES_MAX).build().ok();
    // The pattern is checked alone first: `a)(b` is valid only inside the parentheses.
    compile(&pattern).and_then(|_| compile(&format!("^(?:{pattern})$")))
}

#[cfg(test)]
mod tests {
    use super::whole_match;

    #[test]
    fn a_pattern_has_the_syntax_of_re2() {
        for (pattern, yes, no) in
            [(r"\Qa.b\E", "a.b", "axb"), (r"[\w-.]+", "a-b", "ä"), (r"\pL.{", "äö{", "1ö{")]
        {
            let regex = whole_match(pattern).unwrap();
            assert!(regex.is_match(yes) && !regex.is_match(no), "{pattern}");
        }
    }
}
