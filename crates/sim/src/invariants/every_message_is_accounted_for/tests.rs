//! Histories of one queue.

use lockgate_engine::DropReason as Reason;

use super::EveryMessageIsAccountedFor as This;
use crate::history::AccountingEvent::{Counted, Created, Drained, Message, Purged, Purging};
use crate::history::MessageStep::*;
use crate::history::{AccountingEvent, Drops, Event, LetterRoute, MessageStep, Observation, QueueRules, QueueTotals};
use crate::invariants::testing::{bad, good, plain};

const PLAIN: QueueRules = QueueRules {
    drop_head_above: None,
    reject_due_above: None,
    drop_oldest_above: None,
    limits_attempts: false,
    is_temporary: false,
    letters: LetterRoute::Unset,
};
const WITH_SINK: QueueRules = QueueRules { letters: LetterRoute::Sink, ..PLAIN };
const APPENDED: u64 = 5;

fn drained(dropped: u64) -> AccountingEvent {
    Drained(1, Some(QueueTotals { appended: APPENDED, dropped }))
}

/// Each drop is counted by another shard.
fn history(rules: QueueRules, events: impl IntoIterator<Item = AccountingEvent>, drops: &[Reason]) -> Vec<Event> {
    let counted = drops.iter().map(|reason| {
        let mut drops = Drops::default();
        drops[*reason as usize] = 1;
        Counted(drops)
    });
    let all = [Created(1, rules, String::new())].into_iter().chain(events).chain([drained(APPENDED)]).chain(counted);
    all.map(|event| plain(Observation::Accounting(event))).collect()
}

fn one(rules: QueueRules, steps: &[MessageStep], drops: &[Reason]) -> Vec<Event> {
    history(rules, steps.iter().map(|step| Message(1, 1, *step)), drops)
}

#[test]
fn finds_a_loss_without_a_rule() {
    good::<This>(one(PLAIN, &[Published], &[]));
    good::<This>(one(PLAIN, &[Consumed, Confirmed], &[]));
    bad::<This>(one(PLAIN, &[Confirmed], &Reason::ALL));
}

#[test]
fn a_broken_connection_excuses_no_unrequested_message() {
    good::<This>(one(PLAIN, &[Confirmed, InFlight], &[]));
    bad::<This>(one(PLAIN, &[Confirmed, Unrequested, InFlight], &[]));
    bad::<This>(one(PLAIN, &[Confirmed, Unrequested, Consumed], &[]));
}

#[test]
fn a_drop_is_counted_under_its_reason() {
    for (rules, step, reason) in [
        (PLAIN, Rejected, Reason::Rejected),
        (PLAIN, MayExpire, Reason::Expired),
        (PLAIN, Discarded, Reason::Discarded),
        (PLAIN, Misaddressed, Reason::Unroutable),
        (QueueRules { limits_attempts: true, ..PLAIN }, Published, Reason::MaxAttempts),
        (QueueRules { drop_head_above: Some(1), ..PLAIN }, Published, Reason::Overflow),
        (QueueRules { drop_oldest_above: Some(1), ..WITH_SINK }, Published, Reason::Overflow),
        (QueueRules { letters: LetterRoute::Unroutable, ..PLAIN }, Rejected, Reason::UnroutableLetter),
    ] {
        let others: Vec<_> = Reason::ALL.into_iter().filter(|other| *other != reason).collect();
        good::<This>(one(rules, &[step, Confirmed], &[reason]));
        bad::<This>(one(rules, &[step, Confirmed], &others));
    }
}

#[test]
fn one_count_covers_one_message() {
    let steps = [(1, Confirmed), (1, MayExpire), (1, Rejected), (2, Confirmed), (2, MayExpire)];
    let events = || steps.map(|(number, step)| Message(1, number, step));
    good::<This>(history(PLAIN, events(), &[Reason::Expired, Reason::Rejected]));
    bad::<This>(history(PLAIN, events(), &[Reason::Expired]));
    bad::<This>(history(PLAIN, events(), &[Reason::Rejected, Reason::Rejected]));
}

#[test]
fn another_queues_drop_excuses_nothing() {
    let events = |dropped| [Message(1, 1, MayExpire), Message(1, 1, Confirmed), drained(dropped)];
    good::<This>(history(PLAIN, events(1), &[Reason::Expired]));
    bad::<This>(history(PLAIN, events(0), &[Reason::Expired]));
}

#[test]
fn only_a_delayed_message_is_rejected_after_its_confirm() {
    let rules = QueueRules { reject_due_above: Some(1), ..PLAIN };
    good::<This>(one(rules, &[MessageStep::Delayed, Confirmed], &[Reason::Overflow]));
    bad::<This>(one(rules, &[Confirmed], &Reason::ALL));
}

#[test]
fn an_unreached_limit_excuses_nothing() {
    let rules = QueueRules { drop_head_above: Some(APPENDED), drop_oldest_above: Some(APPENDED), ..PLAIN };
    bad::<This>(one(rules, &[Confirmed], &Reason::ALL));
}

#[test]
fn a_completed_purge_spares_later_messages() {
    let (purging, confirmed) = (|| Purging(1, Reason::Retention), || Message(1, 1, Confirmed));
    good::<This>(history(PLAIN, [confirmed(), purging(), Purged(1)], &[Reason::Retention]));
    good::<This>(history(PLAIN, [purging(), confirmed()], &[Reason::Retention]));
    bad::<This>(history(PLAIN, [purging(), Purged(1), confirmed()], &Reason::ALL));
}

#[test]
fn a_routed_letter_arrives_and_has_a_cause() {
    good::<This>(one(WITH_SINK, &[Confirmed, Rejected, DeadLettered], &[]));
    bad::<This>(one(WITH_SINK, &[Confirmed, Rejected], &Reason::ALL));
    bad::<This>(one(WITH_SINK, &[Confirmed, DeadLettered], &[]));
}

#[test]
fn an_unused_queue_drops_no_dead_letter() {
    let rules = QueueRules { is_temporary: true, ..WITH_SINK };
    good::<This>(one(rules, &[MayExpire, Confirmed], &[Reason::QueueDeleted]));
    bad::<This>(one(rules, &[MayExpire, Confirmed], &[]));
    bad::<This>(one(rules, &[MayExpire, Confirmed, DiesFirst], &Reason::ALL));
}

#[test]
fn only_an_unroutable_message_is_returned() {
    good::<This>(one(PLAIN, &[Misaddressed, Returned, Confirmed], &[]));
    bad::<This>(one(PLAIN, &[Returned, Confirmed], &[]));
}

#[test]
fn a_restored_copy_keeps_its_messages_and_feeds_no_queue() {
    good::<This>(one(PLAIN, &[Restored, Consumed], &[]));
    bad::<This>(one(PLAIN, &[Restored], &Reason::ALL));
    bad::<This>(one(PLAIN, &[Restored, Consumed, DeadLettered], &[]));
}
