//! S31: a dead voter is replaced by a controller that is far behind, while snapshots are taken and leaders change.

use std::fs;

use anyhow::{Context, ensure};
use flowstone_wire::messages::describe_quorum_response::ReplicaState;

use super::changes::Changes;
use super::{admin, ending, goes_on, start_loaded, without};
use crate::client::cluster::{Voter, add_voter, remove_voter};
use crate::stage::{CLUSTER_ID, Layout, Stage};

/// About three new topics.
const BYTES_BETWEEN_SNAPSHOTS: &str = "1500";

/// See the file. The voter that was removed is the next round's new controller, with an empty disk.
pub fn replaced(stage: &mut Stage) -> anyhow::Result<()> {
    let mut spare = 7;
    let layout = Layout { spares: vec![spare], ..Layout::separate() }
        .set("metadata.log.max.record.bytes.between.snapshots", BYTES_BETWEEN_SNAPSHOTS);
    let (mut cluster, load) = start_loaded(stage, layout)?;
    let changes = Changes::begin(&cluster);
    for round in 0..stage.rounds(1, 2) {
        let quorum = admin::voters_follow(&mut cluster)?;
        let ids: Vec<_> = quorum.voters.iter().map(|voter| voter.replica_id.0).collect();
        let dead = if round % 2 == 0 { quorum.leader } else { without(&ids, &[quorum.leader])[0] };
        let old = find(&quorum.voters, dead)?;
        cluster.kill(&[dead])?;
        changes.wait_for(&mut cluster, 10)?;

        cluster.start(&[spare])?;
        let new = cluster.until("the new controller to follow", |cluster| {
            find(&admin::quorum_now(cluster)?.observers, spare)
        })?;
        let address = cluster.controllers[&spare];
        admin::ask_controllers(&mut cluster, "a voter to be added", |client| {
            add_voter(client, CLUSTER_ID, new, address)
        })?;
        admin::ask(&mut cluster, "a voter to be removed", |client| {
            remove_voter(client, CLUSTER_ID, old)
        })?;
        let installed = cluster.daemon(spare).said().matches("installed a snapshot").count();
        ensure!(installed > 0, "controller {spare} needed no snapshot: this shows nothing");
        stage.count("snapshots installed", installed as u64);

        // Without its active controller, the quorum needs the new voter, unless that one leads.
        let active = admin::active_controller(&mut cluster, &[])?;
        cluster.kill(&[active])?;
        changes.wait_for(&mut cluster, 10)?;
        cluster.start(&[active])?;
        let voters = admin::voters_follow(&mut cluster)?.voters;
        let voters: Vec<_> = voters.iter().map(|voter| voter.replica_id.0).collect();
        let expected = [without(&ids, &[dead]), vec![spare]].concat();
        ensure!(admin::same(&voters, &expected), "the voters are {voters:?}, not {expected:?}");
        goes_on(&load)?;

        fs::remove_dir_all(cluster.launch(dead).data())?;
        cluster.format_again(dead)?;
        spare = dead;
        stage.count("voters replaced", 1);
    }
    stage.count("topics", changes.end(&mut cluster)?);
    ending::judge(stage, cluster, [load])
}

fn find(replicas: &[ReplicaState], id: i32) -> anyhow::Result<Voter> {
    let found = replicas.iter().find(|replica| replica.replica_id.0 == id);
    let found = found.with_context(|| format!("{id} is not among {replicas:?}"))?;
    Ok(Voter { id, directory: found.replica_directory_id })
}
