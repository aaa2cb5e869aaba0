//! Who there is, and what each may do: users and API keys with their grants.
//!
//! Part of the view, so that every shard decides for itself and nobody is asked. It holds no secret, only what one is
//! checked against.

mod credential;
mod grant;
pub(crate) mod stored;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use lockgate_wire::{Error, ErrorKind, WallMs};

use crate::limits::MAX_GRANTS;
pub use credential::{ApiKey, Credential, PasswordHash, ScramVerifier, Verifiers};
pub use grant::{Action, Grant, TopicRights};
/// Whether somebody is a user or an API key; each has names of its own.
pub use lockgate_wire::proto::PrincipalKind;

/// Somebody who can authenticate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Principal {
    /// User or API key.
    pub kind: PrincipalKind,
    /// The name; that of an API key stands in the key.
    pub name: String,
    /// What a secret is checked against.
    pub credential: Credential,
    /// The log index that set the credential: whoever authenticated against an earlier one has to do so again.
    pub credential_version: u64,
    /// What it may do.
    pub grants: BTreeSet<Grant>,
    /// When it was created.
    pub created: WallMs,
}

impl Principal {
    /// What it may do with a topic of this full name, or with all topics of a full pattern.
    pub fn topic_rights(&self, name: &str) -> TopicRights {
        self.grants.iter().fold(TopicRights::NONE, |rights, grant| rights | grant.topic_rights(name))
    }

    /// Whether there are topics with which it may do this.
    pub fn may_on_some_topic(&self, action: Action) -> bool {
        self.grants.iter().any(|grant| grant.is_on_topics(action))
    }

    /// Whether it may do this to the cluster. Who manages it may look at it too.
    pub fn may_on_cluster(&self, action: Action) -> bool {
        let may = |action| self.grants.contains(&Grant::on_cluster(action));
        may(Action::Manage) || may(action)
    }
}

/// `user alice`, `API key billing`.
impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&in_words(self.kind, &self.name))
    }
}

/// Somebody in messages, whether there is one or not.
pub(crate) fn in_words(kind: PrincipalKind, name: &str) -> String {
    match kind {
        PrincipalKind::User => format!("user {}", name.escape_debug()),
        PrincipalKind::ApiKey => format!("API key {}", name.escape_debug()),
    }
}

/// Refuses more grants than somebody may have.
pub fn check_grants(grants: &BTreeSet<Grant>) -> Result<(), Error> {
    if grants.len() <= MAX_GRANTS {
        return Ok(());
    }
    let message = format!("{} grants, at most {MAX_GRANTS} are allowed; use patterns", grants.len());
    Err(Error::new(ErrorKind::LimitReached, message).with_limit(MAX_GRANTS as u64))
}

/// All users and API keys.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Access {
    /// The log index of the last change; 0 before the first.
    pub version: u64,
    /// Whether everybody has to authenticate, on every address: since somebody made the first user or key. Never false
    /// again.
    pub is_required: bool,
    principals: BTreeMap<(PrincipalKind, Arc<str>), Arc<Principal>>,
}

impl Access {
    pub(crate) fn new(version: u64, is_required: bool) -> Self {
        Self { version, is_required, principals: BTreeMap::new() }
    }

    /// The user or key of this name.
    pub fn principal(&self, kind: PrincipalKind, name: &str) -> Option<&Arc<Principal>> {
        self.principals.get(&(kind, Arc::from(name)))
    }

    /// Users or keys whose names come after `name`, in the order of their names.
    pub fn after(&self, kind: PrincipalKind, name: &str) -> impl Iterator<Item = &Arc<Principal>> {
        let range = self.principals.range((Bound::Excluded((kind, Arc::from(name))), Bound::Unbounded));
        range.map(|(_, principal)| principal).take_while(move |principal| principal.kind == kind)
    }

    /// Everybody.
    pub fn principals(&self) -> impl ExactSizeIterator<Item = &Arc<Principal>> {
        self.principals.values()
    }

    pub(crate) fn put(&mut self, principal: Principal) {
        let id = (principal.kind, Arc::from(principal.name.as_str()));
        self.principals.insert(id, Arc::new(principal));
    }

    pub(crate) fn remove(&mut self, kind: PrincipalKind, name: &str) {
        self.principals.remove(&(kind, Arc::from(name)));
    }
}
