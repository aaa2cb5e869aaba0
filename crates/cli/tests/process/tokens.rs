//! Tokens on the data path, through a gateway.

use lockgate_client::{
    Client, ClientConfig, ClientError, Credentials, Item, ProducerConfig, Reader, ReaderConfig, ReceivedRecord, Record,
};

use crate::support::members::Members;
use crate::support::{bound, identity_provider};

#[tokio::test]
async fn a_client_renews_its_token_without_losing_its_place() {
    let members = Members::with_gateway();
    members.run("tenant create acme");
    members.run("role create acme/all --grant publish:topic:acme/*/* --grant subscribe:topic:acme/*/*");
    members.run("topic create acme/shop/orders --partitions 2 --replicas 1");
    identity_provider::set_up(&members, "acme", "--role all");
    let token = || Credentials::ApiKey(identity_provider::exchange(&members, "acme"));
    let config = ClientConfig::with_seeds([&members.broker(1).client]).unwrap();
    let client = Client::connect(ClientConfig { credentials: Some(token()), ..config }).await.unwrap();
    let producer = client.producer("acme/shop/orders", ProducerConfig::default()).await.unwrap();
    // The second reader has connections of its own.
    let mut readers = Vec::new();
    for _ in 0..2 {
        readers.push(client.reader("acme/shop/orders", ReaderConfig::default()).await.unwrap());
    }
    for round in 0..4 {
        for partition in 0..2 {
            producer.send_to(partition, Record::new("order")).await.unwrap().await.unwrap();
            for reader in &mut readers {
                let record = next_record(reader).await.unwrap();
                assert_eq!((record.partition, record.offset.0), (partition, round));
            }
        }
        // The first token's key is retired by the third rotation.
        members.run("token rotate-key acme");
        client.reauthenticate(&token());
    }
    members.run("token rotate-key acme --revoke-previous");
    let is_rejected =
        async { while !client.access().who_am_i().await.is_err_and(|error| error.kind() == "unauthenticated") {} };
    tokio::time::timeout(bound(20), is_rejected).await.unwrap();
}

async fn next_record(reader: &mut Reader) -> Result<ReceivedRecord, ClientError> {
    loop {
        if let Item::Record(record) = tokio::time::timeout(bound(20), reader.next()).await.unwrap().unwrap()? {
            return Ok(record);
        }
    }
}
