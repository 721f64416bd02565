//! S30: partitions move between four brokers, and get more or fewer replicas, while nodes are killed.

use std::thread::sleep;
use std::time::Duration;

use anyhow::ensure;
use flowstone_wire::ErrorCode;

use super::{LEDGER, admin, ending, goes_on, start_loaded};
use crate::client::cluster::{reassign, reassignments};
use crate::stage::{Layout, Stage};

/// See the file.
pub fn while_killing(stage: &mut Stage) -> anyhow::Result<()> {
    let layout = Layout { brokers: vec![4, 5, 6, 7], ..Layout::separate() };
    let (mut cluster, load) = start_loaded(stage, layout)?;
    for round in 0..stage.rounds(2, 6) {
        let before = admin::whole(&mut cluster)?.remove(LEDGER).unwrap_or_default();
        let victim = match round % 3 {
            2 => admin::active_controller(&mut cluster, &[])?,
            _ => *stage.random.pick(&cluster.broker_ids()),
        };
        // Moves to a broker that is dead stay under way, so some can be cancelled.
        let is_dead_before = round % 3 == 1;
        if is_dead_before {
            cluster.kill(&[victim])?;
        }
        let mut expected = Vec::new();
        for partition in 0..before.len() as i32 {
            let mut target = cluster.broker_ids();
            target.sort_by_cached_key(|_| stage.random.bits());
            target.truncate(stage.random.between(2, 5) as usize);
            admin::ask(&mut cluster, "a reassignment", |client| {
                let code = reassign(client, LEDGER, partition, Some(&target))?;
                ensure!(code == ErrorCode::None, "{code}");
                Ok(())
            })?;
            expected.push(target);
        }
        if is_dead_before {
            for partition in
                (0..before.len()).filter(|_| stage.random.one_in(2)).collect::<Vec<_>>()
            {
                let cancel = |client: &mut _| Ok(reassign(client, LEDGER, partition as i32, None)?);
                match admin::ask(&mut cluster, "a cancellation", cancel)? {
                    ErrorCode::None => {
                        expected[partition].clone_from(&before[partition].replicas);
                        stage.count("cancelled", 1);
                    }
                    code => ensure!(
                        code == ErrorCode::NoReassignmentInProgress,
                        "a cancellation gets {code}"
                    ),
                }
            }
        } else {
            sleep(Duration::from_millis(stage.random.between(0, 20)));
            cluster.kill(&[victim])?;
        }
        sleep(Duration::from_millis(stage.random.between(0, 1_500)));
        cluster.start(&[victim])?;
        admin::ask(&mut cluster, "the reassignments to end", |client| {
            let left = reassignments(client)?;
            ensure!(left == 0, "{left} are under way");
            Ok(())
        })?;
        cluster.until("the replicas to be where they were sent", |cluster| {
            for id in cluster.broker_ids() {
                let told = admin::of_topic(&mut admin::connect(cluster, id)?, LEDGER)?;
                for (partition, expected) in expected.iter().enumerate() {
                    let is_right =
                        told.get(partition).is_some_and(|it| admin::same(&it.replicas, expected));
                    ensure!(is_right, "partition {partition} is not on {expected:?}: {told:?}");
                    let has_log =
                        cluster.launch(id).data().join(format!("{LEDGER}-{partition}")).exists();
                    ensure!(
                        has_log == expected.contains(&id),
                        "the log of partition {partition} on broker {id}: {has_log}"
                    );
                }
            }
            Ok(())
        })?;
        goes_on(&load)?;
        stage.count("reassignments", expected.len() as u64);
    }
    ending::judge(stage, cluster, [load])
}
