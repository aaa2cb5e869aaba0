//! The invariants, one per file and named after it. Most of them observe the history event by event.

mod aborted_records_stay_hidden;
mod acknowledged_is_read_once_at_its_offset;
pub mod all_replicas_recover;
mod amqp_bindings_take_effect;
pub mod amqp_clients_progress;
mod amqp_confirms_are_delivered;
mod amqp_consumers_are_never_cancelled;
mod amqp_messages_are_stored_once;
mod append_times_never_fall;
pub mod assignments_stay_in_place;
mod attempts_never_fall;
pub mod backups_resume;
pub mod bounds_hold;
mod caches_are_linearizable;
mod commits_are_durable;
pub mod committed_logs_agree;
mod compaction_keeps_last_values;
pub mod constraints_are_never_broken;
pub mod copies_keep_inherited_objects;
mod cursors_are_durable;
mod dedup_ids_are_stored_once;
mod delays_are_lower_bounds;
pub mod deletions_follow_confirmed_settings;
mod every_message_is_accounted_for;
pub mod exclusive_queues_end_with_their_replicas;
mod expired_keys_never_return;
pub mod fenced_replicas_stay_out;
mod fences_keep_versions_apart;
mod fencing_numbers_grow;
mod filters_omit_no_match;
pub mod follower_views_never_go_back;
pub mod forwarding_is_faithful;
mod generations_fence_commits;
mod groups_expire_only_when_idle;
mod groups_skip_no_new_record;
mod high_watermark_never_falls;
pub mod journal_writes_are_independent;
pub mod journals_stay_bounded;
mod kafka_commits_are_atomic;
mod kafka_groups_resume_at_their_commit;
mod kafka_members_never_overlap;
mod kafka_records_are_stored_once_in_order;
mod keys_keep_their_order;
pub mod leader_leases_never_overlap;
pub mod lease_loss_is_signalled_in_time;
mod list_elements_are_popped_once;
#[cfg(test)]
mod loss_tests;
mod no_duplicate_batches;
mod no_message_is_lost;
pub mod no_temporary_queue_is_left;
mod one_leader_per_term;
mod one_lease_per_message;
mod one_owner_per_partition;
mod one_value_per_offset;
mod one_vote_per_term;
pub mod only_eligible_nodes_get_replicas;
mod only_owners_commit;
pub mod only_retired_replicas_are_deleted;
mod order_per_producer;
pub mod partitions_stay_within_quotas;
pub mod pins_stop_balancing;
pub mod points_hold_the_committed_log;
pub mod points_refer_to_stored_objects;
mod purges_respect_their_offset;
pub mod queues_follow_their_policies;
mod readers_neither_skip_nor_go_back;
mod redis_collections_are_linearizable;
mod redis_increments_apply_once;
mod rejected_batches_never_appear;
mod replicas_are_identical;
pub mod replicas_have_one_shard;
mod responses_follow_the_protocol;
mod restores_equal_their_point;
pub mod restores_keep_their_names;
mod retention_respects_age;
mod revoked_keys_never_return;
pub mod scrubs_find_damage_only;
mod settings_change_one_at_a_time;
mod settles_are_final;
mod stable_offsets_catch_up;
mod stream_entries_are_delivered_once;
mod subscribers_miss_no_message;
mod tenants_give_no_cluster_roles;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod testing_amqp;
#[cfg(test)]
mod testing_catalog;
#[cfg(test)]
mod testing_groups;
#[cfg(test)]
mod testing_transactions;
pub mod the_cluster_converges;
mod topic_operations_persist;
mod transactions_are_atomic;
mod unexpired_leases_can_be_settled;
mod work_follows_key_order;

use std::fmt;

use lockgate_engine::{NodeConfig, Shard};

use crate::history::{Event, Facts};
use crate::time::Time;

/// The result of a check. The error describes the violation.
pub type Verdict = Result<(), String>;

/// Checks the invariants that need only a shard's current state. Called after each round.
pub fn check_shard(
    shard: &mut Shard,
    closed: &mut bounds_hold::ClosedConnections,
    node: &NodeConfig,
) -> [(&'static str, Verdict); 2] {
    shard.check_invariants();
    let connections: Vec<_> = shard.probe().connections().collect();
    let metrics = shard.load();
    [
        (bounds_hold::NAME, bounds_hold::check(metrics, &connections, closed, node)),
        (scrubs_find_damage_only::NAME, scrubs_find_damage_only::check(metrics)),
    ]
}

/// An invariant over the history.
pub trait Invariant {
    /// Its name, which is also the name of its file.
    fn name(&self) -> &'static str;
    /// Checks the next event. `facts` already includes it.
    fn observe(&mut self, event: &Event, facts: &Facts) -> Verdict;
    /// Runs the final checks, after the audit.
    fn finish(&mut self, _facts: &Facts) -> Verdict {
        Ok(())
    }
}

/// A violation of an invariant.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// The invariant's name.
    pub invariant: &'static str,
    /// When the violation was detected.
    pub at: Time,
    /// Its description.
    pub text: String,
}

/// The name under which a panic is reported.
pub const NOTHING_PANICS: &str = "nothing_panics";

impl Violation {
    /// Whether both are the same failure: the same invariant and, for panics, the same message apart from numbers.
    pub fn is_same_failure(&self, other: &Violation) -> bool {
        let words = |text: &str| text.replace(|c: char| c.is_ascii_digit(), "");
        self.invariant == other.invariant
            && (self.invariant != NOTHING_PANICS || words(&self.text) == words(&other.text))
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is broken at {:.6} s: {}", self.invariant, self.at as f64 / 1e9, self.text)
    }
}

/// Checks one history against all invariants.
pub struct Checker {
    facts: Facts,
    invariants: Vec<Box<dyn Invariant>>,
    violation: Option<Violation>,
}

impl Default for Checker {
    fn default() -> Self {
        Self { facts: Facts::default(), invariants: all(), violation: None }
    }
}

fn all() -> Vec<Box<dyn Invariant>> {
    vec![
        Box::<responses_follow_the_protocol::ResponsesFollowTheProtocol>::default(),
        Box::<one_value_per_offset::OneValuePerOffset>::default(),
        Box::<no_duplicate_batches::NoDuplicateBatches>::default(),
        Box::<rejected_batches_never_appear::RejectedBatchesNeverAppear>::default(),
        Box::<order_per_producer::OrderPerProducer>::default(),
        Box::<acknowledged_is_read_once_at_its_offset::AcknowledgedIsReadOnce>::default(),
        Box::<readers_neither_skip_nor_go_back::ReadersNeitherSkipNorGoBack>::default(),
        Box::<filters_omit_no_match::FiltersOmitNoMatch>::default(),
        Box::<high_watermark_never_falls::HighWatermarkNeverFalls>::default(),
        Box::<cursors_are_durable::CursorsAreDurable>::default(),
        Box::<append_times_never_fall::AppendTimesNeverFall>::default(),
        Box::<retention_respects_age::RetentionRespectsAge>::default(),
        Box::<purges_respect_their_offset::PurgesRespectTheirOffset>::default(),
        Box::<keys_keep_their_order::KeysKeepTheirOrder>::default(),
        Box::<fences_keep_versions_apart::FencesKeepVersionsApart>::default(),
        Box::<topic_operations_persist::TopicOperationsPersist>::default(),
        Box::<generations_fence_commits::GenerationsFenceCommits>::default(),
        Box::<expired_keys_never_return::ExpiredKeysNeverReturn>::default(),
        Box::<caches_are_linearizable::CachesAreLinearizable>::default(),
        Box::<transactions_are_atomic::TransactionsAreAtomic>::default(),
        Box::<revoked_keys_never_return::RevokedKeysNeverReturn>::default(),
        Box::<tenants_give_no_cluster_roles::TenantsGiveNoClusterRoles>::default(),
        Box::<settings_change_one_at_a_time::SettingsChangeOneAtATime>::default(),
        Box::<one_vote_per_term::OneVotePerTerm>::default(),
        Box::<one_leader_per_term::OneLeaderPerTerm>::default(),
        Box::<replicas_are_identical::ReplicasAreIdentical>::default(),
        Box::<no_message_is_lost::NoMessageIsLost>::default(),
        Box::<one_lease_per_message::OneLeasePerMessage>::default(),
        Box::<compaction_keeps_last_values::CompactionKeepsLastValues>::default(),
        Box::<dedup_ids_are_stored_once::DedupIdsAreStoredOnce>::default(),
        Box::<fencing_numbers_grow::FencingNumbersGrow>::default(),
        Box::<unexpired_leases_can_be_settled::UnexpiredLeasesCanBeSettled>::default(),
        Box::<settles_are_final::SettlesAreFinal>::default(),
        Box::<attempts_never_fall::AttemptsNeverFall>::default(),
        Box::<delays_are_lower_bounds::DelaysAreLowerBounds>::default(),
        Box::<work_follows_key_order::WorkFollowsKeyOrder>::default(),
        Box::<one_owner_per_partition::OneOwnerPerPartition>::default(),
        Box::<only_owners_commit::OnlyOwnersCommit>::default(),
        Box::<commits_are_durable::CommitsAreDurable>::default(),
        Box::<groups_expire_only_when_idle::GroupsExpireOnlyWhenIdle>::default(),
        Box::<groups_skip_no_new_record::GroupsSkipNoNewRecord>::default(),
        Box::<kafka_records_are_stored_once_in_order::KafkaRecordsAreStoredOnceInOrder>::default(),
        Box::<kafka_groups_resume_at_their_commit::KafkaGroupsResumeAtTheirCommit>::default(),
        Box::<kafka_members_never_overlap::KafkaMembersNeverOverlap>::default(),
        Box::<aborted_records_stay_hidden::AbortedRecordsStayHidden>::default(),
        Box::<kafka_commits_are_atomic::KafkaCommitsAreAtomic>::default(),
        Box::<stable_offsets_catch_up::StableOffsetsCatchUp>::default(),
        Box::<redis_increments_apply_once::RedisIncrementsApplyOnce>::default(),
        Box::<amqp_bindings_take_effect::AmqpBindingsTakeEffect>::default(),
        Box::<amqp_confirms_are_delivered::AmqpConfirmsAreDelivered>::default(),
        Box::<amqp_consumers_are_never_cancelled::AmqpConsumersAreNeverCancelled>::default(),
        Box::<amqp_messages_are_stored_once::AmqpMessagesAreStoredOnce>::default(),
        Box::<every_message_is_accounted_for::EveryMessageIsAccountedFor>::default(),
        Box::<stream_entries_are_delivered_once::StreamEntriesAreDeliveredOnce>::default(),
        Box::<list_elements_are_popped_once::ListElementsArePoppedOnce>::default(),
        Box::<redis_collections_are_linearizable::RedisCollectionsAreLinearizable>::default(),
        Box::<subscribers_miss_no_message::SubscribersMissNoMessage>::default(),
        Box::<points_hold_the_committed_log::PointsHoldTheCommittedLog>::default(),
        Box::<restores_equal_their_point::RestoresEqualTheirPoint>::default(),
    ]
}

impl Checker {
    /// Passes an event to every invariant. Only the first violation of a run is kept.
    pub fn observe(&mut self, event: &Event) {
        self.facts.observe(event);
        for invariant in &mut self.invariants {
            if let Err(text) = invariant.observe(event, &self.facts) {
                self.violation.get_or_insert(Violation { invariant: invariant.name(), at: event.at, text });
            }
        }
    }

    /// Runs the final checks.
    pub fn finish(&mut self, at: Time) {
        for invariant in &mut self.invariants {
            if let Err(text) = invariant.finish(&self.facts) {
                self.violation.get_or_insert(Violation { invariant: invariant.name(), at, text });
            }
        }
    }

    /// The first violation.
    pub fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }

    /// Reports a violation that the simulator detected directly, outside the history.
    pub fn report(&mut self, invariant: &'static str, at: Time, text: String) {
        self.violation.get_or_insert(Violation { invariant, at, text });
    }
}
