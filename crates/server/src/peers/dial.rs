//! Opens connections to peers on behalf of shards, concurrently.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use lockgate_engine::limits::{DIAL_MS, PEER_PAUSE_MS_MAX};
use lockgate_wire::{HostPort, ShardId};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpStream, lookup_host};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{timeout, timeout_at};

use super::{DIALS_MAX, Dial, Shared, preamble};
use crate::inbox::Message;

/// Executes dial requests, each with its own deadline.
pub(super) async fn serve(mut requests: mpsc::Receiver<(Dial, Instant)>, shared: &Arc<Shared>) {
    let (mut opening, resolver) = (JoinSet::new(), Arc::<Resolver>::default());
    loop {
        tokio::select! {
            dial = requests.recv(), if opening.len() < DIALS_MAX => {
                let Some((dial, deadline)) = dial else { return };
                opening.spawn(execute(dial, deadline, Arc::clone(&resolver), Arc::clone(shared)));
            }
            Some(_) = opening.join_next() => {}
        }
    }
}

/// Opens a connection, and reports the outcome to the requesting shard.
async fn execute(
    Dial { link, address, shard, requester }: Dial,
    deadline: Instant,
    resolver: Arc<Resolver>,
    shared: Arc<Shared>,
) {
    let opened = timeout_at(deadline.into(), open(&address, shard, deadline, &resolver)).await;
    let opened = opened
        .unwrap_or_else(|_| Err(timed_out()))
        .and_then(|stream| shared.connection(stream, Some((link, &address))));
    let message = opened.unwrap_or_else(|error| Message::DialFailed { link, why: format!("{address}: {error}") });
    shared.notify(requester, message).await;
}

/// Connects and sends the preamble.
async fn open(address: &HostPort, shard: ShardId, deadline: Instant, resolver: &Resolver) -> io::Result<TcpStream> {
    let addresses = resolver.resolve(address).await?;
    let mut stream = connect(&addresses, deadline).await?;
    stream.write_all(&preamble::of(shard)).await?;
    Ok(stream)
}

/// Tries the addresses in order, each with an equal share of the remaining time.
async fn connect(addresses: &[SocketAddr], deadline: Instant) -> io::Result<TcpStream> {
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "its host name resolves to no address");
    for (tried, address) in addresses.iter().enumerate() {
        let share = deadline.saturating_duration_since(Instant::now()) / (addresses.len() - tried) as u32;
        match timeout(share, TcpStream::connect(address)).await {
            // A TCP self-connection: the kernel chose the unused local destination port as the ephemeral source port.
            Ok(Ok(stream)) if stream.local_addr()? == *address => failure = io::ErrorKind::ConnectionRefused.into(),
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => failure = error,
            Err(_) => failure = timed_out(),
        }
    }
    Err(failure)
}

fn timed_out() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("no response within {DIAL_MS} ms"))
}

/// How long the result of an abandoned lookup stays cached.
const LATE_RESULT_TTL: Duration = Duration::from_millis(DIAL_MS);
const _: () = assert!(PEER_PAUSE_MS_MAX < DIAL_MS, "a shard redials before the cached result expires");

/// Resolves host names, with at most one lookup per name in flight. A slow lookup outlives its caller's deadline and
/// occupies a thread. Its result is cached for the next caller, since otherwise a consistently slow resolver would fail
/// every dial.
#[derive(Default)]
struct Resolver {
    /// One lock per address, held during its lookup. There is at most one entry per node.
    slots: Mutex<BTreeMap<HostPort, Slot>>,
}

/// Guards the last result that arrived after its caller's deadline, and its arrival time.
type Slot = Arc<tokio::sync::Mutex<Option<(Vec<SocketAddr>, Instant)>>>;

impl Resolver {
    async fn resolve(&self, address: &HostPort) -> io::Result<Vec<SocketAddr>> {
        let (host, port) = (address.host.clone(), address.port);
        if let Ok(ip) = host.parse::<IpAddr>() {
            return Ok(vec![SocketAddr::new(ip, port)]);
        }
        self.resolve_with(address, async move { lookup_host((host, port)).await.map(Iterator::collect) }).await
    }

    /// Waits for the address's lock. Then returns a fresh cached result, or runs `lookup`.
    async fn resolve_with(
        &self,
        address: &HostPort,
        lookup: impl Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    ) -> io::Result<Vec<SocketAddr>> {
        let mut slot = self.slot(address).lock_owned().await;
        if let Some((addresses, arrived)) = &*slot
            && arrived.elapsed() < LATE_RESULT_TTL
        {
            return Ok(addresses.clone());
        }
        let (sender, receiver) = oneshot::channel();
        // The task holds the lock until the lookup ends, even if the caller gives up.
        tokio::spawn(async move {
            if let Err(Ok(addresses)) = sender.send(lookup.await) {
                *slot = Some((addresses, Instant::now()));
            }
        });
        receiver.await.unwrap_or_else(|_| Err(io::Error::other("the host name lookup panicked")))
    }

    fn slot(&self, address: &HostPort) -> Slot {
        let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        slots.entry(address.clone()).or_default().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_lookup_result_serves_the_next_caller() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(async {
            let (resolver, address) = (Resolver::default(), HostPort::parse("n1.test:7401").unwrap());
            let (lookup, result) = oneshot::channel();
            let slow = async move { result.await.map_err(io::Error::other) };
            assert!(
                timeout(Duration::from_millis(1), resolver.resolve_with(&address, slow)).await.is_err(),
                "the first lookup times out"
            );
            let found: SocketAddr = "10.0.0.1:7401".parse().unwrap();
            lookup.send(vec![found]).unwrap();
            // The next lookup never completes.
            let next = timeout(Duration::from_secs(20), resolver.resolve_with(&address, std::future::pending())).await;
            assert_eq!(next.expect("the result is cached").unwrap(), [found]);
        });
    }
}
