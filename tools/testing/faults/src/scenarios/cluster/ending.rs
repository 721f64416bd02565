//! How every scenario of a cluster ends: the loads are judged, the nodes stopped, and their files compared.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use flowstone_batch::batches;
use flowstone_metadata::log::{Entry, read_batch};
use flowstone_metadata::{Image, Replay, snapshot_file};

use super::{admin, without};
use crate::client::cluster::Partitions;
use crate::load::Load;
use crate::stage::{Cluster, Stage};

/// See the file. No fault may be left.
pub fn judge(
    stage: &mut Stage,
    mut cluster: Cluster,
    loads: impl IntoIterator<Item = Load>,
) -> anyhow::Result<()> {
    admin::whole(&mut cluster)?;
    for load in loads {
        stage.count("records acknowledged", load.verdict()?.acknowledged);
    }
    let committed = admin::voters_follow(&mut cluster)?.high_watermark;
    let partitions = admin::whole(&mut cluster)?;
    let brokers = cluster.broker_ids();
    let running: Vec<_> = cluster.ids().into_iter().filter(|id| cluster.is_awake(*id)).collect();
    cluster.stop(&brokers)?;
    cluster.stop(&without(&running, &brokers))?;
    one_leader_in_each_epoch(&cluster)?;
    stage.count("bytes equal on all replicas", replicas_are_equal(&cluster, &partitions)?);
    metadata_are_equal(&cluster, &running, committed)
}

/// Each controller logs the epochs in which it is active.
fn one_leader_in_each_epoch(cluster: &Cluster) -> anyhow::Result<()> {
    let mut leaders = BTreeMap::new();
    for &id in cluster.controllers.keys() {
        let said = cluster.launch(id).said();
        for line in said.lines().filter(|line| line.contains("this node is the active controller"))
        {
            let line: serde_json::Value = serde_json::from_str(line)?;
            let epoch = line["epoch"].as_i64().with_context(|| format!("no epoch in {line}"))?;
            if let Some(other) = leaders.insert(epoch, id) {
                bail!("controllers {other} and {id} were both active in epoch {epoch}");
            }
        }
    }
    ensure!(!leaders.is_empty(), "no controller has logged that it was active");
    Ok(())
}

/// Followers keep their leader's bytes. Returns how many there are.
fn replicas_are_equal(cluster: &Cluster, partitions: &Partitions) -> anyhow::Result<u64> {
    let mut bytes = 0;
    for (topic, states) in partitions {
        for (index, state) in states.iter().enumerate() {
            let name = format!("{topic}-{index}");
            let log = |id: i32| segments(&cluster.launch(id).data().join(&name));
            let first = state.replicas[0];
            let theirs = log(state.replicas[0])?;
            for &id in &state.replicas[1..] {
                let own = log(id)?;
                let equal = theirs.iter().zip(&own).take_while(|(a, b)| a == b).count();
                ensure!(
                    theirs == own,
                    "{name} has {} bytes on broker {first} and {} on broker {id}; they differ from byte {equal} on",
                    theirs.len(),
                    own.len()
                );
            }
            bytes += theirs.len() as u64;
        }
    }
    Ok(bytes)
}

/// Snapshot and log of any two nodes give the same image at the last offset that they must agree on.
fn metadata_are_equal(cluster: &Cluster, nodes: &[i32], committed: i64) -> anyhow::Result<()> {
    let mut all = Vec::new();
    for &id in nodes {
        let folder = cluster.launch(id).data().join("__cluster_metadata-0");
        all.push((id, images(&folder).with_context(|| format!("the metadata of node {id}"))?));
    }
    for (at, (id, own)) in all.iter().enumerate() {
        for (other, theirs) in &all[..at] {
            if let Some(end) = last_agreed(own, theirs, committed) {
                ensure!(
                    own[&end] == theirs[&end],
                    "the metadata of nodes {other} and {id} differ at offset {end}"
                );
                continue;
            }
            // One has taken a snapshot after the other had stopped. Stopping changes no config.
            let [own, theirs] =
                [own, theirs].map(|it| it.values().next_back().map(|(_, image)| &image.configs));
            ensure!(own == theirs, "the configs of nodes {other} and {id} differ");
        }
    }
    Ok(())
}

/// By end offset: the leader epoch of the last record, and the image.
type Images = BTreeMap<i64, (i32, Image)>;

/// The last offset of both logs that is committed, or that one leader has written. A controller that stops can leave
/// uncommitted records at offsets that its successor uses again.
fn last_agreed(own: &Images, theirs: &Images, committed: i64) -> Option<i64> {
    own.iter().rev().find_map(|(&end, (epoch, _))| {
        let (their_epoch, _) = theirs.get(&end)?;
        (end <= committed || epoch == their_epoch).then_some(end)
    })
}

/// The image at the end of the newest snapshot, and at the end of each batch behind it.
fn images(folder: &Path) -> anyhow::Result<Images> {
    let mut end = 0;
    let mut epoch = 0;
    let mut image = Image::default();
    if let Some(path) = files(folder, "checkpoint")?.last() {
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        let (named_end, named_epoch) = name.split_once('-').context("a snapshot has no epoch")?;
        (end, epoch) = (named_end.parse()?, named_epoch.parse()?);
        image = snapshot_file::read(&fs::read(path)?.into())?.1;
    }
    let mut replay = Replay::from_image(image.clone());
    let mut images = BTreeMap::from([(end, (epoch, image))]);
    let log = Bytes::from(segments(folder)?);
    for batch in batches(&log) {
        let (header, entry) = read_batch(&log.slice_ref(batch?.2))?;
        if header.last_offset().0 < end {
            continue;
        }
        ensure!(header.base_offset.0 == end, "offset {end} is missing");
        end = header.last_offset().0 + 1;
        if let Entry::Records(records) = entry {
            records.into_iter().try_for_each(|record| replay.apply(record))?;
        }
        images.extend(replay.publish().map(|(image, _)| (end, (header.leader_epoch.0, image))));
    }
    Ok(images)
}

/// All bytes of a log.
fn segments(folder: &Path) -> anyhow::Result<Vec<u8>> {
    let all = files(folder, "log")?.iter().map(fs::read).collect::<Result<Vec<_>, _>>()?;
    Ok(all.concat())
}

/// In the order of their offsets.
fn files(folder: &Path, extension: &str) -> anyhow::Result<Vec<PathBuf>> {
    let entries =
        fs::read_dir(folder).with_context(|| format!("cannot read {}", folder.display()))?;
    let paths = entries.flatten().map(|entry| entry.path());
    let mut paths: Vec<_> =
        paths.filter(|it| it.extension().is_some_and(|it| it == extension)).collect();
    paths.sort();
    Ok(paths)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_uncommitted_records_of_different_leaders_may_differ() {
        let log = |epochs: &[i32]| -> Images {
            (1..).zip(epochs).map(|(end, epoch)| (end, (*epoch, Image::default()))).collect()
        };
        let resigned = log(&[4, 4, 4]);
        let successor = log(&[4, 4, 5, 5]);
        assert_eq!(last_agreed(&resigned, &successor, 1), Some(2));
        assert_eq!(last_agreed(&resigned, &successor, 3), Some(3));
    }
}
