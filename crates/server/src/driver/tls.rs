//! TLS between a socket and what reads and writes it, without ever waiting: what the handshake has to say goes out while
//! something is read, and what the kernel does not take stays here until it does.

use std::io::{self, BufRead, Read as _, Write};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use lockgate_wire::frame::FrameError;
use rustls::pki_types::ServerName;
use rustls::{AlertDescription, CertificateError, ClientConnection, Connection, Error, ServerConnection};

use super::incoming::SHARED_BUFFER_BYTES;
use super::socket::{Read, Socket};
use super::way_in::{Refusal, Refused};
use crate::tls::Certificate;
use crate::tls_names::client_names;

/// Reads of the socket in one read of this: a peer whose records are empty has its turn and no more.
const MAX_READS: usize = 64;

/// What is to be done where one of two nodes speaks TLS.
const ON_ALL_OR_NONE: &str = "set peer.tls.cert_file, peer.tls.key_file and peer.tls.ca_file on every node, or on none";

pub(super) struct Tls {
    session: Connection,
    /// What was read before the connection was known to speak TLS.
    early: Bytes,
    other: Other,
}

/// Who is on the other side.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Other {
    Client,
    Node,
}

impl Tls {
    /// For a connection that came, and has said this much.
    pub(super) fn accept(certificate: &Certificate, early: Bytes, other: Other) -> Result<Self, Error> {
        Ok(Self { session: ServerConnection::new(certificate.current())?.into(), early, other })
    }

    /// For a connection to a node, whose certificate must be for this name. Until it has answered there is room for a few small
    /// frames, and none needs more.
    pub(super) fn dial(certificate: &Certificate, name: ServerName<'static>) -> Result<Self, Error> {
        let session = ClientConnection::new(certificate.for_dialling(), name)?.into();
        Ok(Self { session, early: Bytes::new(), other: Other::Node })
    }

    /// Reads into the room behind what is there. What breaks TLS is a [`Refused`] within the error.
    pub(super) fn read(&mut self, socket: &mut impl Socket, into: &mut Vec<u8>) -> io::Result<Read> {
        let begin = into.len();
        let end = begin + (into.capacity() - begin).min(SHARED_BUFFER_BYTES);
        let mut taken = 0;
        for _ in 0..MAX_READS {
            let has_ended = self.take_plain_text(into, end)?;
            let count = taken.max(into.len() - begin);
            if into.len() == end {
                break;
            }
            if has_ended {
                return Ok(if count == 0 { Read::End } else { Read::Bytes { count, last: false } });
            }
            match self.fill(socket)? {
                Some(bytes) => taken += bytes,
                None if count == 0 => return Ok(Read::Blocked),
                None => return Ok(Read::Bytes { count, last: true }),
            }
        }
        Ok(Read::Bytes { count: taken.max(into.len() - begin), last: false })
    }

    /// Moves what is decrypted, up to this length. True if nothing follows: whether the peer said so or just ended makes no
    /// difference, as half a frame is no frame.
    fn take_plain_text(&mut self, into: &mut Vec<u8>, end: usize) -> io::Result<bool> {
        let mut reader = self.session.reader();
        while into.len() < end {
            let count = match reader.fill_buf() {
                Ok([]) => return Ok(true),
                Ok(chunk) => {
                    let count = chunk.len().min(end - into.len());
                    into.extend_from_slice(&chunk[..count]);
                    count
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(true),
                Err(error) => return Err(error),
            };
            reader.consume(count);
        }
        Ok(false)
    }

    /// Takes some of what the socket has; `None` when it has nothing.
    fn fill(&mut self, socket: &mut impl Socket) -> io::Result<Option<usize>> {
        let taken = match self.session.read_tls(&mut (&mut self.early).reader().chain(&mut *socket)) {
            Ok(taken) => taken,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => 0,
            Err(error) => return Err(error),
        };
        let processed = self.session.process_new_packets();
        // Before anything else the alert, if there is one: it tells the peer what is wrong.
        let sent = self.send(socket);
        processed.map_err(|error| refused(error, self.other))?;
        match sent {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
            _ => Ok(Some(taken)),
        }
    }

    /// Encrypts as much as there is room for and sends what the kernel takes. `WouldBlock` when there is no room.
    pub(super) fn write(&mut self, socket: &mut impl Socket, slices: &[io::IoSlice<'_>]) -> io::Result<usize> {
        self.send(socket)?;
        let written = self.session.writer().write_vectored(slices)?;
        match self.send(socket) {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
            _ if written == 0 => Err(io::ErrorKind::WouldBlock.into()),
            _ => Ok(written),
        }
    }

    /// Sends what is encrypted. `WouldBlock` when some of it stays.
    pub(super) fn send(&mut self, socket: &mut impl Socket) -> io::Result<()> {
        while self.session.wants_write() {
            if self.session.write_tls(socket)? == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }

    /// The names in the client's certificate, once the handshake has verified one.
    pub(super) fn client_names(&self) -> Option<Arc<[String]>> {
        self.session.peer_certificates().filter(|_| !self.session.is_handshaking()).and_then(client_names)
    }

    /// Whether something encrypted waits for the kernel.
    pub(super) fn holds_bytes(&self) -> bool {
        self.session.wants_write()
    }

    /// Says that nothing follows.
    pub(super) fn finish(&mut self, socket: &mut impl Socket) {
        self.session.send_close_notify();
        // Whoever does not take it sees the connection's end all the same.
        drop(self.send(socket));
    }
}

/// Why TLS came to an end.
pub(crate) fn refused(error: Error, other: Other) -> Refused {
    let (who, ca) = match other {
        Other::Client => ("the client", "tls.client_ca_file"),
        Other::Node => ("the peer", "peer.tls.ca_file"),
    };
    let (refusal, what) = match &error {
        Error::NoCertificatesPresented => {
            (Refusal::ClientCertificate, format!("{who} presented no certificate, but {ca} requires one"))
        }
        Error::InvalidCertificate(why) => {
            (Refusal::ClientCertificate, format!("{who}'s certificate was rejected: {}", flaw(why, ca)))
        }
        Error::AlertReceived(alert) => match objection(*alert) {
            Some(why) => (Refusal::Certificate, format!("{who} rejected this broker's certificate: {why}")),
            None => (Refusal::Protocol, format!("{who} aborted the handshake: {error}")),
        },
        Error::InvalidMessage(_) if other == Other::Node => {
            (Refusal::Protocol, format!("{who} does not use TLS ({error}); {ON_ALL_OR_NONE}"))
        }
        _ => (Refusal::Protocol, error.to_string()),
    };
    let error = FrameError::Handshake(format!("TLS: {what}"));
    match other {
        Other::Client => Refused::new(refusal, error),
        Other::Node => Refused::of_a_node(error),
    }
}

/// What is wrong with a certificate that has to be of these authorities.
fn flaw(error: &CertificateError, ca: &str) -> String {
    match error {
        // rustls has no variant for this error of its verifier.
        CertificateError::Other(cause) if format!("{cause:?}").contains("CaUsedAsEndEntity") => {
            "it is a CA certificate; issue one with basicConstraints=CA:FALSE".into()
        }
        // The second: an authority of the same name, with another key.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            format!("it is not signed by a CA in {ca}")
        }
        // Only nodes are called by a name.
        CertificateError::NotValidForNameContext { .. } => {
            format!("{error}; it must be valid for the host of the node's peer address")
        }
        error => error.to_string(),
    }
}

/// A node came without TLS to one that takes nothing else. Both are told this.
pub(super) fn missing_on_the_other_node() -> FrameError {
    FrameError::Handshake(format!("this port requires TLS; {ON_ALL_OR_NONE}"))
}

/// A node came with TLS to one without.
pub(super) fn missing_on_this_node() -> FrameError {
    FrameError::Handshake(format!("the peer uses TLS, but this node does not; {ON_ALL_OR_NONE}"))
}

/// What somebody has against a certificate.
pub(crate) fn objection(alert: AlertDescription) -> Option<&'static str> {
    Some(match alert {
        AlertDescription::UnknownCA => "unknown CA",
        AlertDescription::DecryptError => "unknown signing key",
        AlertDescription::CertificateExpired => "it has expired",
        AlertDescription::CertificateRevoked => "it was revoked",
        AlertDescription::BadCertificate => "it is for another name, or malformed",
        AlertDescription::CertificateUnknown | AlertDescription::UnsupportedCertificate => "no reason given",
        _ => return None,
    })
}
