//! The primaries' `INFO`: their identity, their databases, and the counters that reveal changes without an invalidation.

use std::collections::BTreeMap;

use lockgate_wire::cache::DATABASES;
use lockgate_wire::display;
use serde::{Deserialize, Serialize};

use super::job::Selection;
use crate::Finding;
use crate::fault::Fault;
use crate::redis::client::{Redis, Reply, command};

pub(super) const SOURCE: &str = "Redis";
/// For a source that cannot be followed.
pub(super) const IMPORT_INSTEAD: &str = "or stop the writers and use `lockgate cache import`";

/// These change a stream, but Redis sends no invalidation for them.
const GROUP_COMMANDS: [&str; 7] = ["xack", "xackdel", "xautoclaim", "xclaim", "xgroup", "xreadgroup", "xsetid"];

/// These can change any key without an invalidation, or hide a call that did.
const UNTRACKED_COMMANDS: [&str; 2] = ["swapdb", "config|resetstat"];

/// The fields of one primary.
#[derive(Clone, Default)]
struct Node(BTreeMap<String, String>);

/// Of at least one primary, ordered by run id.
#[derive(Clone)]
pub(super) struct Info(Vec<Node>);

/// A product's name and version.
pub(super) struct Release<'a> {
    pub(super) product: &'static str,
    pub(super) version: &'a str,
}

impl Release<'_> {
    pub(super) fn is_after(&self, major_and_minor: [u32; 2]) -> bool {
        self.version.split('.').take(2).map(|part| part.parse::<u32>().unwrap_or(0)).gt(major_and_minor)
    }
}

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
    fn since(self, earlier: Self) -> Option<u64> {
        let exact = self.writes.checked_sub(earlier.writes).filter(|_| self.saved_at == earlier.saved_at);
        let certain = self.writes.saturating_sub(if earlier.is_saving { earlier.writes } else { 0 });
        exact.or((certain > 0).then_some(certain))
    }
}

/// A number in a list such as `keys=3,expires=0`.
fn part(list: &str, name: &str) -> u64 {
    list.split(',').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('=')?.parse().ok()).unwrap_or(0)
}

impl Node {
    fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    fn number(&self, name: &str) -> u64 {
        self.text(name).parse().unwrap_or(0)
    }

    fn commands(&self) -> impl Iterator<Item = (&str, u64)> {
        let all = self.0.iter().filter_map(|(name, list)| Some((name.strip_prefix("cmdstat_")?, part(list, "calls"))));
        all.filter(|(_, calls)| *calls > 0)
    }

    fn calls(&self, commands: &[&str]) -> u64 {
        let is_listed = |name: &str| name.split('|').next().is_some_and(|name| commands.contains(&name));
        self.commands().filter(|(name, _)| is_listed(name)).fold(0, |sum, (_, calls)| sum.wrapping_add(calls))
    }
}

fn sums<K: Ord>(counts: impl Iterator<Item = (K, u64)>) -> BTreeMap<K, u64> {
    let mut sums = BTreeMap::<K, u64>::new();
    for (key, count) in counts {
        let sum = sums.entry(key).or_default();
        *sum = sum.saturating_add(count);
    }
    sums
}

impl Info {
    /// Also confirms that the primaries still have all keys.
    pub(super) async fn read(source: &mut Redis) -> Result<Self, Fault> {
        let general = source.broadcast(command("INFO")).await?;
        let statistics = source.broadcast(command("INFO commandstats")).await?;
        source.confirm_topology().await?;
        Self::parse(source, &[general, statistics])
    }

    /// Each section has the replies of all primaries.
    pub(super) fn parse(source: &Redis, sections: &[Vec<Reply>]) -> Result<Self, Fault> {
        let mut nodes = vec![Node::default(); source.primaries.len()];
        for (at, reply) in sections.iter().flat_map(|replies| replies.iter().enumerate()) {
            let Reply::Text(text) = reply else { return Err(source.primaries[at].unexpected(reply)) };
            let text = String::from_utf8_lossy(text);
            let fields = text.lines().filter_map(|line| line.split_once(':'));
            nodes[at].0.extend(fields.map(|(name, value)| (name.into(), value.into())));
        }
        if nodes.iter().any(|node| node.number("loading") == 1) {
            return Err(source.failure("it is still loading its data; try again later"));
        }
        // A Lockgate source then leaves out its databases.
        if nodes
            .iter()
            .any(|node| !node.text("lockgate_version").is_empty() && node.text("lockgate_missing_partitions") != "0")
        {
            return Err(source.failure("its cache does not respond, or the user may not view it"));
        }
        nodes.sort_by(|one, other| one.text("run_id").cmp(other.text("run_id")));
        Ok(Self(nodes))
    }

    /// A field of each primary.
    pub(super) fn texts(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.0.iter().map(move |node| node.text(name))
    }

    /// Valkey reports a fixed `redis_version`, for old clients.
    pub(super) fn releases(&self) -> impl Iterator<Item = Release<'_>> {
        self.0.iter().map(|node| match node.text("valkey_version") {
            "" => Release { product: "Redis", version: node.text("redis_version") },
            version => Release { product: "Valkey", version },
        })
    }

    /// Those of all primaries, separated by commas. Each changes with every start of its process.
    pub(super) fn run_id(&self) -> String {
        Vec::from_iter(self.texts("run_id")).join(",")
    }

    /// How much a counter has grown on all primaries together.
    pub(super) fn growth(&self, earlier: &Self, name: &str) -> u64 {
        let each = self.0.iter().zip(&earlier.0).map(|(new, old)| new.number(name).saturating_sub(old.number(name)));
        each.fold(0, u64::saturating_add)
    }

    pub(super) fn write_counters(&self) -> impl Iterator<Item = WriteCounter> {
        self.0.iter().map(|node| WriteCounter {
            saved_at: node.number("rdb_last_save_time"),
            writes: node.number("rdb_changes_since_last_save"),
            is_saving: node.number("rdb_bgsave_in_progress") == 1,
        })
    }

    /// [`WriteCounter::since`] for all primaries together.
    pub(super) fn writes_since(&self, earlier: &[WriteCounter]) -> Option<u64> {
        let each = Vec::from_iter(self.write_counters().zip(earlier).map(|(new, old)| new.since(*old)));
        let certain = each.iter().flatten().copied().fold(0, u64::saturating_add);
        (certain > 0 || !each.contains(&None)).then_some(certain)
    }

    /// The commands that have been called, and how often.
    pub(super) fn commands(&self) -> impl Iterator<Item = (&str, u64)> {
        sums(self.0.iter().flat_map(Node::commands)).into_iter()
    }

    pub(super) fn may_have_changed_groups(&self, earlier: &Self) -> bool {
        self.0.iter().zip(&earlier.0).any(|(new, old)| new.calls(&GROUP_COMMANDS) != old.calls(&GROUP_COMMANDS))
    }

    /// Also reveals a slot migration that was aborted, and so left the slot map as it was.
    pub(super) fn has_moved_keys(&self, earlier: &Self) -> bool {
        self.0.iter().zip(&earlier.0).any(|(new, old)| new.calls(&["restore-asking"]) > old.calls(&["restore-asking"]))
    }

    pub(super) fn may_have_changed_any_key(&self, earlier: &Self) -> bool {
        let commands = UNTRACKED_COMMANDS.map(|name| format!("cmdstat_{name}"));
        self.0.iter().zip(&earlier.0).any(|(new, old)| {
            // Reading `earlier` has itself added a call of INFO.
            commands.iter().any(|name| new.text(name) != old.text(name)) || new.calls(&["info"]) <= old.calls(&["info"])
        })
    }

    /// A count for each database that has keys.
    pub(super) fn keyspace(&self, count: &str) -> BTreeMap<u32, u64> {
        let fields = self.0.iter().flat_map(|node| &node.0);
        sums(fields.filter_map(|(name, list)| Some((name.strip_prefix("db")?.parse().ok()?, part(list, count)))))
    }

    /// The selected databases that have keys, and that a cache can hold.
    pub(super) fn databases(&self, selection: &Selection) -> Vec<u32> {
        let all = self.keyspace("keys").into_keys();
        all.filter(|database| *database < DATABASES && selection.has_database(*database)).collect()
    }

    pub(super) fn has_other_databases(&self, selection: &Selection) -> bool {
        self.keyspace("keys").into_keys().any(|database| !selection.has_database(database))
    }

    pub(super) fn has_replica(&self) -> bool {
        self.texts("role").any(|role| role == "slave")
    }

    /// Fails for a server that cannot be a source.
    pub(super) fn check_role(&self) -> Result<(), Finding> {
        let (problem, remedy) = if self.has_replica() {
            ("it is a replica, which may lack the last writes", "give the address of the primary".into())
        } else if self.0.iter().any(|node| node.text("run_id").is_empty() || node.calls(&["info"]) == 0) {
            ("its INFO lacks the run_id or the command statistics", format!("bypass any proxy, {IMPORT_INSTEAD}"))
        } else {
            return Ok(());
        };
        Err(Finding::error(SOURCE, problem, remedy))
    }

    /// The data that a copy loses without skipping a key, by database. With a pattern, it may lie outside the selection.
    pub(super) fn losses(&self, selection: &Selection) -> Vec<(u32, Finding)> {
        let finding = if selection.pattern.is_some() { Finding::warning } else { Finding::error };
        let [in_redis, in_valkey] = ["subexpiry", "keys_with_volatile_items"].map(|count| self.keyspace(count));
        let selected = self.keyspace("keys").into_iter().filter(|(database, _)| selection.has_database(*database));
        let losses = selected.filter_map(|(database, keys)| {
            let expiring = in_redis[&database].max(in_valkey[&database]);
            let (problem, remedy) = if database >= DATABASES {
                let keys = display::count(keys, "key");
                let problem = format!("it has {keys}, but a cache has only the databases 0 to {}", DATABASES - 1);
                (problem, "move the keys to a lower database, or copy to a new cache with one database in the URL")
            } else if expiring > 0 {
                let problem =
                    format!("hash fields have TTLs in {}, and would never expire", display::count(expiring, "key"));
                (problem, "store those fields as keys, or remove their TTLs with HPERSIST")
            } else {
                return None;
            };
            Some((database, finding(format!("database {database}"), problem, remedy)))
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
        let info = Info(vec![Node(lists.map(|(name, list)| (name.into(), list.into())).into())]);
        let losses = |database| info.losses(&Selection { database, pattern: None });
        assert!(
            matches!(&losses(None)[..], [(_, one)] if one.subject == "database 1" && one.problem.contains("2 keys"))
        );
        assert_eq!(losses(Some(0)), []);
    }
}
