//! A connection to one Kafka broker, with one request in flight.

use std::collections::BTreeMap;
use std::io;
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kafka_protocol::messages::{ApiKey, ApiVersionsRequest, RequestHeader, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request};
use lockgate_client::{HostPort, connect_tls};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::fault::{Fault, Result};
use crate::kafka::SourceConfig;
use crate::kafka::codes::check_code;

const MAX_RESPONSE_BYTES: usize = 256 << 20;
const CHECK_LISTENER: &str = "check the port, and whether it needs kafkas://, a client certificate or a login";

trait Stream: AsyncRead + AsyncWrite + Unpin {}
impl<S: AsyncRead + AsyncWrite + Unpin> Stream for S {}

pub(super) struct Connection {
    stream: Box<dyn Stream>,
    address: HostPort,
    timeout: Duration,
    versions: BTreeMap<i16, RangeInclusive<i16>>,
    correlation_id: i32,
}

async fn within<T>(limit: Duration, step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let timed_out = || io::Error::new(io::ErrorKind::TimedOut, format!("no response for {limit:?}"));
    tokio::time::timeout(limit, step).await.map_err(|_| timed_out())?
}

impl Connection {
    /// Connects, without logging in.
    pub(super) async fn open(config: &SourceConfig, address: &HostPort) -> Result<Self> {
        let (timeout, host) = (config.timeout, address.host.as_str());
        let socket = within(timeout, TcpStream::connect((host, address.port))).await;
        let socket = socket.and_then(|socket| socket.set_nodelay(true).map(|()| socket));
        let socket =
            socket.map_err(|error| Fault::transient(format!("cannot connect to Kafka at {address}: {error}")))?;
        let stream: Box<dyn Stream> = match &config.tls {
            None => Box::new(socket),
            Some(tls) => Box::new(within(timeout, connect_tls(tls, host, socket)).await.map_err(|error| {
                let problem = format!("the TLS handshake with Kafka at {address} failed: {error}");
                match error.kind() {
                    io::ErrorKind::InvalidData | io::ErrorKind::InvalidInput | io::ErrorKind::Other => {
                        Fault::lasting(problem, "check the host name, --from-ca, --from-cert and --from-key")
                    }
                    _ => Fault::transient(problem),
                }
            })?),
        };
        let mut connection =
            Self { stream, address: address.clone(), timeout, versions: BTreeMap::new(), correlation_id: 0 };
        let response = connection.exchange(&ApiVersionsRequest::default(), 0).await?;
        check_code(response.error_code, "list its APIs")?;
        connection.versions =
            response.api_keys.iter().map(|api| (api.api_key, api.min_version..=api.max_version)).collect();
        Ok(connection)
    }

    /// The highest of these versions that the broker supports.
    pub(super) fn version<R: Request>(&self, known: RangeInclusive<i16>) -> Option<i16> {
        let supported = self.versions.get(&R::KEY)?;
        known.rev().find(|version| supported.contains(version))
    }

    /// After an error, the connection is unusable.
    pub(super) async fn exchange<R: Request>(&mut self, request: &R, version: i16) -> Result<R::Response> {
        self.correlation_id = self.correlation_id.wrapping_add(1);
        let header = RequestHeader::default()
            .with_request_api_key(R::KEY)
            .with_request_api_version(version)
            .with_correlation_id(self.correlation_id)
            .with_client_id(Some("lockgate-migrate".into()));
        let mut frame = BytesMut::zeroed(4);
        let encoded =
            header.encode(&mut frame, R::header_version(version)).and_then(|()| request.encode(&mut frame, version));
        encoded.map_err(|_| unsupported::<R>())?;
        let length = frame.len() as u32 - 4;
        frame[..4].copy_from_slice(&length.to_be_bytes());
        let mut response = self.transfer(&frame).await.map_err(|error| self.fault(&error))?;
        ResponseHeader::decode(&mut response, R::Response::header_version(version))
            .and_then(|_| R::Response::decode(&mut response, version))
            .map_err(|error| self.fault(&io::Error::new(io::ErrorKind::InvalidData, error.to_string())))
    }

    async fn transfer(&mut self, request: &[u8]) -> io::Result<Bytes> {
        let foreign = || io::Error::new(io::ErrorKind::InvalidData, "its response is not in the Kafka protocol");
        within(self.timeout, self.stream.write_all(request)).await?;
        within(self.timeout, self.stream.flush()).await?;
        let length = within(self.timeout, self.stream.read_u32()).await? as usize;
        if !(4..=MAX_RESPONSE_BYTES).contains(&length) {
            return Err(foreign());
        }
        let mut response = BytesMut::with_capacity(length).limit(length);
        while response.has_remaining_mut() {
            if within(self.timeout, self.stream.read_buf(&mut response)).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let response = response.into_inner().freeze();
        if (&response[..]).get_i32() == self.correlation_id { Ok(response) } else { Err(foreign()) }
    }

    fn fault(&self, error: &io::Error) -> Fault {
        let address = &self.address;
        match error.kind() {
            io::ErrorKind::InvalidData => Fault::lasting(format!("Kafka at {address}: {error}"), CHECK_LISTENER),
            // That is how a broker rejects a client that does not log in.
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset if self.correlation_id <= 2 => {
                Fault::transient(format!("Kafka at {address} closed the connection ({CHECK_LISTENER})"))
            }
            _ => Fault::transient(format!("the connection to Kafka at {address} failed: {error}")),
        }
    }
}

pub(super) fn unsupported<R: Request>() -> Fault {
    let api = ApiKey::try_from(R::KEY).map_or_else(|()| R::KEY.to_string(), |api| format!("{api:?}"));
    Fault::lasting(format!("the source has no supported version of {api}"), "upgrade it to Kafka 2.1 or later")
}
