//! Passes a command's standard error through, and keeps its end for the error text.

use std::io::{self, PipeReader, PipeWriter, Read, Write};

use lockgate_wire::queue::MAX_ERROR_BYTES;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::{ioctl_fionread, retry_on_intr};
use tokio::sync::oneshot;

/// Leaves space for the exit status.
const TAIL_BYTES: usize = MAX_ERROR_BYTES - 128;

pub(super) struct Stderr {
    /// Closed when the command has exited. Its background processes may keep the other pipe open.
    running: PipeWriter,
    tail: oneshot::Receiver<Vec<u8>>,
}

impl Stderr {
    /// Also returns the command's end of the pipe.
    pub(super) fn relay() -> io::Result<(Self, PipeWriter)> {
        let ((mut output, input), (exited, running)) = (io::pipe()?, io::pipe()?);
        let (sender, tail) = oneshot::channel();
        std::thread::Builder::new().name("stderr".into()).spawn(move || {
            let mut tee = Tee::default();
            drop(tee.copy_until_exit(&output, &exited));
            drop((exited, sender.send(std::mem::take(&mut tee.tail))));
            drop(io::copy(&mut output, &mut tee));
        })?;
        Ok((Self { running, tail }, input))
    }

    /// Waits until the output of a command that has exited is passed on, and returns its end.
    pub(super) async fn finish(self) -> String {
        drop(self.running);
        let tail = self.tail.await.unwrap_or_default();
        let text = String::from_utf8_lossy(&tail);
        // Replacement characters are longer than the bytes that they replace.
        text[text.ceil_char_boundary(text.len().saturating_sub(TAIL_BYTES))..].trim().to_owned()
    }
}

#[derive(Default)]
struct Tee {
    tail: Vec<u8>,
}

impl Tee {
    fn copy_until_exit(&mut self, output: &PipeReader, exited: &PipeReader) -> io::Result<()> {
        loop {
            let mut polled = [PollFd::new(output, PollFlags::IN), PollFd::new(exited, PollFlags::IN)];
            retry_on_intr(|| poll(&mut polled, None))?;
            let copied = io::copy(&mut output.take(ioctl_fionread(output)?), self)?;
            if copied == 0 || !polled[1].revents().is_empty() {
                return Ok(());
            }
        }
    }
}

impl Write for Tee {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // A closed standard error must not fail the job.
        drop(io::stderr().write_all(bytes));
        self.tail.extend_from_slice(bytes);
        self.tail.drain(..self.tail.len().saturating_sub(TAIL_BYTES));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
