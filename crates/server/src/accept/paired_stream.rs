//! This process's end of a socket pair whose other end is a shard's connection.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;

use super::Admission;

/// Its descriptor counts against the limit of client connections until it is dropped.
pub(crate) struct PairedStream {
    pub(crate) socket: UnixStream,
    admission: Arc<Admission>,
}

impl PairedStream {
    pub(crate) fn new(socket: std::os::unix::net::UnixStream, admission: Arc<Admission>) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        let socket = UnixStream::from_std(socket)?;
        admission.extra_descriptors.fetch_add(1, Ordering::Relaxed);
        Ok(Self { socket, admission })
    }
}

impl Drop for PairedStream {
    fn drop(&mut self) {
        self.admission.extra_descriptors.fetch_sub(1, Ordering::Relaxed);
    }
}

impl AsyncRead for PairedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(context, buffer)
    }
}

impl AsyncWrite for PairedStream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
