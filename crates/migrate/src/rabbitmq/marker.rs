//! Records on the target that a migration is finished, so that no copier overwrites later edits of policies and users.

use std::time::Duration;

use jiff::Timestamp;
use lockgate_client::{Client, ClientError};

use crate::Finding;
use crate::Host;
use crate::fault::Fault;
use crate::link::Link;
use crate::link::open_or_create;

/// A key in a cache that all migrations from RabbitMQ to one tenant share. Its value is the time of the finish.
pub(super) struct Marker {
    link: Link,
    cache: String,
    /// The source's address.
    key: String,
}

impl Marker {
    pub(super) fn new(client: Client, cache: String, address: &str, timeout: Duration) -> Self {
        Self { link: Link::new(client, timeout), cache, key: address.into() }
    }

    /// The warning for a copier, if the migration is finished.
    pub(super) async fn find(&self) -> Result<Option<Finding>, Fault> {
        let Self { link, cache, key } = self;
        let entry = match link.bounded(async { link.client.cache(cache).await?.get(key).await }).await {
            Err(ClientError::NotFound(_)) => None,
            entry => entry?,
        };
        Ok(entry.map(|entry| {
            let time = String::from_utf8_lossy(&entry.value);
            let problem = format!("its migration was finished at {time}, so nothing more was copied");
            Finding::warning("RabbitMQ", problem, format!("to copy again, run `lockgate cache del {cache} {key}`"))
        }))
    }

    pub(super) async fn set(&self, host: &dyn Host) -> Result<(), Fault> {
        let cache = open_or_create(&self.link.client, host, &self.cache).await?;
        cache.put(&self.key, format!("{:.0}", Timestamp::now())).await?;
        Ok(())
    }
}
