//! The commands that move or copy a key of any type. A collection's elements are shared, and not logged again.

use bytes::Bytes;
use lockgate_wire::cache::stored_key;
use lockgate_wire::elements::pack;
use lockgate_wire::proto::cache_op::Expiry;
use lockgate_wire::proto::{CacheAction, CacheOp, ElementAction, ElementOp, ValueType};

use crate::commands::{Command, SYNTAX_ERROR, database, is};
use crate::composite::{KeySpec, Ran, storing};
use crate::interpreter::{Execution, Stop};
use crate::reply::Replies;

const SAME_KEY: &str = "source and destination objects are the same";

pub(crate) static COMMANDS: &[Command] = &[
    storing("rename", 3, KeySpec::First(2), |run, keys, replies| rename(run, keys, true).map(|_| replies.status("OK"))),
    storing("renamenx", 3, KeySpec::First(2), |run, keys, replies| {
        rename(run, keys, false).map(|has_moved| replies.integer(has_moved.into()))
    }),
    storing("copy", -3, KeySpec::First(2), copy),
    storing("move", 3, KeySpec::First(1), |run, words, replies| {
        let [from, to] = [run.database, database(&words[1])?].map(|database| stored_key(database, words[0].clone()));
        Transfer { from, to, overwrites: false, moves: true }.reply(run, replies)
    }),
];

/// Between stored keys.
struct Transfer {
    from: Bytes,
    to: Bytes,
    overwrites: bool,
    moves: bool,
}

impl Transfer {
    /// Returns whether the destination was written. `None`: the source does not exist.
    fn run(self, run: &mut Execution<'_>) -> Result<Option<bool>, Stop> {
        let Self { from, to, overwrites, moves } = self;
        let source = run.execute(CacheOp::new(CacheAction::Get, from.clone()))?;
        if !source.existed {
            return Ok(None);
        }
        if from == to || (!overwrites && run.execute(CacheOp::new(CacheAction::Get, to.clone()))?.existed) {
            return Ok(Some(false));
        }
        if source.value_type() == ValueType::String {
            let action = if moves { CacheAction::Delete } else { CacheAction::Get };
            let value = run.execute(CacheOp { return_value: true, ..CacheOp::new(action, from) })?.value;
            let expiry = Some(source.expires_ms.map_or(Expiry::Persist(true), Expiry::ExpiresMs));
            run.execute(CacheOp { value, expiry, ..CacheOp::new(CacheAction::Put, to) })?;
        } else {
            let action = if moves { ElementAction::Move } else { ElementAction::Copy };
            run.execute(CacheOp::new(CacheAction::Delete, to.clone()))?;
            run.execute(ElementOp::new(action, source.value_type()).on(to, pack([from])))?;
        }
        Ok(Some(true))
    }

    fn reply(self, run: &mut Execution<'_>, replies: &mut Replies) -> Ran {
        if self.from == self.to {
            return Err(Stop::Fail(SAME_KEY.into()));
        }
        replies.integer((self.run(run)? == Some(true)).into());
        Ok(())
    }
}

fn rename(run: &mut Execution<'_>, keys: &[Bytes], overwrites: bool) -> Result<bool, Stop> {
    let [from, to] = [0, 1].map(|at| stored_key(run.database, keys[at].clone()));
    Transfer { from, to, overwrites, moves: true }.run(run)?.ok_or_else(|| Stop::Fail("no such key".into()))
}

fn copy(run: &mut Execution<'_>, words: &[Bytes], replies: &mut Replies) -> Ran {
    let (mut options, mut destination, mut overwrites) = (&words[2..], run.database, false);
    loop {
        match options {
            [] => break,
            [name, rest @ ..] if is(name, "replace") => (overwrites, options) = (true, rest),
            [name, index, rest @ ..] if is(name, "db") => (destination, options) = (database(index)?, rest),
            _ => return Err(Stop::Fail(SYNTAX_ERROR.into())),
        }
    }
    let (from, to) = (stored_key(run.database, words[0].clone()), stored_key(destination, words[1].clone()));
    Transfer { from, to, overwrites, moves: false }.reply(run, replies)
}
