//! Workers that reach private brokers only through a gateway.

use std::collections::BTreeSet;
use std::time::Duration;

use lockgate_client::proto::TopicKind;
use lockgate_client::{Client, ProducerConfig, Record, TopicSpec, WorkerConfig};
use tokio::sync::mpsc::unbounded_channel;
use tokio::task::JoinSet;

use super::{connect, next};
use crate::support::bootstrap::{self, NodeOptions};
use crate::support::{Broker, LOCKGATE, Scratch, bound, wait_until};

/// The only public node.
const GATEWAY: usize = 1;

/// Three brokers, and a queue that a private one leads.
struct Cluster {
    client: Client,
    queue: String,
    owner: usize,
    brokers: Vec<Broker>,
    nodes: [Scratch; 3],
}

impl Cluster {
    async fn start(ordering: &str) -> Self {
        let nodes: [Scratch; 3] = std::array::from_fn(|_| Scratch::new());
        let brokers = bootstrap::start(&nodes, &bootstrap::secret(&nodes[0], LOCKGATE), |node| {
            let visibility = if node == GATEWAY { "public" } else { "private" };
            let grace = ("LOCKGATE_SESSIONS_RECONNECT_GRACE", "60s".into());
            NodeOptions {
                settings: vec![("LOCKGATE_BROKER_VISIBILITY", visibility.into()), grace],
                ..NodeOptions::default()
            }
        });
        let client = connect(&brokers[GATEWAY - 1].client).await;
        // No lease expires during a test, so every redelivery is caused by its fault.
        let settings = [("lease_ms", "1h"), ("ordering", ordering)].map(|(name, value)| (name.into(), value.into()));
        let spec = TopicSpec { kind: TopicKind::Queue, settings: settings.into(), ..TopicSpec::default() };
        // Placement spreads the leaders over the nodes.
        for queue in (0..12).map(|number| format!("q{number}")) {
            client.admin().create_topic(TopicSpec { name: queue.clone(), ..spec.clone() }).await.unwrap();
            client.work_groups(&queue).await.unwrap().stats("default").await.unwrap();
            let owner = client.admin().describe_topic(&queue).await.unwrap().partitions[0].leader_node as usize;
            if owner > GATEWAY {
                return Self { client, queue, owner, brokers, nodes };
            }
        }
        panic!("no queue is led by a private broker");
    }

    async fn publish(&self, count: u64) {
        let producer = self.client.producer(&self.queue, ProducerConfig::default()).await.unwrap();
        for number in 0..count {
            drop(producer.send(Record::new(number.to_string())).await.unwrap());
        }
        assert_eq!(producer.close().await.unwrap().acknowledged, count);
    }

    /// Acknowledges 10 of 100 messages and holds 10 while `fault` happens. Only the other 80 must then be delivered.
    async fn keeps_held_messages_through(&mut self, fault: impl FnOnce(&mut Self)) {
        self.publish(98).await;
        let mut worker = self.client.worker(&self.queue, WorkerConfig::default().with_prefetch(20)).await.unwrap();
        for _ in 0..10 {
            next(&mut worker).await.ack().await.unwrap();
        }
        let mut held = Vec::new();
        while held.len() < 10 {
            held.push(next(&mut worker).await);
        }
        // Leases are logged after 100 ms. A later publish is committed after them.
        tokio::time::sleep(Duration::from_millis(200)).await;
        self.publish(1).await;
        self.publish(1).await;
        let gateway = &self.brokers[GATEWAY - 1];
        wait_until("the gateway has forwarded requests", || {
            gateway.metric_sum("lockgate_forward_requests_total") > 0.0
        });
        let lost = self.client.stats().subscriptions_lost;
        fault(self);
        wait_until("the worker loses its subscription", || self.client.stats().subscriptions_lost > lost);

        let mut offsets = Vec::new();
        while offsets.len() < 80 {
            let message = next(&mut worker).await;
            assert_eq!(message.attempt(), 1);
            offsets.push(message.offset().0);
            message.ack().await.unwrap();
        }
        offsets.sort_unstable();
        assert_eq!(offsets, Vec::from_iter(20..100));
        for message in held {
            assert_eq!(message.ack().await, Ok(()));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn held_messages_stay_leased_when_the_owner_is_killed() {
    let kill_owner = |cluster: &mut Cluster| cluster.brokers[cluster.owner - 1].kill();
    Cluster::start("none").await.keeps_held_messages_through(kill_owner).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn held_messages_stay_leased_when_the_gateway_restarts() {
    let restart_gateway = |cluster: &mut Cluster| {
        let gateway = &mut cluster.brokers[GATEWAY - 1];
        gateway.kill();
        *gateway = gateway.start_again(&cluster.nodes[GATEWAY - 1]);
    };
    Cluster::start("none").await.keeps_held_messages_through(restart_gateway).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_queue_grows_under_load_and_delivers_every_message_in_key_order() {
    const KEYS: usize = 32;
    const ROUNDS: usize = 120;
    let cluster = Cluster::start("key").await;
    let (client, queue) = (&cluster.client, cluster.queue.as_str());
    let (sender, mut handled) = unbounded_channel();
    let mut workers = JoinSet::new();
    for _ in 0..3 {
        let own_client = connect(&cluster.brokers[GATEWAY - 1].client).await;
        let mut worker = own_client.worker(queue, WorkerConfig::default().with_prefetch(4)).await.unwrap();
        let sender = sender.clone();
        workers.spawn(async move {
            loop {
                let message = next(&mut worker).await;
                sender.send(message.record().clone()).unwrap();
                // Slower than the producer, so that the old partition has a backlog when the queue grows.
                tokio::time::sleep(Duration::from_millis(1)).await;
                drop(message.ack());
            }
        });
    }

    let producer = client.producer(queue, ProducerConfig::default()).await.unwrap();
    let publish = async |rounds: std::ops::Range<usize>| {
        for round in rounds {
            for key in 0..KEYS {
                drop(producer.send(Record::new(round.to_string()).with_key(vec![key as u8])).await.unwrap());
            }
            producer.flush().await.unwrap();
        }
    };
    publish(0..40).await;
    let admin = client.admin();
    tokio::join!(admin.add_partitions(queue, 3), publish(40..80)).0.unwrap();
    publish(80..ROUNDS).await;
    assert_eq!(producer.report().acknowledged, (KEYS * ROUNDS) as u64);

    let (mut expected, mut partitions) = ([0; KEYS], BTreeSet::new());
    while expected != [ROUNDS; KEYS] {
        let record = tokio::time::timeout(bound(60), handled.recv()).await.expect("deliveries stalled").unwrap();
        let key = usize::from(record.key.unwrap()[0]);
        let round: usize = str::from_utf8(&record.value.unwrap()).unwrap().parse().unwrap();
        // A leader change may repeat a key's latest message, but no earlier one.
        assert!(round == expected[key] || round + 1 == expected[key], "key {key}: {round}, not {}", expected[key]);
        expected[key] = round + 1;
        partitions.insert(record.partition);
    }
    assert_eq!(partitions.len(), 3);
}
