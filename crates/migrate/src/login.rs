//! The copier's login on Lockgate. `check` compares its grants with those that a copy needs.

use lockgate_catalog::access::{Action, Grant};
use lockgate_client::{Client, ClientError};
use lockgate_wire::name::DEFAULT_PART;

use crate::fault::{Fault, Result};

const GRANT_REMEDY: &str = "grant that, or use the administrator key";

pub(crate) struct Login {
    /// Such as `user ann`.
    pub(crate) description: String,
    /// The tenant of the names that lack one.
    pub(crate) tenant: String,
    pub(crate) is_anonymous: bool,
    /// With those of its roles.
    grants: Vec<Grant>,
}

impl Login {
    pub(crate) async fn read(client: &Client) -> Result<Self, ClientError> {
        let own = client.access().who_am_i().await?;
        Ok(Self {
            description: own.description,
            tenant: if own.tenant.is_empty() { DEFAULT_PART.into() } else { own.tenant },
            is_anonymous: own.is_anonymous,
            grants: own.grants.iter().filter_map(|text| Grant::parse(text).ok()).collect(),
        })
    }

    /// Fails unless it may take every action on the topics of a full name or pattern.
    pub(crate) fn check_topic(&self, name: &str, actions: &[Action]) -> Result<()> {
        let covers = |grant: &Grant, action: &Action| grant.topic_rights(name).allow(*action);
        let is_obstacle =
            |rule: &&Grant| rule.denied().is_some_and(|denied| actions.iter().any(|action| covers(&denied, action)));
        if let Some(rule) = self.grants.iter().find(is_obstacle) {
            let problem = format!("the copier's login, {}, has the Deny rule {rule}", self.description);
            return Err(Fault::lasting(problem, "revoke that rule, or use the administrator key"));
        }
        let lacking = actions.iter().filter(|action| !self.grants.iter().any(|grant| covers(grant, action)));
        let mut grants = Vec::from_iter(lacking.map(|action| match action {
            Action::Publish => format!("publish:topic:{name}"),
            Action::Subscribe => format!("subscribe:topic:{name}"),
            _ => format!("manage:topic:{name}"),
        }));
        grants.dedup();
        if self.is_anonymous || grants.is_empty() { Ok(()) } else { Err(self.lacks(&grants.join(" "))) }
    }

    /// Fails unless it may write and read a cache, and create it if it is missing.
    pub(crate) async fn check_cache(&self, client: &Client, name: &str) -> Result<()> {
        let name = match name.matches('/').count() {
            0 => format!("{}/{DEFAULT_PART}/{name}", self.tenant),
            1 => format!("{}/{name}", self.tenant),
            _ => name.to_owned(),
        };
        match client.cache(&name).await {
            Ok(_) => self.check_topic(&name, &[Action::Publish, Action::Subscribe]),
            // Without any grant on the cache, the login cannot see whether it exists.
            Err(ClientError::NotFound(_) | ClientError::Refused(_)) => {
                self.check_topic(&name, &[Action::Publish, Action::Subscribe, Action::Create])
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Fails unless it may create a tenant's users.
    pub(crate) fn check_users(&self, tenant: &str) -> Result<()> {
        if self.is_anonymous {
            return Err(Fault::lasting("an anonymous copier cannot create users", "use the administrator key"));
        }
        let sufficient = ["manage:cluster:*".to_owned(), format!("manage:tenant:{tenant}")];
        let is_manager = self.grants.iter().any(|grant| sufficient.contains(&grant.to_string()));
        if is_manager { Ok(()) } else { Err(self.lacks(&sufficient[0])) }
    }

    fn lacks(&self, grants: &str) -> Fault {
        Fault::lasting(format!("the copier's login, {}, lacks {grants}", self.description), GRANT_REMEDY)
    }
}
