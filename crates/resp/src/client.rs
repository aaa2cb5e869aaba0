//! The CLIENT command, and what a client says about itself.

use bytes::Bytes;
use lockgate_wire::MonoTime;
use lockgate_wire::proto::ChannelKind;

use crate::commands::{quoted, unknown_subcommand, wrong_arity};
use crate::io::Io;
use crate::reply::Failure;

const MAX_NAME_BYTES: usize = 1024;

#[derive(Default)]
pub(crate) struct Client {
    pub(crate) id: u64,
    pub(crate) name: String,
    pub(crate) connected_at: MonoTime,
    library: String,
    library_version: String,
}

pub(crate) fn name(word: &[u8]) -> Result<String, Failure> {
    if word.len() > MAX_NAME_BYTES {
        return Err(format!("a client name of {} bytes exceeds the limit of {MAX_NAME_BYTES}", word.len()).into());
    }
    if !word.iter().all(u8::is_ascii_graphic) {
        return Err("Client names cannot contain spaces, newlines or special characters.".into());
    }
    Ok(String::from_utf8_lossy(word).into())
}

impl Client {
    pub(crate) fn command(&mut self, io: &mut Io, database: u32, arguments: &[Bytes]) -> Result<(), Failure> {
        match (&arguments[0].to_ascii_lowercase()[..], &arguments[1..]) {
            (b"id", []) => io.replies.integer(self.id.cast_signed()),
            (b"getname", []) if self.name.is_empty() => io.replies.null(),
            (b"getname", []) => io.replies.bulk(&self.name),
            (b"setname", [word]) => {
                self.name = name(word)?;
                io.errors.client_name.clone_from(&self.name);
                io.replies.status("OK");
            }
            (b"setinfo", [field, word]) => {
                let slot =
                    if field.eq_ignore_ascii_case(b"lib-ver") { &mut self.library_version } else { &mut self.library };
                // Libraries send it unasked, so an odd value must not fail their connection.
                *slot = name(word).unwrap_or_default();
                io.replies.status("OK");
            }
            // redis-py probes for this on every connection, so the error is not counted.
            (b"maint_notifications", _) => io.replies.error(&unknown_subcommand(arguments, "no notifications")),
            (b"info", []) => {
                let text = self.describe(io, database);
                io.replies.text(&text);
            }
            (name @ (b"id" | b"getname" | b"setname" | b"setinfo" | b"info"), _) => {
                return Err(wrong_arity(&format!("client|{}", quoted(name))));
            }
            _ => {
                return Err(unknown_subcommand(
                    arguments,
                    "CLIENT ID, INFO, GETNAME, SETNAME name and SETINFO name value",
                ));
            }
        }
        Ok(())
    }

    /// Libraries expect every numeric field of Redis 7.0. Those about its buffers have no counterpart, and are zero.
    fn describe(&self, io: &Io, database: u32) -> String {
        let Self { id, name, library, library_version, .. } = self;
        let ([peer, local], age) = (&io.addresses, io.now.mono.ms_since(self.connected_at) / 1000);
        let [channels, patterns, sharded] = [ChannelKind::Plain, ChannelKind::Pattern, ChannelKind::Sharded]
            .map(|kind| io.subscriber.as_ref().map_or(0, |subscriber| subscriber.count(kind)));
        let (flags, protocol) = (if io.subscriber.is_some() { 'P' } else { 'N' }, 2 + u8::from(io.replies.is_resp3));
        let (input, output) = (io.parser.buffered_bytes(), io.unsent_bytes + io.replies.bytes.len());
        format!(
            "id={id} addr={peer} laddr={local} fd=-1 name={name} age={age} idle=0 flags={flags} db={database} \
             sub={channels} psub={patterns} ssub={sharded} multi=-1 qbuf={input} qbuf-free=0 argv-mem=0 multi-mem=0 \
             obl=0 oll=0 omem={output} tot-mem={} events=r cmd=client|info redir=-1 resp={protocol} lib-name={library} \
             lib-ver={library_version}\n",
            input + output
        )
    }
}
