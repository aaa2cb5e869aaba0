//! `migrate check`: lists what a Redis deployment uses and Lockgate lacks. It changes neither side.

use lockgate_wire::cache::MAX_ITEM_BYTES;
use lockgate_wire::display;

use super::info::{Info, Release, SOURCE};
use super::job::{Halt, Job, find_cache};
use super::keys::SourceScan;
use super::losses::Losses;
use super::progress::Progress;
use super::session::{check_eviction, check_unused};
use super::sizes::Sizes;
use super::store::{Store, companion_name};
use super::tracker::Tracker;
use crate::DEFAULT_ITEM_BYTES;
use crate::Finding;
use crate::fault::{Fault, Kind};
use crate::login::Login;
use crate::redis::client::{Redis, Reply, command, field};

/// The version of Redis whose commands Lockgate has.
const COMPATIBLE_VERSION: [u32; 2] = [7, 2];
/// Replication, and this check itself.
const IGNORED_COMMANDS: [&str; 5] = ["acl|users", "module|list", "psync", "replconf", "sync"];
/// Resharding, and the clients that follow it.
const CLUSTER_COMMANDS: [&str; 3] = ["asking", "migrate", "restore-asking"];
/// Tools call these, rather than applications.
const ADMINISTRATIVE_COMMANDS: &str = "acl bgrewriteaof bgsave client cluster command config debug failover lastsave \
    latency lolwut memory module monitor object replicaof save shutdown slaveof slowlog";

pub(super) async fn run(job: &Job<'_>) -> Result<Progress, Halt> {
    let mut source = job.source().await?;
    let info = Info::read(&mut source).await?;
    let findings = Losses::find(&mut source, &info, &job.selection).await?.findings(&info, &job.selection);
    let mut check = Check { job, source, findings };
    check.commands(&info);
    if let Err(finding) = info.check_role() {
        return Ok(Progress { findings: [vec![finding], check.findings].concat(), ..Progress::default() });
    }
    match Tracker::start(job, &info).await {
        Ok(tracker) => tracker.barrier().await?,
        Err(Halt::Refused(finding)) => check.findings.push(finding),
        Err(failed) => return Err(failed),
    }
    check.settings(&info).await?;
    check.modules_and_users().await?;

    let mut sizes = Sizes { max_item_bytes: DEFAULT_ITEM_BYTES, ..Sizes::default() };
    let capacity = check.target(&info, &mut sizes).await.unwrap_or_else(|failure| {
        let reason = failure.to_string().lines().next().unwrap_or_default().to_owned();
        check.warn(job.cache_subject(), format!("it was not checked: {reason}"), "check --server and the credentials");
        None
    });
    let mut scan = SourceScan::new(info.databases(&job.selection), &job.selection);
    while let Some((database, names)) = scan.next(&mut check.source).await? {
        sizes.add(&mut check.source, database, &names).await?;
    }
    if let Some(capacity) = capacity.filter(|capacity| *capacity < sizes.bytes) {
        let [needed, capacity] = [sizes.bytes, capacity].map(|bytes| display::bytes(bytes as f64));
        let problem = format!("it holds {capacity}, but the keys need about {needed}");
        let remedy = "raise its max_bytes, the brokers' memory or their cache.max_memory_bytes";
        check.findings.push(Finding::error(job.cache_subject(), problem, remedy));
    }
    check.findings.extend(sizes.errors.findings());
    Ok(Progress { keys: sizes.keys, bytes: sizes.bytes, findings: check.findings, ..Progress::default() })
}

struct Check<'a> {
    job: &'a Job<'a>,
    source: Redis,
    findings: Vec<Finding>,
}

impl Check<'_> {
    fn warn(&mut self, subject: impl Into<String>, problem: impl Into<String>, remedy: impl Into<String>) {
        let warning = Finding::warning(subject, problem, remedy);
        // The primaries of a cluster are mostly alike.
        if !self.findings.contains(&warning) {
            self.findings.push(warning);
        }
    }

    fn commands(&mut self, info: &Info) {
        if let Some(Release { product, version }) = info.releases().find(|release| release.is_after(COMPATIBLE_VERSION))
        {
            let [major, minor] = COMPATIBLE_VERSION;
            let problem = format!("it is {product} {version}, and Lockgate has the commands of Redis {major}.{minor}");
            self.warn(SOURCE, problem, "test the applications: statistics do not show which options they use");
        }
        let is_cluster = info.texts("cluster_enabled").any(|flag| flag == "1");
        for (name, calls) in info.commands() {
            if lockgate_resp::supports(name)
                || IGNORED_COMMANDS.contains(&name)
                || (is_cluster && CLUSTER_COMMANDS.contains(&name))
            {
                continue;
            }
            let subject = format!("command {}", name.replace('|', " ").to_uppercase());
            let problem = format!("Lockgate lacks it, and Redis has counted {}", display::count(calls, "call"));
            if ADMINISTRATIVE_COMMANDS.split(' ').any(|known| name.split('|').next() == Some(known)) {
                self.warn(subject, problem, "check that only administrative tools call it");
            } else {
                self.findings.push(Finding::error(subject, problem, "change the applications that still call it"));
            }
        }
    }

    /// The items of all primaries' replies. Managed services forbid many such commands.
    async fn list(&mut self, words: &'static str, subject: &str) -> Result<Vec<Reply>, Fault> {
        let mut all = Vec::new();
        for reply in self.source.broadcast(command(words)).await? {
            match reply {
                Reply::Array(items) => all.extend(items),
                Reply::Error(_, text) => {
                    self.warn(subject, format!("not checked: {text}"), format!("allow {words}, or check by hand"));
                }
                reply => return Err(self.source.unexpected(&reply)),
            }
        }
        Ok(all)
    }

    async fn settings(&mut self, info: &Info) -> Result<(), Fault> {
        let alter = format!("after the migration: lockgate topic alter {} --set", self.job.options.cache);
        for policy in info.texts("maxmemory_policy").filter(|policy| !matches!(*policy, "" | "noeviction")) {
            let problem = match policy {
                "allkeys-lru" => "it is allkeys-lru, and is not copied".into(),
                _ => {
                    format!("it is {policy}, but a full cache rejects writes or evicts by LRU, even keys without a TTL")
                }
            };
            self.warn("setting maxmemory-policy", problem, format!("for eviction, {alter} eviction=evict_lru"));
        }
        let subject = "setting notify-keyspace-events";
        let setting = self.list("CONFIG GET notify-keyspace-events", subject).await?;
        for flags in setting.iter().skip(1).step_by(2).filter_map(Reply::text).filter(|flags| !flags.is_empty()) {
            let flags = String::from_utf8_lossy(&flags);
            let misses = if flags.contains('m') { "; Lockgate has no key-miss events" } else { "" };
            let remedy = format!("{alter} 'notify_keyspace_events={}'", flags.replace('m', ""));
            self.warn(subject, format!("it is {flags}, and is not copied{misses}"), remedy);
        }
        Ok(())
    }

    async fn modules_and_users(&mut self) -> Result<(), Fault> {
        let modules = self.list("MODULE LIST", "modules").await?;
        for name in modules.iter().filter_map(|module| field(module.list(), "name", Reply::text)) {
            let subject = format!("module {}", String::from_utf8_lossy(&name));
            self.warn(
                subject,
                "Lockgate has no modules",
                "replace any of its commands and keys that this report lists",
            );
        }
        let users = self.list("ACL USERS", "users").await?;
        for name in users.iter().filter_map(Reply::text).filter(|name| name != "default") {
            let problem = "it is not copied, and grants apply to a whole cache instead of keys or commands";
            self.warn(
                format!("user {}", String::from_utf8_lossy(&name)),
                problem,
                "create it with `lockgate user create`",
            );
        }
        Ok(())
    }

    /// Returns the capacity of the cache, if it exists.
    async fn target(&mut self, info: &Info, sizes: &mut Sizes) -> Result<Option<u64>, Fault> {
        let (job, link) = (self.job, self.job.link().await?);
        let login = link.bounded(Login::read(&link.client)).await?;
        for name in [job.options.cache.clone(), companion_name(&job.options.cache)] {
            match login.check_cache(&link.client, &name).await {
                Err(fault) if fault.kind == Kind::Lasting => self.findings.push(fault.finding(format!("cache {name}"))),
                result => result?,
            }
        }
        let Some(cache) = find_cache(&link, &job.options.cache).await? else {
            let remedy = format!("run `lockgate topic create {} --kind cache`, and check again", job.options.cache);
            self.warn(job.cache_subject(), "it does not exist yet, so its capacity is unknown", remedy);
            return Ok(None);
        };
        sizes.max_item_bytes = MAX_ITEM_BYTES.min(cache.topic().max_batch_bytes as usize);
        let totals = link.totals(&cache).await?;
        let usable = match Store::find(job).await? {
            Some((_, state)) => state.check_source(job, &info.run_id()),
            None => check_unused(job, &totals, link.was_written(&cache).await?),
        };
        self.findings.extend(usable.err().into_iter().chain(check_eviction(job, &totals).err()));
        if totals.len() > 1 && info.commands().any(|(name, _)| name == "exec" || name.starts_with("eval")) {
            let problem = format!("it has {} partitions, which transactions and scripts cannot span", totals.len());
            self.warn(job.cache_subject(), problem, "use one partition, or hash tags");
        }
        let limits = totals.iter().flat_map(|partition| &partition.usage).map(|usage| usage.max_bytes);
        Ok(limits.reduce(u64::saturating_add))
    }
}
