//! What a `tracing` subscriber sees.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use lockgate_client::{ProducerConfig, ReaderConfig, Record};
use tracing::field::{Field, Visit};
use tracing::span::{self, Attributes, Id};
use tracing::{Event, Metadata, Subscriber};

use super::broker::{Broker, Mode};
use super::{connect, soon, until};

/// Remembers the library's spans, and as one without a name each event that is in none. An id is a place among them, from 1 on.
#[derive(Clone, Default)]
struct Listener(Arc<Mutex<Vec<Seen>>>);

#[derive(Clone, Default)]
struct Seen {
    name: &'static str,
    fields: Fields,
    /// The messages of its events.
    events: Vec<String>,
    is_closed: bool,
}

/// The newest value of each.
#[derive(Clone, Default)]
struct Fields(BTreeMap<&'static str, String>);

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.0.insert(field.name(), format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.0.insert(field.name(), value.to_owned());
    }
}

impl Seen {
    fn text(&self) -> String {
        let fields = self.fields.0.iter().map(|(name, value)| format!("{name}={value}"));
        fields.collect::<Vec<_>>().join(" ")
    }
}

impl Listener {
    fn spans(&self) -> MutexGuard<'_, Vec<Seen>> {
        self.0.lock().unwrap()
    }

    /// The one span of this name.
    fn only(&self, name: &str) -> Seen {
        let mut named: Vec<Seen> = self.spans().iter().filter(|span| span.name == name).cloned().collect();
        assert_eq!(named.len(), 1, "spans {name}");
        named.remove(0)
    }
}

impl Subscriber for Listener {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target().starts_with("lockgate_client")
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        let mut seen = Seen { name: span.metadata().name(), ..Seen::default() };
        span.record(&mut seen.fields);
        let mut spans = self.spans();
        spans.push(seen);
        Id::from_u64(spans.len() as u64)
    }

    fn record(&self, span: &Id, values: &span::Record<'_>) {
        values.record(&mut self.spans()[place(span)].fields);
    }

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        let mut fields = Fields::default();
        event.record(&mut fields);
        match event.parent() {
            Some(span) => self.spans()[place(span)].events.extend(fields.0.remove("message")),
            None => self.spans().push(Seen { fields, ..Seen::default() }),
        }
    }

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}

    fn try_close(&self, span: Id) -> bool {
        self.spans()[place(&span)].is_closed = true;
        true
    }
}

fn place(span: &Id) -> usize {
    span.into_u64() as usize - 1
}

/// Two brokers, of which the first leads the one partition of a topic.
async fn two_brokers() -> [Broker; 2] {
    let state = Arc::default();
    let brokers = [Broker::start_one_of(Arc::clone(&state), 1).await, Broker::start_one_of(state, 2).await];
    brokers[0].state().nodes = (1..).zip(brokers.iter().map(|broker| broker.address)).collect();
    brokers[0].add_topic("t", 1);
    brokers
}

// All tasks of these tests are on one thread, and so is the subscriber.

#[tokio::test]
async fn a_batch_is_a_span_from_its_first_send_to_its_answer() {
    let brokers = two_brokers().await;
    let client = connect(&brokers[0]).await;
    let listener = Listener::default();
    let _listening = tracing::subscriber::set_default(listener.clone());
    let config = ProducerConfig { batch_records: 3, linger: Duration::from_secs(20), ..Default::default() };
    let producer = client.producer("t", config).await.unwrap();
    brokers[0].state().mode = Mode::SilentOnPublish;
    let mut deliveries = Vec::new();
    for value in ["a", "b", "c"] {
        deliveries.push(producer.send(Record::new(value)).await.unwrap());
    }
    until(|| brokers[0].state().publishes == 1).await;
    let fields = |attempts: u32, broker: &Broker| {
        format!("attempts={attempts} broker={} partition=0 records=3 topic=default/default/t", broker.address)
    };
    let sent = listener.only("publish");
    assert_eq!((sent.text(), sent.is_closed), (fields(1, &brokers[0]), false));
    brokers[0].state().mode = Mode::Serve;
    brokers[0].state().lead("t", 0, 2, true);
    for delivery in deliveries {
        soon(delivery).await.unwrap();
    }
    let answered = listener.only("publish");
    assert_eq!((answered.text(), answered.is_closed), (fields(2, &brokers[1]), true));
}

#[tokio::test]
async fn a_subscription_is_a_span_that_tells_of_losses_and_moves() {
    let brokers = two_brokers().await;
    let client = connect(&brokers[0]).await;
    let listener = Listener::default();
    let _listening = tracing::subscriber::set_default(listener.clone());
    let reader = client.reader("t", ReaderConfig::default()).await.unwrap();
    let fields = |broker: &Broker| format!("broker={} partition=0 topic=default/default/t", broker.address);
    assert_eq!(listener.only("subscription").text(), fields(&brokers[0]));
    brokers[0].state().lead("t", 0, 2, true);
    until(|| listener.only("subscription").text() == fields(&brokers[1])).await;
    assert!(!listener.only("subscription").is_closed);
    drop(reader);
    let ended = listener.only("subscription");
    assert!(ended.is_closed);
    assert_eq!(ended.events.first().map(String::as_str), Some("subscription lost"));
    assert_eq!(ended.events.last().map(String::as_str), Some("subscription resumed"));
}

#[tokio::test]
async fn a_program_that_ends_without_a_flush_is_told_how_many_records_went_with_it() {
    let broker = Broker::start().await;
    broker.add_topic("t", 1);
    let client = connect(&broker).await;
    let listener = Listener::default();
    let _listening = tracing::subscriber::set_default(listener.clone());
    let config = ProducerConfig { linger: Duration::from_secs(20), ..Default::default() };
    let producer = client.producer("t", config).await.unwrap();
    for value in ["a", "b"] {
        drop(producer.send(Record::new(value)).await.unwrap());
    }
    drop(producer);
    drop(client);
    let told: Vec<String> = listener.spans().iter().filter(|seen| seen.name.is_empty()).map(Seen::text).collect();
    assert!(told.iter().any(|text| text.contains("flush") && text.ends_with("records=2")), "{told:?}");
}
