//! The results, as Markdown and as JSON.

use serde_json::{Value, json};

use crate::load::{Load, Measured};
use crate::setup::Setup;

/// One setup under one load.
pub struct Row {
    pub setup: Setup,
    pub in_flight: usize,
    pub measured: Measured,
}

/// Messages per second that one worker leased and acknowledged.
pub struct Queues {
    pub lockgate: f64,
    pub rabbitmq: f64,
}

#[derive(Default)]
pub struct Report {
    pub rows: Vec<Row>,
    pub queues: Option<Queues>,
    /// Optional setups whose program is missing.
    pub skipped: Vec<Setup>,
}

impl Report {
    pub fn json(&self, load: Load) -> Value {
        let row = |Row { setup, in_flight, measured }: &Row| {
            let published = &measured.published;
            json!({
                "name": setup.name(), "broker": setup.product().0, "version": measured.version,
                "durability": setup.durability(), "in_flight": in_flight, "records": published.records,
                "records_per_second": published.per_second,
                "latency_us": { "p50": published.p50_us, "p99": published.p99_us },
                "read_per_second": measured.read_per_second,
            })
        };
        json!({
            "size": load.size, "prefetch": load.prefetch,
            "rows": self.rows.iter().map(row).collect::<Value>(),
            "queues": self.queues.as_ref().map(|queues| json!({ "lockgate": queues.lockgate, "rabbitmq": queues.rabbitmq })),
            "skipped": self.skipped.iter().map(|setup| setup.name()).collect::<Value>(),
        })
    }

    /// Each row is compared with the first one that has as many records in flight.
    pub fn print(&self, load: Load) {
        println!("One producer publishes single records of {} bytes to one partition.\n", load.size);
        println!(
            "| Setup | Broker | Durability | In flight | Records/s | First / this | p50 | p99 | Read, records/s |"
        );
        println!("|---|---|---|---|---|---|---|---|---|");
        for row @ Row { setup, in_flight, measured } in &self.rows {
            let Measured { version, published, read_per_second } = measured;
            let first = self.rows.iter().find(|first| first.in_flight == *in_flight).unwrap_or(row);
            let ratio = first.measured.published.per_second / published.per_second;
            let read = read_per_second.map_or("–".into(), |rate| format!("{rate:.0}"));
            let (name, product, durability) = (setup.name(), setup.product().0, setup.durability());
            println!(
                "| {name} | {product} {version} | {durability} | {in_flight} | {:.0} | {ratio:.2} | {} µs | {} µs | {read} |",
                published.per_second, published.p50_us, published.p99_us
            );
        }
        if let Some(Queues { lockgate, rabbitmq }) = self.queues {
            println!(
                "\nOne worker leases and acknowledges with prefetch {}: Lockgate {lockgate:.0} messages/s, RabbitMQ \
                 {rabbitmq:.0}, ratio {:.2}.",
                load.prefetch,
                lockgate / rabbitmq
            );
        }
    }
}
