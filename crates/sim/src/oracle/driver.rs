//! Connects the client library's core to the simulated network.

use std::collections::BTreeMap;

use bytes::BytesMut;
use lockgate_client::core::{Core, Input, LinkId, Output};
use lockgate_wire::frame::HARD_MAX_FRAME_BYTES;
use lockgate_wire::{Frame, MonoTime, Now, WallMs};

use super::client::{ClientInput, ConnectionCommand, ConnectionHandle, Environment, node_at};
use crate::history::Incarnation;

/// A connection that the library has dialled.
#[derive(Default)]
struct Transport {
    /// The process on the other side, once it is open.
    incarnation: Option<Incarnation>,
    /// The bytes of an incomplete frame.
    incoming: BytesMut,
}

#[derive(Default)]
pub(super) struct Driver {
    transports: BTreeMap<LinkId, Transport>,
    /// The transport that may have frames to decode.
    readable: Option<LinkId>,
    pub(super) commands: Vec<(ConnectionHandle, ConnectionCommand)>,
    /// The process that it last heard from.
    pub(super) incarnation: Incarnation,
}

pub(super) fn clock(environment: &Environment<'_>) -> Now {
    Now { mono: MonoTime(environment.now), wall: WallMs(environment.wall_ms) }
}

impl Driver {
    pub(super) fn handle(&mut self, core: &mut Core, now: Now, input: ClientInput) {
        match input {
            ClientInput::SpikeStarts => {}
            ClientInput::Wake => core.handle(now, Input::Tick),
            ClientInput::Connected { handle, incarnation, .. } => {
                self.incarnation = incarnation;
                self.transports.entry(LinkId(handle)).and_modify(|one| one.incarnation = Some(incarnation));
                core.handle(now, Input::Connected { link: LinkId(handle) });
            }
            ClientInput::Received { handle, bytes } => {
                if let Some(transport) = self.transports.get_mut(&LinkId(handle)) {
                    transport.incoming.extend_from_slice(&bytes);
                    self.incarnation = transport.incarnation.unwrap_or(self.incarnation);
                    self.readable = Some(LinkId(handle));
                }
            }
            ClientInput::Lost { handle } => {
                let (link, reason) = (LinkId(handle), "the connection is gone".to_owned());
                let was_open = self.transports.remove(&link).is_some_and(|transport| transport.incarnation.is_some());
                let input =
                    if was_open { Input::Disconnected { link, reason } } else { Input::DialFailed { link, reason } };
                core.handle(now, input);
            }
        }
    }

    /// Runs the core until it has an output for the application.
    pub(super) fn next_output(&mut self, core: &mut Core, now: Now) -> Option<Output> {
        loop {
            match core.next_output() {
                Some(Output::Dial { link, address }) => {
                    self.transports.insert(link, Transport::default());
                    self.commands.push((link.0, ConnectionCommand::Connect(node_at(&address.to_string()))));
                }
                Some(Output::Send { link, frame }) => {
                    core.handle(now, Input::Written { link, bytes: frame.size() });
                    self.commands.push((link.0, ConnectionCommand::Send(frame.to_bytes())));
                }
                Some(Output::Close { link }) => {
                    self.transports.remove(&link);
                    self.commands.push((link.0, ConnectionCommand::Close));
                }
                Some(output) => return Some(output),
                None => {
                    let link = self.readable?;
                    let frame = Frame::decode(&mut self.transports.get_mut(&link)?.incoming, HARD_MAX_FRAME_BYTES);
                    core.handle(now, Input::Received { link, frame: frame.expect("brokers send valid frames")? });
                }
            }
        }
    }
}
