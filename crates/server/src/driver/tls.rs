//! Non-blocking TLS over a socket. Handshake messages are sent during reads, and ciphertext that the kernel does not
//! accept is buffered here.

use std::io::{self, BufRead, Read as _, Write};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use lockgate_wire::frame::FrameError;
use rustls::pki_types::ServerName;
use rustls::{AlertDescription, CertificateError, ClientConnection, Connection, Error, ServerConnection};

use super::handshake::{Refusal, Refused};
use super::incoming::SHARED_BUFFER_BYTES;
use super::socket::{Read, Socket};
use crate::tls::{Certificate, client_names};

/// The maximum socket reads per call, so that a stream of empty records cannot monopolize the shard.
const MAX_READS: usize = 64;

/// The remedy when only one of two nodes uses TLS.
const ON_ALL_OR_NONE: &str = "set peer.tls.cert_file, peer.tls.key_file and peer.tls.ca_file on every node, or on none";

pub(super) struct Tls {
    session: Connection,
    /// The bytes read before TLS was detected.
    early: Bytes,
    remote: Remote,
}

/// The role of the remote side.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Remote {
    Client,
    Node,
}

impl Tls {
    /// Starts the server side of an accepted connection, which has already sent `early`.
    pub(super) fn accept(certificate: &Certificate, early: Bytes, remote: Remote) -> Result<Self, Error> {
        Ok(Self { session: ServerConnection::new(certificate.current())?.into(), early, remote })
    }

    /// Starts the client side of a peer connection; the peer's certificate must be valid for `name`. Until the
    /// handshake completes, only a few small frames can be buffered, which is enough.
    pub(super) fn dial(certificate: &Certificate, name: ServerName<'static>) -> Result<Self, Error> {
        let session = ClientConnection::new(certificate.client_config(), name)?.into();
        Ok(Self { session, early: Bytes::new(), remote: Remote::Node })
    }

    /// Reads into the vector's spare capacity. A TLS failure is a [`Refused`] inside the error.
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

    /// Moves plaintext into the vector, up to length `end`. Returns whether the stream has ended. A missing
    /// `close_notify` is harmless, because a truncated frame is never decoded.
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

    /// Feeds socket bytes to the session; `None` if none are available.
    fn fill(&mut self, socket: &mut impl Socket) -> io::Result<Option<usize>> {
        let taken = match self.session.read_tls(&mut (&mut self.early).reader().chain(&mut *socket)) {
            Ok(taken) => taken,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => 0,
            Err(error) => return Err(error),
        };
        let processed = self.session.process_new_packets();
        // Send any alert before failing, so that the remote side learns the cause.
        let sent = self.send(socket);
        processed.map_err(|error| refused(error, self.remote))?;
        match sent {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
            _ => Ok(Some(taken)),
        }
    }

    /// Encrypts as much as the session can buffer, and sends as much as the kernel accepts. `WouldBlock` if the buffer
    /// is full.
    pub(super) fn write(&mut self, socket: &mut impl Socket, slices: &[io::IoSlice<'_>]) -> io::Result<usize> {
        self.send(socket)?;
        let written = self.session.writer().write_vectored(slices)?;
        match self.send(socket) {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
            _ if written == 0 => Err(io::ErrorKind::WouldBlock.into()),
            _ => Ok(written),
        }
    }

    /// Sends the buffered ciphertext. `WouldBlock` if some remains.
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

    /// Whether ciphertext is waiting for the kernel.
    pub(super) fn has_unsent_bytes(&self) -> bool {
        self.session.wants_write()
    }

    /// Sends `close_notify`.
    pub(super) fn finish(&mut self, socket: &mut impl Socket) {
        self.session.send_close_notify();
        // Best effort: the remote side sees the EOF regardless.
        drop(self.send(socket));
    }
}

/// Classifies and describes a TLS failure.
pub(crate) fn refused(error: Error, remote: Remote) -> Refused {
    let (subject, ca) = match remote {
        Remote::Client => ("the client", "tls.client_ca_file"),
        Remote::Node => ("the peer", "peer.tls.ca_file"),
    };
    let (refusal, what) = match &error {
        Error::NoCertificatesPresented => {
            (Refusal::ClientCertificate, format!("{subject} presented no certificate, but {ca} requires one"))
        }
        Error::InvalidCertificate(why) => (
            Refusal::ClientCertificate,
            format!("{subject}'s certificate was rejected: {}", describe_certificate_error(why, ca)),
        ),
        Error::AlertReceived(alert) => match certificate_alert(*alert) {
            Some(why) => (Refusal::Certificate, format!("{subject} rejected this broker's certificate: {why}")),
            None => (Refusal::Protocol, format!("{subject} aborted the handshake: {error}")),
        },
        Error::InvalidMessage(_) if remote == Remote::Node => {
            (Refusal::Protocol, format!("{subject} does not use TLS ({error}); {ON_ALL_OR_NONE}"))
        }
        _ => (Refusal::Protocol, error.to_string()),
    };
    let error = FrameError::Handshake(format!("TLS: {what}"));
    match remote {
        Remote::Client => Refused::new(refusal, error),
        Remote::Node => Refused::of_peer(error),
    }
}

/// Describes a verification error. `ca` is the setting that names the trusted CAs.
fn describe_certificate_error(error: &CertificateError, ca: &str) -> String {
    match error {
        // rustls has no variant for this error of its verifier.
        CertificateError::Other(cause) if format!("{cause:?}").contains("CaUsedAsEndEntity") => {
            "it is a CA certificate; issue one with basicConstraints=CA:FALSE".into()
        }
        // `BadSignature` means a CA with the same name but another key.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            format!("it is not signed by a CA in {ca}")
        }
        // Only peer certificates are checked against a name.
        CertificateError::NotValidForNameContext { .. } => {
            format!("{error}; it must be valid for the host of the node's peer address")
        }
        error => error.to_string(),
    }
}

/// The error for a plaintext peer on a port that requires TLS. Both nodes report it.
pub(super) fn missing_on_peer() -> FrameError {
    FrameError::Handshake(format!("this port requires TLS; {ON_ALL_OR_NONE}"))
}

/// The error for a TLS peer on a plaintext port.
pub(super) fn missing_on_this_node() -> FrameError {
    FrameError::Handshake(format!("the peer uses TLS, but this node does not; {ON_ALL_OR_NONE}"))
}

/// Describes an alert that rejects a certificate; `None` for other alerts.
pub(crate) fn certificate_alert(alert: AlertDescription) -> Option<&'static str> {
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
