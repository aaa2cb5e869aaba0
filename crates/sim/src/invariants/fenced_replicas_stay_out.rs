//! Once a replica takes part in a recovered group, it accepts no entries from a fenced replica and gives it no vote,
//! and the group's leader replicates nothing to one. The fenced replicas may still agree among themselves.

use std::collections::BTreeMap;

use lockgate_engine::limits::RECOVERY_TERMS;
use lockgate_wire::replication::{Envelope, Message};
use lockgate_wire::{GroupId, ReplicaId, Term};

use super::Verdict;

/// The invariant's name.
pub const NAME: &str = "fenced_replicas_stay_out";

/// The recoveries of each group, and the highest term of each replica.
#[derive(Default)]
pub struct Fences {
    /// The least term of a replica that has continued after the group's last recovery.
    recoveries: BTreeMap<GroupId, u64>,
    terms: BTreeMap<(GroupId, ReplicaId), Term>,
}

impl Fences {
    /// The catalog has recorded a recovery of this group.
    pub fn recovered(&mut self, group: GroupId) {
        // An earlier recovery may have skipped terms in several steps.
        let terms = self.terms.range((group, ReplicaId(0))..=(group, ReplicaId(u64::MAX))).map(|(_, term)| term.0);
        let skipped = terms.max().unwrap_or(0) / RECOVERY_TERMS * RECOVERY_TERMS;
        let least = self.recoveries.entry(group).or_default();
        *least = skipped.max(*least) + RECOVERY_TERMS;
    }

    /// A replica is in this term.
    pub fn reached(&mut self, group: GroupId, replica: ReplicaId, term: Term) {
        if self.recoveries.contains_key(&group) {
            let highest = self.terms.entry((group, replica)).or_default();
            *highest = term.max(*highest);
        }
    }

    /// Checks a message that a replica sends. `is_fenced` uses the newest catalog.
    pub fn check(&mut self, envelope: &Envelope, is_fenced: impl Fn(ReplicaId) -> bool) -> Verdict {
        let Envelope { group, from, to, term, ref message } = *envelope;
        let Some(&least) = self.recoveries.get(&group) else { return Ok(()) };
        self.reached(group, from, term);
        let has_continued = self.terms[&(group, from)].0 >= least;
        let cooperates = matches!(
            message,
            Message::Append { .. } | Message::Appended { .. } | Message::Vote { is_granted: true, .. }
        );
        if has_continued && cooperates && is_fenced(to) && !is_fenced(from) {
            return Err(format!(
                "group {group}: replica {from} cooperates with the fenced replica {to} in term {term}"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use lockgate_wire::LogIndex;

    use super::*;

    #[test]
    fn the_survivor_accepts_entries_of_the_old_group_only_until_it_has_continued() {
        let (mut fences, group) = (Fences::default(), GroupId(1));
        fences.recovered(group);
        let acknowledges = |fences: &mut Fences, from, to| {
            let message = Message::Appended { last: LogIndex(9), commit: LogIndex(8), has_room: true };
            let envelope = Envelope { group, from: ReplicaId(from), to: ReplicaId(to), term: Term(3), message };
            fences.check(&envelope, |replica| replica.0 < 3)
        };
        assert_eq!(acknowledges(&mut fences, 3, 1), Ok(()));
        fences.reached(group, ReplicaId(3), Term(RECOVERY_TERMS + 3));
        assert!(acknowledges(&mut fences, 3, 1).is_err());
        assert_eq!(acknowledges(&mut fences, 2, 1), Ok(()));
        assert_eq!(acknowledges(&mut fences, 3, 4), Ok(()));
        fences.reached(group, ReplicaId(3), Term(3 * RECOVERY_TERMS));
        fences.recovered(group);
        assert_eq!(acknowledges(&mut fences, 3, 1), Ok(()));
        fences.reached(group, ReplicaId(3), Term(4 * RECOVERY_TERMS));
        assert!(acknowledges(&mut fences, 3, 1).is_err());
    }
}
