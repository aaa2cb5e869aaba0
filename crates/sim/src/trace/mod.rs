//! The trace of a run: a hash over all inputs and outputs in order. Two runs of a seed are identical exactly if their
//! hashes are equal. On request, each step is also printed with its time, origin and description.

pub(crate) mod display;
pub(crate) mod steps;

use std::fmt;
use std::fmt::Arguments;

use crate::history::{ClientNo, WORLD};
use crate::time::{SECOND, Time};

const MULTIPLIER: u64 = 0xf135_7aea_2e62_a9c5;

/// The origin of a step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Origin {
    /// The simulator itself. These lines are highlighted.
    World,
    /// A shard of a single node.
    Shard(usize),
    /// A shard of a cluster node.
    ShardOf { node: usize, shard: usize },
    /// An oracle.
    Client(ClientNo),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Origin::World => "========".to_owned(),
            Origin::Shard(number) => format!("shard {number}"),
            Origin::ShardOf { node, shard } => format!("n{}/{shard}", node + 1),
            Origin::Client(WORLD) => "world".to_owned(),
            Origin::Client(number) => format!("client {number}"),
        };
        f.pad(&text)
    }
}

/// Hashes and optionally prints the steps of a run.
#[derive(Debug)]
pub(crate) struct Trace {
    hash: u64,
    steps: u64,
    print_steps: bool,
}

impl Trace {
    /// An empty trace. If `print_steps` is set, each step is written to standard output.
    pub(crate) fn new(print_steps: bool) -> Self {
        Self { hash: 0, steps: 0, print_steps }
    }

    /// Records a step. `kind` and `numbers` are hashed; `text` is formatted only when printing.
    pub(crate) fn step(&mut self, at: Time, origin: Origin, kind: &str, numbers: &[u64], text: Arguments<'_>) {
        self.steps += 1;
        self.mix(at);
        self.bytes(kind.as_bytes());
        match origin {
            Origin::Shard(shard) => self.mix(shard as u64),
            Origin::ShardOf { node, shard } => self.mix((node as u64) << 32 | shard as u64),
            Origin::World | Origin::Client(_) => {}
        }
        numbers.iter().for_each(|number| self.mix(*number));
        if self.print_steps {
            print(at, origin, kind, text);
        }
    }

    /// Hashes bytes that belong to the last step.
    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        self.mix(fingerprint(bytes));
    }

    /// The hash of the steps so far.
    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }

    /// The number of steps so far.
    pub(crate) fn steps(&self) -> u64 {
        self.steps
    }

    fn mix(&mut self, word: u64) {
        self.hash = mix(self.hash, word);
    }
}

#[allow(clippy::print_stdout, reason = "the caller asked for a printed trace")]
fn print(at: Time, origin: Origin, kind: &str, text: Arguments<'_>) {
    const LINE_CHARS: usize = 400;
    let line = format!("{:>11.6} s  {origin:<9} {kind:<10} {text}", at as f64 / SECOND as f64);
    let line: String = line.chars().take(LINE_CHARS).collect();
    println!("{}", line.replace('\n', " ").trim_end());
}

/// A hash of bytes that is stable across runs.
pub(crate) fn fingerprint(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks();
    let hash = words.iter().fold(bytes.len() as u64, |hash, word| mix(hash, u64::from_le_bytes(*word)));
    mix(hash, rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte)))
}

fn mix(hash: u64, word: u64) -> u64 {
    (hash.rotate_left(26) ^ word).wrapping_mul(MULTIPLIER)
}
