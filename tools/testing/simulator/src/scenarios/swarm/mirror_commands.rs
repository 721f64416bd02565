//! The configuration and the commands of `flowstone mirror`.

use std::time::Duration;

use flowstone_batch::Record;
use flowstone_client::Error;
use flowstone_mirror::verify::verify;
use flowstone_mirror::{Flow, Promotion, Surveyed};
use flowstone_plan::Difference;
use flowstone_protect::Comparison;
use flowstone_runtime::now;
use flowstone_runtime::sim::Control;

use crate::network::Simulated;

/// `flowstone mirror promote --all --yes`. Without a time to wait, it is forced, and does not ask the source.
pub async fn promote(
    control: &Control,
    flow: &Flow<Simulated>,
    wait: Option<Duration>,
    show: &dyn Fn(&[Difference]),
) -> Result<(), Error> {
    let note = |line: String| control.note(line);
    let names = flow.mirror_topics(&mut flow.clients().1, |_| true, false).await?;
    let mut promotion = Promotion::new(flow, names, &note);
    let promoted = Box::pin(async {
        if let Some(deadline) = wait.map(|wait| now().after(wait)) {
            promotion.catch_up(deadline).await?;
            show(&promotion.plan().await?);
            promotion.fence(deadline).await?;
            promotion.hand_over().await?;
        }
        promotion.promote().await.map_err(|(_, error)| error)
    });
    let promoted = promoted.await;
    promotion.unfence().await;
    promoted
}

/// The topics that `flowstone mirror return --all` would take.
pub async fn returning(flow: &Flow<Simulated>) -> Result<Vec<Surveyed>, Error> {
    let (mut source, mut target) = flow.clients();
    Ok(flow
        .survey(&mut source, &mut target)
        .await?
        .into_iter()
        .filter(Surveyed::can_return)
        .collect())
}

/// `flowstone mirror return --all --yes`.
pub async fn give_back(flow: &Flow<Simulated>, show: &dyn Fn(&[Difference])) -> Result<(), Error> {
    let mut clients = flow.clients();
    for topic in returning(flow).await? {
        let plan = flow.plan_return(&mut clients, &topic).await?;
        assert!(plan.gaps.is_empty(), "no record has expired: {plan:?}");
        show(&flow.differences(&mut clients, &[&topic]).await?);
        flow.give_back(&mut clients, &topic, &plan, &drop).await?;
    }
    Ok(())
}

/// `flowstone mirror status` and `verify`. Fails unless they find an equal copy.
pub async fn report_equal(flow: &Flow<Simulated>) -> Result<(), Error> {
    let (mut source, mut target) = flow.clients();
    let topics = flow.survey(&mut source, &mut target).await?;
    let mut status = flow.status(&mut source, &mut target, &topics).await?;
    flow.find_differences(&topics, &mut status, false).await?;
    if let Some(behind) = status.iter().flatten().find(|it| it.lag() > 0) {
        return Err(Error::Invalid(format!("{behind:?}")));
    }
    for (topic, index) in
        topics.iter().flat_map(|it| it.source.indices().into_iter().map(move |index| (it, index)))
    {
        let compare = |own: &Record, copy: Option<&Record>| {
            Ok(if copy == Some(own) { Comparison::Equal } else { Comparison::Different })
        };
        let found =
            Box::pin(verify(&mut source, &mut target, (topic, index), compare, |_, _| {})).await?;
        if let Some(difference) = found.difference {
            return Err(Error::Invalid(difference));
        }
    }
    Ok(())
}
