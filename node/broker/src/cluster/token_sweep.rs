//! The active controller removes delegation tokens that have ended.

use super::controller_calls::decide;
use crate::broker::Broker;
use flowstone_base::life::Stage;
use flowstone_controller::sweep_delegation_tokens;
use flowstone_runtime::{guarded_clock, sleep, spawn};
use flowstone_security::delegation::Delegation;
use std::rc::Rc;

/// Begins to do so, if this node is a controller with tokens.
pub fn start(broker: &Rc<Broker>) {
    let config = &broker.node.config;
    let Some(delegation) = Delegation::of(config).filter(|_| config.roles.controller) else {
        return;
    };
    let broker = Rc::clone(broker);
    spawn(async move {
        while broker.life.stage() < Stage::Stopping {
            // The decision fails on a controller that is not the active one.
            let swept = decide(&broker, |image, _| sweep_delegation_tokens(image, guarded_clock()));
            if !matches!(swept.await, Ok(true)) {
                sleep(delegation.sweep).await;
            }
        }
    });
}
