//! NATS JetStream with file storage and default settings, which sync every two minutes.

use std::path::Path;
use std::time::{Duration, Instant};

use async_nats::jetstream::{self, Context, consumer::pull, stream};
use bytes::Bytes;
use futures_util::StreamExt;

use crate::Result;
use crate::broker::{Broker, POLL_INTERVAL, START_TIMEOUT, free_ports, version};
use crate::load::{Load, Measured, publish, rate};

const STREAM: &str = "records";
const SUBJECT: &str = "record";

/// Publishes to a stream with a replica on each node, then reads it in order.
pub async fn measure(program: &Path, load: Load, nodes: usize) -> Result<Measured> {
    let (_brokers, ports) = start(program, nodes).await?;
    // Lockgate's client talks to the leader, so this one does too.
    let jetstream = connect(create_stream(&ports).await?).await?;
    let record = Bytes::from(vec![b'x'; load.size]);
    let published = publish(load, async || {
        let acknowledgement = jetstream.publish(SUBJECT, record.clone()).await?;
        Ok(async { Ok(acknowledgement.await.map(drop)?) })
    });
    let published = published.await?;
    let read_per_second = if load.read { Some(read(&jetstream, published.records).await?) } else { None };
    Ok(Measured { version: version(program)?, published, read_per_second })
}

/// Returns the servers and their client ports. A server's name is its client port.
async fn start(program: &Path, nodes: usize) -> Result<(Vec<Broker>, Vec<u16>)> {
    let mut ports = free_ports(2 * nodes)?;
    let routes: Vec<_> = ports.split_off(nodes).iter().map(|port| format!("nats://127.0.0.1:{port}")).collect();
    let mut brokers = Vec::new();
    for (port, route) in ports.iter().zip(&routes) {
        let mut broker = Broker::spawn(program, |command, directory| {
            let port = port.to_string();
            command.args(["--addr", "127.0.0.1", "--port", &port, "--jetstream", "--store_dir", directory]);
            if nodes > 1 {
                command.args(["--server_name", &port, "--cluster_name", "peers", "--cluster", route]);
                command.args(["--routes", &routes.join(",")]);
            }
        })?;
        broker.wait_for_port(*port).await?;
        brokers.push(broker);
    }
    Ok((brokers, ports))
}

async fn connect(port: u16) -> Result<Context> {
    Ok(jetstream::new(async_nats::connect(format!("127.0.0.1:{port}")).await?))
}

/// Creates the stream, retrying until the cluster has elected its leaders, and returns the stream leader's port.
async fn create_stream(ports: &[u16]) -> Result<u16> {
    let mut jetstream = connect(ports[0]).await?;
    jetstream.set_timeout(Duration::from_secs(1));
    let config = stream::Config {
        name: STREAM.into(),
        subjects: vec![SUBJECT.into()],
        num_replicas: ports.len(),
        ..Default::default()
    };
    let start = Instant::now();
    loop {
        let problem = match jetstream.create_stream(config.clone()).await {
            Ok(_) if ports.len() == 1 => return Ok(ports[0]),
            Ok(stream) => match stream.cached_info().cluster.as_ref().and_then(|cluster| cluster.leader.as_ref()) {
                Some(leader) => return Ok(leader.parse()?),
                None => "it has no leader".to_owned(),
            },
            Err(error) => error.to_string(),
        };
        if start.elapsed() > START_TIMEOUT {
            return Err(format!("the stream is not ready after {START_TIMEOUT:?}: {problem}").into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn read(jetstream: &Context, records: usize) -> Result<f64> {
    let reader = jetstream.get_stream(STREAM).await?.create_consumer(pull::OrderedConfig::default()).await?;
    let mut messages = reader.messages().await?.take(records);
    let start = Instant::now();
    while let Some(message) = messages.next().await {
        message?;
    }
    Ok(rate(records, start))
}
