//! Pages of exchanges, bindings and queues.

use std::sync::Arc;

use lockgate_wire::proto::{AmqpListing, AmqpQueue, ListAmqp, ListAmqpOk, ListedAmqpQueue};
use prost::Message;

use super::queue::topic_name;
use crate::paged_map::PagedMap;
use crate::{ClusterView, TopicKind, TopicView};

/// A page ends once it has this size.
const PAGE_BYTES: usize = 512 << 10;

/// One page, for a request with a limit, and with a full namespace or none. `may_view` decides by a full topic name. A
/// binding is listed only if both of its ends may be viewed.
pub fn list(view: &ClusterView, request: &ListAmqp, may_view: impl Fn(&str) -> bool) -> ListAmqpOk {
    let prefix = if request.namespace.is_empty() { String::new() } else { format!("{}/", request.namespace) };
    let (after, limit) = (prefix.as_bytes().max(&request.after[..]), request.limit as usize);
    let is_visible = |namespace: &str, name: &str| may_view(&topic_name(namespace, name));
    let mut response = ListAmqpOk::default();
    let next = match request.listing() {
        AmqpListing::Exchanges => {
            let all = range(&view.amqp.exchanges, prefix.as_bytes(), after).map(|(key, one)| (key, &one.definition));
            let visible = all.filter(|(_, one)| is_visible(&one.namespace, &one.name));
            fill(&mut response.exchanges, visible.map(|(key, one)| (key, one.clone())), limit)
        }
        AmqpListing::Bindings => {
            let all = range(&view.amqp.bindings, prefix.as_bytes(), after).map(|(key, one)| (key, &one.definition));
            let visible = all.filter(|(_, one)| {
                is_visible(&one.namespace, &one.source) && is_visible(&one.namespace, &one.destination)
            });
            fill(&mut response.bindings, visible.map(|(key, one)| (key, one.clone())), limit)
        }
        _ => {
            let after = String::from_utf8_lossy(after);
            let all = view.topics_after(&after).take_while(|topic| topic.name.starts_with(&prefix));
            let visible = all.filter(|topic| topic.kind == TopicKind::Queue && may_view(&topic.name));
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
    ListedAmqpQueue {
        queue: Some(queue),
        topic: topic.name.clone(),
        topic_id: topic.id.0,
        owner_node,
        partitions: topic.partitions.len() as u32,
    }
}
