//! Lockgate with default settings, driven by `lockgate bench` or by the client library.

use std::path::Path;
use std::process::Command;

use bytes::Bytes;
use lockgate_client::{Client, ClientConfig, HostPort, ProducerConfig, Record, TopicSpec};
use serde_json::Value;

use crate::Result;
use crate::broker::{Broker, command, free_ports, output, version};
use crate::load::{Limit, Load, Measured, Published, publish};

const TOPIC: &str = "records";

/// How records reach the broker.
#[derive(Clone, Copy)]
pub enum Publisher {
    /// One record per request, without idempotence, like the other brokers' clients.
    SingleRequests,
    /// The library's default producer, which is idempotent and batches the records it is given.
    DefaultProducer,
}

/// Publishes to a topic of one partition with a replica on each node, then reads those records.
pub async fn measure(program: &Path, load: Load, nodes: usize, fsync: &str, publisher: Publisher) -> Result<Measured> {
    let (_brokers, addresses) = start(program, nodes).await?;
    let seeds = addresses.iter().map(|address| HostPort::parse(address)).collect::<std::result::Result<_, _>>()?;
    let client = Client::connect(ClientConfig { seeds, ..ClientConfig::default() }).await?;
    let spec = TopicSpec {
        name: TOPIC.into(),
        partitions: 1,
        replication_factor: nodes as u32,
        settings: [("fsync".to_owned(), fsync.to_owned())].into_iter().collect(),
        ..TopicSpec::default()
    };
    client.admin().create_topic(spec).await?;
    let bench = |action: &str| {
        let mut command = command(program);
        command.args(["--json", "bench", action, "--server", &addresses.join(","), "--topic", TOPIC]);
        command.args(["--size", &load.size.to_string()]);
        command
    };
    let published = match publisher {
        Publisher::SingleRequests => single_requests(bench("produce"), load)?,
        Publisher::DefaultProducer => default_producer(&client, load).await?,
    };
    let read = || {
        let report = report(bench("consume").args(["--records", &published.records.to_string()]))?;
        number(&report, "/records_per_second")
    };
    let read_per_second = load.read.then(read).transpose()?;
    Ok(Measured { version: version(program)?, published, read_per_second })
}

/// Returns the messages per second that one worker leases and durably acknowledges from a filled queue.
pub fn lease_and_ack(program: &Path, load: Load, records: usize) -> Result<f64> {
    let records = records.to_string();
    let mut command = command(program);
    command.args(["--json", "bench", "queue", "--no-memory", "--records", &records, "--backlog", &records]);
    command.args(["--size", &load.size.to_string(), "--prefetch", &load.prefetch.to_string()]);
    number(&report(&mut command)?, "/backlog_records_per_second")
}

/// Starts a standalone broker or a cluster, and returns the brokers with their client addresses.
async fn start(program: &Path, nodes: usize) -> Result<(Vec<Broker>, Vec<String>)> {
    let mut clients: Vec<_> = free_ports(2 * nodes)?.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let peers = clients.split_off(nodes);
    let secret = tempfile::NamedTempFile::new()?;
    std::fs::write(&secret, output(command(program).args(["cluster", "secret"]))?)?;
    let spawn = |node: usize| {
        Broker::spawn(program, |command, directory| {
            command.args(["server", "--listen", &clients[node], "--admin", "127.0.0.1:0", "--end-with-stdin"]);
            command.args(["--data-dir", &format!("{directory}/data")]);
            // The default depends on the machine.
            command.env("LOCKGATE_SHARDS_COUNT", "2");
            if nodes > 1 {
                command.args(["--node-id", &(node + 1).to_string(), "--peer-listen", &peers[node]]);
                command.args(["--join", &peers.join(","), "--cluster-secret-file"]).arg(secret.path());
            }
        })
    };
    let mut brokers = (0..nodes).map(spawn).collect::<Result<Vec<_>>>()?;
    for broker in &mut brokers {
        broker.wait_for_output("is ready").await?;
    }
    Ok((brokers, clients))
}

fn single_requests(mut produce: Command, load: Load) -> Result<Published> {
    produce.args(["--idempotent", "off", "--in-flight", &load.in_flight.to_string()]);
    produce.args(["--warmup", &load.warmup.to_string()]);
    match load.limit {
        Limit::Records(records) => produce.args(["--records", &records.to_string()]),
        Limit::Seconds(seconds) => produce.args(["--seconds", &seconds.to_string()]),
    };
    let report = report(&mut produce)?;
    Ok(Published {
        records: number(&report, "/records")? as usize,
        per_second: number(&report, "/records_per_second")?,
        p50_us: number(&report, "/latency_us/p50")? as u64,
        p99_us: number(&report, "/latency_us/p99")? as u64,
    })
}

async fn default_producer(client: &Client, load: Load) -> Result<Published> {
    let producer = client.producer(TOPIC, ProducerConfig::default()).await?;
    let record = Record::new(Bytes::from(vec![b'x'; load.size]));
    publish(load, async || {
        let delivery = producer.send(record.clone()).await?;
        Ok(async { Ok(delivery.await.map(drop)?) })
    })
    .await
}

fn report(command: &mut Command) -> Result<Value> {
    Ok(serde_json::from_str(&output(command)?)?)
}

fn number(report: &Value, pointer: &str) -> Result<f64> {
    Ok(report.pointer(pointer).and_then(Value::as_f64).ok_or_else(|| format!("no number at {pointer} in {report}"))?)
}
