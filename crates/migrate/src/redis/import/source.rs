//! A pipelined RESP 2 connection to the Redis server that is imported.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use lockgate_client::{TlsConfig, connect_tls};
use lockgate_wire::cache::MAX_ITEM_BYTES;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::url::RedisUrl;
use crate::fault::Fault;

const BUFFER_BYTES: usize = 64 << 10;
const MAX_LINE_BYTES: u64 = 16 << 10;
/// A stream's entries are the deepest.
const MAX_DEPTH: u8 = 3;
/// The memory for the replies of one pipeline. Further strings are dropped.
const MAX_HELD_BYTES: usize = 512 << 20;
const MAX_ARRAY_LENGTH: i64 = 4 << 20;
const SCAN_KEYS: &str = "1000";

pub(crate) type Command = Vec<Bytes>;

#[derive(PartialEq)]
pub(crate) enum Reply {
    Null,
    Integer(i64),
    Text(Bytes),
    /// A string that was dropped because of its size.
    Oversized,
    Array(Vec<Reply>),
    Error(String),
}

impl Reply {
    /// The items of an array; any other reply has none.
    pub(crate) fn list(&self) -> &[Self] {
        if let Self::Array(items) = self { items } else { &[] }
    }

    pub(crate) fn text(&self) -> Option<Bytes> {
        if let Self::Text(text) = self { Some(text.clone()) } else { None }
    }

    pub(crate) fn number(&self) -> Option<u64> {
        if let Self::Integer(number) = self { (*number).try_into().ok() } else { None }
    }

    /// Whether Redis's ACL forbids the key, rather than the command.
    pub(crate) fn denies_key(&self) -> bool {
        matches!(self, Self::Error(text) if text.starts_with("NOPERM") && text.contains("key"))
    }
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

pub(crate) struct Source {
    stream: BufReader<Box<dyn Stream>>,
    /// For messages; it has no credentials.
    name: String,
    /// The longest time without progress.
    limit: Duration,
    held_bytes: usize,
    /// The last one of [`Self::select`].
    database: u32,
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
    io::Error::other("it closed the connection; check its log, and whether it needs rediss://")
}

impl Source {
    pub(crate) async fn connect(url: &RedisUrl, tls: &TlsConfig, limit: Duration) -> Result<Self, Fault> {
        let (name, host) = (format!("Redis at {}", url.address), url.address.host.as_str());
        let socket = within(limit, TcpStream::connect((host, url.address.port))).await;
        let socket = socket.and_then(|socket| socket.set_nodelay(true).map(|()| socket));
        let socket = socket.map_err(Fault::io(format!("cannot connect to {name}")))?;
        let stream: Box<dyn Stream> = if url.uses_tls {
            let what = format!("the TLS handshake with {name} failed (a private CA needs --from-ca)");
            Box::new(within(limit, connect_tls(tls, host, socket)).await.map_err(Fault::io(what))?)
        } else {
            Box::new(socket)
        };
        let mut source =
            Self { stream: BufReader::with_capacity(BUFFER_BYTES, stream), name, limit, held_bytes: 0, database: 0 };
        if let Some(password) = &url.password {
            let login = url.user.iter().chain([password]).map(|word| Bytes::copy_from_slice(word));
            // The error is not shown, since it may quote the password.
            if let Reply::Error(_) = source.call([Bytes::from("AUTH")].into_iter().chain(login).collect()).await? {
                return Err(source.denial("it rejected the login; check the user and the password, if it has any"));
            }
        }
        Ok(source)
    }

    pub(crate) fn failure(&self, why: &str) -> Fault {
        self.failure_of_kind(io::ErrorKind::Other, why)
    }

    /// A failure that no retry resolves.
    fn denial(&self, why: &str) -> Fault {
        self.failure_of_kind(io::ErrorKind::PermissionDenied, why)
    }

    fn failure_of_kind(&self, kind: io::ErrorKind, why: &str) -> Fault {
        Fault::io(format!("cannot copy from {}", self.name))(io::Error::new(kind, why))
    }

    /// The failure for a reply that the import cannot continue with.
    pub(crate) fn unexpected(&self, reply: &Reply) -> Fault {
        let Reply::Error(text) = reply else { return self.failure("its reply has an unexpected form") };
        match text.split(' ').next() {
            Some("NOAUTH") => self.denial("it requires a password; put it in the URL or in REDISCLI_AUTH"),
            Some("NOPERM") => self.denial(&format!("it replied: {text}")),
            Some("MOVED" | "ASK" | "CLUSTERDOWN") => self.cluster_failure(),
            _ => self.failure(&format!("it replied: {text}")),
        }
    }

    pub(crate) fn cluster_failure(&self) -> Fault {
        self.failure("it is part of a Redis Cluster, which is not supported; copy the keys to a standalone Redis first")
    }

    pub(crate) async fn call(&mut self, command: Command) -> Result<Reply, Fault> {
        Ok(self.pipeline(&[command]).await?.swap_remove(0))
    }

    /// The reply to a read, unless its key or group has disappeared, or the key has changed its type.
    pub(crate) fn unless_gone(&self, reply: Reply) -> Result<Option<Reply>, Fault> {
        let is_gone =
            |text: &str| ["WRONGTYPE", "NOGROUP", "ERR no such key"].iter().any(|code| text.starts_with(code));
        match &reply {
            Reply::Error(text) if !is_gone(text) => Err(self.unexpected(&reply)),
            Reply::Null | Reply::Error(_) => Ok(None),
            _ => Ok(Some(reply)),
        }
    }

    /// Sends `SELECT` only for another database, since some services lack that command.
    pub(crate) async fn select(&mut self, database: u32) -> Result<(), Fault> {
        if self.database != database {
            match self.call(vec!["SELECT".into(), database.to_string().into()]).await? {
                Reply::Text(_) => self.database = database,
                reply => return Err(self.unexpected(&reply)),
            }
        }
        Ok(())
    }

    /// One page of keys, as [`scanned`] returns it.
    pub(crate) async fn scan(&mut self, cursor: Bytes, pattern: &Bytes) -> Result<(Option<Bytes>, Vec<Reply>), Fault> {
        let scan = vec!["SCAN".into(), cursor, "MATCH".into(), pattern.clone(), "COUNT".into(), SCAN_KEYS.into()];
        scanned(self.call(scan).await?).map_err(|reply| self.unexpected(&reply))
    }

    /// Reads a subscription's next message.
    pub(crate) async fn receive(&mut self) -> Result<Reply, Fault> {
        self.held_bytes = 0;
        self.read(0).await.map_err(|error| self.failure(&error.to_string()))
    }

    /// Returns one reply per command.
    pub(crate) async fn pipeline(&mut self, commands: &[Command]) -> Result<Vec<Reply>, Fault> {
        let replies = self.exchange(commands).await;
        replies.map_err(|error| self.failure_of_kind(error.kind(), &error.to_string()))
    }

    async fn exchange(&mut self, commands: &[Command]) -> io::Result<Vec<Reply>> {
        let mut request = Vec::new();
        for command in commands {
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
            (b'-', _) => Reply::Error(String::from_utf8_lossy(text).into_owned()),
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

/// Splits the reply of a scan into the next cursor, which is `None` at the end, and the items.
pub(crate) fn scanned(reply: Reply) -> Result<(Option<Bytes>, Vec<Reply>), Reply> {
    let Reply::Array(parts) = reply else { return Err(reply) };
    match <[Reply; 2]>::try_from(parts) {
        Ok([Reply::Text(cursor), Reply::Array(items)]) => Ok(((&cursor[..] != b"0").then_some(cursor), items)),
        _ => Err(Reply::Null),
    }
}
