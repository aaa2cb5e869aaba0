//! Reads the PROXY protocol headers of load balancers' connections, before a shard gets them.
//!
//! A configured proxy must send a header, and no other sender may. Guessing would let a client claim any address.
//! AWS's load balancer sends it only with the client's first bytes, so it may take as long as those.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use mio::{Interest, Registry, Token};
use proxy_header::{Error, ParseConfig, ProxyHeader};

use crate::net::Listener;

/// With its extensions, such as a client's certificate names.
const MAX_HEADER_BYTES: usize = 4_096;
const MAX_PENDING: usize = 65_536;
/// Listening sockets have lower ones.
const FIRST_TOKEN: usize = 1 << 16;

/// Whether this sender has to start with a header.
pub(super) fn is_proxy(listener: &Listener, sender: SocketAddr) -> bool {
    listener.proxies.iter().any(|network| network.contains(&sender.ip().to_canonical()))
}

pub(super) enum Outcome {
    /// The next byte of the stream is the client's first.
    Accepted {
        stream: TcpStream,
        client: SocketAddr,
        listener: Arc<Listener>,
    },
    Rejected {
        proxy: SocketAddr,
        why: String,
    },
}

struct Pending {
    stream: mio::net::TcpStream,
    proxy: SocketAddr,
    listener: Arc<Listener>,
    /// The part of the header that has been read.
    received: Vec<u8>,
    accepted_at: Instant,
}

enum Progress {
    Incomplete,
    Complete(SocketAddr),
    /// It was closed without a byte, as by a health check.
    Closed,
}

impl Pending {
    /// Reads nothing beyond the header.
    fn read(&mut self) -> io::Result<Progress> {
        let mut buffer = [0; MAX_HEADER_BYTES];
        loop {
            let known = self.received.len();
            let count = match self.stream.peek(&mut buffer[known..]) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(Progress::Incomplete),
                Ok(0) | Err(_) if known == 0 => return Ok(Progress::Closed),
                Ok(0) => return Err(io::Error::other("it is incomplete")),
                count => count?,
            };
            self.received.extend_from_slice(&buffer[known..known + count]);
            let (client, end) = match ProxyHeader::parse(&self.received, ParseConfig::default()) {
                // The proxy's own connections, such as its health checks, name no client.
                Ok((header, end)) => (Some(header.proxied_address().map_or(self.proxy, |one| one.source)), end),
                Err(Error::BufferTooShort) if self.received.len() < MAX_HEADER_BYTES => (None, self.received.len()),
                Err(Error::BufferTooShort) => {
                    return Err(io::Error::other(format!("it exceeds {MAX_HEADER_BYTES} bytes")));
                }
                Err(_) => return Err(io::Error::other("it is missing or malformed")),
            };
            self.stream.read_exact(&mut buffer[..end.saturating_sub(known)])?;
            if let Some(client) = client {
                return Ok(Progress::Complete(client));
            }
        }
    }

    fn rejected(&self, problem: impl std::fmt::Display) -> Outcome {
        let setting = self.listener.proxies_setting();
        let why = format!(
            "no PROXY protocol header from {}: {problem}; enable the protocol on that load balancer, or remove it from {setting}",
            self.proxy.ip()
        );
        Outcome::Rejected { proxy: self.proxy, why }
    }
}

/// The connections whose headers are incomplete, oldest first.
#[derive(Default)]
pub(super) struct Headers {
    pending: BTreeMap<Token, Pending>,
    accepted: usize,
}

impl Headers {
    pub(super) fn add(
        &mut self,
        registry: &Registry,
        stream: TcpStream,
        proxy: SocketAddr,
        listener: Arc<Listener>,
    ) -> Option<Outcome> {
        let stream = mio::net::TcpStream::from_std(stream);
        let mut one = Pending { stream, proxy, listener, received: Vec::new(), accepted_at: Instant::now() };
        self.accepted += 1;
        let token = Token(FIRST_TOKEN + self.accepted);
        if let Err(error) = registry.register(&mut one.stream, token, Interest::READABLE) {
            return Some(one.rejected(error));
        }
        self.pending.insert(token, one);
        self.ready(registry, token).or_else(|| {
            let (_, oldest) = (self.pending.len() > MAX_PENDING).then(|| self.pending.pop_first())??;
            Some(oldest.rejected(format!("{MAX_PENDING} newer connections are waiting for theirs")))
        })
    }

    pub(super) fn ready(&mut self, registry: &Registry, token: Token) -> Option<Outcome> {
        let progress = self.pending.get_mut(&token)?.read();
        if matches!(progress, Ok(Progress::Incomplete)) {
            return None;
        }
        let mut one = self.pending.remove(&token)?;
        match progress.and_then(|progress| registry.deregister(&mut one.stream).map(|()| progress)) {
            Ok(Progress::Complete(client)) => {
                Some(Outcome::Accepted { stream: one.stream.into(), client, listener: one.listener })
            }
            Ok(Progress::Closed | Progress::Incomplete) => None,
            Err(error) => Some(one.rejected(error)),
        }
    }

    pub(super) fn next_expired(&mut self, now: Instant, timeout: Duration) -> Option<Outcome> {
        let oldest = self.pending.first_entry().filter(|oldest| oldest.get().accepted_at + timeout <= now)?;
        Some(oldest.remove().rejected(format!("it did not arrive within {timeout:?}")))
    }

    pub(super) fn len(&self) -> usize {
        self.pending.len()
    }

    /// Closes the connection that has waited longest.
    pub(super) fn evict(&mut self, why: String) -> Option<Outcome> {
        self.pending.pop_first().map(|(_, oldest)| Outcome::Rejected { proxy: oldest.proxy, why })
    }

    pub(super) fn deadline(&self, timeout: Duration) -> Option<Instant> {
        self.pending.values().next().map(|oldest| oldest.accepted_at + timeout)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::TcpListener;

    use super::*;
    use crate::timeouts::bound;

    const V2: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";

    /// Sends the bytes in pieces. Returns the client's address and the rest of the stream, or the reason for the rejection.
    fn receive(bytes: &[u8], piece_bytes: usize) -> Result<(String, Vec<u8>), String> {
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut sender = TcpStream::connect(socket.local_addr().unwrap()).unwrap();
        sender.set_nodelay(true).unwrap();
        let (stream, proxy) = (socket.accept().unwrap().0, "10.0.0.1:5".parse().unwrap());
        stream.set_nonblocking(true).unwrap();
        let (mut poll, mut events, mut headers) =
            (mio::Poll::new().unwrap(), mio::Events::with_capacity(1), Headers::default());
        let mut outcome = headers.add(poll.registry(), stream, proxy, Arc::default());
        for piece in bytes.chunks(piece_bytes) {
            drop(sender.write_all(piece));
            if outcome.is_none() {
                poll.poll(&mut events, Some(bound(20))).unwrap();
                outcome = headers.ready(poll.registry(), events.iter().next().unwrap().token());
            }
        }
        drop(sender);
        match outcome.or_else(|| headers.next_expired(Instant::now(), Duration::ZERO)).unwrap() {
            Outcome::Accepted { mut stream, client, .. } => {
                let mut rest = Vec::new();
                stream.set_nonblocking(false).and_then(|()| stream.read_to_end(&mut rest)).unwrap();
                Ok((client.to_string(), rest))
            }
            Outcome::Rejected { why, .. } => Err(why),
        }
    }

    #[test]
    fn reads_exactly_the_header_however_it_is_cut() {
        let tcp4 = [V2, &[0x21, 0x11, 0, 16, 192, 0, 2, 1, 10, 0, 0, 9, 0, 77, 0, 1, 4, 0, 1, 0]].concat();
        for (header, client) in [
            (&b"PROXY TCP4 192.0.2.1 10.0.0.9 77 7400\r\n"[..], "192.0.2.1:77"),
            (b"PROXY TCP6 2001:db8::1 2001:db8::2 77 7400\r\n", "[2001:db8::1]:77"),
            (b"PROXY UNKNOWN\r\n", "10.0.0.1:5"),
            (&tcp4, "192.0.2.1:77"),
            (&[V2, &[0x20, 0, 0, 0]].concat(), "10.0.0.1:5"),
        ] {
            for piece_bytes in [1, 7, 1_000] {
                assert_eq!(
                    receive(&[header, b"PING\r\n"].concat(), piece_bytes),
                    Ok((client.into(), b"PING\r\n".into()))
                );
            }
        }
    }

    #[test]
    fn a_rejection_names_the_setting() {
        let oversized = [V2, &[0x21, 0x11, 0xff, 0xff], &[0; MAX_HEADER_BYTES]].concat();
        for (bytes, problem) in [
            (&b"*1\r\n$4\r\nPING\r\n"[..], "missing or malformed"),
            (b"PROXY TCP4 192.0.2.300 10.0.0.9 77 7400\r\n", "missing or malformed"),
            (b"PROXY TCP4 ", "did not arrive"),
            (&oversized, "exceeds"),
        ] {
            let why = receive(bytes, 8_192).unwrap_err();
            assert!(why.contains(problem) && why.ends_with(".proxies"), "{why}");
        }
    }
}
