//! Applying committed commands, and responding to the requests that they came from.

use lockgate_catalog::access::tenant::TenancyChange;
use lockgate_catalog::archive::BackupAction;
use lockgate_catalog::change::ClusterChange;
use lockgate_catalog::features::AMQP;
use lockgate_catalog::{Command, Outcome, TopicKind};
use lockgate_consensus::{Entry, EntryKind};
use lockgate_engine_base::api::Origin;
use lockgate_engine_base::api::output::Level;
use lockgate_engine_base::config::limits::PRODUCER_ID_BLOCK_MS;
use lockgate_engine_base::runtime::{Env, Outbox, Raft};
use lockgate_wire::group::GROUPS_TOPIC;
use lockgate_wire::{LogIndex, Op, TopicId, proto};

use super::access::withdraws;
use super::{Controller, Wanted, relay};

impl Controller {
    /// Applies committed entries. An error: the catalog cannot go on.
    pub(crate) fn committed(
        &mut self,
        env: &Env,
        outbox: &mut Outbox,
        raft: &mut Raft,
        entries: Vec<Entry>,
    ) -> Result<(), String> {
        if self.is_stuck {
            return Ok(());
        }
        let mut last = None;
        let mut unreadable = None;
        for entry in entries {
            // A checkpoint may be ahead of what the host has replayed.
            if entry.kind == EntryKind::Normal && entry.index > self.catalog.applied() {
                match Command::decode(&entry.data) {
                    Ok(command) => {
                        self.history.record(self.catalog.applied(), entry.index, &entry.data);
                        self.apply(env, outbox, raft, entry.index, &command);
                    }
                    Err(error) => {
                        unreadable = Some(format!("entry {}: {error}", entry.index));
                        break;
                    }
                }
            }
            last = Some((entry.index, entry.term));
        }
        if let Some(last) = last {
            self.applied = self.applied.max(last);
            self.log.applied(raft, last.0);
        }
        self.is_stuck = unreadable.is_some();
        // Republish the view, marked as stale.
        self.view_is_out &= !self.is_stuck;
        unreadable.map_or(Ok(()), Err)
    }

    fn apply(&mut self, env: &Env, outbox: &mut Outbox, raft: &mut Raft, index: LogIndex, command: &Command) {
        let version = self.catalog.version();
        let result = self.catalog.apply(index, command);
        self.checkpoints.entries_since_checkpoint += 1;
        self.view_is_out &= self.catalog.version() == version;
        // A later leader finds the expansion in the catalog.
        if let Ok(Outcome::PartitionsAdded { topic }) = &result
            && self.serving.is_some()
        {
            self.expansions.begin(*topic, env.now.mono);
        }
        let purpose = match self.proposed.front() {
            Some((at, _)) if *at == index => self.proposed.pop_front().map(|(_, purpose)| purpose),
            _ => None,
        };
        match (purpose, result) {
            (Some(Wanted::Request(origin)), Ok(Outcome::PartitionsAdded { topic })) => {
                self.expansions.wait_for(topic, origin, env.now.mono);
            }
            // A concurrent request may have created the topic.
            (Some(Wanted::Request(origin)), _)
                if origin.op == Op::OpenGroups.number()
                    && self.catalog.view().topic_by_name(GROUPS_TOPIC).is_some() =>
            {
                self.wait(env, origin, Ok(proto::OpenGroupsOk {}.into()), false);
            }
            (Some(Wanted::Request(origin)), Ok(outcome)) => self.respond_when_applied(env, origin, outcome, command),
            (Some(Wanted::Response(origin, response)), Ok(_))
                if origin.op == Op::Backup.number() && changes_routing(command) =>
            {
                let audience = self.propagation.routing_audience(&self.catalog.view());
                self.propagation.hold(env.now.mono, audience, origin, Ok(*response));
            }
            (Some(Wanted::Response(origin, response)), Ok(_)) => self.wait(env, origin, Ok(*response), false),
            (Some(Wanted::Request(origin) | Wanted::ApiKey(origin, _) | Wanted::Response(origin, _)), Err(error)) => {
                self.reject_when_applied(env, outbox, origin, &error)
            }
            (Some(Wanted::ApiKey(origin, key)), Ok(_)) => {
                let response = proto::CreateApiKeyOk { api_key: key.reveal().into() };
                self.wait(env, origin, Ok(response.into()), false);
            }
            (Some(Wanted::ProducerIds), Ok(Outcome::ProducerIds { first, count })) => {
                // 0 is refused in a batch. A block begins with it where the clock was never set.
                self.producer_ids = first.0.max(1)..first.0 + i64::from(count);
                self.producer_ids_expire = env.now.mono.plus_ms(PRODUCER_ID_BLOCK_MS);
                self.give_producer_ids(env, outbox, raft);
            }
            (Some(Wanted::ProducerIds), Err(error)) => {
                self.producers.drain(..).for_each(|origin| outbox.reject(origin, &error));
            }
            (Some(Wanted::Cluster), Err(error)) => {
                outbox.log(Level::Error, format!("the cluster was not initialised: {error}"))
            }
            (Some(Wanted::OfNode), Err(error)) => relay::log_rejection(outbox, &error),
            // The catalog has changed meanwhile. What is still needed is proposed again.
            (
                Some(Wanted::Opening | Wanted::Reconciliation | Wanted::Registration(_) | Wanted::RecoveryKey),
                Err(_),
            ) => {}
            (None, _) | (Some(_), Ok(_)) => {}
        }
    }

    fn respond_when_applied(&mut self, env: &Env, origin: Origin, outcome: Outcome, command: &Command) {
        let response = match (outcome, command) {
            (_, Command::ChangeAmqp { change, .. }) => {
                return self.confirm_amqp(env, origin, change, self.catalog.version());
            }
            (Outcome::TopicCreated { topic }, _) => Ok(self.created(topic).into()),
            (Outcome::TopicAltered { version }, _) => Ok(proto::AlterTopicOk { version }.into()),
            (Outcome::WorkGroupChanged, _) => Ok(proto::ChangeWorkGroupOk {}.into()),
            // Brokers confirm a redeclaration from their own views. This shard's view still has the queue.
            (Outcome::TopicDeleted { topic }, _)
                if env.has_features(AMQP) && env.view.topic(topic).is_some_and(|one| one.kind == TopicKind::Queue) =>
            {
                let audience = self.propagation.routing_audience(&self.catalog.view());
                return self.propagation.hold(env.now.mono, audience, origin, Ok(proto::DeleteTopicOk {}.into()));
            }
            (Outcome::TopicDeleted { .. }, _) => Ok(proto::DeleteTopicOk {}.into()),
            (Outcome::SettingsChanged { version }, _) => Ok(proto::ChangeSettingsOk { version }.into()),
            // Only that it was made counts.
            (Outcome::NodeRegistered | Outcome::FeaturesFinalized | Outcome::ReplicaReplaced, _) => {
                Ok(proto::AskControllerOk::default().into())
            }
            (Outcome::ClusterChanged, _) => Ok(proto::AskControllerOk::default().into()),
            (Outcome::NodeReplaced, _) => Ok(proto::ReplaceNodeOk {}.into()),
            (_, Command::ChangeTenancy { change, .. }) => Ok(match change {
                TenancyChange::Tenant(_) => proto::ChangeTenantOk {}.into(),
                TenancyChange::Namespace(_) => proto::ChangeNamespaceOk {}.into(),
                TenancyChange::Role(_) => proto::ChangeRoleOk {}.into(),
                TenancyChange::Certificate(_) => proto::ChangeCertificateRuleOk {}.into(),
                TenancyChange::Provider(_) => proto::ChangeIdentityProviderOk {}.into(),
                TenancyChange::Quota(_) => proto::ChangeQuotaOk {}.into(),
                TenancyChange::Principal(_) => proto::ProvisionPrincipalOk {}.into(),
                TenancyChange::Key(_) => proto::RotateSigningKeyOk {}.into(),
            }),
            (_, Command::CreatePrincipal { .. }) => Ok(proto::CreateUserOk {}.into()),
            (_, Command::SetPassword { .. }) => Ok(proto::SetPasswordOk {}.into()),
            (_, Command::DeletePrincipal { .. }) => Ok(proto::DeletePrincipalOk {}.into()),
            (Outcome::AccessChanged, _) => Ok(proto::ChangeGrantsOk {}.into()),
            (
                Outcome::ClusterInitialised
                | Outcome::AmqpChanged
                | Outcome::ProducerIds { .. }
                | Outcome::PartitionsAdded { .. }
                | Outcome::PartitionsOpened { .. },
                command,
            ) => {
                unreachable!("nobody waits here for {command:?}")
            }
        };
        match self.propagation.audience(&self.catalog.view(), self.leads_in(), command) {
            Some(audience) => self.propagation.hold(env.now.mono, audience, origin, response),
            None => self.wait(env, origin, response, withdraws(command)),
        }
    }

    fn created(&self, topic: TopicId) -> proto::CreateTopicOk {
        let name = self.catalog.view().topic(topic).map(|topic| topic.name.clone()).unwrap_or_default();
        proto::CreateTopicOk { topic_id: topic.0, name }
    }
}

/// Whether a broker that lacks this command of a restore would confirm publishes and drop them as unroutable.
fn changes_routing(command: &Command) -> bool {
    match command {
        Command::ChangeCluster { change: ClusterChange::Backup(change), .. } => {
            matches!(&change.action, Some(BackupAction::StartRestore(restore)) if restore.topic.is_empty())
        }
        _ => matches!(command, Command::RestoreAmqp { .. }),
    }
}
