//! A broker's counts of clients and commands by cache, for INFO. Only a login takes a lock.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};

use lockgate_wire::MonoTime;

use crate::commands;

/// Beyond it, a new cache replaces one without clients.
const MAX_CACHES: usize = 256;

/// Shared by a broker's shards.
#[derive(Default)]
pub struct ClientStats(Mutex<BTreeMap<String, Arc<Counters>>>);

impl ClientStats {
    fn of(&self, cache: &str) -> Arc<Counters> {
        let mut caches = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if caches.len() >= MAX_CACHES && !caches.contains_key(cache) {
            caches.extract_if(.., |_, counters| Arc::strong_count(counters) == 1).next();
        }
        let new = || Counters { calls: commands::all().map(|_| AtomicU64::new(0)).collect(), ..Counters::default() };
        caches.entry(cache.into()).or_insert_with(|| new().into()).clone()
    }
}

#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) accepted: AtomicU64,
    pub(crate) connected: AtomicU64,
    pub(crate) blocked: AtomicU64,
    /// In the order of [`commands::all`].
    calls: Vec<AtomicU64>,
}

impl Counters {
    pub(crate) fn calls(&self) -> BTreeMap<&'static str, u64> {
        let all = commands::all().zip(&self.calls).map(|(command, calls)| (command.name, calls.load(Relaxed)));
        all.filter(|(_, calls)| *calls > 0).collect()
    }
}

/// One connection's part in the counts. A run of one command is added at once.
#[derive(Default)]
pub(crate) struct Tally {
    pub(crate) counters: Option<Arc<Counters>>,
    pub(crate) last_command: &'static str,
    pub(crate) last_command_at: MonoTime,
    last_index: usize,
    unreported: u64,
    is_blocked: bool,
}

impl Tally {
    pub(crate) fn join(&mut self, stats: &ClientStats, cache: &str) {
        self.leave();
        let counters = self.counters.insert(stats.of(cache));
        counters.accepted.fetch_add(1, Relaxed);
        counters.connected.fetch_add(1, Relaxed);
    }

    pub(crate) fn leave(&mut self) {
        if let Some(counters) = self.counters.take() {
            counters.connected.fetch_sub(1, Relaxed);
            counters.blocked.fetch_sub(std::mem::take(&mut self.is_blocked).into(), Relaxed);
        }
    }

    pub(crate) fn count(&mut self, name: &[u8]) {
        if name.is_empty() || !commands::is(name, self.last_command) {
            let Some((index, command)) = commands::indexed(name) else { return };
            self.report_calls();
            (self.last_index, self.last_command, self.unreported) = (index, command.name, 0);
        }
        self.unreported += 1;
    }

    fn report_calls(&mut self) {
        if let Some(counters) = self.counters.as_ref().filter(|_| self.unreported > 0) {
            counters.calls[self.last_index].fetch_add(std::mem::take(&mut self.unreported), Relaxed);
        }
    }

    /// Follows every poll.
    pub(crate) fn report(&mut self, now: MonoTime, is_blocked: bool) {
        if self.unreported > 0 {
            self.last_command_at = now;
            self.report_calls();
        }
        if let Some(counters) = self.counters.as_ref().filter(|_| is_blocked != self.is_blocked) {
            self.is_blocked = is_blocked;
            if is_blocked {
                counters.blocked.fetch_add(1, Relaxed);
            } else {
                counters.blocked.fetch_sub(1, Relaxed);
            }
        }
    }
}

impl Drop for Tally {
    fn drop(&mut self) {
        self.leave();
    }
}
