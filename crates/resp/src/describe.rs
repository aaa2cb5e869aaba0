//! The COMMAND command.

use bytes::Bytes;

use crate::commands::{Command, Handler, all, is, named, unknown_subcommand};
use crate::reply::{Failure, Replies};

pub(crate) fn describe_commands(replies: &mut Replies, arguments: &[Bytes]) -> Result<(), Failure> {
    match arguments {
        [word] if is(word, "count") => replies.integer(all().count() as i64),
        [word] if is(word, "list") => {
            replies.array(all().count());
            all().for_each(|command| replies.bulk(command.name));
        }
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
            return Err(unknown_subcommand(arguments, "COMMAND COUNT, LIST, INFO and DOCS"));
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
    replies.array(1);
    replies.status(command.flag);
    let keys = match (command.handler, command.name) {
        (_, "mget" | "del" | "unlink" | "exists" | "touch" | "watch") => [1, -1, 1],
        (_, "mset" | "msetnx") => [1, -1, 2],
        (Handler::Composite(composite), _) => composite.keys.positions(),
        (Handler::Session(_) | Handler::Atomic(_) | Handler::Publish { .. }, _) => [0, 0, 0],
        _ => [1, 1, 1],
    };
    keys.into_iter().for_each(|number| replies.integer(number));
    (0..4).for_each(|_| replies.array(0));
}
