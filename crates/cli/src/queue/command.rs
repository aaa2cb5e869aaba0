//! Runs the command of `queue work` for one message.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Seek, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus};

use lockgate_amqp::text::header_text;
use lockgate_client::Message;
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::io::retry_on_intr;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, waitid};

use super::Target;
use super::stderr::Stderr;

const KEY: &str = "LOCKGATE_KEY";
const FENCING: &str = "LOCKGATE_FENCING";
const HEADER_PREFIX: &str = "LOCKGATE_HEADER_";
/// With [`MAX_HEADERS`], keeps the environment far below the kernel's limit, which a message could otherwise exceed.
const MAX_VARIABLE_BYTES: usize = 1024;
const MAX_HEADERS: usize = 32;

/// A running command. Dropping it kills its process group.
pub(super) struct Running {
    child: Child,
    has_exited: bool,
}

impl Running {
    pub(super) fn start(command_line: &[OsString], target: &Target, message: &Message) -> io::Result<(Self, Stderr)> {
        // Unlike a pipe, a file never blocks this process, whether or not the command reads it.
        let mut input = File::from(memfd_create("lockgate-message", MemfdFlags::CLOEXEC)?);
        input.write_all(message.value())?;
        input.rewind()?;
        let (stderr, pipe) = Stderr::relay()?;
        let mut command = Command::new(&command_line[0]);
        // Its own process group keeps a terminal's Ctrl-C from interrupting the command.
        command.args(&command_line[1..]).stdin(input).stderr(pipe).process_group(0);
        describe(&mut command, target, message);
        Ok((Self { child: command.spawn()?, has_exited: false }, stderr))
    }

    pub(super) async fn wait(&mut self) -> io::Result<ExitStatus> {
        let pid = Pid::from_child(&self.child);
        // The process is not reaped on that thread, so its id cannot be reused while it may still be killed.
        let exited = move || retry_on_intr(|| waitid(WaitId::Pid(pid), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT));
        tokio::task::spawn_blocking(move || exited().map(drop)).await??;
        self.has_exited = true;
        self.child.wait()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if !self.has_exited && kill_process_group(Pid::from_child(&self.child), Signal::KILL).is_ok() {
            drop(self.child.wait());
        }
    }
}

/// Passes the message's metadata in environment variables.
fn describe(command: &mut Command, target: &Target, message: &Message) {
    let record = message.record();
    command.env("LOCKGATE_TOPIC", target.topic.stored()).env("LOCKGATE_GROUP", &target.group).envs([
        ("LOCKGATE_PARTITION", record.partition.to_string()),
        ("LOCKGATE_OFFSET", record.offset.to_string()),
        ("LOCKGATE_TIMESTAMP", record.timestamp_ms.to_string()),
        ("LOCKGATE_ATTEMPT", message.attempt().to_string()),
        ("LOCKGATE_REDELIVERED", message.redelivered().to_string()),
    ]);
    // Inherited ones would describe the message of an enclosing worker.
    for (name, _) in std::env::vars_os() {
        if name == KEY || name == FENCING || name.as_bytes().starts_with(HEADER_PREFIX.as_bytes()) {
            command.env_remove(name);
        }
    }
    command.envs(message.fencing().map(|number| (FENCING, number.to_string())));
    command.envs(record.key.as_deref().and_then(variable).map(|key| (KEY, key)));
    for header in record.headers.iter().take(MAX_HEADERS).filter(|header| header.name.len() <= MAX_VARIABLE_BYTES) {
        let letter = |byte: &u8| if byte.is_ascii_alphanumeric() { byte.to_ascii_uppercase().into() } else { '_' };
        let name: String = HEADER_PREFIX.chars().chain(header.name.iter().map(letter)).collect();
        let text = header.value.as_deref().and_then(|value| header_text(&header.name, value));
        let value = text.as_ref().map(String::as_bytes).or(header.value.as_deref());
        command.envs(value.and_then(variable).map(|value| (name, value)));
    }
}

fn variable(bytes: &[u8]) -> Option<&OsStr> {
    (bytes.len() <= MAX_VARIABLE_BYTES && !bytes.contains(&0)).then(|| OsStr::from_bytes(bytes))
}
