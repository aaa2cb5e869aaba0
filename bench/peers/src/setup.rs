//! The broker configurations that can be measured.

use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};

use crate::load::{Load, Measured};
use crate::lockgate::Publisher::{DefaultProducer, SingleRequests};
use crate::{Result, lockgate, nats, rabbitmq, redis};

/// Each is a path, or a name on `PATH`.
#[derive(Args)]
pub struct Programs {
    /// The Lockgate binary; use a release build
    #[arg(long, value_name = "PROGRAM", default_value = "target/release/lockgate")]
    pub lockgate: PathBuf,
    /// The NATS server
    #[arg(long, value_name = "PROGRAM", default_value = "nats-server")]
    nats: PathBuf,
    /// The Redis server
    #[arg(long, value_name = "PROGRAM", default_value = "redis-server")]
    redis: PathBuf,
    /// The Valkey server; skipped if missing
    #[arg(long, value_name = "PROGRAM", default_value = "valkey-server")]
    valkey: PathBuf,
    /// The RabbitMQ server; skipped if missing
    #[arg(long, value_name = "PROGRAM", default_value = "rabbitmq-server")]
    rabbitmq: PathBuf,
}

/// A broker with its durability, replication and client.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Setup {
    Lockgate,
    LockgateProducer,
    LockgateInterval,
    LockgateR3,
    Nats,
    NatsR3,
    Redis,
    RedisEverysec,
    Valkey,
    ValkeyEverysec,
    Rabbitmq,
}

impl Setup {
    /// Its name in `--brokers` and in JSON.
    pub fn name(self) -> String {
        self.to_possible_value().expect("no variant is skipped").get_name().to_owned()
    }

    /// The product, and the option that names its program.
    pub fn product(self) -> (&'static str, &'static str) {
        match self {
            Self::Lockgate | Self::LockgateProducer | Self::LockgateInterval | Self::LockgateR3 => {
                ("Lockgate", "--lockgate")
            }
            Self::Nats | Self::NatsR3 => ("NATS JetStream", "--nats"),
            Self::Redis | Self::RedisEverysec => ("Redis", "--redis"),
            Self::Valkey | Self::ValkeyEverysec => ("Valkey", "--valkey"),
            Self::Rabbitmq => ("RabbitMQ", "--rabbitmq"),
        }
    }

    /// What an acknowledgement guarantees.
    pub fn durability(self) -> &'static str {
        match self {
            Self::Lockgate | Self::LockgateProducer | Self::Redis | Self::Valkey | Self::Rabbitmq => "synced",
            Self::LockgateInterval | Self::RedisEverysec | Self::ValkeyEverysec => "synced within 1 s",
            Self::LockgateR3 => "synced on 2 of 3 nodes",
            Self::Nats => "synced within 2 min",
            Self::NatsR3 => "on 2 of 3 nodes, synced within 2 min",
        }
    }

    /// Whether a missing program skips the setup instead of failing the run.
    pub fn is_optional(self) -> bool {
        matches!(self, Self::Valkey | Self::ValkeyEverysec | Self::Rabbitmq)
    }

    pub fn program(self, programs: &Programs) -> &Path {
        match self {
            Self::Lockgate | Self::LockgateProducer | Self::LockgateInterval | Self::LockgateR3 => &programs.lockgate,
            Self::Nats | Self::NatsR3 => &programs.nats,
            Self::Redis | Self::RedisEverysec => &programs.redis,
            Self::Valkey | Self::ValkeyEverysec => &programs.valkey,
            Self::Rabbitmq => &programs.rabbitmq,
        }
    }

    /// Starts the brokers, applies the load and stops them.
    pub async fn measure(self, program: &Path, load: Load) -> Result<Measured> {
        match self {
            Self::Lockgate => lockgate::measure(program, load, 1, "always", SingleRequests).await,
            Self::LockgateProducer => lockgate::measure(program, load, 1, "always", DefaultProducer).await,
            Self::LockgateInterval => lockgate::measure(program, load, 1, "interval:1000", SingleRequests).await,
            Self::LockgateR3 => lockgate::measure(program, load, 3, "always", SingleRequests).await,
            Self::Nats => nats::measure(program, load, 1).await,
            Self::NatsR3 => nats::measure(program, load, 3).await,
            Self::Redis | Self::Valkey => redis::measure(program, load, "always").await,
            Self::RedisEverysec | Self::ValkeyEverysec => redis::measure(program, load, "everysec").await,
            Self::Rabbitmq => rabbitmq::measure(program, load).await,
        }
    }
}
