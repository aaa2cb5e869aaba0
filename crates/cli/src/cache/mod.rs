//! `lockgate cache`: the keys of a cache topic.

mod export;
pub(crate) mod import;
mod view;

use std::ffi::OsString;
use std::io::{self, Read};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::time::Duration;

use clap::builder::TypedValueParser;
use clap::{Args, Subcommand};
use lockgate_client::proto::ValueType;
use lockgate_client::{Cache, CacheChange, CacheValue, ClientError, Condition, ElementCursor, KeyCursor, PutOptions};
use lockgate_command::connect::connect;
use lockgate_command::{Failure, Global, escape, output, units};
use lockgate_wire::cache::{MAX_ITEM_BYTES, MAX_SCAN_KEYS};
use lockgate_wire::{Error, ErrorKind};
use serde_json::json;

pub(crate) use self::view::with as with_bytes;
use crate::partial::require_complete;

const PAGE_ELEMENTS: u32 = 1000;

#[derive(Debug, Subcommand)]
pub(crate) enum CacheCommand {
    /// Store a value
    Put {
        #[command(flatten)]
        target: Target,
        /// The value; defaults to all of standard input, unchanged
        #[arg(allow_negative_numbers = true)]
        value: Option<OsString>,
        /// Time to live; defaults to the topic's ttl_ms
        #[arg(long, value_name = "D", value_parser = ttl())]
        ttl: Option<Duration>,
        /// Fail if the key exists
        #[arg(long, conflicts_with = "if_version")]
        if_absent: bool,
        /// Fail unless the key has this version
        #[arg(long, value_name = "N")]
        if_version: Option<u64>,
    },
    /// Print values, each followed by a newline, and collections with one entry per line; exits with 1 if a key is missing
    Get {
        /// Cache topic
        topic: String,
        /// Keys
        #[arg(required = true, value_name = "KEY")]
        keys: Vec<OsString>,
    },
    /// Delete a key
    #[command(visible_alias = "delete")]
    Del {
        #[command(flatten)]
        target: Target,
        /// Fail unless the key has this version
        #[arg(long, value_name = "N")]
        if_version: Option<u64>,
    },
    /// Add to an integer and print the sum; a missing key counts as 0
    Incr {
        #[command(flatten)]
        target: Target,
        /// The amount, which may be negative
        #[arg(long, value_name = "N", default_value_t = 1, allow_negative_numbers = true)]
        by: i64,
        /// Time to live, if this creates the key
        #[arg(long, value_name = "D", value_parser = ttl())]
        ttl: Option<Duration>,
    },
    /// Change a key's time to live; exits with 1 if it is missing
    Touch {
        #[command(flatten)]
        target: Target,
        /// The new time to live
        #[arg(long, value_name = "D", value_parser = ttl(), required_unless_present = "persist")]
        ttl: Option<Duration>,
        /// Remove the time to live
        #[arg(long, conflicts_with = "ttl")]
        persist: bool,
    },
    /// List keys, in no particular order
    Keys {
        #[command(flatten)]
        selection: Selection,
        /// Print each key's type, size, number of elements and TTL before it, separated by tabs
        #[arg(long)]
        long: bool,
    },
    /// Copy keys from a Redis server, with their TTLs
    Import(import::Import),
    /// Copy keys to a Redis server, with their TTLs; stop the clients of both first
    Export(export::Export),
    /// Show the keys and bytes of each partition
    Stats {
        /// Cache topic
        topic: String,
    },
    /// Print changes as they happen
    Watch {
        #[command(flatten)]
        selection: Selection,
        /// Stop after this many changes
        #[arg(long, value_name = "N")]
        max: Option<u64>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Target {
    /// Cache topic
    topic: String,
    /// Key
    key: OsString,
}

#[derive(Debug, Args)]
pub(crate) struct Selection {
    /// Cache topic
    topic: String,
    /// Only keys that start with this
    #[arg(long, value_name = "P")]
    prefix: Option<OsString>,
}

fn ttl() -> impl TypedValueParser<Value = Duration> {
    units::duration(1..=100 * units::MAX_SECONDS * 1_000)
}

async fn open(global: &Global, topic: &str) -> Result<Cache, Failure> {
    Ok(connect(global).await?.cache(topic).await?)
}

pub(crate) async fn run(command: CacheCommand, global: &Global) -> Result<(), Failure> {
    let condition = |version: Option<u64>| version.map_or(Condition::Always, Condition::IfVersion);
    let versioned = |verb: &str, key: &OsString, version: u64| {
        let text = || format!("{verb} key {}, version {version}", escape::quoted(key.as_bytes()));
        output::confirm(global, text, || json!({ "version": version }))
    };
    match command {
        CacheCommand::Put { target: Target { topic, key }, value, ttl, if_absent, if_version } => {
            let value = value.map_or_else(read_value, |value| Ok(value.into_vec()))?;
            let options =
                PutOptions { ttl, condition: if if_absent { Condition::IfAbsent } else { condition(if_version) } };
            versioned("stored", &key, open(global, &topic).await?.put_with(key.as_bytes(), value, options).await?)
        }
        CacheCommand::Get { topic, keys } => get(&open(global, &topic).await?, &keys, global).await,
        CacheCommand::Del { target: Target { topic, key }, if_version } => {
            let existed = open(global, &topic).await?.delete_if(key.as_bytes(), condition(if_version)).await?;
            let text = || {
                format!("{} key {}", if existed { "deleted" } else { "there is no" }, escape::quoted(key.as_bytes()))
            };
            output::confirm(global, text, || json!({ "existed": existed }))
        }
        CacheCommand::Incr { target: Target { topic, key }, by, ttl } => {
            let (value, version) = open(global, &topic).await?.incr(key.as_bytes(), by, ttl).await?;
            output::print(global, || value.to_string(), || json!({ "value": value, "version": version }))
        }
        CacheCommand::Touch { target: Target { topic, key }, ttl, persist: _ } => {
            let version = open(global, &topic).await?.touch(key.as_bytes(), ttl).await?;
            versioned("touched", &key, version.ok_or_else(|| not_found(&key))?)
        }
        CacheCommand::Import(arguments) => import::run(arguments, global).await,
        CacheCommand::Export(arguments) => export::run(arguments, global).await,
        CacheCommand::Keys { selection: Selection { topic, prefix }, long } => {
            let (cache, prefix, mut next) =
                (open(global, &topic).await?, prefix.unwrap_or_default(), Some(KeyCursor::default()));
            let unavailable = cache.available_stats().await?.unavailable;
            while let Some(from) = next {
                let page = cache.keys_except(prefix.as_bytes(), from, MAX_SCAN_KEYS, &unavailable).await?;
                page.keys.iter().try_for_each(|key| view::key(global, key, long))?;
                next = page.next;
            }
            require_complete("partition", &unavailable)
        }
        CacheCommand::Stats { topic } => view::stats(global, &open(global, &topic).await?.available_stats().await?),
        CacheCommand::Watch { selection, max } => watch(selection, max.unwrap_or(u64::MAX), global).await,
    }
}

fn read_value() -> Result<Vec<u8>, Failure> {
    let mut value = Vec::new();
    let read = io::stdin().take(MAX_ITEM_BYTES as u64 + 1).read_to_end(&mut value);
    if read.map_err(Failure::io("reading the value from standard input"))? > MAX_ITEM_BYTES {
        return Err(Failure::Usage(format!(
            "the value exceeds {MAX_ITEM_BYTES} bytes, the most that any cache stores"
        )));
    }
    Ok(value)
}

fn not_found(key: &OsString) -> Failure {
    let message = format!("key {} does not exist", escape::quoted(key.as_bytes()));
    ClientError::Refused(Error::new(ErrorKind::KeyNotFound, message)).into()
}

async fn get(cache: &Cache, keys: &[OsString], global: &Global) -> Result<(), Failure> {
    let mut missing = None;
    for (key, entry) in keys.iter().zip(cache.inspect(keys.iter().map(|key| key.as_bytes())).await?) {
        match entry {
            Some(entry) if entry.value_type == ValueType::String => view::entry(global, key.as_bytes(), &entry)?,
            Some(entry) => get_collection(cache, key.as_bytes(), &entry, global).await?,
            None => missing = missing.or(Some(key)),
        }
    }
    missing.map_or(Ok(()), |key| Err(not_found(key)))
}

async fn get_collection(cache: &Cache, key: &[u8], about: &CacheValue, global: &Global) -> Result<(), Failure> {
    let mut next = Some(ElementCursor::default());
    while let Some(from) = next {
        let page = cache.elements(key, about.value_type, from, PAGE_ELEMENTS).await?;
        page.elements.iter().try_for_each(|element| view::element(global, key, about, element))?;
        next = page.next;
    }
    Ok(())
}

async fn watch(Selection { topic, prefix }: Selection, mut left: u64, global: &Global) -> Result<(), Failure> {
    let cache = open(global, &topic).await?;
    let mut watcher = cache.watch(prefix.unwrap_or_default().as_bytes()).await?;
    output::note(global, format_args!("watching {}", cache.topic().name));
    let changes = async {
        while left > 0 {
            match watcher.next().await {
                Err(error @ ClientError::Unavailable { .. }) => output::note(global, format_args!("retrying: {error}")),
                Err(error) => return Err(error.into()),
                Ok(change) => {
                    left -= u64::from(matches!(change, CacheChange::Event { .. }));
                    view::change(global, &change)?;
                }
            }
        }
        Ok(())
    };
    tokio::select! {
        result = changes => result,
        () = output::closed() => Ok(()),
    }
}
