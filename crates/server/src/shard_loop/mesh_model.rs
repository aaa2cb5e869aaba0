//! A loom model of a message's path between shards: outbox, inbox and wake-up. In every interleaving, no message is
//! lost or reordered, and no shard sleeps while a message waits for it.
//!
//! The outbox, inbox and wake handle are the real ones. The model supplies the signal (an eventfd) and the loop: arm,
//! check, wait, and take a bounded batch. Threads switch at the model's own operations, which surround the real ones.

use std::sync::Arc;

use crossbeam_channel::Receiver;
use loom::sync::{Condvar, Mutex};
use loom::thread;

use super::outbox::Outbox;
use crate::driver::{Signal, Wake};
use crate::inbox::{InboxSender, Message, inbox};

/// The bound on preemptions per run. Bugs of this kind need few.
const PREEMPTIONS_MAX: usize = 2;
/// The number of messages per sender.
const MESSAGES: u8 = 2;

/// An eventfd.
#[derive(Default)]
struct ModelEventFd {
    is_signalled: Mutex<bool>,
    changed: Condvar,
}

impl ModelEventFd {
    fn wait(&self) {
        let mut is_signalled = self.is_signalled.lock().unwrap();
        while !*is_signalled {
            is_signalled = self.changed.wait(is_signalled).unwrap();
        }
        *is_signalled = false;
    }

    /// A wait with a zero timeout, which also consumes a pending signal.
    fn poll(&self) {
        *self.is_signalled.lock().unwrap() = false;
    }
}

impl Signal for Arc<ModelEventFd> {
    fn signal(&self) {
        *self.is_signalled.lock().unwrap() = true;
        self.changed.notify_one();
    }
}

/// The number of messages taken. It replaces a sender's retry timer, and fires only when a retry can succeed, so that
/// runs terminate.
#[derive(Default)]
struct Taken {
    count: Mutex<usize>,
    changed: Condvar,
}

impl Taken {
    fn add_one(&self) {
        *self.count.lock().unwrap() += 1;
        self.changed.notify_all();
    }

    fn wait_for_more_than(&self, seen: usize) -> usize {
        let mut count = self.count.lock().unwrap();
        while *count <= seen {
            count = self.changed.wait(count).unwrap();
        }
        *count
    }
}

fn message(sender: u8, number: u8) -> Message {
    Message::WorkerPanicked(format!("{sender} {number}"))
}

/// Sends as a shard's loop does: one wake-up after the batch, and retries from the outbox.
fn send_all(sender: u8, inbox: &InboxSender<Arc<ModelEventFd>>, taken: &Taken) {
    let mut outbox = Outbox::new();
    for number in 0..MESSAGES {
        outbox.push(message(sender, number), |message| inbox.try_put(message));
        thread::yield_now();
    }
    inbox.wake();
    let mut seen = 0;
    while outbox.len() > 0 {
        seen = taken.wait_for_more_than(seen);
        outbox.retry(|message| inbox.try_send(message));
    }
}

/// A receiving shard.
struct Taker {
    event_fd: Arc<ModelEventFd>,
    wake: Arc<Wake<Arc<ModelEventFd>>>,
    inbox: Receiver<Message>,
    taken: Arc<Taken>,
    /// It busy-polls before waiting.
    busy_polls: bool,
}

impl Taker {
    /// Receives as a shard's loop does: it waits only if the inbox is empty after arming the wake handle.
    fn take_all(&self, count: usize, per_round: usize) -> Vec<String> {
        let mut texts = Vec::new();
        while texts.len() < count {
            thread::yield_now();
            if self.busy_polls {
                self.event_fd.poll();
            }
            self.wait();
            self.take(per_round, &mut texts);
        }
        texts
    }

    /// Waits for a message, and then disarms the wake handle.
    fn wait(&self) {
        self.wake.arm();
        thread::yield_now();
        if self.inbox.is_empty() {
            self.event_fd.wait();
        } else {
            self.event_fd.poll();
        }
        self.wake.disarm();
    }

    fn take(&self, per_round: usize, texts: &mut Vec<String>) {
        for _ in 0..per_round {
            match self.inbox.try_recv() {
                Ok(Message::WorkerPanicked(text)) => texts.push(text),
                Ok(other) => panic!("{other:?} was never sent"),
                Err(_) => break,
            }
            self.taken.add_one();
        }
    }

    /// Sends and receives as a shard's loop does: it drains its inbox in every round, even while the destination is
    /// full.
    fn take_and_send_all(&self, own: u8, other: &InboxSender<Arc<ModelEventFd>>) -> Vec<String> {
        let (mut texts, mut outbox) = (Vec::new(), Outbox::new());
        for number in 0..MESSAGES {
            outbox.push(message(own, number), |message| other.try_put(message));
        }
        other.wake();
        while texts.len() < usize::from(MESSAGES) || outbox.len() > 0 {
            // With a pending retry, the wait times out even without a signal.
            if outbox.len() == 0 {
                self.wait();
            } else {
                thread::yield_now();
            }
            self.take(1, &mut texts);
            outbox.retry(|message| other.try_send(message));
        }
        texts
    }
}

fn explore(senders: u8, capacity: usize, per_round: usize, busy_polls: bool) {
    let mut model = loom::model::Builder::new();
    model.preemption_bound = Some(PREEMPTIONS_MAX);
    model.check(move || {
        let event_fd = Arc::new(ModelEventFd::default());
        let wake = Arc::new(Wake::new(event_fd.clone()));
        let (sender, inbox) = inbox(wake.clone(), capacity);
        let taken = Arc::new(Taken::default());
        let senders: Vec<_> = (0..senders)
            .map(|number| {
                let (sender, taken) = (sender.clone(), taken.clone());
                thread::spawn(move || send_all(number, &sender, &taken))
            })
            .collect();
        let count = senders.len() * usize::from(MESSAGES);
        let taker = Taker { event_fd, wake, inbox, taken, busy_polls };
        let texts = taker.take_all(count, per_round);
        senders.into_iter().for_each(|sender| sender.join().unwrap());
        assert!(taker.inbox.is_empty(), "something came twice");
        for number in 0..count / usize::from(MESSAGES) {
            let of_one: Vec<&String> = texts.iter().filter(|text| text.starts_with(&number.to_string())).collect();
            let expected: Vec<String> = (0..MESSAGES).map(|message| format!("{number} {message}")).collect();
            assert_eq!(of_one, expected.iter().collect::<Vec<_>>(), "out of order, or not all");
        }
    });
}

#[test]
fn no_message_is_lost_or_overtaken_and_no_wake_is_missed() {
    explore(2, 4, 4, false);
}

#[test]
fn busy_polling_misses_no_wake_up() {
    explore(2, 4, 4, true);
    explore(1, 1, 1, true);
}

#[test]
fn a_full_inbox_keeps_the_order_of_each_sender_and_wakes_all_the_same() {
    explore(1, 1, 1, false);
    explore(2, 1, 4, false);
}

#[test]
fn two_shards_with_full_inboxes_do_not_deadlock() {
    let mut model = loom::model::Builder::new();
    model.preemption_bound = Some(PREEMPTIONS_MAX);
    model.check(|| {
        let [(first, to_first), (second, to_second)] = [(); 2].map(|()| {
            let event_fd = Arc::new(ModelEventFd::default());
            let wake = Arc::new(Wake::new(event_fd.clone()));
            let (sender, inbox) = inbox(wake.clone(), 1);
            (Taker { event_fd, wake, inbox, taken: Arc::default(), busy_polls: false }, sender)
        });
        let second = thread::spawn(move || second.take_and_send_all(1, &to_first));
        assert_eq!(first.take_and_send_all(0, &to_second), ["1 0", "1 1"]);
        assert_eq!(second.join().unwrap(), ["0 0", "0 1"]);
    });
}

#[test]
fn a_round_that_takes_less_than_there_is_comes_back_for_the_rest() {
    explore(2, 4, 1, false);
}
