//! Pages of exchanges, bindings, queues and policies.

use std::sync::Arc;

use lockgate_wire::proto::{AmqpListing, AmqpQueue, ListAmqp, ListAmqpOk, ListedAmqpQueue};
use prost::Message;

use super::queue::find_queue;
use crate::paged_map::PagedMap;
use crate::{ClusterView, TopicKind, TopicView};

/// A page ends once it has this size.
const PAGE_BYTES: usize = 512 << 10;

/// What a listing would show.
#[derive(Clone, Copy)]
pub enum Listed<'a> {
    /// The exchange of this name.
    Exchange(&'a str),
    /// The queue of this name.
    Queue(&'a str),
    /// The namespace's policies.
    Policies,
}

/// One page, for a request with a limit, and with a full namespace or none. `may_view` gets a full namespace. A binding
/// is listed only if both of its ends may be viewed.
pub fn list(view: &ClusterView, request: &ListAmqp, may_view: impl Fn(&str, Listed<'_>) -> bool) -> ListAmqpOk {
    let prefix = if request.namespace.is_empty() { String::new() } else { format!("{}/", request.namespace) };
    let (after, limit) = (prefix.as_bytes().max(&request.after[..]), request.limit as usize);
    let only = Some(&request.name).filter(|name| !name.is_empty() && !prefix.is_empty());
    let shows_queue = |topic: &TopicView| may_view(topic.namespace(), Listed::Queue(topic.amqp_name()));
    let mut response = ListAmqpOk::default();
    let next = match (request.listing(), only) {
        (AmqpListing::Exchanges, _) => {
            let all = range(&view.amqp.exchanges, prefix.as_bytes(), after).map(|(key, one)| (key, &one.definition));
            let visible = all.filter(|(_, one)| {
                only.is_none_or(|name| *name == one.name) && may_view(&one.namespace, Listed::Exchange(&one.name))
            });
            fill(&mut response.exchanges, visible.map(|(key, one)| (key, one.clone())), limit)
        }
        (AmqpListing::Bindings, _) => {
            let all = range(&view.amqp.bindings, prefix.as_bytes(), after).map(|(key, one)| (key, &one.definition));
            let visible = all.filter(|(_, one)| {
                let destination = if one.to_exchange { Listed::Exchange } else { Listed::Queue };
                may_view(&one.namespace, Listed::Exchange(&one.source))
                    && may_view(&one.namespace, destination(&one.destination))
            });
            fill(&mut response.bindings, visible.map(|(key, one)| (key, one.clone())), limit)
        }
        (AmqpListing::Policies, _) => {
            let all = range(&view.amqp.policies.all, prefix.as_bytes(), after).map(|(key, one)| (key, &one.definition));
            let visible = all.filter(|(_, one)| may_view(&one.namespace, Listed::Policies));
            fill(&mut response.policies, visible.map(|(key, one)| (key, one.clone())), limit)
        }
        (_, Some(name)) => {
            let found = find_queue(view, &request.namespace, name).filter(|topic| shows_queue(topic));
            response.queues.extend(found.map(|topic| listed(topic)));
            Vec::new()
        }
        (_, None) => {
            let after = String::from_utf8_lossy(after);
            let all = view.topics_after(&after).take_while(|topic| topic.name.starts_with(&prefix));
            let visible = all.filter(|topic| topic.kind == TopicKind::Queue && shows_queue(topic));
            fill(&mut response.queues, visible.map(|topic| (topic.name.as_bytes(), listed(topic))), limit)
        }
    };
    ListAmqpOk { next: next.into(), ..response }
}

fn range<'a, V: Clone>(
    map: &'a PagedMap<Arc<[u8]>, V>,
    prefix: &'a [u8],
    after: &'a [u8],
) -> impl Iterator<Item = (&'a [u8], &'a V)> {
    let entries = map.entries_from(after).map(|(key, value)| (&key[..], value));
    entries.skip_while(move |(key, _)| *key == after).take_while(move |(key, _)| key.starts_with(prefix))
}

/// Returns the last key in the page, or nothing if no item follows it.
fn fill<'a, T: Message>(page: &mut Vec<T>, items: impl Iterator<Item = (&'a [u8], T)>, limit: usize) -> Vec<u8> {
    let (mut last, mut bytes): (&[u8], usize) = (&[], 0);
    for (key, item) in items {
        if page.len() >= limit || bytes >= PAGE_BYTES {
            return last.to_vec();
        }
        (last, bytes) = (key, bytes + item.encoded_len());
        page.push(item);
    }
    Vec::new()
}

fn listed(topic: &TopicView) -> ListedAmqpQueue {
    let queue = match &topic.amqp {
        Some(declaration) => declaration.queue.clone(),
        None => {
            let (namespace, name) = (topic.namespace().to_owned(), topic.amqp_name().to_owned());
            AmqpQueue { namespace, name, durable: true, ..AmqpQueue::default() }
        }
    };
    let owner_node = topic.owner().map_or(0, |owner| owner.node_id);
    let ([policy, operator_policy], policy_definition) =
        topic.policies.as_ref().map(|applied| (applied.names(), applied.definition())).unwrap_or_default();
    ListedAmqpQueue {
        policy,
        operator_policy,
        policy_definition,
        queue: Some(queue),
        topic: topic.name.clone(),
        topic_id: topic.id.0,
        owner_node,
        partitions: topic.partitions.len() as u32,
    }
}
