//! Transport detection from a connection's first bytes, and the counters of established and refused connections.

use std::fmt;
use std::io;

use lockgate_wire::frame::{FrameError, MAX_FRAME_BYTES_BEFORE_HELLO};

/// The protocol that a connection's first bytes indicate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Preface {
    /// Too few bytes to decide.
    Unknown,
    /// A TLS handshake.
    Tls,
    /// An HTTP request.
    Http,
    /// A PROXY protocol header. The acceptor has already taken that of a configured proxy.
    Proxy,
    /// Native frames, or an unknown protocol.
    Frames,
}

impl Preface {
    pub(super) fn of(bytes: &[u8]) -> Self {
        match bytes.first_chunk() {
            None => Self::Unknown,
            Some([0x16, 3, 1..=255, _]) => Self::Tls,
            Some(b"GET " | b"POST" | b"PUT " | b"HEAD" | b"DELE" | b"OPTI" | b"PATC" | b"CONN" | b"PRI ") => Self::Http,
            Some(_) if bytes.starts_with(b"PROXY ") || bytes.starts_with(b"\r\n\r\n\0") => Self::Proxy,
            Some(_) => Self::Frames,
        }
    }
}

/// Read as a frame length, the smallest TLS prefix exceeds the limit before Hello. So does any ASCII method name.
const _: () = assert!(u32::from_le_bytes([0x16, 3, 1, 0]) > MAX_FRAME_BYTES_BEFORE_HELLO);

/// Counters of connections since startup: established ones by transport, and refused ones by reason.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Transports {
    established: [u64; TransportKind::COUNT],
    refused: [u64; Refusal::COUNT],
}

impl Transports {
    pub(crate) fn established(&self, kind: TransportKind) -> u64 {
        self.established[kind as usize]
    }

    pub(crate) fn refused(&self, refusal: Refusal) -> u64 {
        self.refused[refusal as usize]
    }

    pub(super) fn count(&mut self, kind: TransportKind) {
        self.established[kind as usize] += 1;
    }

    /// Counts a refusal, and returns its error.
    pub(crate) fn refuse(&mut self, refused: Refused) -> FrameError {
        if let Some(refusal) = refused.refusal {
            self.refused[refusal as usize] += 1;
        }
        refused.error
    }
}

/// The transport of a client connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TransportKind {
    Tcp,
    Tls,
    WebSocket,
    WebSocketOverTls,
    Quic,
}

impl TransportKind {
    const COUNT: usize = Self::Quic as usize + 1;
}

/// Why a connection failed its handshake or violated its transport's protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Refusal {
    /// Plaintext on a listener that requires TLS.
    PlainText,
    /// TLS on a plaintext listener.
    NotServed,
    /// The client does not accept the broker's certificate.
    Certificate,
    /// The client presented no certificate, or an untrusted one.
    ClientCertificate,
    /// An HTTP request that is malformed or not served, or a WebSocket upgrade that is not allowed.
    Http,
    /// A protocol violation, or an unknown protocol.
    Protocol,
}

impl Refusal {
    const COUNT: usize = Self::Protocol as usize + 1;
}

/// A refused connection: the reason to count, and the error to report.
#[derive(Debug)]
pub(crate) struct Refused {
    /// `None` for a peer connection, which is not counted with those of clients.
    refusal: Option<Refusal>,
    error: FrameError,
}

impl Refused {
    pub(crate) fn new(refusal: Refusal, error: FrameError) -> Self {
        Self { refusal: Some(refusal), error }
    }

    pub(super) fn of_peer(error: FrameError) -> Self {
        Self { refusal: None, error }
    }
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.error.fmt(f)
    }
}
impl std::error::Error for Refused {}

impl From<Refused> for io::Error {
    fn from(refused: Refused) -> Self {
        Self::new(io::ErrorKind::InvalidData, refused)
    }
}
