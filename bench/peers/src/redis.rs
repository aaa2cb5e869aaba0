//! Redis or Valkey streams with an append-only file.

use std::path::Path;
use std::time::Instant;

use redis::aio::MultiplexedConnection;
use redis::streams::{StreamReadOptions, StreamReadReply};
use redis::{AsyncCommands, AsyncConnectionConfig, Client};

use crate::Result;
use crate::broker::{Broker, free_ports, version};
use crate::load::{Load, Measured, publish, rate};

const STREAM: &str = "records";
/// Entries per `XREAD`.
const READ_COUNT: usize = 1000;

/// Appends to a stream with the given `appendfsync` setting, then reads it.
pub async fn measure(program: &Path, load: Load, fsync: &str) -> Result<Measured> {
    let port = free_ports(1)?[0];
    let mut broker = Broker::spawn(program, |command, directory| {
        command.args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--dir", directory, "--save", ""]);
        command.args(["--appendonly", "yes", "--appendfsync", fsync]);
    })?;
    broker.wait_for_port(port).await?;
    let client = Client::open(format!("redis://127.0.0.1:{port}"))?;
    // Under load, a sync can outlast the default timeout.
    let config = AsyncConnectionConfig::new().set_response_timeout(None);
    let connection = client.get_multiplexed_async_connection_with_config(&config).await?;
    let record = vec![b'x'; load.size];
    let record = record.as_slice();
    let published = publish(load, async || {
        let mut connection = connection.clone();
        Ok(async move {
            let _id: String = connection.xadd(STREAM, "*", &[("value", record)]).await?;
            Ok(())
        })
    });
    let published = published.await?;
    let read_per_second = if load.read { Some(read(connection, published.records).await?) } else { None };
    Ok(Measured { version: version(program)?, published, read_per_second })
}

async fn read(mut connection: MultiplexedConnection, records: usize) -> Result<f64> {
    let (mut read, mut last) = (0, "0".to_owned());
    let start = Instant::now();
    while read < records {
        let options = StreamReadOptions::default().count(READ_COUNT.min(records - read));
        let reply: StreamReadReply = connection.xread_options(&[STREAM], &[&last], &options).await?;
        if reply.keys.is_empty() {
            return Err(format!("the stream holds only {read} of {records} records").into());
        }
        for entry in reply.keys.into_iter().flat_map(|stream| stream.ids) {
            (read, last) = (read + 1, entry.id);
        }
    }
    Ok(rate(records, start))
}
