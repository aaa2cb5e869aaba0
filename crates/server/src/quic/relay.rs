//! The bytes of one stream, to a shard's socket and back. Whoever does not take them makes the other side wait: what is in
//! between has the bounds of QUIC's windows and of the socket.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quinn::{RecvStream, SendStream, VarInt, WriteError};
use tokio::io::AsyncWriteExt;
use tokio::net::unix::{ReadHalf, WriteHalf};
use tokio::time::timeout;

use super::Shared;
use crate::paired_stream::PairedStream;

/// The error of a stream that ends before its client has all of it, or that got no connection at all.
pub(super) const CUT_OFF: VarInt = VarInt::from_u32(1);
/// Bytes taken at once; a stream that waits for its client holds as many, and one that idles none.
const READ_BYTES: usize = 16 * 1024;

/// Ends when the shard has closed the connection and the client has everything, or when the client is lost.
pub(super) async fn relay(
    shared: &Shared,
    mut to_client: SendStream,
    mut from_client: RecvStream,
    mut pair: PairedStream,
) {
    let patience = || shared.time(|limits| limits.send_stall_ms);
    let (from_shard, to_shard) = pair.socket.split();
    let is_whole = tokio::select! {
        () = inwards(&mut from_client, to_shard) => false,
        is_whole = outwards(from_shard, &mut to_client, patience) => is_whole,
    };
    // The shard waits for this, whatever the client still has to take. The client is told to send no more when it has that:
    // it could give up on what it was sent last.
    drop(pair);
    let arrived = is_whole && to_client.finish().is_ok() && timeout(patience(), to_client.stopped()).await.is_ok();
    if !arrived {
        // Fails only when nobody is left to be told.
        drop(to_client.reset(CUT_OFF));
    }
}

/// Comes back when the client is lost. After an orderly end only the other direction goes on.
async fn inwards(from_client: &mut RecvStream, mut to_shard: WriteHalf<'_>) {
    loop {
        let Ok(read) = from_client.read_chunk(READ_BYTES, true).await else { return };
        let Some(chunk) = read else { break };
        if to_shard.write_all(&chunk.bytes).await.is_err() {
            break;
        }
    }
    // Fails if the shard has closed, which the other direction finds out behind the last bytes.
    drop(to_shard.shutdown().await);
    std::future::pending().await
}

/// Comes back with true when the shard has closed, with false when the client takes nothing for too long or wants nothing.
async fn outwards(from_shard: ReadHalf<'_>, to_client: &mut SendStream, patience: impl Fn() -> Duration) -> bool {
    while let Some(bytes) = read(&from_shard).await {
        let mut rest = [bytes];
        while !rest[0].is_empty() {
            match timeout(patience(), to_client.write_chunks(&mut rest)).await {
                Ok(Ok(_)) => {}
                // What it had sent before still goes to the shard. That comes to its end, or finds out.
                Ok(Err(WriteError::ConnectionLost(_))) => break,
                _ => return false,
            }
        }
    }
    true
}

/// What the shard has sent, in memory of just its size. `None` at the end; one that left something unread ends with an
/// error, and nothing follows that either.
async fn read(from_shard: &ReadHalf<'_>) -> Option<Bytes> {
    loop {
        from_shard.readable().await.ok()?;
        let mut buffer = BytesMut::with_capacity(READ_BYTES);
        match from_shard.try_read_buf(&mut buffer) {
            Ok(0) => return None,
            Ok(_) => return Some(Bytes::copy_from_slice(&buffer)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(_) => return None,
        }
    }
}
