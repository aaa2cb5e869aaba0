//! Restarting a partition whose replicas are all lost.

use super::recovery::group_offset;
use super::*;

fn give_up(cluster: &mut Cluster, by: usize) -> Result<proto::RecoverPartitionOk, Error> {
    cluster.until(|cluster| !cluster.status(by).stalled_partitions.is_empty());
    let proto::StalledPartition { topic, partition, generation, .. } = cluster.status(by).stalled_partitions.remove(0);
    cluster.try_call(
        by,
        &proto::RecoverPartition { topic, partition, generation, node_id: 0, give_up: true },
        Bytes::new(),
    )
}

#[test]
fn a_partition_that_is_given_up_restarts_empty_and_its_old_replica_stays_out() {
    let mut cluster = founders();
    let topic = cluster.create(0, TOPIC, 1);
    cluster.append(0, topic, "lost");
    let old = cluster.partition(0);
    let holder = old.leader_node as usize - 1;
    let other = (holder + 1) % 3;
    cluster.kill(holder);
    give_up(&mut cluster, other).unwrap();
    cluster.append(other, topic, "new");

    cluster.restart(holder);
    cluster.until(|cluster| cluster.node(holder).disk.files("partitions/").is_empty());
    let new = cluster.partition(holder);
    assert_eq!(new.last_possible_loss.map(|loss| loss.from_offset), Some(0));
    assert!(new.leader_epoch > old.leader_epoch, "{old:?} {new:?}");
    assert_eq!(cluster.values(holder, topic), ["new"]);
}

#[test]
fn a_partition_with_a_survivor_is_not_given_up() {
    let mut cluster = founders();
    let topic = cluster.create(0, TOPIC, 2);
    cluster.append(0, topic, "kept");
    let replicas = cluster.partition(0).replica_nodes;
    cluster.kill(replicas[0] as usize - 1);
    let refusal = give_up(&mut cluster, replicas[1] as usize - 1).unwrap_err();
    assert!(refusal.message.contains(&format!("node {} has an intact replica", replicas[1])), "{refusal}");
}

#[test]
fn the_groups_of_a_partition_that_is_given_up_restart_at_0() {
    let mut cluster = founders();
    let topic = cluster.create(0, TOPIC, 1);
    let _: proto::OpenGroupsOk = cluster.call(0, &proto::OpenGroups {});
    cluster.append(0, topic, "lost");
    cluster.advance(3_000);
    assert_eq!(group_offset(&mut cluster, 0, topic, Some(1)), 1);
    let holder = cluster.partition(0).leader_node as usize - 1;
    let other = (holder + 1) % 3;
    cluster.kill(holder);
    give_up(&mut cluster, other).unwrap();
    cluster.append(other, topic, "new");
    assert_eq!(group_offset(&mut cluster, other, topic, None), 0);
}

#[test]
fn the_fence_of_a_partition_that_is_given_up_goes_back_to_0() {
    let mut cluster = founders();
    let topic = cluster.create(0, TOPIC, 1);
    cluster.append(0, topic, "lost");
    let _: proto::AddPartitionsOk =
        cluster.call(0, &proto::AddPartitions { name: TOPIC.into(), partitions: 2, ..Default::default() });
    cluster.advance(3_000);
    let fences = |cluster: &mut Cluster, node| {
        let topology: proto::TopologyOk = cluster.call(node, &proto::Topology { topics: vec![TOPIC.into()] });
        topology.topics[0].growths[0].fences.clone()
    };
    assert_eq!(fences(&mut cluster, 0), [1]);
    let holder = cluster.partition(0).leader_node as usize - 1;
    let other = (holder + 1) % 3;
    cluster.kill(holder);
    give_up(&mut cluster, other).unwrap();
    cluster.until(|cluster| fences(cluster, other) == [0]);
}
