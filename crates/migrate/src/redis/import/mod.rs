//! `lockgate cache import`: copies the keys of a Redis server to a cache.

pub(crate) mod copy;
pub(crate) mod report;
pub(crate) mod source;
pub(crate) mod stream;
pub(crate) mod target;
pub(crate) mod url;
mod watch;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use bytes::Bytes;
use lockgate_wire::cache::DATABASES;

use self::copy::Copier;
pub use self::report::{Observer, Skip};
use self::source::{Reply, Source};
use self::target::Target;
use self::url::RedisUrl;
use super::Options;
use crate::fault::Fault;
use crate::link::open_or_create;
use crate::{Endpoint, Host};

/// The variable from which redis-cli takes a password.
const PASSWORD_VARIABLE: &str = "REDISCLI_AUTH";

/// Copies the selected keys once. With `replaces`, it overwrites those that the cache has.
pub async fn run(options: &Options, replaces: bool, host: &dyn Host, report: &mut dyn Observer) -> Result<(), Fault> {
    let Endpoint { url, tls, timeout, .. } = &options.source;
    let mut url = RedisUrl::parse(url).map_err(Fault::usage)?;
    if tls.ca_file.is_some() && !url.uses_tls {
        return Err(Fault::usage("--from-ca needs a rediss:// URL"));
    }
    url.password = url.password.take().or_else(password);
    let mut source = Source::connect(&url, tls, *timeout).await?;
    let databases = databases(&mut source, url.database).await?;
    let mut target = Target::new(open_or_create(&host.connect().await?, host, &options.cache).await?, replaces);
    report.expect(databases.iter().map(|(_, keys)| keys.filter(|_| options.pattern.is_none())).sum());
    let pattern = options.pattern.clone().map_or(Bytes::from("*"), Bytes::from);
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
        Copier { source: &mut source, target: &mut target, report, database }.run(&pattern).await?;
    }
    Ok(())
}

/// The databases to copy in ascending order, with their numbers of keys if the source tells them.
async fn databases(source: &mut Source, only: Option<u32>) -> Result<Vec<(u32, Option<u64>)>, Fault> {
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
