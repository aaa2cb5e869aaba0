//! `lockgate cache import`: copies the keys of a Redis server to a cache.

pub(crate) mod copy;
pub(crate) mod link;
pub(crate) mod report;
pub(crate) mod source;
pub(crate) mod stream;
pub(crate) mod target;
pub(crate) mod url;
mod watch;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use lockgate_client::proto::TopicKind;
use lockgate_client::{Cache, Client, ClientError, ErrorKind, TlsConfig, TopicSpec};
use lockgate_wire::cache::DATABASES;

use self::copy::Copier;
use self::report::Report;
use self::source::{Reply, Source};
use self::target::Target;
use self::url::RedisUrl;
use crate::args::Global;
use crate::connect::connect;
use crate::failure::{Failure, tolerate};
use crate::{output, units};

/// The variable from which redis-cli takes a password.
const PASSWORD_VARIABLE: &str = "REDISCLI_AUTH";

#[derive(Debug, Args)]
pub(crate) struct Import {
    /// Cache topic, which is created if it is missing
    #[arg(default_value = "cache")]
    topic: String,
    /// The redis:// or rediss:// URL of the source; without a database, all are copied. The password may be in
    /// REDISCLI_AUTH
    #[arg(long, value_name = "URL", env = "LOCKGATE_IMPORT_FROM", hide_env_values = true)]
    from: String,
    /// Trust the CAs in this PEM file for a rediss:// source, instead of the system's
    #[arg(long, value_name = "F")]
    from_ca: Option<PathBuf>,
    /// Only keys that match this glob pattern
    #[arg(long = "match", value_name = "PATTERN")]
    pattern: Option<OsString>,
    /// Overwrite keys that exist in the cache, instead of skipping them
    #[arg(long)]
    replace: bool,
    /// Fail if the source is silent for this long
    #[arg(long, value_name = "D", default_value = "30s", value_parser = units::duration(1..=3_600_000))]
    timeout: Duration,
}

pub(super) async fn run(import: Import, global: &Global) -> Result<(), Failure> {
    let mut url = RedisUrl::parse(&import.from).map_err(Failure::Usage)?;
    if import.from_ca.is_some() && !url.uses_tls {
        return Err(Failure::Usage("--from-ca needs a rediss:// URL".into()));
    }
    url.password = url.password.take().or_else(password);
    let tls = TlsConfig { ca_file: import.from_ca, ..TlsConfig::default() };
    let mut source = Source::connect(&url, &tls, import.timeout).await?;
    let databases = databases(&mut source, url.database).await?;
    let mut target = Target::new(open_or_create(&connect(global).await?, global, &import.topic).await?, import.replace);
    let mut report = Report::new(global);
    if import.pattern.is_none() {
        report.expected = databases.iter().map(|(_, keys)| *keys).sum();
    }
    let pattern = import.pattern.map_or(Bytes::from("*"), |pattern| pattern.into_vec().into());
    for (database, keys) in databases {
        if database >= DATABASES {
            report.skip_database(database, keys.unwrap_or(0))?;
            continue;
        }
        // Some services have only database 0, and no SELECT.
        if database != 0 {
            match source.call(vec!["SELECT".into(), database.to_string().into()]).await? {
                Reply::Text(_) => {}
                Reply::Error(text) if url.database.is_none() && text.contains("out of range") => break,
                reply => return Err(source.unexpected(&reply)),
            }
        }
        let mut copier = Copier { source: &mut source, target: &mut target, report: &mut report, database };
        if let Err(failure) = copier.run(&pattern).await {
            if !global.json {
                output::note(global, format_args!("{}; run the import again to continue", report.totals()));
            }
            return Err(failure);
        }
    }
    report.finish()
}

/// The databases to copy in ascending order, with their numbers of keys if the source tells them.
async fn databases(source: &mut Source, only: Option<u32>) -> Result<Vec<(u32, Option<u64>)>, Failure> {
    let info = match source.call(vec!["INFO".into()]).await? {
        Reply::Text(info) => String::from_utf8_lossy(&info).into_owned(),
        // The user may read keys without being allowed INFO.
        Reply::Error(text) if text.starts_with("NOPERM") || text.starts_with("ERR unknown command") => {
            let all = only.map_or(0..DATABASES, |only| only..only + 1);
            return Ok(all.map(|database| (database, None)).collect());
        }
        reply => return Err(source.unexpected(&reply)),
    };
    let has = |line: &str| info.lines().any(|other| other == line);
    if has("cluster_enabled:1") {
        return Err(source.cluster_failure());
    }
    if has("redis_mode:sentinel") {
        return Err(source.failure("it is a Sentinel; give the address of the Redis server that it monitors"));
    }
    if has("loading:1") {
        return Err(source.failure("it is still loading its data; try again later"));
    }
    let parse = |line: &str| -> Option<(u32, Option<u64>)> {
        let (database, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
        Some((database.parse().ok()?, rest.split(',').next()?.parse().ok()))
    };
    let mut found: Vec<_> = info.lines().filter_map(parse).collect();
    found.retain(|(database, _)| only.is_none_or(|only| only == *database));
    found.sort_unstable();
    Ok(found)
}

/// The password that redis-cli would use.
pub(crate) fn password() -> Option<Vec<u8>> {
    std::env::var_os(PASSWORD_VARIABLE).filter(|password| !password.is_empty()).map(OsString::into_vec)
}

pub(crate) async fn open_or_create(client: &Client, global: &Global, topic: &str) -> Result<Cache, Failure> {
    match client.cache(topic).await {
        Err(ClientError::NotFound(_)) => {}
        found => return Ok(found?),
    }
    let spec = TopicSpec { name: topic.into(), kind: TopicKind::Cache, ..TopicSpec::default() };
    if tolerate(client.admin().create_topic(spec).await, true, ErrorKind::TopicExists)?.is_some() && !global.json {
        output::note(global, format_args!("created cache {topic}"));
    }
    Ok(client.cache(topic).await?)
}
