//! The source's `INFO`: its identity, its databases, and the counters that reveal changes without an invalidation.

use std::collections::BTreeMap;

use lockgate_wire::cache::DATABASES;
use lockgate_wire::display;
use serde::{Deserialize, Serialize};

use super::job::Selection;
use crate::Finding;
use crate::fault::Fault;
use crate::redis::import::source::{Reply, Source};

pub(super) const SOURCE: &str = "Redis";
/// For a source that cannot be followed.
pub(super) const IMPORT_INSTEAD: &str = "or stop the writers and use `lockgate cache import`";

/// These change a stream, but Redis sends no invalidation for them.
const GROUP_COMMANDS: [&str; 7] = ["xack", "xackdel", "xautoclaim", "xclaim", "xgroup", "xreadgroup", "xsetid"];

#[derive(Clone)]
pub(super) struct Info(BTreeMap<String, String>);

/// Redis counts writes server-wide, and only since its last snapshot.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) struct WriteCounter {
    saved_at: u64,
    writes: u64,
    /// A running snapshot keeps the writes since its fork in the counter when it ends.
    #[serde(default)]
    is_saving: bool,
}

impl WriteCounter {
    /// A lower bound of the writes since `earlier`. `None`: a snapshot hides whether there were any.
    pub(super) fn since(self, earlier: Self) -> Option<u64> {
        let exact = self.writes.checked_sub(earlier.writes).filter(|_| self.saved_at == earlier.saved_at);
        let certain = self.writes.saturating_sub(if earlier.is_saving { earlier.writes } else { 0 });
        exact.or((certain > 0).then_some(certain))
    }
}

/// A number in a list such as `keys=3,expires=0`.
fn part(list: &str, name: &str) -> u64 {
    list.split(',').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('=')?.parse().ok()).unwrap_or(0)
}

impl Info {
    pub(super) async fn read(source: &mut Source) -> Result<Self, Fault> {
        let mut fields = BTreeMap::new();
        for reply in source.pipeline(&[vec!["INFO".into()], vec!["INFO".into(), "commandstats".into()]]).await? {
            let Reply::Text(text) = reply else { return Err(source.unexpected(&reply)) };
            let text = String::from_utf8_lossy(&text);
            fields.extend(text.lines().filter_map(|line| line.split_once(':')).map(|(k, v)| (k.into(), v.into())));
        }
        let info = Self(fields);
        if info.number("loading") == 1 { Err(source.failure("it is still loading its data")) } else { Ok(info) }
    }

    pub(super) fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub(super) fn number(&self, name: &str) -> u64 {
        self.text(name).parse().unwrap_or(0)
    }

    /// Changes with every start of a Redis process.
    pub(super) fn run_id(&self) -> &str {
        self.text("run_id")
    }

    pub(super) fn write_counter(&self) -> WriteCounter {
        WriteCounter {
            saved_at: self.number("rdb_last_save_time"),
            writes: self.number("rdb_changes_since_last_save"),
            is_saving: self.number("rdb_bgsave_in_progress") == 1,
        }
    }

    /// The commands that have been called, and how often.
    pub(super) fn commands(&self) -> impl Iterator<Item = (&str, u64)> {
        let all = self.0.iter().filter_map(|(name, list)| Some((name.strip_prefix("cmdstat_")?, part(list, "calls"))));
        all.filter(|(_, calls)| *calls > 0)
    }

    fn calls(&self, commands: &[&str]) -> u64 {
        let is_listed = |name: &str| name.split('|').next().is_some_and(|name| commands.contains(&name));
        self.commands().filter(|(name, _)| is_listed(name)).fold(0, |sum, (_, calls)| sum.wrapping_add(calls))
    }

    pub(super) fn may_have_changed_groups(&self, earlier: &Self) -> bool {
        self.calls(&GROUP_COMMANDS) != earlier.calls(&GROUP_COMMANDS)
    }

    /// `SWAPDB` sends no invalidation either, and `CONFIG RESETSTAT` can hide any call.
    pub(super) fn may_have_changed_any_key(&self, earlier: &Self) -> bool {
        let commands = ["swapdb", "config|resetstat"].map(|name| format!("cmdstat_{name}"));
        // Reading `earlier` has itself added a call of INFO.
        commands.iter().any(|name| self.text(name) != earlier.text(name))
            || self.calls(&["info"]) <= earlier.calls(&["info"])
    }

    fn keyspace(&self) -> impl Iterator<Item = (u32, &str)> {
        self.0.iter().filter_map(|(name, list)| Some((name.strip_prefix("db")?.parse().ok()?, list.as_str())))
    }

    /// The selected databases that have keys, and that a cache can hold.
    pub(super) fn databases(&self, selection: &Selection) -> Vec<u32> {
        let all = self.keyspace().map(|(database, _)| database);
        all.filter(|database| *database < DATABASES && selection.has_database(*database)).collect()
    }

    pub(super) fn has_other_databases(&self, selection: &Selection) -> bool {
        self.keyspace().any(|(database, _)| !selection.has_database(database))
    }

    /// Fails for a server that cannot be a source.
    pub(super) fn check_role(&self) -> Result<(), Finding> {
        let (problem, remedy) = if self.number("cluster_enabled") == 1 {
            (
                "it is part of a Redis Cluster, which is not supported",
                "copy the keys to a standalone Redis first".into(),
            )
        } else if [self.text("redis_mode"), self.text("server_mode")].contains(&"sentinel") {
            ("it is a Sentinel", "give the address of the primary that it monitors".into())
        } else if self.text("role") == "slave" {
            ("it is a replica, which may lack the last writes", "give the address of the primary".into())
        } else if self.run_id().is_empty() || self.calls(&["info"]) == 0 {
            ("its INFO lacks the run_id or the command statistics", format!("bypass any proxy, {IMPORT_INSTEAD}"))
        } else {
            return Ok(());
        };
        Err(Finding::error(SOURCE, problem, remedy))
    }

    /// The data that a copy loses without skipping a key. With a pattern, it may lie outside the selection.
    pub(super) fn losses(&self, selection: &Selection) -> Vec<Finding> {
        let finding = if selection.pattern.is_some() { Finding::warning } else { Finding::error };
        let selected = self.keyspace().filter(|(database, _)| selection.has_database(*database));
        let losses = selected.filter_map(|(database, list)| {
            // The second name is Valkey's.
            let expiring = part(list, "subexpiry").max(part(list, "keys_with_volatile_items"));
            let (problem, remedy) = if database >= DATABASES {
                let keys = display::count(part(list, "keys"), "key");
                let problem = format!("it has {keys}, but a cache has only the databases 0 to {}", DATABASES - 1);
                (problem, "move the keys to a lower database, or copy to a new cache with one database in the URL")
            } else if expiring > 0 {
                let problem =
                    format!("hash fields have TTLs in {}, and would never expire", display::count(expiring, "key"));
                (problem, "store those fields as keys, or remove their TTLs with HPERSIST")
            } else {
                return None;
            };
            Some(finding(format!("database {database}"), problem, remedy))
        });
        losses.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The black-box suite runs Redis 7.2, which has no such TTLs.
    #[test]
    fn ttls_of_hash_fields_are_reported() {
        let lists = [("db0", "keys=5,expires=1,avg_ttl=0,subexpiry=0"), ("db1", "keys=5,expires=0,subexpiry=2")];
        let info = Info(lists.map(|(name, list)| (name.into(), list.into())).into());
        let losses = |database| info.losses(&Selection { database, pattern: None });
        assert!(matches!(&losses(None)[..], [one] if one.subject == "database 1" && one.problem.contains("2 keys")));
        assert_eq!(losses(Some(0)), []);
    }
}
