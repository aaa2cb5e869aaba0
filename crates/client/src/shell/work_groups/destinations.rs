//! Finds the queues to which a dead-letter exchange may route.
//!
//! Routing depends on each message's keys and headers, so the result can include queues that get none of them.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_wire::proto::{AmqpBinding, AmqpExchange, AmqpPolicy, Setting};

use super::WorkGroups;
use crate::error::ClientError;

const ALTERNATE_EXCHANGE: &str = "alternate-exchange";

/// The AMQP names of the visible queues behind a topic's dead-letter exchange, by their topics. Leaves out the topic
/// itself, and exclusive queues, which only their connections can read.
pub(super) async fn find(source: &WorkGroups) -> Result<BTreeMap<String, String>, ClientError> {
    let WorkGroups { client, topic } = source;
    let settings = client.admin().describe_topic(&topic.name).await?.settings;
    let Some(exchange) = text_setting(&settings, "dead_letter_exchange") else { return Ok(BTreeMap::new()) };
    let (amqp, namespace) = (client.amqp(), topic.name.rsplit_once('/').map(|(namespace, _)| namespace));
    let mut routes = Routes::default();
    if !exchange.is_empty() {
        routes.exchanges = amqp.exchanges(namespace).await?;
        routes.bindings = amqp.bindings(namespace).await?;
        routes.policies = match amqp.policies(namespace).await {
            // Older brokers have none.
            Err(ClientError::Refused(_)) => Vec::new(),
            policies => policies?,
        };
    }
    let queues = amqp.queues(namespace).await?;
    let reached = routes.queues(exchange, text_setting(&settings, "dead_letter_routing_key"));
    let others = queues.into_iter().filter(|one| one.topic != topic.name && one.owner_node == 0);
    let named = others.filter_map(|one| Some((one.topic, one.queue?.name)));
    Ok(named.filter(|(_, name)| reached.as_ref().is_none_or(|reached| reached.contains(name.as_str()))).collect())
}

/// Text that is empty, or reads like `none`, is in quotes.
fn text_setting<'a>(settings: &'a [Setting], name: &str) -> Option<&'a str> {
    let text = settings.iter().find(|setting| setting.name == name)?.value.as_str();
    let unquoted = text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    (!matches!(text, "" | "none")).then_some(unquoted.unwrap_or(text))
}

#[derive(Default)]
struct Routes {
    exchanges: Vec<AmqpExchange>,
    bindings: Vec<AmqpBinding>,
    policies: Vec<AmqpPolicy>,
}

impl Routes {
    /// The queues that a message with this key, or with any, may reach. `None`: every queue.
    fn queues<'a>(&'a self, first: &'a str, key: Option<&'a str>) -> Option<BTreeSet<&'a str>> {
        let exchanges: BTreeMap<&str, &AmqpExchange> =
            self.exchanges.iter().map(|one| (one.name.as_str(), one)).collect();
        let mut bindings: BTreeMap<&str, Vec<&AmqpBinding>> = BTreeMap::new();
        for binding in &self.bindings {
            bindings.entry(binding.source.as_str()).or_default().push(binding);
        }
        let (mut pending, mut visited, mut queues) = (vec![first], BTreeSet::new(), BTreeSet::new());
        // Only brokers evaluate the patterns of policies.
        pending.extend(self.policies.iter().filter_map(|policy| policy.definition.get(ALTERNATE_EXCHANGE)?.as_text()));
        while let Some(name) = pending.pop() {
            if name.is_empty() {
                queues.insert(key?);
            } else if visited.insert(name) {
                let exchange = exchanges.get(name).copied();
                let kind = exchange.map(|one| one.kind.as_str()).or(name.strip_prefix("amq."));
                pending.extend(exchange.and_then(|one| one.arguments.get(ALTERNATE_EXCHANGE)?.as_text()));
                for binding in bindings.remove(name).unwrap_or_default() {
                    let is_literal =
                        kind == Some("direct") || (kind == Some("topic") && !binding.routing_key.contains(['*', '#']));
                    if is_literal && key.is_some_and(|key| key != binding.routing_key) {
                        continue;
                    }
                    if binding.to_exchange {
                        pending.push(binding.destination.as_str());
                    } else {
                        queues.insert(binding.destination.as_str());
                    }
                }
            }
        }
        Some(queues)
    }
}
