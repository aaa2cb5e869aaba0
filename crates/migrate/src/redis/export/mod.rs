//! `lockgate cache export`: makes the selected keys of a Redis deployment equal to those of a cache.
//!
//! It keeps no state. A key that equals the cache's is no conflict, so an interrupted export is simply repeated.

mod changes;
mod outbox;
mod stream;
mod writer;

use std::time::{Duration, Instant};

use bytes::Bytes;
use lockgate_client::KeyCursor;
use lockgate_wire::cache::{MAX_SCAN_KEYS, split_database};
use lockgate_wire::display;
use lockgate_wire::proto::CacheKey;
use serde_json::json;

use self::changes::Changes;
use self::outbox::Outbox;
use self::writer::{STAGING_PREFIX, Writer};
use super::Options;
use super::client::{Redis, command};
use super::compare::{Comparison, Difference, Differences, Scope};
use super::import::target::{self, Target};
use super::info::{Info, SOURCE};
use super::job::{Halt, Job};
use super::keys::{KeyErrors, SourceScan, by_database};
use super::store::Store;
use crate::fault::Fault;
use crate::link::Link;
use crate::{Finding, Host, Summary};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// What an export may do to the selected keys that Redis has. If it would have to do more, it changes nothing.
#[derive(Clone, Copy)]
pub struct Conflicts {
    /// Overwrite those that differ from the cache's.
    pub replace: bool,
    /// Delete those that the cache lacks.
    pub delete_extra: bool,
}

#[derive(Default)]
struct Totals {
    keys: u64,
    bytes: u64,
    deleted: u64,
}

impl Totals {
    fn describe(&self) -> String {
        let keys = display::count(self.keys, "key");
        format!("copied {keys} ({}), deleted {}", display::bytes(self.bytes as f64), self.deleted)
    }
}

struct Export<'a> {
    job: &'a Job<'a>,
    conflicts: Conflicts,
    redis: Redis,
    link: Link,
    cache: Target,
    totals: Totals,
}

/// Exports to `options.source`. Without an error in the summary, both sides were compared and are equal.
pub async fn run(options: &Options, conflicts: Conflicts, host: &dyn Host) -> Result<Summary, Fault> {
    let job = Job::new(options, host, false)?;
    let link = job.link().await?;
    let cache = Target::over(link.bounded(link.client.cache(&options.cache)).await?, link.clone());
    let mut export =
        Export { job: &job, conflicts, redis: job.source().await?, link, cache, totals: Totals::default() };
    let findings = match export.run().await {
        Ok(findings) => findings,
        Err(Halt::Refused(finding)) => vec![finding],
        Err(Halt::Failed(fault)) => return Err(fault),
    };
    let state = if findings.iter().any(Finding::is_error) { "failed" } else { "exported" };
    let text = format!("{}: {state}, {}", job.cache_subject(), export.totals.describe());
    let Totals { keys, bytes, deleted } = export.totals;
    let details = json!({ "cache": options.cache, "state": state, "copied": keys, "bytes": bytes, "deleted": deleted });
    Ok(Summary { findings, text, details })
}

/// A cache that is not a whole copy of the selected keys must not overwrite or delete their originals.
async fn check_migration(job: &Job<'_>, conflicts: Conflicts) -> Result<(), Halt> {
    if !conflicts.replace && !conflicts.delete_extra {
        return Ok(());
    }
    let Some((_, state)) = Store::find(job).await? else { return Ok(()) };
    let (problem, remedy) = if state.finished.is_none() {
        let problem = "its migration is not finished, so Redis may have newer data".into();
        (problem, "keep using Redis as it is, or run `lockgate migrate finish` first")
    } else if conflicts.delete_extra && !state.selection.covers(&job.selection) {
        let problem = format!("it is a copy of only {}, so other keys would be lost", state.selection.describe());
        (problem, "use the migration's --match and database")
    } else {
        return Ok(());
    };
    Err(Finding::error(job.cache_subject(), problem, remedy).into())
}

fn is_staging(name: &Bytes) -> bool {
    name.starts_with(STAGING_PREFIX.as_bytes())
}

fn describe(difference: Difference) -> &'static str {
    match difference {
        Difference::Missing => "only Redis has it",
        Difference::Extra => "it is missing from Redis",
        other => other.describe(),
    }
}

impl Export<'_> {
    async fn run(&mut self) -> Result<Vec<Finding>, Halt> {
        check_migration(self.job, self.conflicts).await?;
        let changes = Changes::start(&self.link, &self.cache.cache).await?;
        let conflicts = self.find_conflicts().await?;
        if !conflicts.is_empty() {
            return Ok(conflicts);
        }
        self.delete_stale_keys().await?;
        self.write_keys().await?;
        let mut findings = self.verify().await?;
        if changes.are_evident(&self.link, &self.cache.cache).await? {
            let remedy = "stop its clients, including job workers, and export again with --replace --delete-extra";
            findings.push(Finding::error(self.job.cache_subject(), "it has changed during the export", remedy));
        }
        Ok(findings)
    }

    async fn info(&mut self) -> Result<Info, Halt> {
        let replies = self.redis.broadcast(command("INFO")).await?;
        let info = Info::parse(&self.redis, &[replies])?;
        let (problem, remedy) = if info.has_replica() {
            ("it is a replica".into(), "give the address of the primary")
        } else if let Some(old) = info.releases().find(|release| !release.is_after([6, 1])) {
            (format!("its version is {}, and an export needs 6.2 or later", old.version), "upgrade it")
        } else {
            return Ok(info);
        };
        Err(Finding::error(SOURCE, problem, remedy).into())
    }

    async fn scan_redis(&mut self) -> Result<SourceScan, Halt> {
        Ok(SourceScan::new(self.info().await?.databases(&self.job.selection), &self.job.selection))
    }

    /// The next page of the cache's selected keys, without the temporary ones of an import.
    async fn list_cache(&self, cursor: &mut Option<KeyCursor>) -> Result<Option<Vec<CacheKey>>, Fault> {
        let Some(at) = cursor.take() else { return Ok(None) };
        let mut page = self.link.bounded(self.cache.cache.keys("", at, MAX_SCAN_KEYS)).await?;
        *cursor = page.next;
        page.keys.retain(|one| {
            let is_temporary = one.ttl_ms.is_some() && one.key.starts_with(target::STAGING_PREFIX.as_bytes());
            !is_temporary && self.job.selection.has_stored(&one.key)
        });
        Ok(Some(page.keys))
    }

    async fn compare(&mut self, database: u32, names: &[Bytes], scope: Scope) -> Result<Differences, Fault> {
        Comparison { source: &mut self.redis, target: &self.cache, database }.run(names, scope).await
    }

    async fn find_conflicts(&mut self) -> Result<Vec<Finding>, Halt> {
        let Conflicts { replace, delete_extra } = self.conflicts;
        let scope = if replace { Scope::Outline } else { Scope::Everything };
        let mut errors = KeyErrors::default();
        let mut scan = self.scan_redis().await?;
        while !errors.has_unlisted
            && let Some((database, mut names)) = scan.next(&mut self.redis).await?
        {
            names.retain(|name| !is_staging(name));
            for (name, difference) in self.compare(database, &names, scope).await? {
                let remedy = match difference {
                    Difference::Denied => "allow that, or leave it out with --match",
                    Difference::Missing if delete_extra => continue,
                    Difference::Missing => "if it is stale, add --delete-extra; otherwise leave it out with --match",
                    _ if replace => continue,
                    _ => "add --replace to overwrite it in Redis",
                };
                errors.add(database, &name, describe(difference), remedy);
            }
        }
        Ok(errors.findings())
    }

    /// Deletes the temporary keys of earlier exports, and if that is allowed, the keys that the cache lacks.
    async fn delete_stale_keys(&mut self) -> Result<(), Halt> {
        let mut scan = self.scan_redis().await?;
        while let Some((database, names)) = scan.next(&mut self.redis).await? {
            let (mut stale, names): (Vec<_>, Vec<_>) = names.into_iter().partition(is_staging);
            if self.conflicts.delete_extra {
                let mut extra = self.compare(database, &names, Scope::Outline).await?;
                extra.retain(|_, difference| *difference == Difference::Missing);
                self.totals.deleted += extra.len() as u64;
                stale.extend(extra.into_keys());
            }
            let mut outbox = Outbox::new(&mut self.redis);
            for name in &stale {
                outbox.push("UNLINK", name, []).await?;
            }
            outbox.flush().await?;
        }
        Ok(())
    }

    async fn write_keys(&mut self) -> Result<(), Halt> {
        let has_stream_counters = self.info().await?.releases().all(|release| release.is_after([6, 2]));
        let database_of = |one: &CacheKey| split_database(&one.key).0;
        let mut cursor = Some(KeyCursor::default());
        let mut shown_at = Instant::now();
        while let Some(mut keys) = self.list_cache(&mut cursor).await? {
            keys.sort_by_key(database_of);
            for keys in keys.chunk_by(|one, other| database_of(one) == database_of(other)) {
                self.redis.select(database_of(&keys[0])).await?;
                let outbox = Outbox::new(&mut self.redis);
                let totals = &mut self.totals;
                Writer { outbox, link: &self.link, cache: &self.cache, totals, has_stream_counters }.run(keys).await?;
            }
            if shown_at.elapsed() >= PROGRESS_INTERVAL {
                shown_at = Instant::now();
                self.job.host.note(&self.totals.describe());
            }
        }
        Ok(())
    }

    /// A separate pass, because Redis may evict earlier keys for later ones.
    async fn verify(&mut self) -> Result<Vec<Finding>, Halt> {
        let remedy = "stop the clients of both sides, check Redis's maxmemory, and export again";
        let mut errors = KeyErrors::default();
        let mut cursor = Some(KeyCursor::default());
        while let Some(keys) = self.list_cache(&mut cursor).await? {
            for (database, names) in by_database(keys.iter().map(|one| &one.key)) {
                for (name, difference) in self.compare(database, &names, Scope::Everything).await? {
                    errors.add(database, &name, describe(difference), remedy);
                }
            }
        }
        let mut scan = self.scan_redis().await?;
        while let Some((database, names)) = scan.next(&mut self.redis).await? {
            for (name, difference) in self.compare(database, &names, Scope::Outline).await? {
                errors.add(database, &name, describe(difference), remedy);
            }
        }
        Ok(errors.findings())
    }
}
