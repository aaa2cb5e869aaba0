//! Two members of a consumer group share a topic's partitions and read every record.
//!
//! Start a broker with `lockgate server`, then run `cargo run -p lockgate-client --example consumer_group [ADDRESS]`.

use lockgate_client::{
    Client, ClientConfig, ClientError, DEFAULT_ADDRESS, GroupConfig, GroupItem, GroupReader, ProducerConfig, Record,
    TopicSpec,
};

const TOPIC: &str = "example-orders";
const GROUP: &str = "example-billing";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), ClientError> {
    let address = std::env::args().nth(1).unwrap_or_else(|| DEFAULT_ADDRESS.into());
    let client = Client::connect(ClientConfig::with_seeds([address])?).await?;
    match client.admin().create_topic(TopicSpec { name: TOPIC.into(), partitions: 4, ..TopicSpec::default() }).await {
        Err(error) if error.kind() != "topic_exists" => return Err(error),
        _ => {}
    }
    let producer = client.producer(TOPIC, ProducerConfig::default()).await?;
    for order in 0..12 {
        producer.send(Record::new(format!("order {order}")).with_key(format!("customer {order}"))).await?.await?;
    }

    let mut config = GroupConfig::new([TOPIC]);
    // A service would keep waiting for new records instead.
    config.stop_at_end = true;
    let first = client.group_reader(GROUP, config.clone()).await?;
    let second = client.group_reader(GROUP, config).await?;
    tokio::try_join!(bill("first", first), bill("second", second))?;

    for progress in client.groups().describe(GROUP).await?.partitions {
        println!("{}: lag {:?}", progress.partition, progress.lag);
    }
    Ok(())
}

async fn bill(name: &str, mut reader: GroupReader) -> Result<(), ClientError> {
    // Asking for the next item marks the previous one as consumed.
    while let Some(item) = reader.next().await {
        match item? {
            GroupItem::Record { record, .. } => {
                let value = String::from_utf8_lossy(record.value.as_deref().unwrap_or_default());
                println!("{name} bills {value} from partition {}", record.partition);
            }
            GroupItem::Assigned(partitions) => println!("{name} gains {} partitions", partitions.len()),
            GroupItem::Revoked(partitions) => println!("{name} releases {} partitions", partitions.len()),
            _ => {}
        }
    }
    reader.close().await
}
