//! The COMMAND command.

use bytes::Bytes;

use crate::commands::{AtomicCommand, Command, Handler, SessionCommand, all, find, is, named, unknown_subcommand};
use crate::composite::KeySpec;
use crate::reply::{Failure, Replies};

pub(crate) fn describe_commands(replies: &mut Replies, arguments: &[Bytes]) -> Result<(), Failure> {
    match arguments {
        [word] if is(word, "count") => replies.integer(all().count() as i64),
        [word] if is(word, "list") => {
            replies.array(all().count());
            all().for_each(|command| replies.bulk(command.name));
        }
        [word, _, ..] if is(word, "getkeys") => replies.strings(&keys(&arguments[1..])?),
        [word, ..] if is(word, "docs") => replies.map(0),
        [word, names @ ..] if is(word, "info") && !names.is_empty() => {
            replies.array(names.len());
            for name in names {
                match named(name) {
                    Some(command) => describe(replies, command),
                    None => replies.null(),
                }
            }
        }
        [word, ..] if !is(word, "info") => {
            return Err(unknown_subcommand(arguments, "COMMAND COUNT, LIST, INFO, DOCS and GETKEYS command"));
        }
        _ => {
            replies.array(all().count());
            all().for_each(|command| describe(replies, command));
        }
    }
    Ok(())
}

/// The name, arity, flags and key positions, then empty lists of categories, tips, key specifications and subcommands.
fn describe(replies: &mut Replies, command: &Command) {
    replies.array(10);
    replies.bulk(command.name);
    replies.integer(command.arity.into());
    let is_movable = movable_keys(command).is_some();
    let is_subscription =
        matches!(command.handler, Handler::Session(SessionCommand::Subscribe(_) | SessionCommand::Unsubscribe(_)));
    replies.array(1 + usize::from(is_movable));
    replies.status(if is_subscription { "pubsub" } else { command.flag });
    if is_movable {
        replies.status("movablekeys");
    }
    positions(command).into_iter().for_each(|number| replies.integer(number));
    (0..4).for_each(|_| replies.array(0));
}

/// The first key, the last and the step.
fn positions(command: &Command) -> [i64; 3] {
    match (command.handler, command.name) {
        (_, "mget" | "del" | "unlink" | "exists" | "touch" | "watch" | "ssubscribe" | "sunsubscribe") => [1, -1, 1],
        (_, "mset" | "msetnx") => [1, -1, 2],
        (_, "xgroup" | "xinfo") => KeySpec::Second.positions(),
        (Handler::Composite(composite), _) => composite.keys.positions(),
        (Handler::Session(_) | Handler::Atomic(_) | Handler::Publish { is_sharded: false }, _) => [0, 0, 0],
        _ => [1, 1, 1],
    }
}

/// Where its keys are, if that depends on its arguments.
fn movable_keys(command: &Command) -> Option<KeySpec> {
    match command.handler {
        Handler::Atomic(AtomicCommand::Eval { .. }) => Some(KeySpec::Counted(1)),
        Handler::Composite(composite) => Some(composite.keys)
            .filter(|keys| matches!(keys, KeySpec::Counted(_) | KeySpec::Stored | KeySpec::Streams | KeySpec::Sort)),
        _ => None,
    }
}

fn keys(words: &[Bytes]) -> Result<Vec<&Bytes>, Failure> {
    let command = named(&words[0]).ok_or("Invalid command specified")?;
    let (movable, [first, last, step]) = (movable_keys(command), positions(command));
    if movable.is_none() && first == 0 {
        return Err("The command has no key arguments".into());
    }
    find(words).map_err(|_| "Invalid number of arguments specified for command")?;
    let end = 1 + if last < 0 { words.len() as i64 + last } else { last };
    let keys: Vec<_> = match movable {
        Some(keys) => keys.all(&words[1..]).collect(),
        None => words.iter().take(end as usize).skip(first as usize).step_by(step as usize).collect(),
    };
    if keys.is_empty() && !matches!(command.handler, Handler::Atomic(_)) {
        return Err("Invalid arguments specified for command".into());
    }
    Ok(keys)
}
