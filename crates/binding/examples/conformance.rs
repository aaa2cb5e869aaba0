//! Drives the Rust client for `tests/clients/test_conformance.py`, which describes the commands.

use std::path::Path;
use std::time::Duration;

use lockgate_client::{
    Client, ClientConfig, ClientError, ConnectOptions, Credentials, GroupConfig, GroupItem, Item, Message,
    ProducerConfig, ReaderConfig, ReceivedRecord, Record, WorkerConfig,
};

#[tokio::main(flavor = "current_thread")]
async fn main() {
    println!("ready");
    let client = connect().await;
    while let Ok(Some(Ok(line))) = tokio::task::spawn_blocking(|| std::io::stdin().lines().next()).await {
        let client = client.clone();
        tokio::spawn(async move {
            let words: Vec<&str> = line.split(' ').collect();
            if let Err(error) = async { run(&client?, &words).await }.await {
                let outcome = if error.outcome_unknown() { "unknown" } else { "not_applied" };
                println!("{} {} {outcome}", words[0], error.kind());
                eprintln!("{error}");
            }
        });
    }
}

async fn connect() -> Result<Client, ClientError> {
    let Some(timeout_ms) = std::env::args().nth(1) else { return Client::from_env().await };
    let call_timeout = Duration::from_millis(timeout_ms.parse().expect("the tests pass a number"));
    let (options, config) =
        (ConnectOptions::default().or_env(), ClientConfig { call_timeout, ..ClientConfig::default() });
    lockgate_client::wait_for_broker(call_timeout, || options.connect(config.clone())).await
}

async fn run(client: &Client, words: &[&str]) -> Result<(), ClientError> {
    match *words {
        ["publish", topic, ref values @ ..] => {
            let (producer, mut deliveries) = (client.producer(topic, ProducerConfig::default()).await?, Vec::new());
            for value in values {
                deliveries.push(producer.send(Record::new(value.to_string()).with_key(value[..1].to_owned())).await?);
            }
            for delivery in deliveries {
                delivery.await?;
            }
            println!("publish ok");
        }
        ["read", topic] => {
            let mut reader = client.reader(topic, ReaderConfig::default()).await?;
            while let Some(item) = reader.next().await {
                if let Item::Record(record) = item? {
                    println!("read {}", text(&record));
                }
            }
        }
        ["consume", topic] => {
            let mut reader = client.group_reader(topic, GroupConfig::new([topic])).await?;
            while let Some(item) = reader.next().await {
                if let GroupItem::Record { record, .. } = item? {
                    println!("consume {}", text(&record));
                }
            }
        }
        ["work", topic] => {
            let config = WorkerConfig::default().with_prefetch(8).with_auto_extend(Duration::MAX);
            let mut worker = client.worker(topic, config).await?;
            while let Some(message) = worker.next().await {
                tokio::spawn(handle(message?));
            }
        }
        ["fill", topic, size] => {
            let producer = client.producer(topic, ProducerConfig::default()).await?;
            producer.send(Record::new(filler(size)).with_key("x".to_owned())).await?.await?;
            println!("fill ok");
        }
        ["store", topic, size] => {
            let cache = client.cache(topic).await?;
            cache.put("x", filler(size)).await?;
            println!("store {}", describe(&cache.get("x").await?.map(|entry| entry.value).unwrap_or_default()));
        }
        ["reauthenticate", token] => {
            client.reauthenticate(&Credentials::ApiKey(token.into()));
            println!("reauthenticate ok");
        }
        ["incr", topic] => println!("incr {}", client.cache(topic).await?.incr("count", 1, None).await?.0),
        _ => panic!("unknown command {words:?}"),
    }
    Ok(())
}

async fn handle(mut message: Message) {
    let value = text(message.record());
    if value == "gate" {
        println!("gate started");
        while !Path::new("go").exists() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    if value == "hold" {
        println!("hold started");
        message.lost().await;
        println!("hold lost");
    } else if value.ends_with('7') && message.attempt() == 1 {
        drop(message.with_error("unlucky").retry(None));
    } else {
        println!("work {value}");
        drop(message.ack());
    }
}

fn text(record: &ReceivedRecord) -> String {
    describe(record.value.as_deref().unwrap_or_default())
}

fn describe(value: &[u8]) -> String {
    if value.iter().all(|byte| *byte == b'x') {
        format!("{} bytes", value.len())
    } else {
        String::from_utf8_lossy(value).into()
    }
}

fn filler(size: &str) -> String {
    "x".repeat(size.parse().expect("the tests pass a number"))
}
