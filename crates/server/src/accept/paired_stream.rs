//! This process's end of a socket pair whose other end is a shard's connection.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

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
