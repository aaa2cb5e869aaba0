//! One connection: dials, then reads frames and writes them until either ends.
//!
//! The reader hands the core all frames of a read at once; the writer takes many frames at once, copies the small pieces
//! together and writes the large ones where they are.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use lockgate_wire::frame::FrameError;
use lockgate_wire::{Frame, HostPort, OutFrame};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, lookup_host};
use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::outages::tls_mismatch;
use super::shared::Shared;
use super::tls::explained;
use super::turn::Turn;
use crate::core::{Input, LinkId};

/// The buffer that is read into.
const READ_BYTES: usize = 256 * 1024;
/// Below this much room a new buffer is begun: what was read may still be in use, and small reads share one.
const READ_ROOM_BYTES: usize = 32 * 1024;
/// What is taken from the outbox for one write.
const WRITE_BYTES: usize = 512 * 1024;
/// Pieces from this size on are written where they are.
const COPY_BELOW_BYTES: usize = 8 * 1024;
/// Pieces of one write; below what kernels take.
const WRITE_PIECES: usize = 256;
/// Addresses of a name that are tried.
const MAX_ADDRESSES: usize = 8;
/// How long each may take to answer before the next one is tried as well.
const HEAD_START: Duration = Duration::from_millis(50);
/// How long a connection that is to be closed may take to write what was sent before.
pub(super) const CLOSE_WITHIN: Duration = Duration::from_millis(500);

/// Lives as long as the connection; the core decides what follows its end.
pub(super) async fn run(shared: Arc<Shared>, link: LinkId, address: HostPort, to_write: Arc<Notify>) {
    let reason = match open(&shared, link, &address, to_write).await {
        Ok(reason) => reason,
        Err(error) => {
            let reason = explained(&error);
            tracing::debug!(%address, reason, "not connected");
            return end(&shared, link, Input::DialFailed { link, reason });
        }
    };
    tracing::info!(%address, reason, "connection ended");
    end(&shared, link, Input::Disconnected { link, reason });
}

fn end(shared: &Arc<Shared>, link: LinkId, told: Input) {
    shared.with(|state, now| {
        state.links.remove(&link);
        state.input(now, told);
    });
    shared.written.notify_waiters();
}

/// Dials, and talks until the connection ends; gives the reason.
async fn open(shared: &Arc<Shared>, link: LinkId, address: &HostPort, to_write: Arc<Notify>) -> io::Result<String> {
    if let Some(connector) = &shared.connector {
        let (reading, writing) = tokio::io::split(connector.connect(address).await?);
        return Ok(talk(shared, Opened { link, address, source_port: 0 }, reading, writing, to_write).await);
    }
    #[cfg(feature = "quic")]
    if let Some(tls) = shared.tls.as_ref().filter(|tls| tls.over_quic) {
        let (writing, reading) = super::quic::open(tls, address).await?;
        let arrived = writing.stopped();
        let reason = talk(shared, Opened { link, address, source_port: 0 }, reading, writing, to_write).await;
        // What was written last goes with the connection, unlike with TCP, where the kernel still sends it.
        drop(tokio::time::timeout(CLOSE_WITHIN, arrived).await);
        return Ok(reason);
    }
    let stream = dial(address).await?;
    let opened = Opened { link, address, source_port: stream.local_addr()?.port() };
    Ok(match &shared.tls {
        None => {
            let (reading, writing) = stream.into_split();
            talk(shared, opened, reading, writing, to_write).await
        }
        Some(tls) => {
            let (reading, writing) = tokio::io::split(tls.connect(&address.host, stream).await?);
            talk(shared, opened, reading, writing, to_write).await
        }
    })
}

struct Opened<'a> {
    link: LinkId,
    address: &'a HostPort,
    /// 0 unless the transport is TCP.
    source_port: u16,
}

async fn talk(
    shared: &Arc<Shared>,
    Opened { link, address, source_port }: Opened<'_>,
    reading: impl AsyncRead + Unpin,
    writing: impl AsyncWrite + Unpin + Send + 'static,
    to_write: Arc<Notify>,
) -> String {
    tracing::debug!(%address, "connected");
    let max_frame_bytes = shared.with(|state, now| {
        if let Some(open) = state.links.get_mut(&link) {
            open.connected = true;
        }
        state.core.connected(now, link, source_port);
        state.max_frame_bytes
    });
    let mut writer = AbortOnDrop(tokio::spawn(write(Arc::clone(shared), link, writing, to_write)));
    tokio::select! {
        end = read(shared, link, reading, max_frame_bytes) => end,
        end = &mut writer.0 => match end {
            Ok(Ok(())) => "it was closed".to_owned(),
            Ok(Err(error)) => explained(&error),
            Err(error) => error.to_string(),
        },
    }
}

/// Tries every address that the name stands for now.
async fn dial(address: &HostPort) -> io::Result<TcpStream> {
    let addresses = lookup_host((address.host.as_str(), address.port)).await?;
    let stream = first_of(addresses, TcpStream::connect).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Connects to whichever address answers first. One where nobody is may say nothing at all, and so none is waited for long; but where
/// all brokers have one name, not each of them is to be connected to by every client that comes back.
pub(super) async fn first_of<T, F>(
    addresses: impl IntoIterator<Item = SocketAddr>,
    mut connect: impl FnMut(SocketAddr) -> F,
) -> io::Result<T>
where
    T: Send + 'static,
    F: Future<Output = io::Result<T>> + Send + 'static,
{
    let addresses: Vec<SocketAddr> = addresses.into_iter().take(MAX_ADDRESSES).collect();
    let mut addresses = addresses.into_iter();
    let mut attempts = JoinSet::new();
    let mut failed = io::Error::new(io::ErrorKind::NotFound, "the host name resolves to no address");
    loop {
        if let Some(address) = addresses.next() {
            attempts.spawn(connect(address));
        }
        let Ok(ended) = tokio::time::timeout(HEAD_START, attempts.join_next()).await else { continue };
        let Some(attempt) = ended else { return Err(failed) };
        match attempt.map_err(io::Error::other).flatten() {
            Ok(connected) => return Ok(connected),
            Err(error) => failed = error,
        }
    }
}

/// Reads until the connection ends; gives the reason.
async fn read(shared: &Arc<Shared>, link: LinkId, mut stream: impl AsyncRead + Unpin, max_frame_bytes: u32) -> String {
    let mut buffer = BytesMut::new();
    let mut frames = Vec::new();
    let mut turn = Turn::RECEIVING;
    loop {
        let missing = match Frame::missing(&buffer, max_frame_bytes) {
            Ok(missing) => missing,
            Err(error) => return not_a_frame(&buffer, &error),
        };
        if buffer.capacity() - buffer.len() < missing.max(READ_ROOM_BYTES) {
            // The surplus takes the next frame's header, so that only a short prefix of each large frame is moved.
            buffer.reserve((missing + READ_ROOM_BYTES).max(READ_BYTES));
        }
        match stream.read_buf(&mut buffer).await {
            // What is left is the alert of somebody who expected TLS.
            Ok(0) if buffer.starts_with(&[0x15, 3]) => {
                return tls_mismatch("it requires TLS; connect with TLS (--tls)");
            }
            Ok(0) => return "the broker closed the connection".into(),
            Ok(bytes) => turn.charge(bytes),
            Err(error) => return explained(&error),
        }
        let broken = loop {
            match Frame::decode(&mut buffer, max_frame_bytes) {
                Ok(Some(frame)) => frames.push(frame),
                Ok(None) => break None,
                Err(error) => break Some(not_a_frame(&buffer, &error)),
            }
        };
        if frames.is_empty() {
            shared.with(|state, now| state.input(now, Input::BytesReceived { link }));
        } else {
            shared.with(|state, now| {
                for frame in frames.drain(..) {
                    state.input(now, Input::Received { link, frame });
                }
            });
            turn.yield_if_over().await;
        }
        if let Some(reason) = broken {
            return reason;
        }
    }
}

/// Why the connection cannot go on. No first frame begins like an answer of HTTP: read as a length, that is above any limit.
fn not_a_frame(buffer: &[u8], error: &FrameError) -> String {
    if buffer.starts_with(b"HTTP") {
        return "this looks like an HTTP port, perhaps the broker's admin port (admin.listen); connect to the client \
             port (listen)"
            .into();
    }
    error.to_string()
}

/// Writes until the connection is to be closed.
async fn write(
    shared: Arc<Shared>,
    link: LinkId,
    mut stream: impl AsyncWrite + Unpin,
    to_write: Arc<Notify>,
) -> io::Result<()> {
    let mut pieces = Pieces::default();
    loop {
        let closing = fill(&shared, link, &mut pieces);
        if closing {
            let _ = tokio::time::timeout(CLOSE_WITHIN, pieces.write(&mut stream)).await;
            return Ok(());
        }
        if pieces.bytes == 0 {
            to_write.notified().await;
            continue;
        }
        // A close while the peer does not read must not wait for it.
        let bytes = pieces.bytes;
        tokio::select! {
            written = pieces.write(&mut stream) => written?,
            () = closed(&shared, link, &to_write) => return Ok(()),
        }
        shared.with(|state, now| state.input(now, Input::Written { link, bytes }));
        shared.written.notify_waiters();
    }
}

/// Takes what fits from the outbox. Tells whether the link is to be closed after it.
fn fill(shared: &Shared, link: LinkId, pieces: &mut Pieces) -> bool {
    let mut state = shared.lock();
    let Some(open) = state.links.get_mut(&link) else { return true };
    while pieces.bytes < WRITE_BYTES && pieces.list.len() < WRITE_PIECES {
        let Some(frame) = open.outbox.pop_front() else { break };
        pieces.add(frame);
    }
    open.closing && open.outbox.is_empty()
}

/// Waits until the link has been closing for long enough. The sign for that may have been what the writer woke up by.
async fn closed(shared: &Shared, link: LinkId, to_write: &Notify) {
    while !shared.look(|state| state.links.get(&link).is_none_or(|open| open.closing)) {
        // Other signs are for the next write, which looks for itself.
        to_write.notified().await;
    }
    tokio::time::sleep(CLOSE_WITHIN).await;
}

/// What one write takes: runs of small pieces copied together, and large ones.
#[derive(Default)]
struct Pieces {
    list: Vec<Bytes>,
    /// Small pieces since the last large one.
    run: BytesMut,
    bytes: usize,
}

impl Pieces {
    fn add(&mut self, frame: OutFrame) {
        self.bytes += frame.size();
        for piece in std::iter::once(frame.head).chain(frame.payload) {
            if piece.len() < COPY_BELOW_BYTES {
                self.run.extend_from_slice(&piece);
            } else {
                self.end_run();
                self.list.push(piece);
            }
        }
    }

    fn end_run(&mut self) {
        if !self.run.is_empty() {
            self.list.push(self.run.split().freeze());
        }
    }

    /// Writes everything; empty afterwards.
    async fn write(&mut self, stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        self.end_run();
        let mut first = 0;
        while first < self.list.len() {
            let slices: Vec<IoSlice<'_>> = self.list[first..].iter().map(|piece| IoSlice::new(piece)).collect();
            let mut written = stream.write_vectored(&slices).await?;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            while let Some(piece) = self.list.get_mut(first).filter(|_| written > 0) {
                let step = written.min(piece.len());
                piece.advance(step);
                written -= step;
                first += usize::from(piece.is_empty());
            }
        }
        // TLS may keep what the kernel did not take.
        stream.flush().await?;
        self.list.clear();
        self.bytes = 0;
        Ok(())
    }
}

/// A task that goes with its owner.
struct AbortOnDrop(tokio::task::JoinHandle<io::Result<()>>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use lockgate_wire::{FrameKind, proto};
    use tokio::sync::oneshot;

    use super::super::shared::{OpenLink, read_clocks};
    use super::*;
    use crate::config::ClientConfig;
    use crate::core::Core;

    #[tokio::test]
    async fn a_close_with_much_to_write_does_not_wait_for_who_reads_nothing() {
        let (config, started) = (ClientConfig::default(), Instant::now());
        let core = Core::new(&config, read_clocks(started), 1).unwrap();
        let shared = Shared::new(core, started, config.max_frame_bytes, (None, None), oneshot::channel().0);
        let frame = OutFrame::new(FrameKind::Request, 0, &proto::Ping {}, vec![Bytes::from(vec![0; WRITE_BYTES])]);
        let (link, to_write) = (LinkId(1), Arc::new(Notify::new()));
        let open = OpenLink {
            address: config.seeds[0].clone(),
            outbox: [frame.clone(), frame].into(),
            connected: true,
            closing: true,
            to_write: Arc::clone(&to_write),
            task: tokio::spawn(async {}).abort_handle(),
        };
        shared.lock().links.insert(link, open);
        let (stream, _reads_nothing) = tokio::io::duplex(1);
        let written = tokio::time::timeout(Duration::from_secs(20), write(shared, link, stream, to_write)).await;
        written.expect("it is given up").unwrap();
    }

    #[tokio::test]
    async fn a_dead_machine_at_the_first_address_of_a_name_keeps_nobody_from_the_others() {
        let addresses = [1, 2].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let connect = |address: SocketAddr| async move {
            if address.port() == 1 {
                std::future::pending::<()>().await;
            }
            Ok(address)
        };
        let connected = tokio::time::timeout(Duration::from_secs(20), first_of(addresses, connect)).await;
        assert_eq!(connected.expect("somebody answers").unwrap(), addresses[1]);
    }

    #[tokio::test]
    async fn an_address_that_answers_at_once_is_the_only_one_that_is_connected_to() {
        let addresses = [1, 2].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let mut asked = Vec::new();
        let connect = |address: SocketAddr| {
            asked.push(address);
            std::future::ready(Ok(address))
        };
        assert_eq!(first_of(addresses, connect).await.unwrap(), addresses[0]);
        assert_eq!(asked, addresses[..1]);
    }
}
