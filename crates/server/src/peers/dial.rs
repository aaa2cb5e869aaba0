//! Connections to other nodes: opened when a shard asks for one, whoever else is asked for at the same time.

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
use crate::shard_loop::inbox::Message;

/// Opens what is wanted, each by its time.
pub(super) async fn serve(mut wanted: mpsc::Receiver<(Dial, Instant)>, shared: &Arc<Shared>) {
    let (mut opening, names) = (JoinSet::new(), Arc::<Names>::default());
    loop {
        tokio::select! {
            dial = wanted.recv(), if opening.len() < DIALS_MAX => {
                let Some((dial, by)) = dial else { return };
                opening.spawn(carry_out(dial, by, Arc::clone(&names), Arc::clone(shared)));
            }
            Some(_) = opening.join_next() => {}
        }
    }
}

/// Opens a connection, and tells the shard that wants it what came of that.
async fn carry_out(Dial { link, address, shard, asking }: Dial, by: Instant, names: Arc<Names>, shared: Arc<Shared>) {
    let opened = timeout_at(by.into(), open(&address, shard, by, &names)).await;
    let opened =
        opened.unwrap_or_else(|_| Err(too_slow())).and_then(|stream| shared.connection(stream, Some((link, &address))));
    let message = opened.unwrap_or_else(|error| Message::NotDialled { link, why: format!("{address}: {error}") });
    shared.tell(asking, message).await;
}

/// A connection with its preamble sent.
async fn open(address: &HostPort, shard: ShardId, by: Instant, names: &Names) -> io::Result<TcpStream> {
    let addresses = names.look_up(address).await?;
    let mut stream = connect(&addresses, by).await?;
    stream.write_all(&preamble::of(shard)).await?;
    Ok(stream)
}

/// Tries one address after the other, each for its share of the time that is left.
async fn connect(addresses: &[SocketAddr], by: Instant) -> io::Result<TcpStream> {
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "its host name resolves to no address");
    for (tried, address) in addresses.iter().enumerate() {
        let share = by.saturating_duration_since(Instant::now()) / (addresses.len() - tried) as u32;
        match timeout(share, TcpStream::connect(address)).await {
            // On one machine a port that nobody listens on may be chosen for the connection's own end, which then meets itself.
            Ok(Ok(stream)) if stream.local_addr()? == *address => failure = io::ErrorKind::ConnectionRefused.into(),
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => failure = error,
            Err(_) => failure = too_slow(),
        }
    }
    Err(failure)
}

fn too_slow() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("no response within {DIAL_MS} ms"))
}

/// How long an answer counts for which nobody waited any more.
const LATE_ANSWER: Duration = Duration::from_millis(DIAL_MS);
const _: () = assert!(PEER_PAUSE_MS_MAX < DIAL_MS, "whoever gave up asks again before that is over");

/// Looks names up, each once at a time: where nobody answers, a look-up lasts longer than those who asked for it wait, and holds a
/// thread. Its answer is for whoever asks next, or nobody would ever get one while each takes so long.
#[derive(Default)]
struct Names {
    /// Who looks up an address has its lock. There are no more of them than nodes.
    turns: Mutex<BTreeMap<HostPort, Turn>>,
}

/// With the last answer that came too late, and when.
type Turn = Arc<tokio::sync::Mutex<Option<(Vec<SocketAddr>, Instant)>>>;

impl Names {
    async fn look_up(&self, address: &HostPort) -> io::Result<Vec<SocketAddr>> {
        let (host, port) = (address.host.clone(), address.port);
        if let Ok(ip) = host.parse::<IpAddr>() {
            return Ok(vec![SocketAddr::new(ip, port)]);
        }
        self.ask(address, async move { lookup_host((host, port)).await.map(Iterator::collect) }).await
    }

    /// Waits for its turn, and then for the answer, unless there is a late one.
    async fn ask(
        &self,
        address: &HostPort,
        answer: impl Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    ) -> io::Result<Vec<SocketAddr>> {
        let mut turn = self.turn(address).lock_owned().await;
        if let Some((addresses, came)) = &*turn
            && came.elapsed() < LATE_ANSWER
        {
            return Ok(addresses.clone());
        }
        let (told, heard) = oneshot::channel();
        // A task, which has its turn until the look-up has ended, however long anybody waits for it.
        tokio::spawn(async move {
            if let Err(Ok(addresses)) = told.send(answer.await) {
                *turn = Some((addresses, Instant::now()));
            }
        });
        heard.await.unwrap_or_else(|_| Err(io::Error::other("the host name lookup panicked")))
    }

    fn turn(&self, address: &HostPort) -> Turn {
        let mut turns = self.turns.lock().unwrap_or_else(PoisonError::into_inner);
        turns.entry(address.clone()).or_default().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_that_comes_when_nobody_waits_any_more_is_for_who_asks_next() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(async {
            let (names, address) = (Names::default(), HostPort::parse("n1.test:7401").unwrap());
            let (answer, is_answered) = oneshot::channel();
            let slow = async move { is_answered.await.map_err(io::Error::other) };
            assert!(timeout(Duration::from_millis(1), names.ask(&address, slow)).await.is_err(), "it has given up");
            let found: SocketAddr = "10.0.0.1:7401".parse().unwrap();
            answer.send(vec![found]).unwrap();
            // The next look-up takes for ever.
            let next = timeout(Duration::from_secs(20), names.ask(&address, std::future::pending())).await;
            assert_eq!(next.expect("the answer is there").unwrap(), [found]);
        });
    }
}
