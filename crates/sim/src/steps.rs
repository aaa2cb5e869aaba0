//! What shards are given and give, as steps of the trace.

use lockgate_engine::{Input, Level, Output, PeerLink};

use crate::telling;
use crate::time::Time;
use crate::trace::{Trace, Who};

/// An input that a shard is given.
pub(crate) fn trace_input(trace: &mut Trace, at: Time, who: Who, input: &Input) {
    match input {
        Input::FrameReceived { connection, frame } => {
            let numbers = [connection.0, frame.request_id, u64::from(frame.op)];
            trace.step(at, who, "< frame", &numbers, format_args!("c{connection} {}", telling::Frame(frame)));
            trace.bytes(&frame.body);
            trace.bytes(&frame.payload);
        }
        Input::ConnectionOpened { connection, peer, .. } => {
            trace.step(at, who, "< opened", &[connection.0], format_args!("c{connection} by {peer}"));
        }
        Input::PeerOpened { connection, peer, .. } => {
            trace.step(at, who, "< peer", &[connection.0], format_args!("c{connection} with {peer}"));
        }
        Input::DialFailed { link: PeerLink { node, .. }, why } => {
            trace.step(at, who, "< no peer", &[u64::from(node.0)], format_args!("node {node}: {why}"));
        }
        Input::ConnectionRejected { why } => trace.step(at, who, "< rejected", &[], format_args!("{why}")),
        Input::ConnectionClosed { connection } => {
            trace.step(at, who, "< closed", &[connection.0], format_args!("c{connection}"));
        }
        Input::ClientCertificate { .. } | Input::PasswordProved { .. } => {
            unreachable!("the simulator has neither TLS nor SASL")
        }
        Input::BytesReceived { connection } => {
            trace.step(
                at,
                who,
                "< part",
                &[connection.0],
                format_args!("c{connection}: a frame that is not whole yet"),
            );
        }
        Input::FrameStalled { connection } => {
            trace.step(at, who, "< half", &[connection.0], format_args!("c{connection}: a frame stands still"));
        }
        Input::PeerEnded { connection } => {
            trace.step(at, who, "< ended", &[connection.0], format_args!("c{connection}: the client sends no more"));
        }
        Input::BadBytes { connection, error } => {
            trace.step(at, who, "< bad", &[connection.0], format_args!("c{connection}: {error:?}"));
        }
        Input::Written { connection, bytes } => {
            let numbers = [connection.0, *bytes as u64];
            trace.step(at, who, "< written", &numbers, format_args!("c{connection}: {bytes} bytes"));
        }
        Input::Mesh { from, frame } => {
            trace.step(at, who, "< mesh", &[u64::from(from.0)], format_args!("of shard {from}: {frame:?}"));
        }
        Input::JournalWritten { journal, result } => {
            let numbers = [*journal as u64, u64::from(result.is_ok())];
            trace.step(at, who, "< journal", &numbers, format_args!("{journal:?}: {}", telling::Done(result)));
        }
        Input::FileDone { token, result } => {
            let numbers = [token.0, u64::from(result.is_ok())];
            let bytes = result.as_ref().map_or(0, |bytes| bytes.len());
            trace.step(
                at,
                who,
                "< file",
                &numbers,
                format_args!("f{}: {}, {bytes} bytes", token.0, telling::Done(result)),
            );
            result.iter().for_each(|bytes| trace.bytes(bytes));
        }
        Input::SecretDone { token, result } => {
            trace.step(at, who, "< secret", &[token.0], format_args!("s{}: {result:?}", token.0));
        }
        Input::DatabaseDone(_) => trace.step(at, who, "< database", &[], format_args!("")),
        Input::View(view) => trace.step(at, who, "< view", &[view.version], format_args!("version {}", view.version)),
        Input::Tick => trace.step(at, who, "< tick", &[], format_args!("")),
        Input::Stop => trace.step(at, who, "< STOP", &[], format_args!("in order")),
    }
}

/// An output that a shard gives.
pub(crate) fn trace_output(trace: &mut Trace, at: Time, who: Who, output: &Output) {
    match output {
        Output::Send { connection, frame } => {
            trace.step(at, who, "> frame", &[connection.0], format_args!("c{connection} {}", telling::OutFrame(frame)));
            trace.bytes(&frame.head);
            frame.payload.iter().for_each(|piece| trace.bytes(piece));
        }
        Output::ResumeReading { connection } => {
            trace.step(at, who, "> read on", &[connection.0], format_args!("c{connection}"));
        }
        Output::Close { connection, .. } => {
            trace.step(at, who, "> close", &[connection.0], format_args!("c{connection}"));
        }
        Output::Journal(write) => {
            let numbers = [write.kind as u64, write.offset, write.bytes as u64, write.last.0];
            trace.step(at, who, "> journal", &numbers, format_args!("{}", telling::Write(write)));
            write.pieces.iter().for_each(|piece| trace.bytes(piece));
        }
        Output::File { lane, token, op } => {
            let text = format_args!("f{} {lane:?}: {}", token.0, telling::Operation(op));
            trace.step(at, who, "> file", &[token.0], text);
        }
        Output::StartRefused(reason) | Output::Removed(reason) => {
            trace.step(at, who, "> start refused", &[], format_args!("{reason}"))
        }
        Output::Dial { link: PeerLink { node, .. }, .. } => {
            trace.step(at, who, "> dial", &[u64::from(node.0)], format_args!("node {node}"))
        }
        Output::Mesh { to, frame } => {
            trace.step(at, who, "> mesh", &[u64::from(to.0)], format_args!("to shard {to}: {frame:?}"));
        }
        Output::Secret { token, job } => {
            trace.step(at, who, "> secret", &[token.0], format_args!("s{}: {job:?}", token.0));
        }
        Output::Database(_) => trace.step(at, who, "> database", &[], format_args!("")),
        Output::View(view) => trace.step(at, who, "> view", &[view.version], format_args!("version {}", view.version)),
        Output::Ready => trace.step(at, who, "> READY", &[], format_args!("")),
        Output::Stopped => trace.step(at, who, "> STOPPED", &[], format_args!("")),
        Output::Settings(_) => trace.step(at, who, "> settings", &[], format_args!("")),
        Output::Log { level, message, .. } => {
            let kind = match level {
                Level::Error => "ERROR",
                Level::Warn => "warn",
                Level::Info => "info",
                Level::Debug => "debug",
            };
            trace.step(at, who, kind, &[], format_args!("{message}"));
            trace.bytes(message.as_bytes());
        }
    }
}
