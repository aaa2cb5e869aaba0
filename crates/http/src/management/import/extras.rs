//! What a cluster has beyond a file of definitions, and how to delete it.

use std::collections::BTreeSet;

use lockgate_catalog::amqp::topic_name;
use lockgate_client::{Client, ClientError};
use lockgate_wire::amqp::vhost_of;
use lockgate_wire::name::shown;
use lockgate_wire::proto::{ListedAmqpQueue, Principal, PrincipalKind};
use lockgate_wire::queue::DEFAULT_GROUP;
use serde_json::Value;

use super::audit::{DEFINITIONS, list, tenant_of_users};
use super::{Definition, Export, Target, users};
use crate::management::accounts::{self, GUEST, PasswordHash};

/// A definition, a user or a right that only the cluster has.
pub struct Extra {
    /// As in [`Export::ids`].
    pub id: String,
    /// Its kind, name and virtual host.
    pub what: String,
    /// It concerns one of the file's virtual hosts, or may have.
    pub is_related: bool,
    /// It gives a user from RabbitMQ more access than the file does.
    pub is_access: bool,
    /// RabbitMQ deletes such a definition by itself once its consumers have left.
    pub is_temporary: bool,
    item: Item,
}

enum Item {
    Definition(Definition),
    User(String),
    Password(String),
    /// A user's grants in one namespace.
    Permissions(String, Vec<String>),
}

/// Ids are stored, so their form must not change.
fn id(kind: &str, namespace: &str, name: &str) -> String {
    format!("{kind}:{namespace}:{name}")
}

fn id_of(definition: &Definition) -> String {
    let (namespace, kind, name) = definition.identity();
    id(kind, &namespace, &name)
}

fn is_temporary(listed: &ListedAmqpQueue) -> bool {
    listed.policy_definition.contains_key("expires")
        || listed.queue.as_ref().is_some_and(|queue| queue.auto_delete || queue.arguments.contains_key("x-expires"))
}

impl Export {
    /// The id of a queue.
    pub fn queue_id(namespace: &str, name: &str) -> String {
        id("queue", namespace, name)
    }

    /// A lasting id for each of its entries, including those that an import would refuse.
    ///
    /// # Errors
    /// The cluster is unavailable.
    pub async fn ids(&self, client: &Client, target: Target<'_>) -> Result<BTreeSet<String>, ClientError> {
        let parser = self.parser(target);
        let mut ids = BTreeSet::from_iter(self.audit(target).1.iter().map(id_of));
        for (section, _) in DEFINITIONS {
            ids.extend(
                self.section(section).iter().flat_map(|entry| parser.parse(section, entry)).map(|one| id_of(&one)),
            );
        }
        if target.skips_users {
            return Ok(ids);
        }
        let tenant = tenant_of_users(client, target).await?;
        let user =
            |name: &Value| name.as_str().filter(|name| *name != GUEST).map(|name| accounts::full_name(&tenant, name));
        for (entry, name) in self.section("users").iter().filter_map(|entry| Some((entry, user(&entry["name"])?))) {
            ids.insert(id("user", "", &name));
            ids.extend((!matches!(users::password(entry, &name), Ok(None))).then(|| id("password", "", &name)));
        }
        for entry in self.section("permissions") {
            let scope = parser.namespace(entry).ok().zip(user(&entry["user"]));
            ids.extend(scope.map(|(namespace, name)| id("permissions", &namespace, &name)));
        }
        Ok(ids)
    }

    /// What the cluster has and the file lacks, with the queues first.
    ///
    /// # Errors
    /// The cluster is unavailable.
    pub async fn extras(&self, client: &Client, target: Target<'_>) -> Result<Vec<Extra>, ClientError> {
        let ids = self.ids(client, target).await?;
        let spellings = self.parser(target).spellings;
        let related = BTreeSet::from_iter(spellings.keys().map(String::as_str));
        let queues = client.amqp().queues(None).await?;
        let queues = queues.into_iter().filter(is_temporary).filter_map(|listed| listed.queue);
        let exchanges = client.amqp().exchanges(None).await?.into_iter().filter(|one| one.auto_delete);
        let mut vanished = BTreeSet::from_iter(queues.map(|one| id("queue", &one.namespace, &one.name)));
        vanished.extend(exchanges.map(|one| id("exchange", &one.namespace, &one.name)));
        vanished.retain(|id| !ids.contains(id));
        let mut extras = Vec::new();
        for definition in list(client, None).await?.into_iter().rev() {
            let (namespace, ..) = definition.identity();
            let is_temporary = vanished.contains(&match &definition {
                Definition::Binding(one) => {
                    id(if one.to_exchange { "exchange" } else { "queue" }, &namespace, &one.destination)
                }
                other => id_of(other),
            });
            // The entries of virtual hosts that would share a namespace have no ids, which does not make them absent.
            if spellings.get(&namespace).is_none_or(|names| names.len() == 1) {
                let extra = Extra::new(id_of(&definition), definition.describe(), Item::Definition(definition));
                extras.push(Extra { is_related: related.contains(&*namespace), is_temporary, ..extra });
            }
        }
        if !target.skips_users && spellings.values().all(|names| names.len() == 1) {
            let listed = match client.access().list(PrincipalKind::User).await {
                // Without that right, the client has not imported a user either.
                Err(ClientError::Refused(_)) if self.section("users").iter().all(|one| one["name"] == GUEST) => {
                    Vec::new()
                }
                listed => listed?,
            };
            extras.extend(listed.iter().flat_map(|user| of_user(user, &ids, &related)));
        }
        extras.retain(|extra| !ids.contains(&extra.id));
        extras.sort_by_key(|extra| !matches!(extra.item, Item::Definition(Definition::Queue(_))));
        Ok(extras)
    }
}

/// The user, or its rights if the file has that user.
fn of_user(user: &Principal, ids: &BTreeSet<String>, related: &BTreeSet<&str>) -> Vec<Extra> {
    let Principal { name, grants, .. } = user;
    let namespaces = accounts::patterns(grants);
    let whole = Extra::new(id("user", "", name), format!("user `{}`", shown(name)), Item::User(name.clone()));
    let has_imported_password =
        user.password_fingerprint.is_some_and(|own| own != 0 && own != PasswordHash::locked().fingerprint());
    if !ids.contains(&whole.id) {
        let is_related = namespaces.keys().any(|one| related.contains(one));
        return vec![Extra {
            is_related: is_related || has_imported_password,
            is_access: is_related && has_imported_password,
            ..whole
        }];
    }
    let mut rights = Vec::from_iter(namespaces.into_keys().map(|namespace| {
        let what = format!("permissions of `{}` in vhost `{}`", shown(name), vhost_of(namespace));
        let item = Item::Permissions(name.clone(), accounts::held_permissions(grants, namespace));
        Extra { is_access: related.contains(namespace), ..Extra::new(id("permissions", namespace, name), what, item) }
    }));
    if has_imported_password {
        let what = format!("password of {}", whole.what);
        rights.push(Extra {
            is_access: true,
            ..Extra::new(id("password", "", name), what, Item::Password(name.clone()))
        });
    }
    rights
}

impl Extra {
    fn new(id: String, what: String, item: Item) -> Self {
        Self { id, what, is_related: false, is_access: false, is_temporary: false, item }
    }

    /// Whether it is a binding, an exchange or a policy, on which a queue may depend.
    pub fn is_routing(&self) -> bool {
        matches!(&self.item, Item::Definition(definition) if !matches!(definition, Definition::Queue(_)))
    }

    /// Returns false for a queue with messages or consumers and for an exchange with bindings, which stay.
    ///
    /// # Errors
    /// The cluster is unavailable, or refuses.
    pub async fn delete(&self, client: &Client) -> Result<bool, ClientError> {
        let amqp = client.amqp();
        match &self.item {
            Item::Definition(Definition::Queue(one)) => {
                let groups = client.work_groups(&topic_name(&one.namespace, &one.name)).await?;
                let is_unused = groups.stats(DEFAULT_GROUP).await?.iter().all(|work| work.consumers == 0);
                return Ok(is_unused && groups.delete_queue_if_empty(DEFAULT_GROUP).await?);
            }
            Item::Definition(Definition::Policy(one)) => {
                amqp.delete_policy(&one.namespace, &one.name, one.is_operator).await?
            }
            Item::Definition(Definition::Exchange(one)) => {
                if amqp.bindings(Some(&one.namespace)).await?.iter().any(|binding| binding.source == one.name) {
                    return Ok(false);
                }
                amqp.delete_exchange(&one.namespace, &one.name).await?
            }
            Item::Definition(Definition::Binding(one)) => amqp.unbind(one.clone()).await?,
            Item::User(name) => client.access().delete(PrincipalKind::User, name).await?,
            Item::Password(name) => {
                accounts::provision(client, name, Vec::new(), Vec::new(), Some(PasswordHash::locked())).await?
            }
            Item::Permissions(name, grants) => {
                accounts::provision(client, name, grants.clone(), Vec::new(), None).await?
            }
        }
        Ok(true)
    }
}
