//! What the log says of the connection to another node. One that breaks again and again has a few lines a minute, however often that
//! is. While there is none each reason has one line: two may take turns for as long as a machine is off.

use std::collections::BTreeSet;

use lockgate_wire::MonoTime;

use crate::limits::BOUND_TOLD_EVERY_MS;
use crate::output::{Level, Standing};

/// Reasons that are remembered. With one more all are news again.
const REASONS_KEPT: usize = 16;

/// See the module. What needs no line is for whoever follows everything ([`Level::Debug`]).
#[derive(Default)]
pub(super) struct LinkLog {
    /// The last line says that there is a connection.
    is_connected: bool,
    /// When a line said last that there is none any more.
    lost_at: Option<MonoTime>,
    /// How often one broke since then.
    breaks: u32,
    /// Why there is none, as lines have said since then.
    reasons: BTreeSet<String>,
}

impl LinkLog {
    /// There is a connection.
    pub(super) fn connected(&mut self) -> Level {
        if std::mem::replace(&mut self.is_connected, true) { Level::Debug } else { Level::Info }
    }

    /// The connection broke.
    pub(super) fn broke(&mut self) {
        self.breaks += 1;
    }

    /// There is none, for this reason. Gives what the line says beside that, too.
    pub(super) fn away(&mut self, now: MonoTime, standing: Standing, why: &str) -> (Level, String) {
        // Who is away at a start comes by itself, who is refused does not.
        let is_passing = standing == Standing::Away;
        let is_lost = self.is_connected;
        if is_lost {
            // It may be back at once. If it is not, the next attempt says so.
            let is_recent = |at: MonoTime| now.ms_since(at) < BOUND_TOLD_EVERY_MS;
            if is_passing && self.lost_at.is_some_and(is_recent) {
                return (Level::Debug, String::new());
            }
            (self.is_connected, self.lost_at) = (false, Some(now));
        }
        if is_lost || self.reasons.len() >= REASONS_KEPT {
            self.reasons.clear();
        }
        let is_new = self.reasons.insert(why.to_owned());
        let breaks = if is_lost { std::mem::take(&mut self.breaks) } else { 0 };
        let often =
            (breaks > 1).then(|| format!("; the connection was lost {breaks} times since this was last logged"));
        let level = match (is_new, is_lost || !is_passing) {
            (false, _) => Level::Debug,
            (true, true) => Level::Warn,
            (true, false) => Level::Info,
        };
        (level, often.unwrap_or_default())
    }
}
