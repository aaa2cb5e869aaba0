//! A connection's channels: their life cycle, and the order of their commands.

mod ack_deadlines;
mod assembly;
mod consumers;
mod publishing;
mod session;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use lockgate_wire::proto::ChannelDetails;

use self::assembly::{Assembly, Command};
use self::consumers::channel_of_token;
use self::session::Session;
use crate::codec::{BasicConsume, BasicPublish, ChannelClose, ChannelCloseOk, ChannelOpenOk, Frame, Method, TxCommit};
use crate::context::{ChannelId, Context};
use crate::failure::{Code, Failure};
use crate::gauge::Charge;

#[derive(Default)]
enum State {
    #[default]
    Closed,
    Open(Box<Session>),
    /// The broker has closed it, and discards commands until the client has noticed.
    Failed,
}

/// Everything that has one channel number. The errors that its methods return close the connection.
#[derive(Default)]
struct Channel {
    state: State,
    assembly: Assembly,
    /// The size of the frames in the assembly.
    assembled_bytes: usize,
    commands: VecDeque<(Command, Charge)>,
}

impl Channel {
    fn session(&mut self, id: ChannelId) -> Option<&mut Session> {
        match &mut self.state {
            State::Open(session) if session.id == id => Some(&mut **session),
            _ => None,
        }
    }

    /// Executes commands until one has to wait. Returns whether there were any.
    fn execute(&mut self, number: u16, cx: &mut Context) -> Result<bool, Failure> {
        let waiting = self.commands.len();
        while let Some((next, _)) = self.commands.front() {
            if let State::Open(session) = &mut self.state
                && !session.may_execute(next, cx)
            {
                break;
            }
            let Some((command, _)) = self.commands.pop_front() else { break };
            let id = command.id();
            if let State::Open(session) = &mut self.state {
                if let Err(failure) = session.execute(command, cx) {
                    self.fail(failure.at(id), cx)?;
                }
                continue;
            }
            match (command, matches!(self.state, State::Failed)) {
                // If both sides close at once, the client may still send its close-ok.
                (Command::Method(Method::ChannelClose(_)), true) => {
                    cx.output.method(number, ChannelCloseOk {});
                    self.state = State::Closed;
                }
                (Command::Method(Method::ChannelCloseOk(_)) | Command::Abandon, _) => self.state = State::Closed,
                (_, true) => {}
                (Command::Method(Method::ChannelOpen(_)), false) => {
                    cx.output.method(number, ChannelOpenOk::default());
                    self.state = State::Open(Box::new(Session::new(number, cx)));
                }
                (_, false) => return Err(Code::ChannelError.because("expected 'channel.open'").at(id)),
            }
        }
        Ok(self.commands.len() < waiting)
    }

    /// Closes the channel, or returns the failure if it concerns the connection. Earlier publishes still complete.
    fn fail(&mut self, failure: Failure, cx: &mut Context) -> Result<(), Failure> {
        if !failure.is_soft() {
            return Err(failure);
        }
        let State::Open(session) = &mut self.state else { return Ok(()) };
        let (id, is_closing) = (session.id, session.is_closing());
        session.publishing.confirm(cx);
        cx.output.method(id.number, failure.to_channel_close());
        if is_closing && session.method == ChannelClose::ID {
            cx.output.method(id.number, ChannelCloseOk {});
        }
        session.consumers.stop(cx);
        cx.members.close_channel(id);
        self.state = if is_closing { State::Closed } else { State::Failed };
        Ok(())
    }

    /// Returns whether it has made progress.
    fn run(&mut self, number: u16, cx: &mut Context) -> Result<bool, Failure> {
        let mut has_progressed = false;
        if let State::Open(session) = &mut self.state {
            session.publishing.confirm(cx);
            match session.advance(cx) {
                Ok(_) if session.has_closed => (self.state, has_progressed) = (State::Closed, true),
                Ok(has_advanced) => has_progressed = session.consumers.deliver(cx) || has_advanced,
                Err(failure) => {
                    let failure = failure.at(session.method);
                    self.fail(failure, cx)?;
                    has_progressed = true;
                }
            }
        }
        Ok(self.execute(number, cx)? || has_progressed)
    }

    fn is_busy(&self) -> bool {
        !self.commands.is_empty() || matches!(&self.state, State::Open(session) if session.is_busy())
    }
}

/// The errors that its methods return close the connection.
#[derive(Default)]
pub(crate) struct Channels {
    by_number: BTreeMap<u16, Channel>,
    /// Those that wait for something, or have changed since they last ran.
    busy: BTreeSet<u16>,
    /// The channel that last filled the socket.
    last_served: u16,
}

impl Channels {
    pub(crate) fn is_empty(&self) -> bool {
        self.by_number.is_empty()
    }

    pub(crate) fn details(&self) -> Vec<ChannelDetails> {
        let describe = |channel: &Channel| {
            let State::Open(session) = &channel.state else { return None };
            let mut details = ChannelDetails { number: session.id.number.into(), ..ChannelDetails::default() };
            session.publishing.describe(&mut details);
            session.consumers.describe(&mut details);
            Some(details)
        };
        self.by_number.values().filter_map(describe).collect()
    }

    /// `bytes` is the frame's size.
    pub(crate) fn receive(&mut self, number: u16, frame: Frame, bytes: usize, cx: &mut Context) -> Result<(), Failure> {
        let max = cx.client.channel_max;
        if number > max {
            return Err(
                Code::NotAllowed.because(format!("channel {number} exceeds the negotiated channel_max ({max})"))
            );
        }
        let channel = self.by_number.entry(number).or_default();
        channel.assembled_bytes = channel.assembled_bytes.saturating_add(bytes);
        let Some(command) = channel.assembly.push(frame, &cx.memory)? else {
            if channel.assembly.is_idle() {
                channel.assembled_bytes = 0;
            }
            return Ok(());
        };
        let charge = cx.memory.commands.charge(size_of::<Command>() + std::mem::take(&mut channel.assembled_bytes));
        channel.commands.push_back((command, charge));
        self.busy.insert(number);
        channel.execute(number, cx).map(drop)
    }

    /// Passes on the results of the publisher and the members. Returns whether there were any.
    pub(crate) fn notify(&mut self, cx: &mut Context) -> Result<bool, Failure> {
        let (completed, events) = (cx.publisher.take_completed(), cx.members.take_events());
        let has_results = !completed.is_empty() || !events.is_empty();
        for (receipt, verdict) in completed {
            self.with_session(receipt.channel, cx, |session, cx| {
                let method = if session.publishing.is_transactional() { TxCommit::ID } else { BasicPublish::ID };
                session.publishing.completed(receipt.number, verdict, cx).map_err(|failure| failure.at(method))
            })?;
        }
        for (holder, event) in events {
            self.with_session(holder.channel, cx, |session, cx| {
                session.consumers.notify(holder.consumer, event, cx).map_err(|failure| failure.at(BasicConsume::ID))
            })?;
        }
        Ok(has_results)
    }

    /// Does nothing if the channel has closed.
    fn with_session(
        &mut self,
        id: ChannelId,
        cx: &mut Context,
        act: impl FnOnce(&mut Session, &mut Context) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let Some(channel) = self.by_number.get_mut(&id.number) else { return Ok(()) };
        let Some(session) = channel.session(id) else { return Ok(()) };
        self.busy.insert(id.number);
        act(session, cx).or_else(|failure| channel.fail(failure, cx))
    }

    /// Returns whether any channel has made progress.
    pub(crate) fn run(&mut self, cx: &mut Context) -> Result<bool, Failure> {
        let mut has_progressed = false;
        // Round-robin, so that one channel cannot keep a slow socket to itself.
        let mut numbers: Vec<u16> = std::mem::take(&mut self.busy).into_iter().collect();
        let first = numbers.partition_point(|number| *number <= self.last_served);
        numbers.rotate_left(first);
        for number in numbers {
            let Some(channel) = self.by_number.get_mut(&number) else { continue };
            let could_deliver = cx.may_deliver();
            has_progressed |= channel.run(number, cx)?;
            if could_deliver && !cx.may_deliver() {
                self.last_served = number;
            }
            if channel.is_busy() {
                self.busy.insert(number);
            } else if matches!(channel.state, State::Closed) && (channel.assembly.is_idle() || cx.is_closing) {
                self.by_number.remove(&number);
                has_progressed = true;
            }
        }
        Ok(has_progressed)
    }

    pub(crate) fn replied(&mut self, token: &[u8], payload: Bytes, cx: &mut Context) {
        let channel = channel_of_token(token).and_then(|number| self.by_number.get_mut(&number));
        if let Some(Channel { state: State::Open(session), .. }) = channel {
            session.consumers.replied(token, payload, cx);
        }
    }

    /// Follows changes of the consumers' queues, and closes the channels with an overdue acknowledgement.
    pub(crate) fn refresh(&mut self, cx: &mut Context) {
        for (number, channel) in &mut self.by_number {
            if let State::Open(session) = &mut channel.state
                && !session.is_closing()
                && let Err(failure) = session.consumers.refresh(cx)
            {
                assert!(channel.fail(failure, cx).is_ok(), "a timeout concerns only its channel");
                self.busy.insert(*number);
            }
        }
    }

    /// Closes every channel after its waiting commands.
    pub(crate) fn close(&mut self, cx: &Context) {
        for (number, channel) in &mut self.by_number {
            channel.commands.push_back((Command::Abandon, cx.memory.commands.charge(0)));
            self.busy.insert(*number);
        }
    }

    /// Drops every channel with its waiting commands. Submitted publishes and acknowledgements still complete.
    pub(crate) fn abort(&mut self, cx: &mut Context) {
        self.busy.clear();
        for channel in std::mem::take(&mut self.by_number).into_values() {
            if let State::Open(mut session) = channel.state {
                session.consumers.stop(cx);
                cx.members.close_channel(session.id);
            }
        }
    }
}
