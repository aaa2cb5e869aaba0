//! Compares Lockgate with other brokers on this machine. Each runs alone on loopback, in a temporary directory.
//!
//! `cargo run --release --manifest-path bench/peers/Cargo.toml -- --help` lists the options.

mod broker;
mod load;
mod lockgate;
mod nats;
mod rabbitmq;
mod redis;
mod report;
mod setup;

use std::error::Error;
use std::process::ExitCode;
use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use clap::{Parser, ValueEnum, value_parser};
use tokio::signal::unix::{SignalKind, signal};

use load::{Limit, Load};
use report::{Queues, Report, Row};
use setup::{Programs, Setup};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// Bounds one measurement, in case a broker stops responding.
const MEASUREMENT_TIMEOUT: Duration = Duration::from_secs(900);

/// Compare Lockgate with other brokers. Lockgate and RabbitMQ together also compare lease and ack.
#[derive(Parser)]
struct Options {
    /// Setups to measure, separated by commas; all by default
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    brokers: Vec<Setup>,
    /// `queues` is short for --brokers lockgate,rabbitmq
    #[arg(long, value_parser = ["queues"], conflicts_with_all = ["brokers", "no_read"])]
    only: Option<String>,
    /// Records per measurement
    #[arg(long, value_name = "N", default_value_t = 400_000, value_parser = between(1, 100_000_000))]
    records: usize,
    /// Measure for this long instead of a number of records
    #[arg(long, value_name = "S", conflicts_with = "records", value_parser = value_parser!(u64).range(1..=120))]
    seconds: Option<u64>,
    /// Seconds of publishing before each measurement
    #[arg(long, value_name = "S", default_value_t = 1, value_parser = value_parser!(u64).range(0..=120))]
    warmup: u64,
    /// Bytes per record
    #[arg(long, value_name = "BYTES", default_value_t = 1024, value_parser = between(1, 1_000_000))]
    size: usize,
    /// Unacknowledged records; several values, separated by commas, sweep latency against throughput
    #[arg(long, value_name = "N", default_value = "256", value_delimiter = ',', value_parser = between(1, 1000))]
    in_flight: Vec<usize>,
    /// Unacknowledged deliveries per queue worker
    #[arg(long, value_name = "N", default_value_t = 256, value_parser = value_parser!(u16).range(1..))]
    prefetch: u16,
    /// Only publish
    #[arg(long)]
    no_read: bool,
    /// Print the results as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    programs: Programs,
}

fn between(min: u64, max: u64) -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(min..=max)
}

impl Options {
    fn setups(&self) -> &[Setup] {
        match (&self.only, self.brokers.as_slice()) {
            (Some(_), _) => &[Setup::Lockgate, Setup::Rabbitmq],
            (None, []) => Setup::value_variants(),
            (None, setups) => setups,
        }
    }

    fn load(&self) -> Load {
        Load {
            limit: self.seconds.map_or(Limit::Records(self.records), Limit::Seconds),
            warmup: self.warmup,
            size: self.size,
            in_flight: self.in_flight[0],
            prefetch: self.prefetch,
            read: !self.no_read,
        }
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    match run_until_signal(&Options::parse()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

/// A signal drops the running measurement, which stops its brokers.
async fn run_until_signal(options: &Options) -> Result<()> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let report = tokio::select! {
        report = measure(options) => report?,
        _ = interrupt.recv() => return Err("interrupted".into()),
        _ = terminate.recv() => return Err("terminated".into()),
    };
    if options.json {
        println!("{}", report.json(options.load()));
    } else {
        report.print(options.load());
    }
    Ok(())
}

async fn measure(options: &Options) -> Result<Report> {
    let mut report = Report::default();
    let mut installed = Vec::new();
    for &setup in options.setups() {
        let (program, (product, option)) = (setup.program(&options.programs), setup.product());
        let missing = format!("{} was not found; install {product} or name it with {option}", program.display());
        match broker::find(program) {
            Some(program) => installed.push((setup, program)),
            None if setup.is_optional() => {
                eprintln!("skipping {}: {missing}", setup.name());
                report.skipped.push(setup);
            }
            None => return Err(missing.into()),
        }
    }
    for &in_flight in &options.in_flight {
        for &(setup, ref program) in &installed {
            let measuring = setup.measure(program, Load { in_flight, ..options.load() });
            let measured = tokio::time::timeout(MEASUREMENT_TIMEOUT, measuring).await;
            let measured = measured.unwrap_or_else(|_| Err(format!("no result after {MEASUREMENT_TIMEOUT:?}").into()));
            let measured = measured.map_err(|error| format!("{}: {error}", setup.name()))?;
            report.rows.push(Row { setup, in_flight, measured });
        }
    }
    if let Some(Row { measured, .. }) = report.rows.iter().find(|row| row.setup == Setup::Rabbitmq)
        && let Some(rabbitmq) = measured.read_per_second
        && options.setups().contains(&Setup::Lockgate)
    {
        let lockgate = lockgate::lease_and_ack(&options.programs.lockgate, options.load(), measured.published.records)?;
        report.queues = Some(Queues { lockgate, rabbitmq });
    }
    Ok(report)
}
