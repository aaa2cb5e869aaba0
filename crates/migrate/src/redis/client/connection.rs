//! A pipelined RESP 2 connection to one Redis server, and the faults that its errors become.

use std::borrow::Borrow;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use lockgate_client::{HostPort, connect_tls};
use lockgate_wire::cache::MAX_ITEM_BYTES;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::url::Login;
use super::{Code, Command, Reply, command};
use crate::Endpoint;
use crate::fault::Fault;

const BUFFER_BYTES: usize = 64 << 10;
const MAX_LINE_BYTES: u64 = 16 << 10;
/// The modules in the reply to `HELLO` are the deepest.
const MAX_DEPTH: u8 = 4;
/// The memory for the replies of one pipeline. Further strings are dropped.
const MAX_HELD_BYTES: usize = 512 << 20;
const MAX_ARRAY_LENGTH: i64 = 4 << 20;
const SLOTS_MOVED: &str = "its cluster's slots have moved; try again after the resharding or failover";

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

pub(crate) struct Connection {
    stream: BufReader<Box<dyn Stream>>,
    address: HostPort,
    /// The longest time without progress.
    limit: Duration,
    held_bytes: usize,
}

async fn within<T>(limit: Duration, step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(limit, step).await.unwrap_or_else(|_| {
        let advice = "check that it is running and whether it needs rediss://, or raise --timeout";
        Err(io::Error::other(format!("no response for {limit:?}; {advice}")))
    })
}

fn malformed() -> io::Error {
    io::Error::other("its reply is not in the Redis protocol; check the port, and whether it needs rediss://")
}

fn closed() -> io::Error {
    io::Error::other("it closed the connection; check its log, its maxclients, and whether it needs rediss://")
}

fn fault(address: &HostPort, error: io::Error) -> Fault {
    Fault::io(format!("cannot use Redis at {address}"))(error)
}

pub(super) fn failure(address: &HostPort, why: &str) -> Fault {
    fault(address, io::Error::other(why))
}

/// A failure that no retry resolves.
pub(super) fn denial(address: &HostPort, why: &str) -> Fault {
    fault(address, io::Error::new(io::ErrorKind::PermissionDenied, why))
}

/// The failure for a reply that the caller cannot continue with.
pub(super) fn unexpected(address: &HostPort, reply: &Reply) -> Fault {
    let Reply::Error(code, text) = reply else { return failure(address, "its reply has an unexpected form") };
    let with = |remedy: &str| format!("it replied: {}; {remedy}", text.trim_end_matches('.'));
    match code {
        Code::Unauthenticated => denial(address, "it requires a password; put it in the URL or in REDISCLI_AUTH"),
        Code::KeyDenied | Code::CommandDenied => denial(address, &with("allow that with ACL SETUSER")),
        Code::Redirected => failure(address, SLOTS_MOVED),
        Code::ClusterDown => failure(address, &with("restore the cluster's failed nodes")),
        Code::NoQuorum => failure(address, &with("restore the other Sentinels, or give the address of the primary")),
        Code::OutOfMemory => failure(address, &with("raise its maxmemory")),
        Code::ReadOnly => denial(address, &with("give the address of the primary")),
        Code::Gone | Code::Generic | Code::Other => failure(address, &format!("it replied: {text}")),
    }
}

impl Connection {
    pub(super) async fn open(address: &HostPort, uses_tls: bool, endpoint: &Endpoint) -> Result<Self, Fault> {
        let host = address.host.as_str();
        let limit = endpoint.timeout;
        let socket = within(limit, TcpStream::connect((host, address.port))).await;
        let socket = socket.and_then(|socket| socket.set_nodelay(true).map(|()| socket));
        let socket = socket.map_err(Fault::io(format!("cannot connect to Redis at {address}")))?;
        let stream: Box<dyn Stream> = if uses_tls {
            let advice = "a private CA needs --from-ca, or --to-ca for an export";
            let what = format!("the TLS handshake with Redis at {address} failed ({advice})");
            Box::new(within(limit, connect_tls(&endpoint.tls, host, socket)).await.map_err(Fault::io(what))?)
        } else {
            Box::new(socket)
        };
        let stream = BufReader::with_capacity(BUFFER_BYTES, stream);
        let mut connection = Self { stream, address: address.clone(), limit, held_bytes: 0 };
        connection.check_admission().await?;
        Ok(connection)
    }

    /// A full server sends a generic error and disconnects. That error must not pass for the reply to `AUTH`.
    async fn check_admission(&mut self) -> Result<(), Fault> {
        let reply = self.call(command("PING")).await?;
        let Reply::Error(code @ (Code::Generic | Code::Other), text) = &reply else { return Ok(()) };
        match self.call(command("PING")).await {
            Ok(_) => Ok(()),
            Err(_) if *code == Code::Other => Err(self.unexpected(&reply)),
            Err(_) => Err(self.failure(&format!("it refused the connection: {text}; raise its maxclients"))),
        }
    }

    /// Returns whether the server has accepted the login. Its error is not shown, since it may quote the password.
    pub(super) async fn log_in(&mut self, login: &Login) -> Result<bool, Fault> {
        let Some(password) = &login.password else { return Ok(true) };
        let words = login.user.iter().chain([password]).map(|word| Bytes::copy_from_slice(word));
        Ok(self.call([Bytes::from("AUTH")].into_iter().chain(words).collect()).await?.code().is_none())
    }

    pub(super) fn failure(&self, why: &str) -> Fault {
        failure(&self.address, why)
    }

    pub(super) fn denial(&self, why: &str) -> Fault {
        denial(&self.address, why)
    }

    pub(super) fn slots_moved(&self) -> Fault {
        self.failure(SLOTS_MOVED)
    }

    pub(crate) fn unexpected(&self, reply: &Reply) -> Fault {
        unexpected(&self.address, reply)
    }

    pub(crate) async fn call(&mut self, command: Command) -> Result<Reply, Fault> {
        Ok(self.pipeline(&[command]).await?.swap_remove(0))
    }

    /// Reads a subscription's next message.
    pub(crate) async fn receive(&mut self) -> Result<Reply, Fault> {
        self.held_bytes = 0;
        self.read(0).await.map_err(|error| self.failure(&error.to_string()))
    }

    /// Returns one reply per command.
    pub(crate) async fn pipeline(&mut self, commands: &[impl Borrow<Command>]) -> Result<Vec<Reply>, Fault> {
        let replies = self.exchange(commands).await;
        replies.map_err(|error| fault(&self.address, error))
    }

    async fn exchange(&mut self, commands: &[impl Borrow<Command>]) -> io::Result<Vec<Reply>> {
        let mut request = Vec::new();
        for command in commands {
            let command: &Command = command.borrow();
            request.extend_from_slice(format!("*{}\r\n", command.len()).as_bytes());
            for word in command {
                request.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
                request.extend_from_slice(word);
                request.extend_from_slice(b"\r\n");
            }
        }
        within(self.limit, self.stream.write_all(&request)).await?;
        within(self.limit, self.stream.flush()).await?;
        self.held_bytes = 0;
        let mut replies = Vec::with_capacity(commands.len());
        for _ in commands {
            replies.push(self.read(0).await?);
        }
        Ok(replies)
    }

    async fn read(&mut self, depth: u8) -> io::Result<Reply> {
        let mut line = Vec::new();
        within(self.limit, (&mut self.stream).take(MAX_LINE_BYTES).read_until(b'\n', &mut line)).await?;
        let [kind, text @ .., b'\r', b'\n'] = &line[..] else {
            return Err(if line.is_empty() { closed() } else { malformed() });
        };
        let number = std::str::from_utf8(text).ok().and_then(|text| text.parse::<i64>().ok());
        Ok(match (*kind, number) {
            (b'+', _) => Reply::Text(Bytes::copy_from_slice(text)),
            (b'-', _) => {
                let text = String::from_utf8_lossy(text);
                Reply::Error(Code::of(&text), text.into_owned())
            }
            (b':', Some(number)) => Reply::Integer(number),
            (b'$' | b'*', Some(-1)) => Reply::Null,
            (b'$', Some(length @ 0..)) => self.read_string(length as usize).await?,
            (b'*', Some(length @ 0..=MAX_ARRAY_LENGTH)) if depth < MAX_DEPTH => {
                let mut items = Vec::new();
                for _ in 0..length {
                    items.push(Box::pin(self.read(depth + 1)).await?);
                }
                Reply::Array(items)
            }
            _ => return Err(malformed()),
        })
    }

    async fn read_string(&mut self, length: usize) -> io::Result<Reply> {
        let is_kept = length <= MAX_ITEM_BYTES && self.held_bytes + length <= MAX_HELD_BYTES;
        let (mut text, mut left) = (Vec::with_capacity(if is_kept { length + 2 } else { 0 }), length + 2);
        while left > 0 {
            let available = within(self.limit, self.stream.fill_buf()).await?;
            let count = available.len().min(left);
            if count == 0 {
                return Err(closed());
            }
            if is_kept {
                text.extend_from_slice(&available[..count]);
            }
            self.stream.consume(count);
            left -= count;
        }
        text.truncate(length);
        self.held_bytes += text.len();
        Ok(if is_kept { Reply::Text(text.into()) } else { Reply::Oversized })
    }
}
