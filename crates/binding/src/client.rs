//! Routes a client's operations.

use std::sync::Arc;
use std::time::Duration;

use crate::arguments::Arguments;
use crate::cache::Caches;
use crate::connection::Connection;
use crate::failure::Failure;
use crate::producers::Producers;
use crate::value::{CallFuture, Object, Outcome, Value};
use crate::{admin, readers, worker};

struct Client {
    connection: Connection,
    producers: Producers,
    caches: Caches,
}

pub(crate) fn create(arguments: Value) -> Outcome {
    let connection = Connection::new(Arguments::new(arguments)?)?;
    Ok(Value::handle(Client { connection, producers: Producers::default(), caches: Caches::default() }))
}

impl Object for Client {
    fn call(self: Arc<Self>, operation: String, arguments: Value) -> CallFuture {
        Box::pin(async move {
            let (Self { connection, producers, caches }, arguments) = (&*self, Arguments::new(arguments)?);
            match operation.as_str() {
                "publish" => producers.send(connection, arguments).await?.receipt().await,
                "send" => producers.send(connection, arguments).await.map(Value::handle),
                "connection_events" => Ok(Value::handle(connection.events())),
                // For a host that has its own retries.
                "connect_once" => connection.client_within(Duration::ZERO).await.map(|_| Value::Null),
                "flush" => {
                    producers.flush().await;
                    Ok(Value::Null)
                }
                "reauthenticate" => {
                    arguments.last("api_key").map(|key| connection.reauthenticate(key)).map(Value::from)
                }
                "close" => {
                    producers.flush().await;
                    connection.close().await;
                    Ok(Value::Null)
                }
                // Boxed, so that the future of a publish stays small.
                _ => Box::pin(connected(connection.client().await?, caches, &operation, arguments)).await,
            }
        })
    }
}

async fn connected(
    client: &lockgate_client::Client,
    caches: &Caches,
    operation: &str,
    arguments: Arguments,
) -> Outcome {
    match operation.split_once('.').unwrap_or((operation, "")) {
        ("connect", _) => Ok(Value::Null),
        ("read", _) => readers::open(client, arguments).await,
        ("consume", _) => readers::join(client, arguments).await,
        ("worker", _) => worker::open(client, arguments).await,
        ("cache", action) => caches.call(client, action, arguments).await,
        ("topic", action) => admin::topic(client, action, arguments).await,
        ("queue", action) => admin::queue(client, action, arguments).await,
        _ => Err(Failure::no_operation(operation)),
    }
}
