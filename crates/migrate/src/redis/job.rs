//! What a Redis migration copies, from where and to where, and why it can stop.

use std::hash::{BuildHasher, RandomState};

use bytes::Bytes;
use lockgate_client::{Cache, ClientError};
use lockgate_wire::cache::split_database;
use lockgate_wire::display;
use lockgate_wire::glob;
use serde::{Deserialize, Serialize};

use super::Options;
use crate::Finding;
use crate::Host;
use crate::fault::Fault;
use crate::link::Link;
use crate::redis::client::Redis;
use crate::redis::client::RedisUrl;

/// Why a command has ended early.
pub(super) enum Halt {
    /// Continuing would be unsafe or pointless.
    Refused(Finding),
    Failed(Fault),
}

impl From<Finding> for Halt {
    fn from(finding: Finding) -> Self {
        Self::Refused(finding)
    }
}

impl From<Fault> for Halt {
    fn from(failure: Fault) -> Self {
        Self::Failed(failure)
    }
}

impl From<ClientError> for Halt {
    fn from(error: ClientError) -> Self {
        Self::Failed(error.into())
    }
}

/// The keys to migrate.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Selection {
    pub(super) database: Option<u32>,
    pub(super) pattern: Option<Vec<u8>>,
}

impl Selection {
    pub(super) fn has_database(&self, database: u32) -> bool {
        self.database.is_none_or(|only| only == database)
    }

    pub(super) fn has_name(&self, name: &[u8]) -> bool {
        let mut budget = usize::MAX;
        self.pattern.as_ref().is_none_or(|pattern| glob::matches(pattern, name, &mut budget) == Some(true))
    }

    /// For a key with its database's prefix.
    pub(super) fn has_stored(&self, key: &[u8]) -> bool {
        let (database, name) = split_database(key);
        self.has_database(database) && self.has_name(name)
    }

    /// Whether it certainly has every key of `other`.
    pub(super) fn covers(&self, other: &Self) -> bool {
        (self.database.is_none() || self.database == other.database)
            && (self.pattern.is_none() || self.pattern == other.pattern)
    }

    pub(super) fn glob(&self) -> Bytes {
        self.pattern.clone().map_or(Bytes::from("*"), Bytes::from)
    }

    pub(super) fn describe(&self) -> String {
        let databases = self.database.map_or("all databases".into(), |only| format!("database {only}"));
        format!("the keys {} of {databases}", display::quoted(self.glob()))
    }
}

pub(super) struct Job<'a> {
    pub(super) host: &'a dyn Host,
    pub(super) options: &'a Options,
    pub(super) selection: Selection,
    /// Distinguishes this process from other copiers.
    pub(super) id: u64,
    /// It is `copy --follow`, which shows findings as they appear.
    pub(super) follows: bool,
    url: RedisUrl,
}

impl<'a> Job<'a> {
    pub(super) fn new(options: &'a Options, host: &'a dyn Host, follows: bool) -> Result<Self, Fault> {
        let mut url = RedisUrl::parse(&options.source.url).map_err(Fault::usage)?;
        // As for the other sources, `USER@HOST` names a user if the environment has the password.
        if options.source.password.is_some() && url.has_bare_login {
            url.login.user = url.login.password.take();
        }
        url.login.password = url
            .login
            .password
            .take()
            .or_else(|| options.source.password.clone())
            .or_else(crate::redis::import::password);
        if url.uses_tls {
            // An unreadable file must not look like an outage, which is retried.
            options.source.tls.to_rustls()?;
        }
        let pattern = options.pattern.clone().filter(|pattern| pattern != b"*");
        let selection = Selection { database: url.database, pattern };
        Ok(Self { host, follows, options, selection, id: RandomState::new().hash_one(std::process::id()), url })
    }

    pub(super) async fn source(&self) -> Result<Redis, Fault> {
        Redis::connect(&self.url, &self.options.source).await
    }

    pub(super) async fn link(&self) -> Result<Link, Fault> {
        let client = self.host.connect().await?;
        Ok(Link::new(client, self.options.source.timeout))
    }

    /// The subject of findings about the target.
    pub(super) fn cache_subject(&self) -> String {
        format!("cache {}", self.options.cache)
    }

    pub(super) fn not_copied(&self) -> Finding {
        let remedy = "run `lockgate migrate copy` first, or check --cache";
        Finding::error(self.cache_subject(), "no migration to it has started", remedy)
    }
}

pub(super) async fn find_cache(link: &Link, name: &str) -> Result<Option<Cache>, ClientError> {
    match link.bounded(link.client.cache(name)).await {
        Err(ClientError::NotFound(_)) => Ok(None),
        found => found.map(Some),
    }
}
