//! `flowstone mirror plan` tries each field rule on samples of its topics.

use std::collections::BTreeMap;

use flowstone_batch::BatchHeader;
use flowstone_client::{Cluster, Error, Network, RETRY_EVERY};
use flowstone_mirror::{Step, Surveyed, sample};
use flowstone_protect::{Coverage, Rule};

use super::process::Process;
use crate::client::Sockets;

/// Returns the problems, and prints the warnings. A path need only match in one topic of its rule.
pub async fn try_rules(
    (flow, process): (&str, &Process),
    source: &mut Cluster<Sockets>,
    topics: &[Surveyed],
) -> Result<Vec<String>, Error> {
    let mut rules = BTreeMap::<&str, (&Rule, Coverage)>::new();
    let mut problems = Vec::new();
    let mut report = |text: String, is_problem: bool| {
        if is_problem {
            problems.push(format!("{flow}: {text}"));
        } else {
            eprintln!("flowstone: {flow}: {text}");
        }
    };
    for topic in topics.iter().filter(|it| matches!(it.step, Step::Create | Step::Copy)) {
        let name = &topic.source.name;
        let Some(rule) = process.rules.for_topic(name) else { continue };
        let (_, coverage) = rules.entry(rule.name()).or_insert((rule, Coverage::default()));
        let batches = match sample(source, &topic.source).await {
            Err(Error::Refused { .. }) => continue, // The topic's row has the missing right.
            batches => batches?,
        };
        let mut records = 0;
        let mut dropped = 0;
        let mut first_drop = None;
        for batch in batches {
            let applied = loop {
                if let Some(applied) =
                    process.protection.borrow_mut().apply(name, &batch).transpose()
                {
                    break applied;
                }
                source.network().sleep(RETRY_EVERY).await;
            };
            let mut protection = process.protection.borrow_mut();
            protection.search(name, &batch, coverage);
            records += BatchHeader::parse(&batch).map_or(0, |header| i64::from(header.count));
            match applied {
                Ok(protected) if protected.dropped == 0 => {}
                Ok(protected) => {
                    dropped += i64::from(protected.dropped);
                    first_drop = first_drop.or_else(|| protection.first_drop(name, &batch));
                }
                Err(refusal) => {
                    report(format!("topic {name}: {refusal}"), !refusal.cause.is_fault_of_record());
                    break;
                }
            }
        }
        if let Some(first) = first_drop {
            report(
                format!(
                    "topic {name}: the rule drops {dropped} of {records} sampled records, {first}"
                ),
                dropped == records,
            );
        }
        process.protection.borrow_mut().search_latest_schema(name, coverage);
    }
    for remark in rules.values().flat_map(|(rule, coverage)| coverage.remarks(rule)) {
        report(remark.text, remark.is_exposure);
    }
    Ok(problems)
}
