//! `lockgate cache import`: copies the keys of a Redis server to a cache.

pub(crate) mod copy;
pub(crate) mod report;
pub(crate) mod stream;
pub(crate) mod target;
mod watch;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use bytes::Bytes;
use lockgate_wire::cache::DATABASES;

use self::copy::Copier;
pub use self::report::{Observer, Skip};
use self::target::Target;
use super::Options;
use super::info::Info;
use crate::fault::Fault;
use crate::link::open_or_create;
use crate::redis::client::{Redis, RedisUrl, Reply, command};
use crate::{Endpoint, Host};

/// The variable from which redis-cli takes a password.
const PASSWORD_VARIABLE: &str = "REDISCLI_AUTH";

/// Copies the selected keys once. With `replaces`, it overwrites those that the cache has.
pub async fn run(options: &Options, replaces: bool, host: &dyn Host, report: &mut dyn Observer) -> Result<(), Fault> {
    let Endpoint { url, tls, .. } = &options.source;
    let mut url = RedisUrl::parse(url).map_err(Fault::usage)?;
    if tls.ca_file.is_some() && !url.uses_tls {
        return Err(Fault::usage("--from-ca needs a rediss:// URL"));
    }
    url.login.password = url.login.password.take().or_else(password);
    let mut source = Redis::connect(&url, &options.source).await?;
    let databases = databases(&mut source, url.database).await?;
    let mut target = Target::new(open_or_create(&host.connect().await?, host, &options.cache).await?, replaces);
    report.expect(databases.iter().map(|(_, keys)| keys.filter(|_| options.pattern.is_none())).sum());
    let pattern = options.pattern.clone().map_or(Bytes::from("*"), Bytes::from);
    for (database, keys) in databases {
        if database >= DATABASES {
            report.skip_database(database, keys.unwrap_or(0))?;
            continue;
        }
        if keys.is_none() && url.database.is_none() && !source.try_select(database).await? {
            break;
        }
        source.select(database).await?;
        Copier { source: &mut source, target: &mut target, report, database }.run(&pattern).await?;
    }
    source.confirm_topology().await
}

/// The databases to copy in ascending order, with their numbers of keys if the source tells them.
async fn databases(source: &mut Redis, only: Option<u32>) -> Result<Vec<(u32, Option<u64>)>, Fault> {
    let replies = source.broadcast(command("INFO")).await?;
    // The user may read keys without being allowed INFO.
    if replies.iter().any(Reply::is_unavailable) {
        let all = only.map_or(0..DATABASES, |only| only..only + 1);
        return Ok(all.map(|database| (database, None)).collect());
    }
    let all = Info::parse(source, &[replies])?.keyspace("keys").into_iter();
    let selected = all.filter(|(database, _)| only.is_none_or(|only| only == *database));
    Ok(selected.map(|(database, keys)| (database, Some(keys))).collect())
}

/// The password that redis-cli would use.
pub(crate) fn password() -> Option<Vec<u8>> {
    std::env::var_os(PASSWORD_VARIABLE).filter(|password| !password.is_empty()).map(OsString::into_vec)
}
