//! The `#!lua` line with which a script may start.

use crate::commands::quoted;
use crate::reply::Failure;

/// These allow what is always allowed here, or concern Redis's replicas and cluster mode.
const WITHOUT_EFFECT: [&[u8]; 4] = [b"allow-oom", b"allow-stale", b"no-cluster", b"allow-cross-slot-keys"];

pub(super) struct Script<'a> {
    /// With the header's line break, so that line numbers stay.
    pub(super) code: &'a [u8],
    /// Whether its header allows writes, if it has one.
    pub(super) writes: Option<bool>,
}

impl<'a> Script<'a> {
    pub(super) fn parse(source: &'a [u8]) -> Result<Self, Failure> {
        if !source.starts_with(b"#!") {
            return Ok(Self { code: source, writes: None });
        }
        let (header, code) =
            source.split_at(source.iter().position(|byte| *byte == b'\n').ok_or("Invalid script shebang")?);
        let (mut words, mut writes) = (header.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()), true);
        if let Some(engine) = words.next().filter(|engine| *engine != b"#!lua") {
            return Err(format!("Unexpected engine in script shebang: {}", quoted(engine)).into());
        }
        for word in words {
            let flags =
                word.strip_prefix(b"flags=").ok_or_else(|| format!("Unknown lua shebang option: {}", quoted(word)))?;
            for flag in
                flags.split(|byte| *byte == b',').filter(|flag| !flag.is_empty() && !WITHOUT_EFFECT.contains(flag))
            {
                if flag != b"no-writes" {
                    return Err(format!("Unexpected flag in script shebang: {}", quoted(flag)).into());
                }
                writes = false;
            }
        }
        Ok(Self { code, writes: Some(writes) })
    }
}
