//! The commands that a block or a script can run, other than scripts.

use bytes::Bytes;
use lockgate_wire::cache::{MAX_TRANSACTION_BYTES, stored_key};
use lockgate_wire::proto::cache_op::Expiry;
use lockgate_wire::proto::{CacheAction, CacheOp};
use lockgate_wire::transaction::Keyspace;
use lockgate_wire::{Error, ErrorKind};

use crate::commands::{AtomicCommand, Command, Handler, SessionCommand, wrong_arity};
use crate::keyspace::{Scan, Selection, names};
use crate::reply::{Failure, Replies};

const MAX_REPLY_BYTES: usize = MAX_TRANSACTION_BYTES;

pub(super) enum Stop {
    /// The command's reply is an error, and the block continues.
    Fail(Failure),
    /// The whole block has no effect.
    Abort(Error),
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Self {
        Self::Fail(failure)
    }
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Abort(error)
    }
}

pub(super) fn check_reply_size(bytes: usize) -> Result<(), Error> {
    if bytes <= MAX_REPLY_BYTES {
        return Ok(());
    }
    let message =
        format!("the reply exceeds {MAX_REPLY_BYTES} bytes, so the transaction had no effect; read less in it");
    Err(Error::new(ErrorKind::RequestTooLarge, message))
}

pub(super) struct Execution<'a> {
    pub(super) keys: &'a mut dyn Keyspace,
    pub(super) database: u32,
}

impl Execution<'_> {
    pub(super) fn run(&mut self, command: &Command, words: &[Bytes], replies: &mut Replies) -> Result<(), Stop> {
        let mut ops = Vec::new();
        if let Some(shape) = command.translate(words, self.database, self.keys.wall_ms(), &mut ops) {
            let (shape, mut results, mut bytes) = (shape?, Vec::new(), 0);
            for op in ops {
                let result = self.keys.execute(op)?;
                bytes += result.value.len();
                check_reply_size(bytes)?;
                results.push(result);
            }
            replies.results(shape, &results);
            return Ok(());
        }
        use Handler::{Atomic, Session};
        match (command.handler, &words[1..]) {
            (Atomic(AtomicCommand::Rename { overwrites: true }), [from, to]) => {
                self.rename(from, to, true)?;
                replies.status("OK");
            }
            (Atomic(AtomicCommand::Rename { .. }), [from, to]) => replies.integer(self.rename(from, to, false)?.into()),
            (Atomic(AtomicCommand::MsetNx), arguments) => replies.integer(self.msetnx(arguments)?.into()),
            (Session(SessionCommand::Ping), []) => replies.status("PONG"),
            (Session(SessionCommand::Ping | SessionCommand::Echo), [text]) => replies.bulk(text),
            (Session(SessionCommand::Ping), _) => return Err(wrong_arity("ping").into()),
            (Session(SessionCommand::Time), _) => replies.time(self.keys.wall_ms()),
            (Session(SessionCommand::Unwatch), _) => replies.status("OK"),
            (Session(SessionCommand::Keys), [pattern]) => {
                replies.strings(&names(&self.list(&Selection::matching(self.database, pattern.clone()))?));
            }
            (Session(SessionCommand::DbSize), _) => {
                replies.integer(self.list(&Selection::matching(self.database, "*".into()))?.len() as i64);
            }
            // COUNT is only a hint, so the first page is the last.
            (Session(SessionCommand::Scan), arguments) => {
                let scan = Scan::parse(self.database, arguments)?;
                let keys = if scan.wants_strings { self.list(&scan.selection)? } else { Vec::new() };
                replies.array(2);
                replies.bulk("0");
                replies.strings(&names(&keys));
            }
            (Session(SessionCommand::Flush), _) => {
                for key in self.list(&Selection::flushed(self.database, words)?)? {
                    self.keys.execute(CacheOp::new(CacheAction::Delete, key))?;
                }
                replies.status("OK");
            }
            _ => return Err(Stop::Fail("This Redis command is not allowed from script".into())),
        }
        Ok(())
    }

    fn list(&mut self, selection: &Selection) -> Result<Vec<Bytes>, Stop> {
        Ok(selection.filter(self.keys.keys(&selection.prefix())?)?)
    }

    fn op(&self, action: CacheAction, key: &Bytes) -> CacheOp {
        CacheOp::new(action, stored_key(self.database, key.clone()))
    }

    fn exists(&mut self, key: &Bytes) -> Result<bool, Error> {
        Ok(self.keys.execute(self.op(CacheAction::Get, key))?.existed)
    }

    /// Returns whether the key has moved.
    fn rename(&mut self, from: &Bytes, to: &Bytes, overwrites: bool) -> Result<bool, Stop> {
        let source = self.keys.execute(CacheOp { return_value: true, ..self.op(CacheAction::Get, from) })?;
        if !source.existed {
            return Err(Stop::Fail("no such key".into()));
        }
        if from == to || (!overwrites && self.exists(to)?) {
            return Ok(false);
        }
        let expiry = Some(source.expires_ms.map_or(Expiry::Persist(true), Expiry::ExpiresMs));
        self.keys.execute(self.op(CacheAction::Delete, from))?;
        self.keys.execute(CacheOp { value: source.value, expiry, ..self.op(CacheAction::Put, to) })?;
        Ok(true)
    }

    fn msetnx(&mut self, arguments: &[Bytes]) -> Result<bool, Stop> {
        let (pairs, []) = arguments.as_chunks() else { return Err(wrong_arity("msetnx").into()) };
        for [key, _] in pairs {
            if self.exists(key)? {
                return Ok(false);
            }
        }
        for [key, value] in pairs {
            self.keys.execute(CacheOp { value: value.clone(), ..self.op(CacheAction::Put, key) })?;
        }
        Ok(true)
    }
}
