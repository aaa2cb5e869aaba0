//! Delays a message, rejects it, inspects its dead letter and redrives it.
//!
//! Start a broker with `lockgate server`, then run `cargo run -p lockgate-client --example dead_letters [ADDRESS]`.

use std::error::Error;
use std::time::Duration;

use lockgate_client::proto::TopicKind;
use lockgate_client::{
    Client, ClientConfig, DEFAULT_ADDRESS, ProducerConfig, Record, Redrive, TopicSpec, WorkerConfig,
};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let address = std::env::args().nth(1).unwrap_or_else(|| DEFAULT_ADDRESS.into());
    let client = Client::connect(ClientConfig::with_seeds([address])?).await?;
    let [mail, dead] = ["mail", "dead"].map(|name| format!("example-{name}-{}", std::process::id()));
    let queue = |name: &str| TopicSpec { name: name.into(), kind: TopicKind::Queue, ..TopicSpec::default() };
    let admin = client.admin();
    admin.create_topic(queue(&dead)).await?;
    admin.create_topic(TopicSpec { settings: [("dead_letter".into(), dead.clone())].into(), ..queue(&mail) }).await?;

    let producer = client.producer(&mail, ProducerConfig::default()).await?;
    producer.send(Record::new("reminder").with_delay(Duration::from_secs(1))).await?.await?;
    let mut worker = client.worker(&mail, WorkerConfig::default()).await?;
    worker.next().await.ok_or("the worker ended")??.fail().await?;

    // The broker publishes dead letters in the background.
    let dead_letters = client.work_groups(&dead).await?;
    let letter = loop {
        match dead_letters.peek("default").await?.next().await? {
            Some(letter) => break letter,
            None => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    };
    println!("dead letter: {:?}", letter.record.headers);
    let rejected = Redrive::default().with_filter("lockgate-dead-reason", "rejected");
    println!("{:?}", dead_letters.redrive(&rejected).await?);

    let message = worker.next().await.ok_or("the worker ended")??;
    println!("redriven: {}", String::from_utf8_lossy(message.value()));
    message.ack().await?;
    worker.close(Duration::ZERO).await;
    admin.delete_topic(&mail).await?;
    admin.delete_topic(&dead).await?;
    Ok(())
}
