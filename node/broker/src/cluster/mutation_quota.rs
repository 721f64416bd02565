//! The quota on changes of topics and partitions (KIP-599). The active controller keeps it, for the whole cluster.

use super::controller_calls::decide_as;
use crate::broker::Broker;
use flowstone_base::refusal::Refusal;
use flowstone_controller::{Active, Allowance, Decision, Enforcement, Placer};
use flowstone_runtime::now;
use flowstone_security::principal;
use flowstone_shard::connections::client::Client;
use std::rc::Rc;

/// Lets the controller of this node decide, within the quota of the client. From version `strict_since` on, what exceeds the
/// quota is refused. Clients of older versions do not know that error, and are throttled only.
pub async fn decide_within<T, D>(
    broker: &Rc<Broker>,
    client: &Client,
    strict_since: i16,
    decide: D,
) -> Result<T, Refusal>
where
    T: Send + 'static,
    D: FnOnce(&Placer<'_>, &mut Allowance<'_>) -> Decision<T> + Send + 'static,
{
    let user = principal::user(&client.principal).to_owned();
    let client_id = client.id.clone();
    let enforcement = Enforcement::since(strict_since, client.version);
    let within = move |active: &mut Active| {
        let client = (&*user, client_id.as_deref().unwrap_or_default());
        let (placer, mut allowance) = active.allowance(client, enforcement);
        let decision = decide(&placer, &mut allowance);
        decision.map(|answer| (answer, allowance.throttle()))
    };
    let (answer, throttle) = decide_as(broker, within).await?;
    client.limits.throttle(now(), throttle);
    Ok(answer)
}
