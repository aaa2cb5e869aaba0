//! The description of a setting, and its constructors.

use lockgate_engine::settings::{Plain, SETTINGS as RUNTIME};

use super::value::Kind;

/// When a changed value takes effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Applies {
    /// At the next start.
    Restart,
    /// At once.
    Runtime,
}

/// The default value of a setting.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Preset {
    /// Written as a user would write it.
    Text(&'static str),
    /// One shard per CPU of `shards.cpu_allocation`. For `all`, the number of cores, but at least
    /// [`MIN_PRESET_SHARDS`](super::table::MIN_PRESET_SHARDS).
    Cores,
    /// A quarter of the machine's memory, within the bounds.
    QuarterOfMemory,
}

/// One setting.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// `section.key`, or a bare key.
    pub name: &'static str,
    /// Type and bounds.
    pub kind: Kind,
    /// The default.
    pub preset: Preset,
    /// When a change takes effect.
    pub applies: Applies,
    /// The command-line flag that sets it, if it has one of its own.
    pub flag: Option<&'static str>,
    /// One sentence.
    pub help: &'static str,
}

impl Setting {
    /// The environment variable that sets it.
    pub fn variable(&self) -> String {
        format!("LOCKGATE_{}", self.name.replace('.', "_").to_uppercase())
    }
    /// The part before the dot, if there is one.
    pub fn section(&self) -> Option<&'static str> {
        self.name.split_once('.').map(|(section, _)| section)
    }
}

pub(super) const fn setting(name: &'static str, kind: Kind, preset: &'static str, help: &'static str) -> Setting {
    Setting { name, kind, preset: Preset::Text(preset), applies: Applies::Restart, flag: None, help }
}

pub(super) const fn with_flag(flag: &'static str, setting: Setting) -> Setting {
    Setting { flag: Some(flag), ..setting }
}

pub(super) const fn with_preset(preset: Preset, setting: Setting) -> Setting {
    Setting { preset, ..setting }
}

/// A setting that can change at runtime. The engine defines those.
pub(super) const fn runtime(name: &str) -> Setting {
    let mut at = 0;
    while at < RUNTIME.len() {
        let setting = &RUNTIME[at];
        if is_same(setting.name.as_bytes(), name.as_bytes()) {
            let preset = Preset::Text(setting.default);
            let (name, kind, help) = (setting.name, Kind::Plain(setting.kind), setting.help);
            return Setting { name, kind, preset, applies: Applies::Runtime, flag: None, help };
        }
        at += 1;
    }
    panic!("the engine has no such setting")
}

const fn is_same(a: &[u8], b: &[u8]) -> bool {
    let mut at = 0;
    while at < a.len() && at < b.len() && a[at] == b[at] {
        at += 1;
    }
    at == a.len() && at == b.len()
}

pub(super) const fn count(min: u64, max: u64) -> Kind {
    Kind::Plain(Plain::Count { min, max })
}

pub(super) const fn bytes(min: u64, max: u64) -> Kind {
    Kind::Plain(Plain::Bytes { min, max, multiple_of: 1 })
}

pub(super) const fn blocks(min: u64, max: u64) -> Kind {
    Kind::Plain(Plain::Bytes { min, max, multiple_of: 4096 })
}

pub(super) const fn duration(min_ms: u64, max_ms: u64) -> Kind {
    Kind::Plain(Plain::Duration { min_ms, max_ms })
}
