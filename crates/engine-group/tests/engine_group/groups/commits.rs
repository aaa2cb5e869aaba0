//! Committed offsets and their fencing.

use lockgate_catalog::features::NEGATIVE_OFFSETS;
use lockgate_wire::group::MAX_METADATA_BYTES;

use super::*;

#[test]
fn a_commit_that_includes_another_members_partition_commits_nothing() {
    for layout in Layout::ALL {
        let mut g = Group::new(layout, 2);
        let mut members = [g.join("a"), g.join("b")];
        g.stabilize(&mut members);
        let own = members[0].partitions()[0];
        assert_eq!(g.commit(&members[0], &[(own, 5), (1 - own, 5)]), Err(ErrorKind::PartitionNotOwned));
        assert_eq!(g.commit(&members[0], &[(own, 5), (2, 5)]).map_err(|kind| kind.code() / 100), Err(4));
        assert_eq!(g.offsets(), []);
        assert_eq!((g.commit(&members[0], &[(own, 5)]), g.offsets()), (Ok(()), vec![(own, 5)]));
    }
}

#[test]
fn a_delayed_commit_from_an_earlier_ownership_is_fenced() {
    let mut g = Group::new(Layout::Standalone, 2);
    let mut members = [g.join("a"), g.join("b")];
    let earlier = members[0].clone();
    g.stabilize(&mut members);
    let moved = members[1].partitions()[0];
    g.commit(&members[1], &[(moved, 20)]).unwrap();
    g.leave(&members[1]);
    g.stabilize(&mut members[..1]);
    assert_eq!(members[0].partitions(), [0, 1]);
    assert_eq!(g.commit(&earlier, &[(moved, 10)]), Err(ErrorKind::PartitionNotOwned));
    assert_eq!(g.commit(&earlier, &[(1 - moved, 10)]), Ok(()), "it has owned this one throughout");
    assert!(g.offsets().contains(&(moved, 20)));
}

#[test]
fn a_commit_is_confirmed_only_once_durable_and_keeps_its_metadata() {
    let mut g = Group::new(Layout::Standalone, 1);
    let member = g.join("a");
    let mut request = g.commit_request(&member, &[(0, 5)]);
    request.offsets[0].metadata = "m".repeat(MAX_METADATA_BYTES + 1);
    assert_eq!(g.call::<_, proto::CommitOffsetsOk>(&request).unwrap_err().kind, ErrorKind::InvalidRequest);
    request.offsets[0].metadata.pop();

    let client = g.brokers.connect_to(0);
    g.brokers.cluster.node(0).hold_journal = true;
    let id = g.brokers.send(&client, &request, Bytes::new());
    let committed_ms = g.brokers.cluster.now.wall.0;
    g.brokers.advance(100);
    assert!(g.brokers.response(&client, id).is_none());
    g.brokers.cluster.node(0).release();
    g.brokers.wait(&client, id).unwrap();
    let expected = [proto::GroupOffset { committed_ms, ..request.offsets.remove(0) }];
    g.brokers.crash_all(0);
    assert_eq!(g.describe().offsets, expected);
    g.brokers.restart_gracefully();
    assert_eq!(g.describe().offsets, expected);
}

#[test]
fn only_an_empty_group_can_be_reset_or_deleted() {
    for layout in Layout::ALL {
        let mut g = Group::new(layout, 1);
        let member = g.join("a");
        let operator = Member::default();
        let (topic_id, partition) = g.coordinator;
        let delete = proto::DeleteGroup { topic_id, partition, group: GROUP.into() };
        g.commit(&member, &[(0, 9)]).unwrap();
        assert_eq!(g.commit(&operator, &[(0, 3)]), Err(ErrorKind::GroupNotEmpty));
        assert_eq!(g.call::<_, proto::DeleteGroupOk>(&delete).unwrap_err().kind, ErrorKind::GroupNotEmpty);
        g.leave(&member);
        assert_eq!((g.describe().summary.unwrap().state(), g.offsets()), (GroupState::Empty, vec![(0, 9)]));

        g.commit(&operator, &[(0, 3)]).unwrap();
        let member = g.join("a");
        assert_eq!(member.committed(), [Some(3)]);
        g.leave(&member);
        let _: proto::DeleteGroupOk = g.call(&delete).unwrap();
        assert_eq!(g.call::<_, proto::DeleteGroupOk>(&delete).unwrap_err().kind, ErrorKind::GroupNotFound);
        assert_eq!(g.join("a").committed(), [None]);
    }
}

#[test]
fn a_negative_offset_needs_its_feature_and_clears_the_position() {
    for (missing, error, position) in [(NEGATIVE_OFFSETS, Some(ErrorKind::NotSupported), Some(5)), (0, None, None)] {
        let brokers =
            Brokers::with(Layout::Gateway, |config| config.peers.as_mut().unwrap().features.known &= !missing);
        let mut g = Group::on(brokers, 1);
        g.commit(&Member::default(), &[(0, 5)]).unwrap();
        let mut request = g.commit_request(&Member::default(), &[(0, 0)]);
        request.offsets[0].negative = -2;
        assert_eq!(g.call::<_, proto::CommitOffsetsOk>(&request).err().map(|error| error.kind), error);
        g.brokers.restart_gracefully();
        assert_eq!(g.describe().negative_offsets.first().map(|at| at.negative), error.is_none().then_some(-2));
        assert_eq!(g.join("a").committed(), [position]);
    }
}

#[test]
fn a_kafka_connection_that_keeps_committing_without_a_membership_is_audited_once() {
    let mut g = Group::new(Layout::Standalone, 1);
    let client = g.brokers.connect_to(0);
    let mut lines_after = |pause_ms, is_kafka| {
        g.brokers.advance(pause_ms);
        let request = proto::CommitOffsets { is_kafka, ..g.commit_request(&Member::default(), &[(0, 1)]) };
        let _: proto::CommitOffsetsOk = g.brokers.ask(&client, &request).unwrap();
        let logs = &g.brokers.cluster.node(0).logs;
        logs.iter().filter(|line| line.contains("audit: ") && line.contains(" consumer group ")).count()
    };
    assert_eq!([0, 50_000, 50_000, 70_000].map(|pause_ms| lines_after(pause_ms, true)), [1, 1, 1, 2]);
    assert_eq!([0, 0].map(|pause_ms| lines_after(pause_ms, false)), [3, 4], "every native reset is audited");
}

#[test]
fn a_reset_is_audited_although_its_first_attempt_was_refused() {
    let mut g = Group::new(Layout::Standalone, 1);
    let client = g.brokers.connect_to(0);
    let member = g.join("a");
    let request = proto::CommitOffsets { is_kafka: true, ..g.commit_request(&Member::default(), &[(0, 1)]) };
    g.brokers.ask::<_, proto::CommitOffsetsOk>(&client, &request).unwrap_err();
    g.leave(&member);
    let _: proto::CommitOffsetsOk = g.brokers.ask(&client, &request).unwrap();
    assert!(g.brokers.cluster.node(0).logs.iter().any(|line| line.contains("audit: commit offsets")));
}
