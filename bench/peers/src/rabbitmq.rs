//! RabbitMQ with a quorum queue on one node.

use std::path::{Path, PathBuf};
use std::time::Instant;

use futures_util::StreamExt;
use lapin::options::{
    BasicAckOptions, BasicConsumeOptions, BasicPublishOptions, BasicQosOptions, ConfirmSelectOptions,
    QueueDeclareOptions,
};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{BasicProperties, Channel, Connection, ConnectionProperties};

use crate::Result;
use crate::broker::{Broker, find, first_version, free_ports};
use crate::load::{Load, Measured, publish, rate};

/// Debian's wrapper switches to another user and leaves the process group, so the script behind it is run instead.
const DEBIAN_WRAPPER: &str = "/usr/sbin/rabbitmq-server";
const DEBIAN_SCRIPT: &str = "/usr/lib/rabbitmq/bin/rabbitmq-server";
const QUEUE: &str = "records";
/// The persistent delivery mode of AMQP 0-9-1.
const PERSISTENT: u8 = 2;

/// Publishes with confirms, then consumes with acknowledgements.
pub async fn measure(program: &Path, load: Load) -> Result<Measured> {
    let ([broker, _epmd], port) = start(program).await?;
    let address = format!("amqp://guest:guest@127.0.0.1:{port}/%2f");
    let connection = Connection::connect(&address, ConnectionProperties::default()).await?;
    let channel = connection.create_channel().await?;
    channel.confirm_select(ConfirmSelectOptions::default()).await?;
    let mut arguments = FieldTable::default();
    arguments.insert("x-queue-type".into(), AMQPValue::LongString("quorum".into()));
    let durable = QueueDeclareOptions { durable: true, ..Default::default() };
    channel.queue_declare(QUEUE.into(), durable, arguments).await?;
    let record = vec![b'x'; load.size];
    let published = publish(load, async || {
        let properties = BasicProperties::default().with_delivery_mode(PERSISTENT);
        let options = BasicPublishOptions::default();
        let confirm = channel.basic_publish("".into(), QUEUE.into(), options, &record, properties).await?;
        Ok(async { if confirm.await?.is_ack() { Ok(()) } else { Err("RabbitMQ rejected a message".into()) } })
    });
    let published = published.await?;
    let read_per_second = if load.read { Some(consume(&channel, load, published.records).await?) } else { None };
    // The server has no --version option, but prints a banner.
    let log = broker.log();
    let version = log.lines().filter_map(|line| first_version(line.split_once("  RabbitMQ ")?.1)).next();
    Ok(Measured { version: version.ok_or_else(|| format!("no version in {log}"))?, published, read_per_second })
}

/// Returns the server and Erlang's port mapper, with the AMQP port.
async fn start(program: &Path) -> Result<([Broker; 2], u16)> {
    let program = if program == Path::new(DEBIAN_WRAPPER) { Path::new(DEBIAN_SCRIPT) } else { program };
    let ports = free_ports(3)?;
    let (port, epmd_port, distribution_port) = (ports[0], ports[1], ports[2]);
    // A conda environment has its Erlang next to the server.
    let inherited = std::env::var_os("PATH").unwrap_or_default();
    let beside = program.parent().map(PathBuf::from);
    let path = std::env::join_paths(beside.into_iter().chain(std::env::split_paths(&inherited)))?;
    let epmd = find(&program.with_file_name("epmd")).unwrap_or_else(|| "epmd".into());
    // Otherwise the server would start a port mapper that outlives it.
    let mut epmd = Broker::spawn(&epmd, |command, _| {
        command.args(["-address", "127.0.0.1", "-port", &epmd_port.to_string()]);
    })?;
    epmd.wait_for_port(epmd_port).await?;
    let mut broker = Broker::spawn(program, |command, directory| {
        command.env("PATH", path).env("HOME", directory);
        command.env("ERL_EPMD_ADDRESS", "127.0.0.1").env("ERL_EPMD_PORT", epmd_port.to_string());
        command.env("RABBITMQ_NODENAME", format!("peers-{port}@localhost"));
        command.env("RABBITMQ_NODE_IP_ADDRESS", "127.0.0.1").env("RABBITMQ_NODE_PORT", port.to_string());
        command.env("RABBITMQ_DIST_PORT", distribution_port.to_string());
        command.env("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", "-kernel inet_dist_use_interface {127,0,0,1}");
        command.env("RABBITMQ_MNESIA_BASE", directory).env("RABBITMQ_LOG_BASE", directory);
        // Plugins would open listeners on every interface.
        command.env("RABBITMQ_ENABLED_PLUGINS_FILE", format!("{directory}/enabled_plugins"));
        command.env("RABBITMQ_PID_FILE", format!("{directory}/pid"));
    })?;
    broker.wait_for_port(port).await?;
    Ok(([broker, epmd], port))
}

/// AMQP does not confirm acknowledgements, so the time ends when the last one is sent.
async fn consume(channel: &Channel, load: Load, records: usize) -> Result<f64> {
    channel.basic_qos(load.prefetch, BasicQosOptions::default()).await?;
    let options = BasicConsumeOptions::default();
    let deliveries = channel.basic_consume(QUEUE.into(), "reader".into(), options, FieldTable::default()).await?;
    let mut deliveries = deliveries.take(records);
    let start = Instant::now();
    while let Some(delivery) = deliveries.next().await {
        delivery?.ack(BasicAckOptions::default()).await?;
    }
    Ok(rate(records, start))
}
