//! Restoring an exported catalog into a new cluster: its access rules, runtime settings, topics, work groups and
//! AMQP definitions.

use lockgate_wire::proto::ChangeAmqp;
use lockgate_wire::proto::ShareTerms;
use lockgate_wire::proto::change_amqp::Change;
use lockgate_wire::{Error, ErrorKind, LogIndex, WallMs};
use sha2::{Digest, Sha256};

use crate::amqp::{self, AmqpChange};
use crate::archive::BackupAction;
use crate::change::ClusterChange;
use crate::features::{
    self, AMQP, AMQP_POLICIES, MIRRORS, POLICY_CHANGES, QUEUE_MIGRATION, REDIS_STREAMS, SHARE_GROUPS,
};
use crate::plan::{self, NewTopic};
use crate::work_group::{self, WorkGroupChange};
use crate::{Catalog, ClusterView, Command, TopicLimits, TopicView};

/// The SHA-256 of a snapshot, for files that hold one.
pub fn checksum(snapshot: &[u8]) -> [u8; 32] {
    Sha256::digest(snapshot).into()
}

/// Whether two views belong to one cluster.
pub fn is_same_cluster(one: &ClusterView, other: &ClusterView) -> bool {
    one.cluster_id == other.cluster_id && !one.is_foreign(other.lineage)
}

/// The commands that add the backup's contents to another cluster. They are tried on a copy, so a backup that does not
/// fit changes nothing. That cluster must have no topics, so that a wrong address cannot alter one that is in use.
pub fn plan(into: &Catalog, backup: &Catalog, limits: &TopicLimits, time: WallMs) -> Result<Vec<Command>, Error> {
    if let Some(what) = obstacle(into, backup) {
        let message = format!(
            "the export is from another cluster, and this one is in use: it has the {what}; import into a new cluster"
        );
        return Err(Error::new(ErrorKind::InvalidRequest, message));
    }
    let mut draft = Draft { catalog: into.clone(), commands: Vec::new() };
    draft.push(restore_access(backup, time))?;
    check_features(&into.view, &backup.view)?;
    // An exclusive queue ends with its connection.
    for topic in backup.view.topics().filter(|topic| !topic.is_system() && topic.owner().is_none()) {
        draft.restore_topic(topic, limits, time).map_err(|error| {
            Error::new(error.kind, format!("topic {} cannot be restored: {}", topic.name, error.message))
        })?;
    }
    for command in amqp::restore_commands(&backup.view, |topic| topic.owner().is_none(), true, time) {
        draft.push(command)?;
    }
    draft.push(Command::ChangeSettings { set: backup.view.settings.values.clone(), if_version: None, time })?;
    adopt_defaults(&into.view, &backup.view, time).into_iter().try_for_each(|command| draft.push(command))?;
    Ok(draft.commands)
}

/// The command that gives a cluster its source's defaults. Among other things, they determine Kafka groups' names.
pub fn adopt_defaults(into: &ClusterView, backup: &ClusterView, time: WallMs) -> Option<Command> {
    let is_needed = into.stages_restores() && into.defaults_version != backup.defaults_version;
    is_needed.then(|| BackupAction::AdoptDefaults(backup.defaults_version).at(time))
}

/// Refuses a backup with AMQP definitions or caches while another node may be unable to read them.
pub fn check_features(into: &ClusterView, backup: &ClusterView) -> Result<(), Error> {
    let is_recent =
        backup.amqp.needs_policies_feature() || backup.topics().any(|topic| topic.config.priority_step != 1);
    let principals = backup.access.principals().map(|principal| principal.features());
    let roles = backup.access.roles.values().flat_map(|role| &role.grants).map(|grant| grant.feature());
    let has_caches = backup.topics().any(|topic| topic.kind == crate::TopicKind::Cache);
    let mut work_groups = backup.topics().flat_map(|topic| topic.work_groups.values());
    let of_access = principals.chain(roles).fold(0_u64, |all, features| all | features);
    let has_new_keys = backup.amqp.policies.features() & POLICY_CHANGES != 0;
    let has_ttl_changes = backup.topics().any(|topic| topic.amqp.as_ref().is_some_and(|one| one.ttl_history.is_some()));
    let suspends = backup.topics().any(|topic| topic.own_config().own_settings().contains_key("suspend"));
    let is_level_1 = backup.topics().any(|topic| {
        let history = topic.amqp.as_ref().and_then(|queue| queue.ttl_history);
        topic.work_groups.values().any(|group| group.is_limited) || history.is_some_and(|one| one.is_last_replaced)
    });
    let needed = if is_level_1 || !backup.access.quotas.is_empty() || of_access & features::LEVEL_1 != 0 {
        features::LEVEL_1
    } else if suspends || of_access & QUEUE_MIGRATION != 0 {
        QUEUE_MIGRATION
    } else if has_new_keys || has_ttl_changes {
        POLICY_CHANGES
    } else if backup.topics().any(|topic| topic.config.mirror.is_some()) {
        MIRRORS
    } else if of_access & SHARE_GROUPS != 0 || work_groups.any(|group| group.share.is_some()) {
        SHARE_GROUPS
    } else if has_caches && backup.has_features(REDIS_STREAMS) {
        REDIS_STREAMS
    } else if is_recent || of_access & AMQP_POLICIES != 0 {
        AMQP_POLICIES
    } else if backup.amqp.version > 0 {
        AMQP
    } else {
        0
    };
    if into.nodes.len() <= 1 || into.has_features(needed) {
        return Ok(());
    }
    let name = features::names(needed);
    let what = match needed {
        features::LEVEL_1 => "work groups, policies, grants or quotas",
        MIRRORS => "mirrors",
        SHARE_GROUPS => "share groups or access rules",
        REDIS_STREAMS => "caches",
        _ => "AMQP definitions",
    };
    let message = format!("the source has {what}, which need the cluster feature \"{name}\"; upgrade every node");
    Err(Error::new(ErrorKind::NotSupported, message))
}

/// The topic or tenant that shows a cluster to be in use, so that the backup cannot be added to it.
pub fn obstacle(into: &Catalog, backup: &Catalog) -> Option<String> {
    let topic = into.view.topics().find(|topic| !topic.is_system()).map(|topic| format!("topic {}", topic.name));
    let mut tenants = into.access().tenants.iter();
    let tenant = tenants.find(|(name, own)| backup.access().tenants.get(*name).is_some_and(|theirs| theirs != *own));
    topic.or(tenant.map(|(name, _)| format!("tenant {name}")))
}

/// The command that adds the backup's tenants, roles, users and keys.
pub fn restore_access(backup: &Catalog, time: WallMs) -> Command {
    Command::ChangeCluster { change: ClusterChange::RestoreAccess(access_only(backup).snapshot().into()), time }
}

fn access_only(backup: &Catalog) -> Catalog {
    let mut catalog = Catalog { applied: backup.applied, ..Catalog::default() };
    let ClusterView { version, cluster_id, nodes, access, .. } = backup.view();
    (catalog.view.version, catalog.view.cluster_id) = (version, cluster_id);
    (catalog.view.nodes, catalog.view.access) = (nodes, access);
    catalog
}

struct Draft {
    catalog: Catalog,
    commands: Vec<Command>,
}

impl Draft {
    fn push(&mut self, command: Command) -> Result<(), Error> {
        self.catalog.apply(LogIndex(self.catalog.applied.0 + 1), &command)?;
        self.commands.push(command);
        Ok(())
    }

    fn restore_topic(&mut self, topic: &TopicView, limits: &TopicLimits, time: WallMs) -> Result<(), Error> {
        let new = NewTopic {
            name: topic.name.clone(),
            kind: topic.kind,
            partitions: topic.partitions.len() as u32,
            replication_factor: topic.max_replicas(),
            settings: topic.own_config().own_settings(),
        };
        let creation = plan::create_topic(&self.catalog.view, limits, new, time)?;
        self.push(match &topic.amqp {
            Some(declaration) => {
                let change = Change::DeclareQueue(declaration.queue.clone());
                let request = ChangeAmqp { is_server_named: true, ..change.into() };
                let change = AmqpChange { request, creation: creation.encode().into(), ..AmqpChange::default() };
                Command::ChangeAmqp { change: Box::new(change), time }
            }
            None => creation,
        })?;
        let existing = work_group::initial();
        let change =
            |group: &String| WorkGroupChange { topic: topic.name.clone(), group: group.clone(), ..Default::default() };
        // The initial group may have been deleted.
        for name in existing.keys().filter(|name| !topic.work_groups.contains_key(*name)) {
            self.push(Command::ChangeWorkGroup { change: WorkGroupChange { delete: true, ..change(name) }, time })?;
        }
        for (name, group) in topic.work_groups.iter() {
            let (set, paused) = (group.overrides.clone(), group.is_paused);
            if existing.get(name).is_none_or(|own| (&own.overrides, own.is_paused) != (&set, paused)) {
                // The topic starts empty.
                let share = group.share.as_ref().map(|terms| ShareTerms { starts: Vec::new(), ..*terms });
                let change = WorkGroupChange {
                    create: true,
                    set,
                    paused: Some(paused),
                    share,
                    is_limited: group.is_limited,
                    ..change(name)
                };
                self.push(Command::ChangeWorkGroup { change, time })?;
            }
        }
        Ok(())
    }
}
