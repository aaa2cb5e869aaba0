//! Broker processes on loopback, each with a temporary directory and its own process group.

use std::fs::File;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::TempDir;

use crate::Result;

/// How long a broker or a cluster may take to start.
pub const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause between two checks during a start.
pub const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A running broker. Dropping it kills the process group and removes the directory.
pub struct Broker {
    program: PathBuf,
    child: Child,
    directory: TempDir,
}

impl Broker {
    /// Starts `program`. `configure` receives the command and the broker's directory.
    pub fn spawn(program: &Path, configure: impl FnOnce(&mut Command, &str)) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let mut command = command(program);
        configure(&mut command, directory.path().to_str().ok_or("TMPDIR is not valid UTF-8")?);
        let log = File::create(directory.path().join("log"))?;
        command.process_group(0).stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log);
        let child = command.spawn().map_err(|error| format!("cannot start {}: {error}", program.display()))?;
        Ok(Self { program: program.to_owned(), child, directory })
    }

    /// Waits until the broker accepts connections.
    pub async fn wait_for_port(&mut self, port: u16) -> Result<()> {
        self.wait_until(|_| TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_ok()).await
    }

    /// Waits until the broker's output contains `text`.
    pub async fn wait_for_output(&mut self, text: &str) -> Result<()> {
        self.wait_until(|broker| broker.log().contains(text)).await
    }

    async fn wait_until(&mut self, is_ready: impl Fn(&Self) -> bool) -> Result<()> {
        let start = Instant::now();
        while !is_ready(self) {
            let program = self.program.display();
            if let Some(status) = self.child.try_wait()? {
                return Err(format!("{program} exited, {status}: {}", self.log()).into());
            }
            if start.elapsed() > START_TIMEOUT {
                return Err(format!("{program} is not ready after {START_TIMEOUT:?}: {}", self.log()).into());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// The broker's output so far.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.directory.path().join("log")).unwrap_or_default()
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        // The data is discarded, so a graceful shutdown is unnecessary.
        let _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
        drop(self.child.wait());
    }
}

/// A command without the caller's `LOCKGATE_*` variables, which would change settings or the target server.
pub fn command(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("LOCKGATE_")) {
        command.env_remove(name);
    }
    command
}

/// Runs a command to its end and returns its standard output.
pub fn output(command: &mut Command) -> Result<String> {
    let output = command.output().map_err(|error| format!("cannot run {command:?}: {error}"))?;
    if !output.status.success() {
        return Err(format!("{command:?} failed: {}", String::from_utf8_lossy(&output.stderr)).into());
    }
    Ok(String::from_utf8(output.stdout)?)
}

/// The version that `program --version` prints.
pub fn version(program: &Path) -> Result<String> {
    let text = output(command(program).arg("--version"))?;
    Ok(first_version(&text).ok_or_else(|| format!("{} printed no version: {text}", program.display()))?)
}

/// The first number with at least three parts in `text`.
pub fn first_version(text: &str) -> Option<String> {
    let mut numbers = text.split(|c: char| !c.is_ascii_digit() && c != '.');
    numbers.find(|number| number.split('.').filter(|part| !part.is_empty()).count() >= 3).map(str::to_owned)
}

/// Resolves a path, or a program name on `PATH`.
pub fn find(program: &Path) -> Option<PathBuf> {
    if program.components().count() > 1 {
        return program.is_file().then(|| program.to_owned());
    }
    std::env::split_paths(&std::env::var_os("PATH")?).map(|path| path.join(program)).find(|path| path.is_file())
}

/// Distinct loopback ports that are free at the moment.
pub fn free_ports(count: usize) -> Result<Vec<u16>> {
    let listeners: Vec<_> = (0..count).map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0))).collect();
    let listeners = listeners.into_iter().collect::<std::io::Result<Vec<_>>>()?;
    listeners.iter().map(|listener| Ok(listener.local_addr()?.port())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_found_in_banners() {
        assert_eq!(first_version("nats-server: v2.9.10\n").as_deref(), Some("2.9.10"));
        assert_eq!(
            first_version("Redis server v=7.0.15 sha=00000000:0 malloc=jemalloc-5.3.0").as_deref(),
            Some("7.0.15")
        );
        assert_eq!(first_version("starting... 1.5 s"), None);
    }
}
