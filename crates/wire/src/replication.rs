//! What replicas of a group say to each other, and its bytes.
//!
//! All groups' messages for a node travel together. Payloads go out by reference and come in as slices of what was read.
//! All numbers are little endian; *bytes* are a length u32 and so many bytes, a *position* is an index u64 and a term u64:
//!
//! ```text
//! frame              messages to the end, each:
//! message            group u64, from u64, to u64, term u64, kind u8, and by kind:
//!  1 append          after position, commit u64, count u32, entries: term u64, is configuration u8, context bytes, data bytes
//!  2 appended        last u64, commit u64, has room u8
//!  3 refused         after u64, hint position, commit u64
//!  4 heartbeat       commit u64, everywhere u64, sent u64
//!  5 heartbeat seen  commit u64, sent u64, has room u8, would lead u8
//!  6 vote request    election u8, last position, commit position, priority i64
//!  7 vote            is pre u8, is granted u8, commit position
//!  8 snapshot        position, configuration bytes, data bytes
//!  9 take over       nothing
//! 10 rest            last position, by u64, sent u64
//! 11 rests           at u64, sent u64
//! 12 pulse           by u64, at u64, sent u64, heard u64
//! 13 pulse seen      by u64, at u64, sent u64, count u32, notices: number u64, group u64
//! ```

use std::fmt;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::{GroupId, LogIndex, MonoTime, ReplicaId, Term};

/// Payloads below this size are copied: a piece of its own would cost more.
const COPY_BELOW_BYTES: usize = 1024;

/// A message of one replica to another.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Envelope {
    /// Their group.
    pub group: GroupId,
    /// Who sends it.
    pub from: ReplicaId,
    /// Who shall have it. Another replica of the group on that node never takes it.
    pub to: ReplicaId,
    /// The sender's term, 1 or more; with requests and grants of a pre-vote the one that the candidate would stand in.
    pub term: Term,
    /// What it says.
    pub message: Message,
}

impl Envelope {
    /// About how many bytes it takes.
    pub fn size(&self) -> usize {
        const HEAD_BYTES: usize = 64;
        HEAD_BYTES
            + match &self.message {
                Message::Append { entries, .. } => {
                    entries.iter().map(|entry| HEAD_BYTES + entry.context.len() + entry.data.len()).sum()
                }
                Message::Snapshot { configuration, data, .. } => configuration.len() + data.len(),
                Message::PulseSeen { awake, .. } => 16 * awake.len(),
                _ => 0,
            }
    }
}

/// A place in a log: an entry and the term in which it was proposed. A term of 0 fits no entry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Position {
    /// The entry's index.
    pub index: LogIndex,
    /// Its term.
    pub term: Term,
}

/// An entry on its way to a follower. Its index follows from its place in the message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogEntry {
    /// The term of the leader that proposed it.
    pub term: Term,
    /// Whether its data is a configuration of the group.
    pub is_configuration: bool,
    /// The proposer's stamps.
    pub context: Bytes,
    /// The payload.
    pub data: Bytes,
}

/// What an election is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Election {
    /// Would there be a majority? Nobody's term changes.
    Pre = 1,
    /// A vote that counts.
    Real = 2,
    /// The same, asked for by the leader, who relies on no lease from then on.
    HandOver = 3,
}

/// What replicas say.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Message {
    /// Entries that follow a place in the leader's log.
    Append {
        /// The last entry before them.
        after: Position,
        /// What the leader knows to be committed.
        commit: LogIndex,
        /// Maybe none.
        entries: Vec<LogEntry>,
    },
    /// The follower's log is the leader's up to here, durably.
    Appended {
        /// The last entry that it vouches for.
        last: LogIndex,
        /// What it knows to be committed.
        commit: LogIndex,
        /// Whether its journal has room for publishes.
        has_room: bool,
    },
    /// The follower has another entry, or none, where the new ones were to go.
    Refused {
        /// The entry that was named.
        after: LogIndex,
        /// The last place at which the logs may agree.
        hint: Position,
        /// What it knows to be committed.
        commit: LogIndex,
    },
    /// The leader is there.
    Heartbeat {
        /// What is committed, as far as the follower has it.
        commit: LogIndex,
        /// All replicas have the log up to here: nobody will ask for it.
        everywhere: LogIndex,
        /// The leader's clock when it was sent.
        sent: MonoTime,
    },
    /// The follower follows, and votes for nobody else for a while.
    HeartbeatSeen {
        /// What it knows to be committed.
        commit: LogIndex,
        /// As it was in the heartbeat.
        sent: MonoTime,
        /// Whether the follower's journal has room for publishes.
        has_room: bool,
        /// Whether it would lead, and not have somebody else take over at once.
        would_lead: bool,
    },
    /// A candidate asks for a vote.
    VoteRequest {
        /// What for.
        election: Election,
        /// The end of its log.
        last: Position,
        /// What it knows to be committed.
        commit: Position,
        /// Of two whose logs are the same, who has more leads.
        priority: i64,
    },
    /// The answer.
    Vote {
        /// Whether a pre-vote was asked for.
        is_pre: bool,
        /// Yes or no.
        is_granted: bool,
        /// With a no: what the voter knows to be committed.
        commit: Position,
    },
    /// The state that the follower was sent apart from this replaces its log up to here.
    Snapshot {
        /// The last entry in it.
        last: Position,
        /// Who takes part, for who knows configurations.
        configuration: Bytes,
        /// What the sender's state machine says of it.
        data: Bytes,
    },
    /// The leader asks the follower to stand for election now.
    TakeOver,
    /// Nothing happens in the group: if the follower has all of it, a [`Pulse`](Message::Pulse) stands for its heartbeats.
    Rest {
        /// The end of the leader's log, all of which is committed.
        last: Position,
        /// The sender's host: where the leader is, of several that its node has.
        by: u64,
        /// The leader's clock.
        sent: MonoTime,
    },
    /// The follower agrees.
    Rests {
        /// Its host.
        at: u64,
        /// As it was in the question.
        sent: MonoTime,
    },
    /// The heartbeat of all groups that rest, between two hosts. The envelope is that of any of them.
    Pulse {
        /// Where they are led.
        by: u64,
        /// Where the followers are.
        at: u64,
        /// The leaders' clock.
        sent: MonoTime,
        /// The last notice that came from there.
        heard: u64,
    },
    /// The followers of groups that rest there vote for nobody else for a while.
    PulseSeen {
        /// As it was in the pulse.
        by: u64,
        /// As it was in the pulse.
        at: u64,
        /// As it was in the pulse.
        sent: MonoTime,
        /// Groups that do not rest any more, each with the notice's number, until that was heard.
        awake: Vec<(u64, GroupId)>,
    },
}

/// Why bytes are not messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MessageError {
    /// They end within a message.
    Truncated,
    /// There is no such kind of message.
    UnknownKind(u8),
    /// A flag or an election that does not exist.
    UnknownValue(u8),
    /// A term that no group reaches, or the message's own is 0.
    Term(Term),
    /// An index that no log reaches.
    Index(LogIndex),
    /// A replica id of 0.
    Replica,
}

impl fmt::Display for MessageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Truncated => f.write_str("the replication frame is truncated within a message"),
            Self::UnknownKind(kind) => write!(f, "unknown replication message kind {kind}"),
            Self::UnknownValue(value) => write!(f, "a replication message contains the invalid value {value}"),
            Self::Term(term) => write!(f, "a replication message has term {term}, at most {} is possible", Term::MAX),
            Self::Index(index) => {
                write!(f, "a replication message has index {index}, at most {} is possible", LogIndex::MAX)
            }
            Self::Replica => f.write_str("a replication message has replica id 0; ids are 1 or more"),
        }
    }
}

impl std::error::Error for MessageError {}

/// The bytes of these messages, in order.
pub fn encode(envelopes: &[Envelope]) -> Vec<Bytes> {
    let mut out = Pieces::default();
    for Envelope { group, from, to, term, message } in envelopes {
        out.numbers(&[group.0, from.0, to.0, term.0]);
        out.message(message);
    }
    out.finish()
}

/// The messages in these bytes, all of them.
pub fn decode(mut bytes: Bytes) -> Result<Vec<Envelope>, MessageError> {
    let mut envelopes = Vec::new();
    while !bytes.is_empty() {
        envelopes.push(take_envelope(&mut bytes)?);
    }
    Ok(envelopes)
}

/// Bytes that are put together, with large payloads by reference.
#[derive(Default)]
struct Pieces {
    done: Vec<Bytes>,
    open: BytesMut,
}

impl Pieces {
    fn message(&mut self, message: &Message) {
        self.open.put_u8(kind(message));
        match message {
            Message::Append { after, commit, entries } => {
                self.position(after);
                self.numbers(&[commit.0]);
                self.open.put_u32_le(entries.len() as u32);
                for LogEntry { term, is_configuration, context, data } in entries {
                    self.numbers(&[term.0]);
                    self.open.put_u8(u8::from(*is_configuration));
                    self.bytes(context);
                    self.bytes(data);
                }
            }
            Message::Appended { last, commit, has_room } => {
                self.numbers(&[last.0, commit.0]);
                self.open.put_u8(u8::from(*has_room));
            }
            Message::Refused { after, hint, commit } => self.numbers(&[after.0, hint.index.0, hint.term.0, commit.0]),
            Message::Heartbeat { commit, everywhere, sent } => self.numbers(&[commit.0, everywhere.0, sent.0]),
            Message::HeartbeatSeen { commit, sent, has_room, would_lead } => {
                self.numbers(&[commit.0, sent.0]);
                self.open.put_u8(u8::from(*has_room));
                self.open.put_u8(u8::from(*would_lead));
            }
            Message::VoteRequest { election, last, commit, priority } => {
                self.open.put_u8(*election as u8);
                self.position(last);
                self.position(commit);
                self.open.put_i64_le(*priority);
            }
            Message::Vote { is_pre, is_granted, commit } => {
                self.open.put_u8(u8::from(*is_pre));
                self.open.put_u8(u8::from(*is_granted));
                self.position(commit);
            }
            Message::Snapshot { last, configuration, data } => {
                self.position(last);
                self.bytes(configuration);
                self.bytes(data);
            }
            Message::TakeOver => {}
            Message::Rest { last, by, sent } => {
                self.position(last);
                self.numbers(&[*by, sent.0]);
            }
            Message::Rests { at, sent } => self.numbers(&[*at, sent.0]),
            Message::Pulse { by, at, sent, heard } => self.numbers(&[*by, *at, sent.0, *heard]),
            Message::PulseSeen { by, at, sent, awake } => {
                self.numbers(&[*by, *at, sent.0]);
                self.open.put_u32_le(awake.len() as u32);
                awake.iter().for_each(|(number, group)| self.numbers(&[*number, group.0]));
            }
        }
    }

    fn numbers(&mut self, numbers: &[u64]) {
        numbers.iter().for_each(|number| self.open.put_u64_le(*number));
    }

    fn position(&mut self, position: &Position) {
        self.numbers(&[position.index.0, position.term.0]);
    }

    fn bytes(&mut self, bytes: &Bytes) {
        self.open.put_u32_le(bytes.len() as u32);
        if bytes.len() < COPY_BELOW_BYTES {
            self.open.put_slice(bytes);
        } else {
            self.done.push(self.open.split().freeze());
            self.done.push(bytes.clone());
        }
    }

    fn finish(mut self) -> Vec<Bytes> {
        if !self.open.is_empty() {
            self.done.push(self.open.freeze());
        }
        self.done
    }
}

fn kind(message: &Message) -> u8 {
    match message {
        Message::Append { .. } => 1,
        Message::Appended { .. } => 2,
        Message::Refused { .. } => 3,
        Message::Heartbeat { .. } => 4,
        Message::HeartbeatSeen { .. } => 5,
        Message::VoteRequest { .. } => 6,
        Message::Vote { .. } => 7,
        Message::Snapshot { .. } => 8,
        Message::TakeOver => 9,
        Message::Rest { .. } => 10,
        Message::Rests { .. } => 11,
        Message::Pulse { .. } => 12,
        Message::PulseSeen { .. } => 13,
    }
}

fn take_envelope(bytes: &mut Bytes) -> Result<Envelope, MessageError> {
    let group = GroupId(take_u64(bytes)?);
    let (from, to) = (ReplicaId(take_u64(bytes)?), ReplicaId(take_u64(bytes)?));
    if from == ReplicaId(0) || to == ReplicaId(0) {
        return Err(MessageError::Replica);
    }
    let term = take_term(bytes)?;
    if term == Term(0) {
        return Err(MessageError::Term(term));
    }
    let message = match take_u8(bytes)? {
        1 => {
            let (after, commit) = (take_position(bytes)?, take_index(bytes)?);
            let count = bytes.try_get_u32_le().map_err(|_| MessageError::Truncated)?;
            // No room is made ahead: what is taken in is bounded by what came.
            let entries = (0..count).map(|_| take_entry(bytes)).collect::<Result<_, _>>()?;
            Message::Append { after, commit, entries }
        }
        2 => Message::Appended { last: take_index(bytes)?, commit: take_index(bytes)?, has_room: take_flag(bytes)? },
        3 => Message::Refused { after: take_index(bytes)?, hint: take_position(bytes)?, commit: take_index(bytes)? },
        4 => Message::Heartbeat {
            commit: take_index(bytes)?,
            everywhere: take_index(bytes)?,
            sent: MonoTime(take_u64(bytes)?),
        },
        5 => Message::HeartbeatSeen {
            commit: take_index(bytes)?,
            sent: MonoTime(take_u64(bytes)?),
            has_room: take_flag(bytes)?,
            would_lead: take_flag(bytes)?,
        },
        6 => Message::VoteRequest {
            election: match take_u8(bytes)? {
                1 => Election::Pre,
                2 => Election::Real,
                3 => Election::HandOver,
                other => return Err(MessageError::UnknownValue(other)),
            },
            last: take_position(bytes)?,
            commit: take_position(bytes)?,
            priority: take_u64(bytes)? as i64,
        },
        7 => Message::Vote { is_pre: take_flag(bytes)?, is_granted: take_flag(bytes)?, commit: take_position(bytes)? },
        8 => Message::Snapshot {
            last: take_position(bytes)?,
            configuration: take_bytes(bytes)?,
            data: take_bytes(bytes)?,
        },
        9 => Message::TakeOver,
        10 => Message::Rest { last: take_position(bytes)?, by: take_u64(bytes)?, sent: MonoTime(take_u64(bytes)?) },
        11 => Message::Rests { at: take_u64(bytes)?, sent: MonoTime(take_u64(bytes)?) },
        12 => Message::Pulse {
            by: take_u64(bytes)?,
            at: take_u64(bytes)?,
            sent: MonoTime(take_u64(bytes)?),
            heard: take_u64(bytes)?,
        },
        13 => {
            let (by, at, sent) = (take_u64(bytes)?, take_u64(bytes)?, MonoTime(take_u64(bytes)?));
            let count = bytes.try_get_u32_le().map_err(|_| MessageError::Truncated)?;
            let awake =
                (0..count).map(|_| Ok((take_u64(bytes)?, GroupId(take_u64(bytes)?)))).collect::<Result<_, _>>()?;
            Message::PulseSeen { by, at, sent, awake }
        }
        other => return Err(MessageError::UnknownKind(other)),
    };
    Ok(Envelope { group, from, to, term, message })
}

fn take_entry(bytes: &mut Bytes) -> Result<LogEntry, MessageError> {
    Ok(LogEntry {
        term: take_term(bytes)?,
        is_configuration: take_flag(bytes)?,
        context: take_bytes(bytes)?,
        data: take_bytes(bytes)?,
    })
}

fn take_u8(bytes: &mut Bytes) -> Result<u8, MessageError> {
    bytes.try_get_u8().map_err(|_| MessageError::Truncated)
}

fn take_u64(bytes: &mut Bytes) -> Result<u64, MessageError> {
    bytes.try_get_u64_le().map_err(|_| MessageError::Truncated)
}

fn take_flag(bytes: &mut Bytes) -> Result<bool, MessageError> {
    match take_u8(bytes)? {
        0 => Ok(false),
        1 => Ok(true),
        other => Err(MessageError::UnknownValue(other)),
    }
}

fn take_bytes(bytes: &mut Bytes) -> Result<Bytes, MessageError> {
    let length = bytes.try_get_u32_le().map_err(|_| MessageError::Truncated)? as usize;
    if length > bytes.len() { Err(MessageError::Truncated) } else { Ok(bytes.split_to(length)) }
}

fn take_index(bytes: &mut Bytes) -> Result<LogIndex, MessageError> {
    let index = LogIndex(take_u64(bytes)?);
    if index > LogIndex::MAX { Err(MessageError::Index(index)) } else { Ok(index) }
}

fn take_term(bytes: &mut Bytes) -> Result<Term, MessageError> {
    let term = Term(take_u64(bytes)?);
    if term > Term::MAX { Err(MessageError::Term(term)) } else { Ok(term) }
}

fn take_position(bytes: &mut Bytes) -> Result<Position, MessageError> {
    Ok(Position { index: take_index(bytes)?, term: take_term(bytes)? })
}

#[cfg(test)]
mod tests;
