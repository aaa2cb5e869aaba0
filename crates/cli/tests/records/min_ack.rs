//! The client library on a topic with `min_ack`.

use lockgate_client::{Ack, Client, ClientConfig, Offset};
use lockgate_wire::batch::{BatchBuilder, Codec, Record};

use super::Fixture;

#[tokio::test]
async fn a_raw_batch_at_level_none_waits_for_the_acknowledgement_that_its_topic_requires() {
    let fixture = Fixture::new(1);
    fixture.run("topic create strict --partitions 1 --set min_ack=quorum");
    let client = Client::connect(ClientConfig::with_seeds([&fixture.broker.client]).unwrap()).await.unwrap();
    for (name, offset) in [("strict", Some(Offset(0))), ("t", None)] {
        let topic = client.topology(name).await.unwrap();
        let mut batch = BatchBuilder::new(Codec::None);
        batch.push(&Record::default()).unwrap();
        assert_eq!(
            client.publish_batch(&topic, 0, batch.build(None), Ack::None).await.unwrap().offset,
            offset,
            "{name}"
        );
    }
}
