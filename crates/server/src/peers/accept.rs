//! Accepts peer connections, and hands each to the shard that its preamble names.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use lockgate_wire::ShardId;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinSet, yield_now};
use tokio::time::{sleep, timeout};

use super::{Shared, preamble};
use crate::net::{ACCEPT_BACKOFF, BoundSocket, LogThrottle};

/// The deadline for the preamble, which a peer sends immediately after connecting.
pub(super) const PREAMBLE_MS: u64 = 2_000;
/// The maximum number of connections awaiting their preamble. A new one evicts the oldest.
pub(super) const WAITING_MAX: usize = 64;

/// Accepts connections forever, once all shards have recovered. Returns only the error that prevented listening.
pub(super) async fn serve(socket: BoundSocket, recovered: &Notify, shared: &Arc<Shared>) -> io::Error {
    while !shared.status.shards.iter().all(|shard| shard.recovered.load(Ordering::Acquire)) {
        recovered.notified().await;
    }
    let address = socket.address;
    let listener = match socket.listen().and_then(TcpListener::from_std) {
        Ok(listener) => listener,
        Err(error) => return io::Error::new(error.kind(), format!("{address}: {error}")),
    };
    tracing::info!(%address, "listening for peers");
    let (mut waiting, mut failed) = (Waiting::default(), LogThrottle::default());
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => {
                waiting.add(stream, peer, shared);
                // In a burst, let connections whose preamble has arrived finish, so that they do not evict others.
                yield_now().await;
            }
            // The peer disconnected before it was accepted.
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                shared.status.accept_failures.fetch_add(1, Ordering::Relaxed);
                if let Some(more) = failed.permit() {
                    let error = crate::os_error::explain(&error);
                    tracing::error!(more, "cannot accept peer connections: {error}; retrying every {ACCEPT_BACKOFF:?}");
                }
                sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

/// Connections not yet handed to a shard, oldest first.
#[derive(Default)]
struct Waiting {
    tasks: JoinSet<()>,
    order: VecDeque<(SocketAddr, AbortHandle)>,
}

impl Waiting {
    fn add(&mut self, stream: TcpStream, peer: SocketAddr, shared: &Arc<Shared>) {
        while self.tasks.try_join_next().is_some() {}
        self.order.retain(|(_, task)| !task.is_finished());
        if self.order.len() == WAITING_MAX
            && let Some((oldest, task)) = self.order.pop_front()
        {
            task.abort();
            shared
                .refuse(oldest, &format!("it had not sent its preamble when {WAITING_MAX} newer connections arrived"));
        }
        self.order.push_back((peer, self.tasks.spawn(dispatch(stream, peer, Arc::clone(shared)))));
    }
}

/// Reads a connection's preamble and hands it to that shard. The shard number wraps around, because the peer may have
/// more shards.
async fn dispatch(mut stream: TcpStream, peer: SocketAddr, shared: Arc<Shared>) {
    let mut bytes = [0; preamble::BYTES];
    let shard = match timeout(Duration::from_millis(PREAMBLE_MS), stream.read_exact(&mut bytes)).await {
        Ok(Ok(_)) => {
            preamble::read(bytes).ok_or("invalid peer preamble; clients must connect to the client port".into())
        }
        Ok(Err(error)) => Err(format!("it closed before sending its preamble: {error}")),
        Err(_) => Err(format!("it sent no preamble within {PREAMBLE_MS} ms")),
    };
    let given = shard.and_then(|shard| {
        let connection = shared.connection(stream, None).map_err(|error| error.to_string())?;
        Ok((ShardId(shard.0 % shared.inboxes.len() as u16), connection))
    });
    match given {
        Ok((shard, connection)) => shared.notify(shard, connection).await,
        Err(why) => shared.refuse(peer, &why),
    }
}
