//! `lockgate migrate`: moves a Kafka, Redis or RabbitMQ deployment to Lockgate. The source is only read.

mod args;
mod kafka;
mod report;
mod terminal;

use lockgate_migrate::{rabbitmq, redis};

pub(crate) use self::args::Command;
use self::args::Kind;
pub(crate) use self::terminal::Terminal;
use crate::args::Global;
use crate::failure::Failure;

pub(crate) async fn run(command: &Command, global: &Global) -> Result<(), Failure> {
    let options = command.options();
    let kind = options.validate(global)?;
    let terminal = Terminal::new(global);
    let summary = match kind {
        Kind::Kafka => Box::pin(kafka::run(command.step(), command, global)).await?,
        Kind::Redis => Box::pin(redis::run(command.step(), &options.redis(), &terminal)).await?,
        Kind::RabbitMq => {
            let terminal = terminal.with_call_timeout(options.timeout);
            Box::pin(rabbitmq::run(command.step(), &options.rabbitmq(), &terminal)).await?
        }
    };
    report::print(summary, kind, global)
}
