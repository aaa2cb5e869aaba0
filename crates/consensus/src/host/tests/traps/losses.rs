//! The journal's marker that a replica lost data.

use super::*;

/// The replicas that recovery excludes although no journal is damaged.
fn suspects(replica: &Replica) -> Vec<ReplicaId> {
    let suspects = replica.paper.read().unwrap().take_suspects(&|_| false);
    suspects.into_iter().map(|suspect| suspect.replica).collect()
}

#[test]
fn every_start_knows_of_a_loss_that_was_shown_until_the_replica_is_removed() {
    let mut replica = follower();
    assert_eq!(suspects(&replica), []);
    replica.hears(OTHER, 2, heartbeat(4));
    assert!(replica.damage().is_some());
    assert_eq!(suspects(&replica), [REPLICA]);
    // The marker outlives its file.
    let end = replica.paper.end(Synced);
    replica.host.carry(GROUP, Synced, end, &mut replica.paper).unwrap();
    replica.paper.free(Synced, end.0 as usize);
    assert_eq!(suspects(&replica), [REPLICA]);
    replica.host.remove(GROUP);
    replica.advance();
    assert_eq!(suspects(&replica), []);
}

#[test]
fn one_of_two_takes_part_again_after_a_start_as_nobody_is_elected_without_the_other_one() {
    let mut replica = Replica::new(&[REPLICA, OTHER]);
    let entries = vec![entry(2, "a")];
    replica.hears(OTHER, 2, Message::Append { after: at(1, 1), commit: LogIndex(2), entries });
    replica.settle();
    replica.hears(OTHER, 2, heartbeat(3));
    assert!(replica.damage().is_some());
    assert_eq!(suspects(&replica), []);
}

#[test]
fn nor_is_one_of_two_voters_kept_out_for_good_while_a_third_replica_joins() {
    let mut replica = Replica::new(&[REPLICA, OTHER]);
    let next = Configuration { voters: vec![REPLICA, OTHER], learners: vec![THIRD], ..Configuration::default() };
    let joins = LogEntry { is_configuration: true, data: crate::record::members(&next), ..entry(2, "") };
    replica.hears(OTHER, 2, Message::Append { after: at(1, 1), commit: LogIndex(2), entries: vec![joins] });
    replica.settle();
    assert_eq!(replica.host.configuration(GROUP), Some(&next));
    replica.hears(OTHER, 2, heartbeat(3));
    assert!(replica.damage().is_some());
    assert_eq!(suspects(&replica), []);
}

#[test]
fn a_loss_that_the_engine_was_shown_is_known_to_every_start_too() {
    let mut replica = follower();
    replica.host.withdraw(GROUP);
    replica.advance();
    assert_eq!(suspects(&replica), [], "what only fails may be well after a start");
    replica.host.retire_as_lost(GROUP);
    replica.advance();
    assert_eq!(suspects(&replica), [REPLICA]);
}

#[test]
fn a_contradicted_replica_is_opened_again_until_the_engine_has_preserved_its_data() {
    let mut replica = follower();
    replica.hears(THIRD, 3, Message::Append { after: at(2, 2), commit: LogIndex(3), entries: vec![entry(3, "B")] });
    assert!(replica.damage().is_some());
    assert_eq!(suspects(&replica), []);
}
