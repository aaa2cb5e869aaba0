//! `/v1/events`: the node's live event stream, as server-sent events.

use std::convert::Infallible;
use std::sync::Arc;

use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::IntoResponse;
use axum::response::sse::{self, KeepAlive, Sse};
use futures_util::stream;
use serde_json::json;
use tokio::sync::watch;

use crate::status::NodeStatus;
use crate::status::events::Next;

struct Subscriber {
    status: Arc<NodeStatus>,
    changes: watch::Receiver<()>,
    /// The number of the next event to send.
    next: u64,
}

/// Streams the retained events, or those after the client's `Last-Event-ID`, followed by new ones.
pub(super) async fn events(State(status): State<Arc<NodeStatus>>, headers: HeaderMap) -> impl IntoResponse {
    let last = headers.get("last-event-id").and_then(|id| id.to_str().ok()).and_then(|id| id.split_once('.'));
    // Event numbers from an earlier incarnation are meaningless in this one.
    let last = last.filter(|(start, _)| *start == status.incarnation.to_string());
    let next = last.and_then(|(_, number)| number.parse::<u64>().ok()).map_or(0, |number| number.saturating_add(1));
    let changes = status.events.subscribe();
    let subscriber = Subscriber { status, changes, next };
    let events = stream::unfold(subscriber, |mut subscriber| async move {
        let event = subscriber.next().await?;
        Some((Ok::<_, Infallible>(event), subscriber))
    });
    Sse::new(events).keep_alive(KeepAlive::default())
}

impl Subscriber {
    async fn next(&mut self) -> Option<sse::Event> {
        loop {
            match self.status.events.next(self.next) {
                Next::Event(event) => {
                    self.next += 1;
                    let id = format!("{}.{}", self.status.incarnation, event.number);
                    return Some(sse::Event::default().event(event.name).id(id).data(event.data));
                }
                Next::Missed(count) => {
                    self.next += count;
                    return Some(sse::Event::default().event("missed").data(json!({ "missed": count }).to_string()));
                }
                Next::Pending => self.changes.changed().await.ok()?,
                Next::End => return None,
            }
        }
    }
}
