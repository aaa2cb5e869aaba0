//! Log lines to standard error, as text for people or as JSON for machines.

mod lines;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io;
use std::sync::OnceLock;

use serde_json::json;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};

use crate::config::Config;
use lines::Lines;

type SetLevel = Box<dyn Fn(&str) + Send + Sync>;

/// Changes the least important level that is logged, once lines are set up.
static SET_LEVEL: OnceLock<SetLevel> = OnceLock::new();
/// What the process has said and standard error has not taken yet.
static LINES: Lines = Lines::new();

/// Sends the process's log lines where the configuration wants them, and what panics say. The first caller in a process wins. An error:
/// the thread that writes them could not be started.
pub fn start(config: &Config) -> io::Result<()> {
    let is_json = config.log_format == "json";
    // Ahead of the first line, so that whatever is said has somebody who writes it.
    let write = move || LINES.write_to(io::stderr(), |missing| gap(missing, is_json));
    std::thread::Builder::new().name("log".into()).spawn(write)?;
    let lines = tracing_subscriber::fmt()
        .with_env_filter(of_level(config.log_level))
        .with_writer(|| Line)
        .with_target(false)
        .with_ansi(false);
    let started = if is_json {
        let lines = lines.json().flatten_event(true).with_filter_reloading();
        let handle = lines.reload_handle();
        lines.try_init().map(|()| SET_LEVEL.set(Box::new(move |level| drop(handle.reload(of_level(level))))))
    } else {
        let lines = lines.with_filter_reloading();
        let handle = lines.reload_handle();
        lines.try_init().map(|()| SET_LEVEL.set(Box::new(move |level| drop(handle.reload(of_level(level))))))
    };
    if started.is_ok() {
        tell_of_panics();
    } else {
        tracing::debug!("logging is already initialised in this process");
    }
    Ok(())
}

/// What `quinn` says of its packets helps nobody who runs a broker.
fn of_level(level: &str) -> EnvFilter {
    EnvFilter::new(format!("{level},quinn=error"))
}

/// From now on lines below this level are left out.
pub(crate) fn set_level(level: &str) {
    if let Some(set_level) = SET_LEVEL.get() {
        set_level(level);
    }
}

/// Writes a line of the caller's own behind the others. Waits for that, but not for long: nobody may take it. False: this process has no
/// log.
pub fn say(line: &str) -> bool {
    let has_log = SET_LEVEL.get().is_some();
    if has_log {
        LINES.push(format!("{line}\n").as_bytes());
        flush();
    }
    has_log
}

/// Waits until what was said before is written, but not for long: nobody may take it.
pub(crate) fn flush() {
    LINES.flush();
}

/// Lines that nobody will ever read, as they found no room.
pub(crate) fn left_out() -> u64 {
    LINES.left_out()
}

/// Takes one event's line, which is written as a whole.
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

/// The line in the place of so many, like those around it.
fn gap(missing: u64, is_json: bool) -> String {
    let mut time = String::new();
    // A string takes everything.
    SystemTime.format_time(&mut Writer::new(&mut time)).ok();
    let message = format!("log lines dropped because standard error was blocked: {missing}");
    match is_json {
        true => format!("{}\n", json!({ "timestamp": time, "level": "ERROR", "message": message })),
        false => format!("{time} ERROR {message}\n"),
    }
}

/// What a panic says is a line like any other. Written by the thread itself, it would wait for a reader that takes nothing, and nobody
/// would hear that the thread has ended.
fn tell_of_panics() {
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        let name = thread.name().unwrap_or("<unnamed>");
        let backtrace = Backtrace::capture();
        let is_wanted = backtrace.status() == BacktraceStatus::Captured;
        let backtrace = if is_wanted { format!("\n{backtrace}") } else { String::new() };
        tracing::error!("thread {name} {panic}{backtrace}");
        // It may be the last one.
        flush();
    }));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_in_the_place_of_others_looks_like_them() {
        let text = gap(17, false);
        let (time, rest) = text.split_once(' ').unwrap();
        assert!(time.starts_with("20") && time.ends_with('Z'), "{text}");
        assert_eq!(rest, "ERROR log lines dropped because standard error was blocked: 17\n");
        let line: serde_json::Value = serde_json::from_str(&gap(17, true)).unwrap();
        assert_eq!((&line["level"], line["timestamp"].as_str().unwrap().len()), (&"ERROR".into(), time.len()));
    }
}
