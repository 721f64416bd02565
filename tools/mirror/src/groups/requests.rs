//! The same calls for consumer groups and for share groups, whose start offsets count as committed offsets.

use std::collections::BTreeSet;

use flowstone_client::{
    Cluster, Committed, Configs, Error, GroupOffsets, ListedGroup, Listing, Network,
};
use flowstone_wire::ErrorCode;

use crate::mark::Mark;
use crate::survey::configs_of;

/// The wanted groups with their offsets, and the last error if some are missing.
pub async fn groups(
    cluster: &mut Cluster<impl Network>,
    is_wanted: impl Fn(&str) -> bool,
) -> (Vec<(ListedGroup, GroupOffsets)>, Option<Error>) {
    let mut all = Vec::new();
    let Listing { groups, mut failure } = cluster.groups().await;
    for (broker, groups) in groups {
        for group in groups.into_iter().filter(|it| is_wanted(&it.name)) {
            match offsets(cluster, broker, &group.name, group.is_share).await {
                Ok(offsets) => all.push((group, offsets)),
                Err(error) if failure.insert(error.clone()).ends_connection() => break,
                Err(_) => {}
            }
        }
    }
    (all, failure)
}

/// The committed offsets of a group, or the start offsets of a share group. A group that does not exist has none.
pub async fn offsets(
    cluster: &mut Cluster<impl Network>,
    coordinator: i32,
    group: &str,
    is_share: bool,
) -> Result<GroupOffsets, Error> {
    let found = if is_share {
        cluster.share_offsets(coordinator, group).await.map(|all| {
            let known = all.into_iter().filter(|(_, (offset, _))| *offset >= 0);
            known
                .map(|(name, (offset, _))| (name, Committed { offset, metadata: String::new() }))
                .collect()
        })
    } else {
        cluster.group_offsets(coordinator, group).await
    };
    match found {
        Err(error) if error.is(ErrorCode::GroupIdNotFound) => Ok(GroupOffsets::new()),
        found => found,
    }
}

/// Commits offsets, or sets the start offsets of a share group. Returns false if the group has members.
pub async fn set_offsets(
    cluster: &mut Cluster<impl Network>,
    coordinator: i32,
    group: &str,
    is_share: bool,
    offsets: &GroupOffsets,
) -> Result<bool, Error> {
    let committed = if is_share {
        let starts = offsets.iter().map(|((topic, index), it)| (topic, *index, it.offset));
        cluster.set_share_offsets(coordinator, group, starts).await
    } else {
        cluster.commit_offsets(coordinator, group, offsets).await
    };
    match committed {
        Err(error)
            if error.is(ErrorCode::UnknownMemberId) || error.is(ErrorCode::NonEmptyGroup) =>
        {
            Ok(false)
        }
        committed => committed.map(|()| true),
    }
}

/// Sets those of these configs that the group lacks.
pub async fn set_configs(
    cluster: &mut Cluster<impl Network>,
    group: &str,
    mut wanted: Configs,
) -> Result<(), Error> {
    if !wanted.is_empty() {
        let present = cluster.group_configs(group).await?;
        wanted.retain(|key, value| present.get(key) != Some(value));
    }
    if wanted.is_empty() { Ok(()) } else { cluster.set_group_configs(group, &wanted).await }
}

/// Those of these mirror topics whose promotion has not begun.
pub async fn following(
    cluster: &mut Cluster<impl Network>,
    topics: impl IntoIterator<Item = &String>,
) -> Result<BTreeSet<String>, Error> {
    let topics = BTreeSet::from_iter(topics);
    let mut all = BTreeSet::new();
    let topics = topics.into_iter().cloned().collect();
    for (name, configs) in configs_of(cluster, topics, Some(Mark::KEYS)).await? {
        if Mark::follows(&configs?.own) {
            all.insert(name);
        }
    }
    Ok(all)
}
