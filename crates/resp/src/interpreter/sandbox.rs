//! One cache's Lua state. Scripts reach no file, process, loader or bytecode, and can leave nothing behind in it.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use lockgate_wire::proto::CacheTransaction;
use lockgate_wire::{Error, ErrorKind, Reason};
use mlua::chunk::ChunkMode;
use mlua::debug::HookTriggers;
use mlua::{Function, Lua, LuaOptions, StdLib, Table, Value, VmState};

use super::calls::Calls;
use super::execution::{Execution, Stop};
use super::header::Script;
use super::meter::{Meter, cause, message, out_of_memory};
use super::{convert, json, library, msgpack, stack, strings, structs};
use crate::reply::{Failure, Replies};
use crate::scripts::{Digest, MAX_SOURCE_BYTES, Scripts, digest};

/// How the error for an invalid script starts.
pub(crate) const COMPILE_ERROR: &str = "Error compiling script";
const CHUNK_NAME: &str = "@user_script";
/// Few, because one instruction can take milliseconds.
const INSTRUCTIONS_PER_CHECK: u32 = 16;
/// A state that has grown beyond this is replaced, so that every script has about the same memory.
const REUSED_BYTES: usize = 3 << 20;
/// A shard compiles a longer script only after a worker thread has done so within this time.
const INLINE_SOURCE_BYTES: usize = 32 << 10;
const QUICK_COMPILE: Duration = Duration::from_millis(20);

#[derive(Clone)]
pub(super) struct Compiled {
    source: Bytes,
    function: Function,
}

pub(super) struct Sandbox {
    meter: Rc<Meter>,
    scripts: Arc<Scripts>,
    environment: Table,
    run: Function,
    compiled: BTreeMap<Bytes, Compiled>,
    by_digest: BTreeMap<Digest, Compiled>,
    source_bytes: usize,
    /// The script's line at its uncaught error.
    error_line: Rc<Cell<Option<usize>>>,
    lua: Lua,
}

impl Sandbox {
    pub(super) fn new(meter: &Rc<Meter>, scripts: Arc<Scripts>) -> mlua::Result<Self> {
        let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::new())?;
        let (host, error_line) = (lua.create_table()?, Rc::new(Cell::new(None)));
        library::install(&lua, &host, meter)?;
        stack::install(&lua, &host)?;
        strings::install(&lua, &host, meter)?;
        json::install(&lua, &host, meter)?;
        msgpack::install(&lua, &host, meter)?;
        structs::install(&lua, &host, meter)?;
        host.set("caught", library::metered(&lua, meter, caught)?)?;
        let line = error_line.clone();
        let locate = move |lua: &Lua, raised: Value| {
            line.set(current_line(lua));
            Ok(raised)
        };
        host.set("locate", lua.create_function(locate)?)?;
        let (environment, run) = lua.load(include_str!("prelude.lua")).set_name("=library").call(host)?;
        let (hooked, triggers) = (meter.clone(), HookTriggers::new().every_nth_instruction(INSTRUCTIONS_PER_CHECK));
        lua.set_global_hook(triggers, move |_, _| {
            hooked.charge(INSTRUCTIONS_PER_CHECK as usize).map(|()| VmState::Continue)
        })?;
        Ok(Self {
            meter: meter.clone(),
            scripts,
            environment,
            run,
            compiled: BTreeMap::new(),
            by_digest: BTreeMap::new(),
            source_bytes: 0,
            error_line,
            lua,
        })
    }

    pub(super) fn is_reusable(&self) -> bool {
        /// Each takes one of the limited slots that refer to Lua values.
        const MAX_COMPILED: usize = 256;
        self.lua.used_memory() + self.source_bytes <= REUSED_BYTES && self.compiled.len() < MAX_COMPILED
    }

    pub(super) fn find(&mut self, digest: Digest, request: &CacheTransaction) -> Result<Compiled, Stop> {
        if let Some(script) = self.by_digest.get(&digest) {
            return Ok(script.clone());
        }
        let mut source = self.scripts.get(request.topic_id, &digest);
        for sent in if source.is_none() { &request.scripts[..] } else { &[] } {
            self.meter.check_time()?;
            if self.scripts.insert(request.topic_id, sent).is_some_and(|(own, _)| own == digest) {
                source = Some(sent.clone());
            }
        }
        let unknown = || {
            Error::new(ErrorKind::InvalidRequest, "the leader lacks a script; send its source")
                .with_reason(Reason::UnknownScript)
        };
        let script = self.compile(&source.ok_or_else(unknown)?)?;
        self.by_digest.insert(digest, script.clone());
        Ok(script)
    }

    pub(super) fn compile(&mut self, source: &[u8]) -> Result<Compiled, Stop> {
        self.lua.set_memory_limit(self.meter.memory_bytes())?;
        if let Some(script) = self.compiled.get(source) {
            return Ok(script.clone());
        }
        if source.len() > MAX_SOURCE_BYTES {
            let bytes = source.len();
            return Err(Stop::Fail(
                format!("a script of {bytes} bytes exceeds the limit of {MAX_SOURCE_BYTES}; pass data in ARGV").into(),
            ));
        }
        let is_unproven = source.len() > INLINE_SOURCE_BYTES && !self.scripts.compiles_quickly(source);
        if is_unproven && self.meter.is_inline() {
            return Err(Error::new(ErrorKind::RequestTooLarge, "the script is too long for the shard").into());
        }
        let (code, started) = (Script::parse(source)?.code, self.meter.elapsed());
        // Lua 5.1's parser does not anchor the chunk's name, which a collection could free.
        self.lua.gc_stop();
        let chunk = self.lua.load(code).set_name(CHUNK_NAME).set_mode(ChunkMode::Text);
        let compiled = chunk.set_environment(self.environment.clone()).into_function();
        self.lua.gc_restart();
        let function =
            compiled.map_err(|error| Failure::from(format!("{COMPILE_ERROR} (new function): {}", message(&error))))?;
        if is_unproven && self.meter.elapsed().saturating_sub(started) <= QUICK_COMPILE {
            self.scripts.note_quick(source);
        }
        self.source_bytes += source.len();
        let script = Compiled { source: Bytes::copy_from_slice(source), function };
        self.compiled.insert(script.source.clone(), script.clone());
        self.meter.charge(0)?;
        Ok(script)
    }

    pub(super) fn load(&mut self, source: &[u8], replies: &mut Replies) -> Result<(), Stop> {
        self.compile(source).map(|_| replies.bulk(digest(source)))
    }

    pub(super) fn eval(
        &mut self,
        Compiled { source, function }: Compiled,
        (keys, arguments): (&[Bytes], &[Bytes]),
        is_read_only: bool,
        execution: &mut Execution<'_>,
        replies: &mut Replies,
    ) -> Result<(), Stop> {
        let writes = Script::parse(&source)?.writes;
        if is_read_only && writes == Some(true) {
            return Err(Stop::Fail("Can not execute a script with write flag using *_ro command.".into()));
        }
        let is_read_only = is_read_only || writes == Some(false);
        let (lua, meter) = (&self.lua, &*self.meter);
        lua.set_memory_limit(meter.memory_bytes())?;
        library::stir(lua, execution.keys.wall_ms());
        let calls = Calls::new(meter, execution, is_read_only);
        let (has_succeeded, result): (bool, Value) = stack::run(lua, &self.run, &function, [keys, arguments], calls)?;
        if has_succeeded {
            return convert::to_reply(meter, &result, replies, 0);
        }
        let text = match result {
            Value::Table(table) => lua.coerce_string(table.raw_get("err")?)?.map(|text| text.to_string_lossy()),
            other => lua.coerce_string(other)?.map(|text| format!("ERR {}", text.display())),
        };
        let (text, line) = (text.unwrap_or_else(|| "ERR unknown error".into()), self.error_line.take().unwrap_or(1));
        Err(Failure(format!("{text} script: {}, on {CHUNK_NAME}:{line}.", digest(&source))).into())
    }
}

/// What a script sees of an error. Exceeding a bound is raised again.
fn caught(lua: &Lua, meter: &Meter, raised: Value) -> mlua::Result<Value> {
    meter.charge(1)?;
    match &raised {
        Value::String(text) if *text == "not enough memory" => Err(meter.abort(out_of_memory())),
        Value::Error(error) if matches!(cause(error), mlua::Error::MemoryError(_)) => Err(meter.abort(out_of_memory())),
        Value::Error(error) => lua.create_string(message(error)).map(Value::String),
        _ => Ok(raised),
    }
}

fn current_line(lua: &Lua) -> Option<usize> {
    /// The library's functions nest less deeply.
    const LEVELS: usize = 8;
    (1..LEVELS).find_map(|level| {
        lua.inspect_stack(level, |frame| {
            frame.current_line().filter(|_| frame.source().source.as_deref() == Some(CHUNK_NAME))
        })?
    })
}
