//! Logging to standard error, as text or JSON.

mod queue;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io;
use std::sync::OnceLock;

use serde_json::json;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};

use crate::config::Config;
use queue::LineQueue;

type SetLevel = Box<dyn Fn(&str) + Send + Sync>;

/// Changes the log level. Set once logging is initialized.
static SET_LEVEL: OnceLock<SetLevel> = OnceLock::new();
/// Lines waiting to be written to standard error.
static LINES: LineQueue = LineQueue::new();

/// Initializes logging and the panic hook. The first caller in a process wins. Fails if the writer thread cannot be
/// spawned.
pub fn start(config: &Config) -> io::Result<()> {
    let is_json = config.log_format == "json";
    // Start the writer before the first line is queued.
    let write = move || LINES.write_to(io::stderr(), |missing| gap(missing, is_json));
    std::thread::Builder::new().name("log".into()).spawn(write)?;
    let lines = tracing_subscriber::fmt()
        .with_env_filter(filter_for(config.log_level))
        .with_writer(|| Line)
        .with_target(false)
        .with_ansi(false);
    let started = if is_json {
        let lines = lines.json().flatten_event(true).with_filter_reloading();
        let handle = lines.reload_handle();
        lines.try_init().map(|()| SET_LEVEL.set(Box::new(move |level| drop(handle.reload(filter_for(level))))))
    } else {
        let lines = lines.with_filter_reloading();
        let handle = lines.reload_handle();
        lines.try_init().map(|()| SET_LEVEL.set(Box::new(move |level| drop(handle.reload(filter_for(level))))))
    };
    if started.is_ok() {
        log_panics();
    } else {
        tracing::debug!("logging is already initialised in this process");
    }
    Ok(())
}

/// The filter for a level. `quinn`'s packet-level messages and `h2`'s frames are of no use to operators.
/// `object_store` quotes responses, which may hold credentials; the engine reports its failures.
fn filter_for(level: &str) -> EnvFilter {
    EnvFilter::new(format!("{level},quinn=error,h2=error,object_store=off"))
}

/// Changes the log level.
pub(crate) fn set_level(level: &str) {
    if let Some(set_level) = SET_LEVEL.get() {
        set_level(level);
    }
}

/// Appends a raw line to the log, and waits a bounded time until it is written, since standard error may be blocked.
/// Returns `false` if logging is not initialized.
pub fn write_line(line: &str) -> bool {
    let has_log = SET_LEVEL.get().is_some();
    if has_log {
        LINES.push(format!("{line}\n").as_bytes());
        flush();
    }
    has_log
}

/// Waits until the queued lines are written. The wait is bounded, since standard error may be blocked.
pub(crate) fn flush() {
    LINES.flush();
}

/// The number of lines that were dropped.
pub(crate) fn dropped() -> u64 {
    LINES.dropped()
}

/// A writer that queues each event's line as a unit.
struct Line;

impl io::Write for Line {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        LINES.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The line that replaces `missing` dropped lines, in the same format as the others.
fn gap(missing: u64, is_json: bool) -> String {
    let mut time = String::new();
    // Writing to a `String` cannot fail.
    SystemTime.format_time(&mut Writer::new(&mut time)).ok();
    let message = format!("log lines dropped because standard error was blocked: {missing}");
    match is_json {
        true => format!("{}\n", json!({ "timestamp": time, "level": "ERROR", "message": message })),
        false => format!("{time} ERROR {message}\n"),
    }
}

/// Routes panic messages through the log queue. A direct write could block on standard error, and the thread's exit
/// would then never be noticed.
fn log_panics() {
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        let name = thread.name().unwrap_or("<unnamed>");
        let backtrace = Backtrace::capture();
        let is_wanted = backtrace.status() == BacktraceStatus::Captured;
        let backtrace = if is_wanted { format!("\n{backtrace}") } else { String::new() };
        tracing::error!("thread {name} {panic}{backtrace}");
        // The process may exit next.
        flush();
    }));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gap_marker_has_the_format_of_other_lines() {
        let text = gap(17, false);
        let (time, rest) = text.split_once(' ').unwrap();
        assert!(time.starts_with("20") && time.ends_with('Z'), "{text}");
        assert_eq!(rest, "ERROR log lines dropped because standard error was blocked: 17\n");
        let line: serde_json::Value = serde_json::from_str(&gap(17, true)).unwrap();
        assert_eq!((&line["level"], line["timestamp"].as_str().unwrap().len()), (&"ERROR".into(), time.len()));
    }
}
