//! Admission of AMQP's definitions and direct replies.
//!
//! Grants cover an exchange or a queue by its topic name. Any grant allows a request that changes nothing, because
//! AMQP applications declare whatever they use.

use lockgate_catalog::access::Action::{self, Configure, Create, Delete, Publish, Subscribe, View};
use lockgate_catalog::amqp::{AmqpChange, topic_name};
use lockgate_catalog::features::{AMQP, FORWARDING, QUEUE_POLICIES, STAGED_RESTORES};
use lockgate_wire::amqp::full_namespace;
use lockgate_wire::proto::change_amqp::Change;
use lockgate_wire::{Error, ErrorKind, TopicName, proto};

use crate::admission::{Admission, Admitted, Identity, Query, invalid, page};
use crate::api::not_enabled;

pub(super) fn change(admission: &Admission<'_>, body: &proto::ChangeAmqp) -> Result<Admitted<'static>, Error> {
    check_enabled(admission)?;
    if body.if_version != 0 && !admission.view.stages_restores() {
        return Err(not_enabled(STAGED_RESTORES, ErrorKind::NotSupported));
    }
    let mut change = AmqpChange::new(body.clone())?;
    let Some(requested) = &change.request.change else { return Err(invalid("the request names no change")) };
    let identity = &*admission.identity;
    let permitted = match requested {
        Change::DeclareExchange(exchange) => {
            let name = Name::visible(identity, &exchange.namespace, &exchange.name)?;
            name.check(&[Create]).and_then(|()| check_alternate(identity, exchange))
        }
        Change::DeleteExchange(exchange) => {
            Name::visible(identity, &exchange.namespace, &exchange.name)?.check(&[Delete])
        }
        Change::DeclareQueue(queue) => {
            // An exclusive queue is part of consuming, and ends with its connection.
            let actions: &[Action] = if queue.exclusive { &[Create, Subscribe] } else { &[Create] };
            let name = Name::visible(identity, &queue.namespace, &queue.name)?;
            name.check(actions).and_then(|()| check_dead_letters(identity, queue))
        }
        Change::DeleteQueue(queue) => Name::visible(identity, &queue.namespace, &queue.name)?.check(&[Delete]),
        Change::Bind(binding) | Change::Unbind(binding) => {
            let source = Name::visible(identity, &binding.namespace, &binding.source)?;
            let destination = Name::visible(identity, &binding.namespace, &binding.destination)?;
            // A publisher of the source could otherwise dead-letter into a queue that it may only read.
            let could_write = matches!(requested, Change::Bind(_)) && source.check(&[Publish]).is_ok();
            let actions: &[Action] = if could_write { &[Publish, Configure] } else { &[Subscribe, Publish, Configure] };
            source.check(&[Subscribe, Configure]).and_then(|()| destination.check(actions))
        }
        Change::ReleaseConnection(_) => Ok(()),
    };
    change.denial = permitted.err().map(|error| error.message).unwrap_or_default();
    Ok(Admitted::Amqp(Box::new(change)))
}

/// A listing needs no permission, because it has only what the principal may view.
pub(super) fn list(body: &proto::ListAmqp) -> Result<Admitted<'static>, Error> {
    if proto::AmqpListing::try_from(body.listing).is_err() {
        return Err(invalid(format!(
            "unknown listing {}; expected exchanges (0), bindings (1) or queues (2)",
            body.listing
        )));
    }
    let namespace = if body.namespace.is_empty() { String::new() } else { full_namespace(&body.namespace)? };
    Ok(Admitted::Query(Query::Amqp(proto::ListAmqp { namespace, limit: page(body.limit) as u32, ..body.clone() })))
}

/// Knowing the address is the permission.
pub(super) fn reply(admission: &Admission<'_>, body: &proto::AmqpReply) -> Result<Admitted<'static>, Error> {
    check_enabled(admission)?;
    if body.to.is_none() || body.token.len() != 16 {
        return Err(invalid("a direct reply needs a connection and a token of 16 bytes"));
    }
    Ok(Admitted::AmqpReply)
}

fn check_enabled(admission: &Admission<'_>) -> Result<(), Error> {
    if admission.node.uses_all_features() || admission.view.has_features(AMQP | QUEUE_POLICIES) {
        return Ok(());
    }
    let is_new_cluster = admission.node.finalizes_features() && !admission.view.has_features(FORWARDING);
    Err(not_enabled(AMQP, if is_new_cluster { ErrorKind::Recovering } else { ErrorKind::NotSupported }))
}

/// The broker publishes dead letters with its own permissions, so the declaring principal needs them too.
fn check_dead_letters(identity: &Identity, queue: &proto::AmqpQueue) -> Result<(), Error> {
    let argument = |name: &str| queue.arguments.get(name).and_then(proto::AmqpValue::as_text);
    match (argument("x-dead-letter-exchange"), argument("x-dead-letter-routing-key")) {
        (None, _) => Ok(()),
        // A message's own routing key may name any queue.
        (Some(""), None) if identity.rights_by_name(&format!("{}/*", queue.namespace)).allow(Publish) => Ok(()),
        (Some(""), None) => Err(Error::new(
            ErrorKind::Forbidden,
            format!(
                "dead-lettering to the default exchange needs x-dead-letter-routing-key, or the grant publish:topic:{}/*",
                queue.namespace
            ),
        )),
        (Some(""), Some(target)) | (Some(target), _) => {
            Name::new(identity, &queue.namespace, target)?.check(&[Publish])
        }
    }
}

/// Dead letters follow an alternate exchange too, so naming one needs the same permission.
fn check_alternate(identity: &Identity, exchange: &proto::AmqpExchange) -> Result<(), Error> {
    let namespace = &exchange.namespace;
    match exchange.arguments.get("alternate-exchange").and_then(proto::AmqpValue::as_text) {
        None => Ok(()),
        Some("") if identity.rights_by_name(&format!("{namespace}/*")).allow(Publish) => Ok(()),
        Some("") => Err(Error::new(
            ErrorKind::Forbidden,
            format!("the default exchange as an alternate exchange needs the grant publish:topic:{namespace}/*"),
        )),
        Some(target) => Name::new(identity, namespace, target)?.check(&[Publish]),
    }
}

/// An exchange or a queue, as a principal's grants see it.
struct Name<'a> {
    identity: &'a Identity,
    topic: TopicName,
}

impl<'a> Name<'a> {
    fn new(identity: &'a Identity, namespace: &str, name: &str) -> Result<Self, Error> {
        Ok(Self { identity, topic: TopicName::parse(&topic_name(namespace, name))? })
    }

    fn visible(identity: &'a Identity, namespace: &str, name: &str) -> Result<Self, Error> {
        let name = Self::new(identity, namespace, name)?;
        name.check(&[View]).map(|()| name)
    }

    /// One of the actions is enough. The error names the first.
    fn check(&self, actions: &[Action]) -> Result<(), Error> {
        let rights = self.identity.rights_by_name(self.topic.as_str());
        let allowed = actions.iter().find(|action| rights.allow(**action));
        self.identity.check_name(&self.topic, *allowed.unwrap_or(&actions[0]))
    }
}
