//! `lockgate migrate`: moves a Kafka, Redis or RabbitMQ deployment to Lockgate. The source is only read.

mod args;
mod follow;
mod kafka;
mod rabbitmq;
mod redis;
mod report;

pub(crate) use self::args::Command;
use self::args::Kind;
use crate::args::Global;
use crate::failure::Failure;

pub(crate) async fn run(command: &Command, global: &Global) -> Result<(), Failure> {
    let report = match command.options().validate(global)? {
        Kind::Kafka => Box::pin(kafka::run(command, global)).await,
        Kind::Redis => Box::pin(redis::run(command, global)).await,
        Kind::RabbitMq => Box::pin(rabbitmq::run(command, global)).await,
    };
    report?.print(global)
}
