//! RabbitMQ with a quorum queue of one node.

use std::time::Instant;

use futures_util::StreamExt;
use lapin::options::{
    BasicAckOptions, BasicConsumeOptions, BasicPublishOptions, BasicQosOptions, ConfirmSelectOptions,
    QueueDeclareOptions,
};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{BasicProperties, Connection, ConnectionProperties};

use crate::broker::{Broker, free_port};
use crate::load::{Load, publish, rate};
use crate::{Result, Row};

/// Not the one of the path, which changes the user and leaves our process group.
const PROGRAM: &str = "/usr/lib/rabbitmq/bin/rabbitmq-server";
/// Persistent, as AMQP 0-9-1 counts delivery modes.
const PERSISTENT: u8 = 2;

/// Publishes with confirms and consumes with acknowledgements.
pub async fn measure(load: Load) -> Result<Row> {
    let (port, names_port, distribution_port) = (free_port()?, free_port()?, free_port()?);
    // The server would start one by itself, and leave it behind.
    let _names = Broker::start("epmd", "erlang-base", names_port, |command, _| {
        command.args(["-address", "127.0.0.1", "-port", &names_port.to_string()]);
    })?;
    let _broker = Broker::start(PROGRAM, "rabbitmq-server", port, |command, directory| {
        command.env("ERL_EPMD_PORT", names_port.to_string());
        command.env("RABBITMQ_NODENAME", format!("peers-{port}@localhost"));
        command.env("RABBITMQ_NODE_IP_ADDRESS", "127.0.0.1").env("RABBITMQ_NODE_PORT", port.to_string());
        command.env("RABBITMQ_DIST_PORT", distribution_port.to_string());
        command.env("RABBITMQ_MNESIA_BASE", directory).env("RABBITMQ_LOG_BASE", directory);
        command.env("RABBITMQ_PID_FILE", format!("{directory}/pid"));
    })?;
    let address = format!("amqp://guest:guest@127.0.0.1:{port}/%2f");
    let connection = Connection::connect(&address, ConnectionProperties::default()).await?;
    let channel = connection.create_channel().await?;
    channel.confirm_select(ConfirmSelectOptions::default()).await?;
    let mut arguments = FieldTable::default();
    arguments.insert("x-queue-type".into(), AMQPValue::LongString("quorum".into()));
    let durable = QueueDeclareOptions { durable: true, ..Default::default() };
    channel.queue_declare("records".into(), durable, arguments).await?;
    let record = vec![b'x'; load.size];
    let published = publish(load, async || {
        let properties = BasicProperties::default().with_delivery_mode(PERSISTENT);
        let options = BasicPublishOptions::default();
        let answer = channel.basic_publish("".into(), "records".into(), options, &record, properties).await?;
        Ok(async { Ok(answer.await.map(drop)?) })
    });
    let published = published.await?;
    channel.basic_qos(load.prefetch, BasicQosOptions::default()).await?;
    let options = BasicConsumeOptions::default();
    let deliveries = channel.basic_consume("records".into(), "reader".into(), options, FieldTable::default()).await?;
    let mut deliveries = deliveries.take(load.records);
    let begin = Instant::now();
    while let Some(delivery) = deliveries.next().await {
        delivery?.ack(BasicAckOptions::default()).await?;
    }
    let read_per_second = Some(rate(load.records, begin));
    Ok(Row { broker: "RabbitMQ quorum queue", durability: "on the device", published, read_per_second })
}
