//! What a Redis migration copies, from where and to where, and why it can stop.

use std::hash::{BuildHasher, RandomState};
use std::os::unix::ffi::OsStringExt;

use bytes::Bytes;
use lockgate_client::{Cache, ClientError};
use lockgate_migrate::Finding;
use lockgate_wire::glob;
use serde::{Deserialize, Serialize};

use crate::args::Global;
use crate::cache::import::link::Link;
use crate::cache::import::source::Source;
use crate::cache::import::url::RedisUrl;
use crate::connect::connect;
use crate::escape;
use crate::failure::Failure;
use crate::migrate::args::{Options, password};

/// Why a command has ended early.
pub(super) enum Halt {
    /// Continuing would be unsafe or pointless.
    Refused(Finding),
    Failed(Failure),
}

impl From<Finding> for Halt {
    fn from(finding: Finding) -> Self {
        Self::Refused(finding)
    }
}

impl From<Failure> for Halt {
    fn from(failure: Failure) -> Self {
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

    pub(super) fn glob(&self) -> Bytes {
        self.pattern.clone().map_or(Bytes::from("*"), Bytes::from)
    }

    pub(super) fn describe(&self) -> String {
        let databases = self.database.map_or("all databases".into(), |only| format!("database {only}"));
        format!("the keys {} of {databases}", escape::quoted(self.glob()))
    }
}

pub(super) struct Job<'a> {
    pub(super) global: &'a Global,
    pub(super) options: &'a Options,
    pub(super) selection: Selection,
    /// Distinguishes this process from other copiers.
    pub(super) id: u64,
    url: RedisUrl,
}

impl<'a> Job<'a> {
    pub(super) fn new(options: &'a Options, global: &'a Global) -> Result<Self, Failure> {
        let mut url = RedisUrl::parse(&options.from).map_err(Failure::Usage)?;
        // As for the other sources, `USER@HOST` names a user if the environment has the password.
        if password().is_some() && url.has_bare_login {
            url.user = url.password.take();
        }
        url.password = url.password.take().or_else(password).or_else(crate::cache::import::password);
        if url.uses_tls {
            // An unreadable file must not look like an outage, which is retried.
            options.tls().to_rustls()?;
        }
        let pattern = options.pattern.clone().map(OsStringExt::into_vec).filter(|pattern| pattern != b"*");
        let selection = Selection { database: url.database, pattern };
        Ok(Self { global, options, selection, id: RandomState::new().hash_one(std::process::id()), url })
    }

    pub(super) async fn source(&self) -> Result<Source, Failure> {
        Source::connect(&self.url, &self.options.tls(), self.options.timeout).await
    }

    pub(super) async fn link(&self) -> Result<Link, Failure> {
        let client = match self.global.client.get() {
            Some(client) => client.clone(),
            None => connect(self.global).await?,
        };
        Ok(Link::new(client, self.options.timeout))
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
