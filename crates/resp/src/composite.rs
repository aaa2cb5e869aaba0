//! Commands that consist of several operations. Each runs as a transaction on its partition's leader.

use bytes::Bytes;
use lockgate_wire::cache::parse_integer;
use lockgate_wire::proto::ValueType;

use crate::collections::sorted_set::score;
use crate::commands::{Command, Handler};
use crate::interpreter::{Execution, Stop};
use crate::reply::{Failure, Replies};

pub(crate) type Ran = Result<(), Stop>;
/// Gets the arguments without the name. It writes its reply only once nothing can fail.
type Run = fn(&mut Execution<'_>, &[Bytes], &mut Replies) -> Ran;

/// Where a command has its keys, among the arguments after its name.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum KeySpec {
    First(usize),
    From(usize),
    AllButLast,
    /// After their number, which is at this position.
    Counted(usize),
    /// A destination, and then like `Counted(1)`.
    Stored,
    /// The first half of what follows `STREAMS`.
    Streams,
    /// After a subcommand.
    Second,
    /// The first, and a destination after `STORE`.
    Sort,
}

impl KeySpec {
    /// Without the destination of `Stored` or `Sort`. There are none if their number is invalid.
    pub(crate) fn of(self, arguments: &[Bytes]) -> &[Bytes] {
        match self {
            Self::First(count) => &arguments[..count],
            Self::Second => arguments.get(1..2).unwrap_or_default(),
            Self::Sort => &arguments[..1],
            Self::From(first) => &arguments[first..],
            Self::AllButLast => &arguments[..arguments.len() - 1],
            Self::Streams => crate::streams::reads::keys(arguments),
            Self::Stored => Self::Counted(1).of(arguments),
            Self::Counted(at) => {
                let count = parse_integer(&arguments[at]).and_then(|count| usize::try_from(count).ok());
                count.and_then(|count| arguments[at + 1..].get(..count)).unwrap_or_default()
            }
        }
    }

    pub(crate) fn all(self, arguments: &[Bytes]) -> impl Iterator<Item = &Bytes> {
        let last = if self == Self::Sort { crate::sort::destination(arguments) } else { None };
        arguments.first().filter(|_| self == Self::Stored).into_iter().chain(self.of(arguments)).chain(last)
    }

    /// The first key, the last and the step, as COMMAND reports them.
    pub(crate) fn positions(self) -> [i64; 3] {
        match self {
            Self::First(count) => [1, count as i64, 1],
            Self::From(first) => [first as i64 + 1, -1, 1],
            Self::AllButLast => [1, -2, 1],
            Self::Counted(_) | Self::Streams => [0, 0, 0],
            Self::Stored | Self::Sort => [1, 1, 1],
            Self::Second => [2, 2, 1],
        }
    }
}

/// What a command waits for outside of a transaction.
#[derive(Clone, Copy)]
pub(crate) struct Wait {
    pub(crate) value_type: ValueType,
    pub(crate) sources: KeySpec,
    /// Rejects invalid arguments before the wait.
    pub(crate) check: fn(&[Bytes]) -> Result<(), Failure>,
}

impl Wait {
    /// Checks the arguments, and returns the timeout in milliseconds. `None`: there is none.
    pub(crate) fn timeout_ms(&self, arguments: &[Bytes]) -> Result<Option<u64>, Failure> {
        /// A century.
        const MAX_SECONDS: f64 = 3.2e9;
        (self.check)(arguments)?;
        let word = &arguments[if matches!(self.sources, KeySpec::Counted(_)) { 0 } else { arguments.len() - 1 }];
        let seconds = score(word).ok().filter(|seconds| seconds.is_finite());
        match seconds.ok_or("timeout is not a float or out of range")? {
            ..0.0 => Err("timeout is negative".into()),
            seconds => Ok((seconds > 0.0 && seconds < MAX_SECONDS).then_some((seconds * 1000.0).ceil() as u64)),
        }
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Composite {
    pub(crate) keys: KeySpec,
    pub(crate) run: Run,
    /// It can make the cache larger.
    pub(crate) stores: bool,
    pub(crate) wait: Option<Wait>,
}

pub(crate) const fn reading(name: &'static str, arity: i8, keys: KeySpec, run: Run) -> Command {
    Command { flag: "readonly", ..removing(name, arity, keys, run) }
}

pub(crate) const fn removing(name: &'static str, arity: i8, keys: KeySpec, run: Run) -> Command {
    Command {
        name,
        arity,
        flag: "write",
        handler: Handler::Composite(Composite { keys, run, stores: false, wait: None }),
    }
}

pub(crate) const fn storing(name: &'static str, arity: i8, keys: KeySpec, run: Run) -> Command {
    Command {
        name,
        arity,
        flag: "write",
        handler: Handler::Composite(Composite { keys, run, stores: true, wait: None }),
    }
}

pub(crate) const fn blocking(wait: Wait, command: Command) -> Command {
    let Handler::Composite(composite) = command.handler else { panic!("only a composite command can block") };
    Command { handler: Handler::Composite(Composite { wait: Some(wait), ..composite }), ..command }
}
