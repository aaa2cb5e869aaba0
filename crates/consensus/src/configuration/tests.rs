//! The library accepts every step between two configurations, and reaches the intended one.

use super::*;

fn replicas(ids: &[u64]) -> Vec<ReplicaId> {
    ids.iter().copied().map(ReplicaId).collect()
}

fn leave_joint(voters: &[u64], learners: &[u64]) -> Configuration {
    Configuration { voters: replicas(voters), learners: replicas(learners), ..Configuration::default() }
}

/// Applies the change to the library's state machine, and returns the resulting configuration.
fn apply(from: &Configuration, next: &Configuration) -> Configuration {
    let store = raft::storage::MemStorage::new_with_conf_state(from.to_library());
    let config = raft::Config { id: 1, ..raft::Config::default() };
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    let mut node = raft::RawNode::new(&config, store, &logger).unwrap();
    Configuration::from_library(&node.apply_conf_change(&from.change_to(next)).unwrap())
}

#[test]
fn one_learner_comes_or_goes_at_once_and_everything_else_is_joint() {
    let three = leave_joint(&[1, 2, 3], &[]);
    let with_learner = three.next_towards(replicas(&[1, 2, 3]), replicas(&[4]));
    assert_eq!((&with_learner, apply(&three, &with_learner)), (&leave_joint(&[1, 2, 3], &[4]), with_learner.clone()));
    assert_eq!(apply(&with_learner, &three), three);
    let steps: [(&[u64], &[u64]); 4] = [(&[1, 2, 4], &[]), (&[1, 4], &[2]), (&[4], &[1, 2, 5]), (&[1, 2, 3], &[5, 6])];
    for (voters, learners) in steps {
        let joint = with_learner.next_towards(replicas(voters), replicas(learners));
        assert!(joint.is_joint() && joint.validation_error().is_none());
        assert_eq!(apply(&with_learner, &joint), joint);
        assert_eq!(joint.leave_joint(), leave_joint(voters, learners));
        assert_eq!(apply(&joint, &joint.leave_joint()), joint.leave_joint());
    }
}

#[test]
fn lists_that_contradict_each_other_are_found() {
    assert_eq!(leave_joint(&[1, 2], &[3]).validation_error(), None);
    assert!(leave_joint(&[], &[3]).validation_error().is_some());
    assert!(leave_joint(&[1, 2], &[2]).validation_error().is_some());
    let next = Configuration { learners_next: replicas(&[3]), ..leave_joint(&[1], &[]) };
    assert!(next.validation_error().is_some());
    assert_eq!(Configuration { voters_outgoing: replicas(&[1, 3]), ..next }.validation_error(), None);
}
