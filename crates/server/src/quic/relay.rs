//! Relays one stream's bytes to and from a shard's socket. Backpressure is end to end: only QUIC's windows and the
//! socket's buffers hold data in between.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quinn::{RecvStream, SendStream, VarInt, WriteError};
use tokio::io::AsyncWriteExt;
use tokio::net::unix::{ReadHalf, WriteHalf};
use tokio::time::timeout;

use super::Shared;
use crate::accept::PairedStream;

/// The reset code for a stream that ends before its client has received everything, or that was not admitted.
pub(super) const CUT_OFF: VarInt = VarInt::from_u32(1);
/// The size of one read. A stream blocked on its client holds this much, and an idle one nothing.
const READ_BYTES: usize = 16 * 1024;

/// Returns when the shard has closed the connection and the client has received everything, or when the client is lost.
pub(super) async fn relay(
    shared: &Shared,
    mut to_client: SendStream,
    mut from_client: RecvStream,
    mut pair: PairedStream,
) {
    let time_limit = || shared.time(|limits| limits.send_stall_ms);
    let (from_shard, to_shard) = pair.socket.split();
    let is_whole = tokio::select! {
        () = relay_inbound(&mut from_client, to_shard) => false,
        is_whole = relay_outbound(from_shard, &mut to_client, time_limit) => is_whole,
    };
    // Close the socket now, because the shard waits for that regardless of the client. The receiving stream is stopped
    // only after delivery, since a client could otherwise abandon the last data.
    drop(pair);
    let arrived = is_whole && to_client.finish().is_ok() && timeout(time_limit(), to_client.stopped()).await.is_ok();
    if !arrived {
        // Fails only if the stream is already closed.
        drop(to_client.reset(CUT_OFF));
    }
}

/// Relays from the client to the shard. Returns only if the client is lost; after a clean end, the other direction
/// continues.
async fn relay_inbound(from_client: &mut RecvStream, mut to_shard: WriteHalf<'_>) {
    loop {
        let Ok(read) = from_client.read_chunk(READ_BYTES, true).await else { return };
        let Some(chunk) = read else { break };
        if to_shard.write_all(&chunk.bytes).await.is_err() {
            break;
        }
    }
    // Fails if the shard has closed, which the other direction detects after the last bytes.
    drop(to_shard.shutdown().await);
    std::future::pending().await
}

/// Relays from the shard to the client. Returns `true` when the shard has closed, and `false` if the client stalls or
/// stops the stream.
async fn relay_outbound(
    from_shard: ReadHalf<'_>,
    to_client: &mut SendStream,
    time_limit: impl Fn() -> Duration,
) -> bool {
    while let Some(bytes) = read(&from_shard).await {
        let mut rest = [bytes];
        while !rest[0].is_empty() {
            match timeout(time_limit(), to_client.write_chunks(&mut rest)).await {
                Ok(Ok(_)) => {}
                // Data already received from the client still goes to the shard. The inbound half then finishes or
                // detects the loss.
                Ok(Err(WriteError::ConnectionLost(_))) => break,
                _ => return false,
            }
        }
    }
    true
}

/// Reads from the shard into an allocation of the exact size. `None` at EOF, or on the error caused by a shard that
/// closes with unread input.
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
