//! The operator's assignments, and elections of preferred leaders.

use lockgate_wire::proto::{AssignAction, ReplicaNodes};

use super::*;

fn assign(cluster: &mut Cluster, node: usize, action: AssignAction, nodes: &[u32]) -> u32 {
    let partitions = vec![ReplicaNodes { partition: 0, nodes: nodes.to_vec() }];
    let request = proto::AssignReplicas { topic: TOPIC.into(), action: action.into(), partitions };
    cluster.call::<_, proto::AssignReplicasOk>(node, &request).changed
}

#[test]
fn a_reassignment_keeps_the_records_and_ends_with_its_first_node_leading() {
    let mut cluster = founders();
    let topic = cluster.create(0, TOPIC, 1);
    cluster.append(0, topic, "kept");
    for target in [&[3, 1, 2][..], &[2], &[1, 3]] {
        assert_eq!(assign(&mut cluster, 1, AssignAction::Set, target), 1);
        cluster.until(|cluster| {
            let partition = cluster.partition(0);
            partition.target_nodes.is_empty() && partition.replica_nodes == target && partition.leader_node == target[0]
        });
        assert_eq!(cluster.values(0, topic), ["kept"]);
    }
}

#[test]
fn an_election_returns_the_leadership_without_the_usual_delay() {
    let mut cluster = founders();
    cluster.create(0, TOPIC, 3);
    assign(&mut cluster, 0, AssignAction::Set, &[3, 1, 2]);
    cluster.until(|cluster| cluster.partition(0).leader_node == 3);
    cluster.advance(70_000);
    assert_eq!(assign(&mut cluster, 0, AssignAction::Elect, &[]), 0);
    cluster.kill(2);
    cluster.advance(5_000);
    cluster.restart(2);
    cluster.advance(20_000);
    assert_ne!(cluster.partition(0).leader_node, 3);
    assert_eq!(assign(&mut cluster, 0, AssignAction::Elect, &[]), 1);
    cluster.advance(2_000);
    assert_eq!(cluster.partition(0).leader_node, 3);
}

#[test]
fn a_partition_with_fewer_replicas_than_its_topic_counts_as_fragile() {
    let mut cluster = founders();
    let create = proto::CreateTopic { name: TOPIC.into(), partitions: 2, ..Default::default() };
    let _: proto::CreateTopicOk = cluster.call(0, &create);
    let durability = |cluster: &mut Cluster| {
        cluster.call::<_, proto::DescribeTopicOk>(0, &proto::DescribeTopic { name: TOPIC.into() }).durability
    };
    let before = durability(&mut cluster);
    assign(&mut cluster, 0, AssignAction::Set, &[1]);
    assert_ne!(durability(&mut cluster), before);
    assert_eq!(cluster.status(0).fragile_topics.len(), 1);
}

#[test]
fn a_move_over_a_cut_or_slow_link_is_unplaceable_until_the_link_recovers() {
    for ((leader, target), is_cut) in
        [(1, 2), (2, 3), (3, 1)].into_iter().flat_map(|ends| [(ends, true), (ends, false)])
    {
        let mut cluster = founders();
        let topic = cluster.create(0, TOPIC, 1);
        assign(&mut cluster, 0, AssignAction::Set, &[leader]);
        cluster.until(|cluster| cluster.partition(0).replica_nodes == [leader]);
        cluster.append(0, topic, "kept");
        let third = (5 - leader - target) as usize;
        if is_cut {
            cluster.cut(leader as usize - 1, target as usize - 1);
        } else {
            cluster.slow_links = (vec![target as usize - 1], 200);
        }
        cluster.advance(20_000);
        assign(&mut cluster, third, AssignAction::Set, &[target]);
        cluster.advance(10_000);
        assert_eq!(cluster.status(third).unplaceable, 1);
        let reason = cluster.status(third).unplaceable_partitions.remove(0).reason;
        let fault = if is_cut { "is down" } else { "has round trips" };
        let expected = format!("to node {target} waits, because the link to its leader on node {leader} {fault}");
        assert!(reason.contains(&expected), "{reason}");

        cluster.heal();
        cluster.slow_links.1 = 0;
        cluster.until(|cluster| cluster.partition(0).replica_nodes == [target]);
        cluster.until(|cluster| cluster.status(third).unplaceable == 0);
        assert_eq!(cluster.values(0, topic), ["kept"]);
    }
}

#[test]
fn a_partition_without_a_leader_keeps_its_epoch_and_generation() {
    let mut cluster = founders();
    cluster.create(0, TOPIC, 1);
    assign(&mut cluster, 0, AssignAction::Set, &[3]);
    cluster.until(|cluster| cluster.partition(0).replica_nodes == [3]);
    cluster.until_settled(0);
    let before = cluster.partition(0);
    cluster.kill(2);
    cluster.advance(5_000);
    let topic: proto::DescribeTopicOk = cluster.call(0, &proto::DescribeTopic { name: TOPIC.into() });
    let after = &topic.partitions[0];
    assert_eq!((before.leader_node, after.leader_node), (3, 0));
    assert_eq!((after.leader_epoch, after.generation), (before.leader_epoch, before.generation));
}
