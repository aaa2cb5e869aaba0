//! Lockgate beside brokers that people run today, on this machine, in one run: each is started alone on loopback with a
//! directory of its own, given the same records, and ended again. Prints a table.
//!
//! `cargo run --release --manifest-path bench/peers/Cargo.toml -- [--lockgate PATH] [--records N] [--size BYTES] [--in-flight N]
//! [--prefetch N] [--only queues]`

mod broker;
mod load;
mod lockgate;
mod nats;
mod rabbitmq;
mod redis;

use std::error::Error;

use load::{Load, Measured};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// One broker with one durability, and what it did.
struct Row {
    broker: &'static str,
    /// What it had done when it answered.
    durability: &'static str,
    published: Measured,
    /// Records per second that one reader got; none if reading is not compared.
    read_per_second: Option<f64>,
}

#[tokio::main]
async fn main() -> Result<()> {
    let mut load = Load { records: 400_000, size: 1024, in_flight: 256, prefetch: 256 };
    let mut only_queues = false;
    let mut lockgate = "target/release/lockgate".to_owned();
    let mut arguments = std::env::args().skip(1);
    while let Some(name) = arguments.next() {
        let value = arguments.next().ok_or_else(|| format!("{name} needs a value"))?;
        match name.as_str() {
            "--lockgate" => lockgate = value,
            "--records" => load.records = value.parse()?,
            "--size" => load.size = value.parse()?,
            "--in-flight" => load.in_flight = value.parse()?,
            "--prefetch" => load.prefetch = value.parse()?,
            "--only" if value == "queues" => only_queues = true,
            _ => {
                let options = "--lockgate, --records, --size, --in-flight, --prefetch, --only queues";
                return Err(format!("unknown option {name} {value}: there are {options}").into());
            }
        }
    }
    let acked_per_second = lockgate::lease_and_ack(&lockgate, load)?;
    let rabbitmq = rabbitmq::measure(load).await?;
    print_queues(load, acked_per_second, &rabbitmq);
    if only_queues {
        return Ok(());
    }
    let mut rows = lockgate::measure(&lockgate, load)?;
    rows.push(nats::measure(load).await?);
    for fsync in ["always", "everysec"] {
        rows.push(redis::measure(load, fsync).await?);
    }
    rows.push(rabbitmq);
    print(load, &rows);
    Ok(())
}

/// AMQP does not confirm acks, so RabbitMQ's time ends when the last one is sent and Lockgate's when it is durable.
fn print_queues(load: Load, lockgate: f64, rabbitmq: &Row) {
    let Load { records, size, prefetch, .. } = load;
    println!("One worker leases and acks {records} queued messages of {size} bytes one by one, prefetch {prefetch}.\n");
    println!("| broker | messages/s | first row / this |\n|---|---|---|");
    for (broker, rate) in [("Lockgate", lockgate), (rabbitmq.broker, rabbitmq.read_per_second.unwrap_or(f64::NAN))] {
        println!("| {broker} | {rate:.0} | {:.2} |", lockgate / rate);
    }
    println!();
}

/// The first row is what the others are compared with.
fn print(load: Load, rows: &[Row]) {
    let Load { size, in_flight, .. } = load;
    println!(
        "One producer, records of {size} bytes, one a request, {in_flight} in flight; one reader afterwards, which finds\nLockgate's records in batches of 64 KiB.\n"
    );
    println!(
        "| broker | when it answers, the record is | records/s | first row / this | p50 | p99 | read, records/s |"
    );
    println!("|---|---|---|---|---|---|---|");
    for row in rows {
        let Row { broker, durability, published, read_per_second } = row;
        let ratio = rows[0].published.per_second / published.per_second;
        let read = read_per_second.map_or("–".into(), |rate| format!("{rate:.0}"));
        println!(
            "| {broker} | {durability} | {:.0} | {ratio:.2} | {} µs | {} µs | {read} |",
            published.per_second, published.p50_us, published.p99_us
        );
    }
}
