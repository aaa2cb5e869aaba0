//! The user's wish to end a command that runs on: SIGINT and SIGTERM.

use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::args::Global;
use crate::failure::Failure;
use crate::output;

/// How long an interrupted command waits for the responses to its in-flight requests.
pub const GRACE: Duration = Duration::from_secs(2);
/// The grace period plus time to close the connections.
const DEADLINE: Duration = Duration::from_millis(3_500);
/// How long a forced exit waits for its error message to be written.
const MESSAGE_TIMEOUT: Duration = Duration::from_millis(200);

/// Listens as long as it lives; the signals do not end the process by themselves any more.
pub struct Interrupt {
    interrupt: Signal,
    terminate: Signal,
}

impl Interrupt {
    /// Installs the signal handlers. It must be called within a runtime.
    pub fn listen() -> Result<Self, Failure> {
        let listen = |kind| signal(kind).map_err(Failure::io("cannot install the signal handlers"));
        Ok(Self { interrupt: listen(SignalKind::interrupt())?, terminate: listen(SignalKind::terminate())? })
    }

    /// Listens, and exits with `failure` if the command still runs `DEADLINE` after the first signal, or at the third
    /// signal. A command cannot react while it is blocked in a write to a full pipe.
    pub fn with_deadline(global: &Global, failure: &Failure) -> Result<Self, Failure> {
        let text = failure.text(global);
        let code = failure.exit_code();
        let mut watchdog = Self::listen()?;
        tokio::spawn(async move {
            watchdog.next().await;
            let third = async {
                watchdog.next().await;
                watchdog.next().await;
            };
            let _ = timeout(DEADLINE, third).await;
            // Standard error may be the same full pipe.
            let _ = timeout(MESSAGE_TIMEOUT, spawn_blocking(|| output::complain(text))).await;
            std::process::exit(code.into());
        });
        Self::listen()
    }

    /// Runs a step that needs no cleanup, unless a signal arrives first. `consequence` completes the error message.
    pub async fn or_abort<T>(
        &mut self,
        consequence: &str,
        step: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        tokio::select! {
            biased;
            signal = self.next() => {
                Err(Failure::Incomplete { what: format!("interrupted by {signal}: {consequence}"), unknown: false })
            }
            result = step => result,
        }
    }

    /// Waits for the next signal; cancel-safe. Gives its name.
    pub async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.interrupt.recv() => "SIGINT",
            _ = self.terminate.recv() => "SIGTERM",
        }
    }
}
