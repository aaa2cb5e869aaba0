//! The user's wish to end a command that runs on: SIGINT and SIGTERM.

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::failure::{FAILED, Failure};

/// Listens as long as it lives; the signals do not end the process by themselves any more.
pub(crate) struct Interrupt {
    interrupt: Signal,
    terminate: Signal,
}

impl Interrupt {
    pub(crate) fn listen() -> Result<Self, Failure> {
        let listen = |kind| signal(kind).map_err(Failure::io("cannot install the signal handlers"));
        Ok(Self { interrupt: listen(SignalKind::interrupt())?, terminate: listen(SignalKind::terminate())? })
    }

    /// From here on the third signal ends the process, whatever it does: it may wait for somebody who does not read what it prints.
    pub(crate) fn end_at_third() -> Result<(), Failure> {
        let mut interrupt = Self::listen()?;
        tokio::spawn(async move {
            for _ in 0..3 {
                interrupt.next().await;
            }
            std::process::exit(FAILED.into());
        });
        Ok(())
    }

    /// Waits for the next signal; cancel-safe. Gives its name.
    pub(crate) async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.interrupt.recv() => "SIGINT",
            _ = self.terminate.recv() => "SIGTERM",
        }
    }
}
