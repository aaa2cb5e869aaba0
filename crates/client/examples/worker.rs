//! Publishes ten jobs to a queue and processes them concurrently. One job fails at its first attempt.
//!
//! Start a broker with `lockgate server`, then run `cargo run -p lockgate-client --example worker [ADDRESS]`.

use std::error::Error;
use std::time::Duration;

use lockgate_client::proto::TopicKind;
use lockgate_client::{
    Client, ClientConfig, DEFAULT_ADDRESS, Message, ProducerConfig, Record, SettleError, TopicSpec, WorkerConfig,
};
use tokio::task::JoinSet;

const JOBS: usize = 10;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let address = std::env::args().nth(1).unwrap_or_else(|| DEFAULT_ADDRESS.into());
    let config = ClientConfig::with_seeds([address])?;
    let client = lockgate_client::wait_for_broker(config.call_timeout, || Client::connect(config.clone())).await?;
    let name = format!("example-jobs-{}", std::process::id());
    client
        .admin()
        .create_topic(TopicSpec { name: name.clone(), kind: TopicKind::Queue, ..TopicSpec::default() })
        .await?;

    let producer = client.producer(&name, ProducerConfig::default()).await?;
    for job in 0..JOBS {
        producer.send(Record::new(format!("job {job}"))).await?.await?;
    }

    // The prefetch bounds the number of concurrent handlers.
    let config = WorkerConfig::default().with_prefetch(4).with_auto_extend(Duration::from_secs(600));
    let mut worker = client.worker(&name, config).await?;
    let mut handlers = JoinSet::new();
    let mut done = 0;
    while done < JOBS {
        tokio::select! {
            Some(message) = worker.next() => drop(handlers.spawn(handle(message?))),
            Some(is_done) = handlers.join_next() => done += usize::from(is_done??),
        }
    }
    println!("{:?}", worker.close(Duration::from_secs(30)).await);
    client.admin().delete_topic(&name).await?;
    Ok(())
}

/// Returns whether the job is done.
async fn handle(message: Message) -> Result<bool, SettleError> {
    println!("{}, attempt {}", String::from_utf8_lossy(message.value()), message.attempt());
    if message.value() == b"job 3" && message.attempt() == 1 {
        message.retry(Some(Duration::from_millis(500))).await?;
        return Ok(false);
    }
    message.ack().await?;
    Ok(true)
}
